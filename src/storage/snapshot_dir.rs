//! Manages snapshot bodies (the backend data that accompany a Raft snapshot) that are directories of RocksDB's own
//! files. They are kept inside the backend's directory, so that hard links and renames work wherever that is mounted.
//!
//! ```text
//!   member/kontiki/transfer-to-ID-INDEX/   hard links for the peer ID, while they are sent
//!   member/kontiki/transfer-in/            files that are arriving, or have arrived in a broken transfer
//!   member/kontiki/transfer-INDEX/         complete, checked and durable: the WAL may name this snapshot
//! ```
//!
//! A body also includes a copy of the saved key index that its backend refers to, if there is one and the sender
//! has space for the copy.

use std::{
    io::{
        self,
        ErrorKind::{NotADirectory, NotFound, PermissionDenied},
    },
    path::{Path, PathBuf},
};

use super::{Backend, Disk, Paths, index_file, placement::copy_file, snapshot_space};
use crate::{
    error::Fault,
    mvcc::SavedIndexName,
    types::{Index, NodeId},
};

/// The name prefix of all directories that hold snapshot files being sent or received.
pub(super) const PREFIX: &str = "transfer-";
/// The name prefix of the saved key index file inside a snapshot directory. The rest of the name is the file's name in
/// [`Paths::index`].
pub(super) const KEY_INDEX: &str = "index-";

/// Returns the directory that holds the files of the snapshot at `index` while they are sent to the peer `to`. `home`
/// is the backend directory, [`Paths::backend`].
pub fn outgoing(home: &Path, to: NodeId, index: Index) -> PathBuf {
    home.join(format!("{PREFIX}to-{to}-{:016x}", index.0))
}

/// Returns the directory, inside the backend directory `home`, that holds the received files of the snapshot at `index`
/// until they are installed.
pub fn received(home: &Path, index: Index) -> PathBuf {
    home.join(format!("{PREFIX}{:016x}", index.0))
}

/// Parses the snapshot index from the name of a directory given by [`received`]. Returns `None` for any other name.
pub(super) fn received_index(name: &str) -> Option<Index> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok().map(Index)
}

/// Returns whether the snapshot at `index` has been received as a directory of SST files.
pub(crate) fn is_received(disk: &impl Disk, paths: &Paths, index: Index) -> Result<bool, Fault> {
    let dir = received(&paths.backend, index);
    disk.exists(&dir).map_err(|error| Fault::io(format!("stat {}", dir.display()), error))
}

/// Prepares a snapshot for the peer `to` as a directory with hard links to the backend's files and a copy of the saved
/// key index. Returns a view of the linked data, or `None` if the backend can't link its files.
pub(crate) fn build<B: Backend>(
    disk: &impl Disk,
    paths: &Paths,
    backend: &B,
    to: NodeId,
) -> Result<Option<B::View>, Fault> {
    // The snapshot's index is known only after the files are linked, so use 0 until `rename_for_index` is called.
    let dir = outgoing(&paths.backend, to, Index(0));
    let Some(view) = backend.link_files(&dir)? else { return Ok(None) };
    if let Some(name) = SavedIndexName::load(&view)? {
        copy_key_index(disk, paths, name, &dir)?;
    }
    Ok(Some(view))
}

/// Copies the saved key index `name` into the snapshot directory `dir`, unless it is missing or does not fit. Without
/// the file, the receiver rebuilds the key index.
fn copy_key_index(disk: &impl Disk, paths: &Paths, name: SavedIndexName, dir: &Path) -> Result<(), Fault> {
    let file_name = index_file::name_of(name.at);
    let saved = paths.index.join(&file_name);
    let saved_bytes = snapshot_space::bytes_below(disk, &saved);
    if !snapshot_space::fits(disk, dir, saved_bytes) {
        return Ok(());
    }
    let copy = dir.join(format!("{KEY_INDEX}{file_name}"));
    match copy_file(disk, &saved, &copy) {
        Err(error) if error.kind() == NotFound => Ok(()),
        copied => copied.map_err(|error| Fault::io(format!("write {}", copy.display()), error)),
    }
}

/// Renames the snapshot directory that [`build`] made for the peer `to`, so that its name has the snapshot's `index`
/// and it can be sent. The view returned by `build` must be dropped first.
pub(crate) fn rename_for_index(
    disk: &impl Disk,
    paths: &Paths,
    to: NodeId,
    index: Index,
) -> Result<(), Fault> {
    let built = outgoing(&paths.backend, to, Index(0));
    let named = outgoing(&paths.backend, to, index);
    disk.rename(&built, &named).map_err(|error| Fault::io(format!("rename {}", built.display()), error))
}

/// Replaces the backend `old` with the received files of the snapshot at `index`, and returns the new backend. Also
/// moves the snapshot's saved key index into place.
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

/// Moves the saved key index from the snapshot directory `dir` to the index directory `to`. The backend stores the
/// file's checksum, so a crash during the move can only make the next startup slower.
fn move_key_index(disk: &impl Disk, dir: &Path, to: &Path) -> io::Result<()> {
    for name in disk.list(dir)? {
        let Some(revision) = name.strip_prefix(KEY_INDEX) else { continue };
        let from = dir.join(&name);
        let target = to.join(revision);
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

/// Removes the outgoing snapshot directories that were prepared for the peer `to`.
pub(crate) fn remove_outgoing(disk: &impl Disk, paths: &Paths, to: NodeId) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| name.starts_with(&format!("{PREFIX}to-{to}-")))
}

/// Removes the outgoing snapshot directories for all peers. Their hard links would keep obsolete backend files on disk.
pub(crate) fn remove_all_outgoing(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| name.starts_with(&format!("{PREFIX}to-")))
}

/// Removes the directories of the received snapshots for whose index `should_remove` returns true.
pub(crate) fn remove_received(
    disk: &impl Disk,
    paths: &Paths,
    should_remove: impl Fn(Index) -> bool,
) -> Result<(), Fault> {
    remove(disk, &paths.backend, |name| received_index(name).is_some_and(&should_remove))
}

fn remove(disk: &impl Disk, home: &Path, should_remove: impl Fn(&str) -> bool) -> Result<(), Fault> {
    let remove_error = |error| Fault::io(format!("remove old snapshots from {}", home.display()), error);
    let names = match disk.list(home) {
        // Opening the backend reports a problem with its directory more clearly.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => return Ok(()),
        names => names.map_err(remove_error)?,
    };
    for name in names.iter().filter(|name| should_remove(name)) {
        match disk.remove_dir_all(&home.join(name)) {
            Err(error) if error.kind() == NotFound => {}
            removed => removed.map_err(remove_error)?,
        }
    }
    Ok(())
}
