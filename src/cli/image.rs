//! Keeps a container's data on its existing volume after an upgrade from the image of release 0.4.
//!
//! The working directory of that image was `/data`. Later images use `/var/lib/etcd`, as etcd's does, so a relative
//! data directory would otherwise resolve to a new, empty directory.

use std::{env, io, os::unix::fs::MetadataExt, path::Path};

/// The environment variable that the container image sets to the working directory of release 0.4's image.
const OLD_WORKDIR: &str = "KONTIKI_OLD_WORKDIR";
const WORKDIR: &str = "/var/lib/etcd";

/// In a container with a relative `data_dir`, changes to the working directory of release 0.4's image if only that
/// directory has the member's data, or only that directory is on a volume.
pub(super) fn choose_working_directory(data_dir: &Path) -> io::Result<()> {
    let Some(old) = env::var_os(OLD_WORKDIR) else { return Ok(()) };
    let old = Path::new(&old);
    let new = Path::new(WORKDIR);
    if !old.is_dir() || data_dir.is_absolute() || env::current_dir()? != new {
        return Ok(());
    }

    let old_data_dir = old.join(data_dir);
    let new_data_dir = new.join(data_dir);
    if has_member(&new_data_dir)? {
        return Ok(());
    }
    if has_member(&old_data_dir)? || (is_on_volume(&old_data_dir) && !is_on_volume(&new_data_dir)) {
        tracing::info!(path = %old.display(), "changing the working directory to the container's volume");
        env::set_current_dir(old)?;
    }
    Ok(())
}

fn has_member(data_dir: &Path) -> io::Result<bool> {
    data_dir.join("member").try_exists()
}

/// Returns whether `path` is on another device than the container's root directory.
fn is_on_volume(path: &Path) -> bool {
    device(path) != device(Path::new("/"))
}

/// Returns the device of `path`, or of its nearest ancestor that exists.
fn device(path: &Path) -> Option<u64> {
    let metadata = path.ancestors().find_map(|ancestor| ancestor.metadata().ok())?;
    Some(metadata.dev())
}
