//! Bodies of snapshots that are directories of the backend's own files. They lie inside the backend's directory, so that
//! hard links and renames work wherever that is mounted.
//!
//! ```text
//!   member/kontiki/transfer-to-ID-INDEX/   hard links for the peer ID, while they are sent
//!   member/kontiki/transfer-in/            files that are arriving, or have arrived in a broken transfer
//!   member/kontiki/transfer-INDEX/         complete, checked and durable: the WAL may name this snapshot
//! ```
//!
//! A body also has a copy of the saved key index that its tables name, if there is one.

use std::{
    io::{
        self,
        ErrorKind::{NotADirectory, NotFound, PermissionDenied},
    },
    path::{Path, PathBuf},
};

use super::{Backend, Disk, Paths, index_file, placement::copy_file};
use crate::{
    error::Fault,
    mvcc::SavedIndexName,
    types::{Index, NodeId},
};

/// How the names of all these directories begin.
pub(super) const PREFIX: &str = "transfer-";
/// How the name of the saved key index begins. Its name in [`Paths::index`] follows.
pub(super) const KEY_INDEX: &str = "index-";

/// Where the body for the peer `to` lies while it is sent. `home` is [`Paths::backend`].
pub fn outgoing(home: &Path, to: NodeId, index: Index) -> PathBuf {
    home.join(format!("{PREFIX}to-{to}-{:016x}", index.0))
}

/// Where a received body lies until it is installed.
pub fn received(home: &Path, index: Index) -> PathBuf {
    home.join(format!("{PREFIX}{:016x}", index.0))
}

/// The opposite of [`received`].
pub(super) fn received_index(name: &str) -> Option<Index> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok().map(Index)
}

/// Whether the snapshot at `index` has been received in this form.
pub(crate) fn is_received(disk: &impl Disk, paths: &Paths, index: Index) -> Result<bool, Fault> {
    let dir = received(&paths.backend, index);
    disk.exists(&dir).map_err(|error| Fault::io(format!("stat {}", dir.display()), error))
}

/// Makes a body for the peer `to`, and returns a view of what it holds. None if the backend has no files to link.
pub(crate) fn build<B: Backend>(
    disk: &impl Disk,
    paths: &Paths,
    backend: &B,
    to: NodeId,
) -> Result<Option<B::View>, Fault> {
    // The index is known only when the links exist.
    let dir = outgoing(&paths.backend, to, Index(0));
    let Some(view) = backend.link_files(&dir)? else { return Ok(None) };
    if let Some(name) = SavedIndexName::load(&view)? {
        let copy = dir.join(format!("{KEY_INDEX}{}", index_file::name_of(name.at)));
        match copy_file(disk, &paths.index.join(index_file::name_of(name.at)), &copy) {
            // The receiver can do without.
            Err(error) if error.kind() == NotFound => {}
            copied => copied.map_err(|error| Fault::io(format!("write {}", copy.display()), error))?,
        }
    }
    Ok(Some(view))
}

/// Gives the body that [`build`] has made the name under which it is sent. Its view must be dropped before.
pub(crate) fn name(disk: &impl Disk, paths: &Paths, to: NodeId, index: Index) -> Result<(), Fault> {
    let [built, named] = [Index(0), index].map(|index| outgoing(&paths.backend, to, index));
    disk.rename(&built, &named).map_err(|error| Fault::io(format!("rename {}", built.display()), error))
}

/// Replaces `old` by the received body of the snapshot at `index`.
pub(super) fn install<B: Backend>(
    disk: &impl Disk,
    paths: &Paths,
    old: &B,
    index: Index,
) -> Result<B, Fault> {
    let dir = received(&paths.backend, index);
    if let Err(error) = move_key_index(disk, &dir, &paths.index) {
        tracing::warn!(%error, "failed to keep the snapshot's key index; rebuilding it from the backend");
    }
    old.replace_with_files(&dir)
}

/// The tables have the file's checksum, so a crash in here can only make the next start slower.
fn move_key_index(disk: &impl Disk, dir: &Path, to: &Path) -> io::Result<()> {
    for name in disk.list(dir)? {
        let Some(revision) = name.strip_prefix(KEY_INDEX) else { continue };
        let (from, target) = (dir.join(&name), to.join(revision));
        disk.create_dir_all(to)?;
        // The backend may be on another file system.
        if disk.rename(&from, &target).is_err() {
            copy_file(disk, &from, &target)?;
            disk.remove_file(&from)?;
        }
        disk.sync_dir(to)?;
    }
    Ok(())
}

/// Removes the bodies that were made for the peer `to`.
pub(crate) fn remove_outgoing(disk: &impl Disk, paths: &Paths, to: NodeId) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| name.starts_with(&format!("{PREFIX}to-{to}-")))
}

/// Removes the bodies for all peers. They keep files that the backend no longer needs.
pub(crate) fn remove_all_outgoing(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| name.starts_with(&format!("{PREFIX}to-")))
}

/// Removes the received bodies of the snapshots that `which` picks.
pub(crate) fn remove_received(
    disk: &impl Disk,
    paths: &Paths,
    which: impl Fn(Index) -> bool,
) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| received_index(name).is_some_and(&which))
}

fn remove(disk: &impl Disk, home: &Path, which: impl Fn(&str) -> bool) -> Result<(), Fault> {
    let fault = |error| Fault::io(format!("remove old snapshots from {}", home.display()), error);
    let names = match disk.list(home) {
        // Whoever opens the backend says better what is wrong with its directory.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(()),
        names => names.map_err(fault)?,
    };
    for name in names.iter().filter(|name| which(name)) {
        match disk.remove_dir_all(&home.join(name)) {
            Err(error) if error.kind() == NotFound => {}
            removed => removed.map_err(fault)?,
        }
    }
    Ok(())
}
