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
    let has_member = |directory: &Path| directory.join(data_dir).join("member").try_exists();
    if !old.is_dir() || data_dir.is_absolute() || env::current_dir()? != new || has_member(new)? {
        return Ok(());
    }
    let device = |path: &Path| Some(path.ancestors().find_map(|above| above.metadata().ok())?.dev());
    let has_volume = |directory: &Path| device(&directory.join(data_dir)) != device(Path::new("/"));
    if has_member(old)? || (has_volume(old) && !has_volume(new)) {
        tracing::info!(path = %old.display(), "changing the working directory to the container's volume");
        env::set_current_dir(old)?;
    }
    Ok(())
}
