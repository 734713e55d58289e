//! Writes, verifies and installs snapshot bodies: the copies of the backend that accompany Raft snapshots between
//! members. This module handles bodies that are files of rows (key-value records), and delegates those that are
//! directories of SST files to `snapshot_dir`.

use std::path::Path;

use super::{
    Backend, Disk, DiskFile as _, OpenMode, Paths,
    frames_file::{FramesReader, FramesWriter},
    snapshot_dir, snapshot_space, sync_parent,
};
use crate::{
    error::{Advice, Fault},
    membership::Roster,
    raft::Snapshot,
    state::{self, Rows},
    table::{Batch, OneMoment, Tables},
    types::Index,
    v2,
};

/// Builds the Raft snapshot (index, term, configuration and members) that describes the backend `view`. Its data omit
/// the v2 keys, because those are stored in the backend.
pub(crate) fn describe(view: &impl OneMoment) -> Result<Snapshot, Fault> {
    let v2_store = v2::Store::load_head(view, false)?;
    let roster = Roster::load(view)?;
    let data = v2_store.to_bare_snapshot(&roster);
    Ok(Snapshot { meta: state::position(view)?, data: data.into() })
}

/// Returns the index of the last log entry that was applied to the backend `tables`.
pub(crate) fn applied_index(tables: &impl Tables) -> Result<Index, Fault> {
    Ok(state::position(tables)?.last.index)
}

/// Returns an error unless `bytes` more of a snapshot body can be written to `dir`.
pub(crate) fn check_free_space(disk: &impl Disk, dir: &Path, bytes: u64) -> Result<(), Fault> {
    snapshot_space::require(disk, dir, bytes).map_err(|error| Fault::io("write a snapshot", error))
}

/// Writes all rows of `view` to `path` as a snapshot body, in frames of about `frame_bytes_max` bytes. Calls
/// `check_space` before each frame, and aborts with its error if it fails.
pub(crate) fn write_body(
    disk: &impl Disk,
    path: &Path,
    view: &impl Tables,
    frame_bytes_max: usize,
    check_space: &mut dyn FnMut() -> Result<(), Fault>,
) -> Result<(), Fault> {
    let batches = Rows::new(view, frame_bytes_max).map(|batch| {
        check_space()?;
        batch
    });
    write_batches(disk, path, batches).map(drop)
}

/// Stores `batches` as the body of a received snapshot, at the path `body`. The file appears atomically: it is either
/// complete and durable, or absent.
pub(crate) fn keep_body(
    disk: &impl Disk,
    body: &Path,
    batches: impl Iterator<Item = Result<Batch, Fault>>,
) -> Result<(), Fault> {
    let staging = body.with_file_name("tmp.snap.kontiki");
    let result = write_and_rename(disk, &staging, body, batches);
    if result.is_err() {
        // If this fails, too, the next start removes the file.
        let _ = disk.remove_file(&staging);
    }
    result
}

/// Writes `batches` to the file `staging`, syncs it, and durably renames it to `body`.
fn write_and_rename(
    disk: &impl Disk,
    staging: &Path,
    body: &Path,
    batches: impl Iterator<Item = Result<Batch, Fault>>,
) -> Result<(), Fault> {
    let mut file = write_batches(disk, staging, batches)?;
    let save_error = |error| Fault::io(format!("save {}", body.display()), error);
    file.sync().map_err(save_error)?;
    disk.rename(staging, body).map_err(save_error)?;
    sync_parent(disk, body).map_err(save_error)
}

/// Writes `batches` to a new file at `path`, and returns that file, which is not synced yet.
fn write_batches<D: Disk>(
    disk: &D,
    path: &Path,
    batches: impl Iterator<Item = Result<Batch, Fault>>,
) -> Result<D::File, Fault> {
    let mut writer = FramesWriter::create(disk, path, state::SNAPSHOT_MAGIC)?;
    for batch in batches {
        let batch = batch?;
        if !batch.is_empty() {
            writer.write_frame(|out| state::encode_rows(&batch, out))?;
        }
    }
    let (file, _checksum) = writer.finish()?;
    Ok(file)
}

/// Reads the received body file of the snapshot at `index`, and checks that it is complete and has that applied index.
/// Call this before relying on the body.
pub(crate) fn verify(disk: &impl Disk, paths: &Paths, index: Index) -> Result<(), Fault> {
    let path = paths.received(index);
    let mut applied = None;
    // Read on after the index is found, because only the end of the file shows that it is complete.
    for batch in read_batches(disk, &path)? {
        if let Some(batch_index) = state::index_in(&batch?) {
            applied = Some(batch_index);
        }
    }
    if applied != Some(index) {
        return Err(Fault::corrupt(format!("{} belongs to a different snapshot index", path.display())));
    }
    Ok(())
}

/// Checks the received body of the snapshot at `index`, which the WAL refers to, like [`verify`], but with an error
/// that names the corrupt file. A body that consists of SST files is accepted without being read.
pub(crate) fn check_received(disk: &impl Disk, paths: &Paths, index: Index) -> Result<(), Fault> {
    if snapshot_dir::is_received(disk, paths, index)? {
        return Ok(());
    }
    verify(disk, paths, index).map_err(|fault| corrupt_body_error(paths, index, fault))
}

/// Replaces the backend `old` with one built from the received body of the snapshot at `index`, removes the body, and
/// returns the new backend.
pub(crate) fn install<B: Backend>(
    disk: &impl Disk,
    paths: &Paths,
    old: &B,
    index: Index,
) -> Result<B, Fault> {
    if snapshot_dir::is_received(disk, paths, index)? {
        return snapshot_dir::install(disk, paths, old, index);
    }
    check_received(disk, paths, index)?;
    replace(disk, paths, old, index)
}

/// Installs the snapshot at `index` during startup, like [`install`]. At that point the backend `old` has no readers
/// and is behind the start of the WAL, so it is emptied before a body of rows is loaded, and the disk does not need
/// space for both. The caller must have called [`check_received`].
pub(crate) fn install_at_start<B: Backend>(
    disk: &impl Disk,
    paths: &Paths,
    old: &B,
    index: Index,
) -> Result<B, Fault> {
    if snapshot_dir::is_received(disk, paths, index)? {
        return snapshot_dir::install(disk, paths, old, index);
    }
    old.clear()?;
    replace(disk, paths, old, index)
}

fn replace<B: Backend>(disk: &impl Disk, paths: &Paths, old: &B, index: Index) -> Result<B, Fault> {
    let path = paths.received(index);
    let new = old.replace(&mut read_batches(disk, &path)?)?;
    let found = applied_index(&new)?;
    assert!(found == index, "verified snapshot at index {index} has a backend at index {found}");
    disk.remove_file(&path).map_err(|e| Fault::io(format!("remove {}", path.display()), e))?;
    Ok(new)
}

/// Adds the path of the received body of the snapshot at `index` to a corruption error. Returns other errors unchanged.
fn corrupt_body_error(paths: &Paths, index: Index, fault: Fault) -> Fault {
    match fault {
        Fault::Corrupt(why) => {
            Fault::corrupt(format!("the snapshot {} is corrupt: {why}", paths.received(index).display()))
        }
        fault @ (Fault::Io { .. } | Fault::Refused(_)) => fault,
    }
}

/// Returns whether the body of the snapshot at `index` is on disk, either as a file of rows or as a directory of SST
/// files.
pub(crate) fn is_received(disk: &impl Disk, paths: &Paths, index: Index) -> Result<bool, Fault> {
    let path = paths.received(index);
    let has_rows = disk.exists(&path).map_err(|e| Fault::io(format!("stat {}", path.display()), e))?;
    Ok(has_rows || snapshot_dir::is_received(disk, paths, index)?)
}

/// Builds the startup error for a backend that ends before `base`, the index after which the WAL starts. If the
/// directory also has an etcd database, the error suggests a takeover.
pub(crate) fn tables_missing(disk: &impl Disk, paths: &Paths, base: Index) -> Fault {
    if super::SnapDb::is_etcds(disk, paths) {
        return Fault::Refused(Advice::Replace.after(&format!(
            "the WAL in {} starts after index {base}, but Kontiki's backend ends before that, and {} has a \
             database of etcd. If etcd has used this directory since, move member/kontiki out of it, and start this \
             server with --take-over-etcd. Otherwise a takeover has left that database, and the backend in this \
             directory is damaged",
            paths.data.display(),
            paths.snap.display()
        )));
    }
    Fault::corrupt(format!(
        "the WAL starts after index {base}, but the backend in {} ends before that",
        paths.backend.display()
    ))
}

/// Opens the snapshot body file at `path`, and returns an iterator over its write batches.
fn read_batches<D: Disk>(
    disk: &D,
    path: &Path,
) -> Result<impl Iterator<Item = Result<Batch, Fault>> + use<D>, Fault> {
    let file = disk
        .open(path, OpenMode::Read)
        .map_err(|e| Fault::io(format!("read the snapshot {}", path.display()), e))?;
    let payloads = FramesReader::new(file, path.to_owned(), state::SNAPSHOT_MAGIC, None);
    Ok(payloads.map(|payload| state::decode_rows(payload?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::MemDisk,
        table::{Table, Write},
    };

    #[test]
    fn verify_rejects_a_damaged_body_or_one_for_another_index() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        disk.create_dir_all(&paths.snap).expect("a directory");
        let of_seven = || Batch {
            writes: vec![Write::Put(
                Table::Meta,
                "consistent_index".into(),
                7_u64.to_be_bytes().to_vec().into(),
            )],
        };
        for index in [Index(7), Index(8)] {
            assert!(!is_received(&disk, &paths, index).expect("the disk answers"));
            keep_body(&disk, &paths.received(index), [Ok(of_seven())].into_iter()).expect("there is room");
            assert!(is_received(&disk, &paths, index).expect("the disk answers"));
            assert_eq!(Paths::received_index(&Paths::received_name(index)), Some(index));
        }
        verify(&disk, &paths, Index(7)).expect("it is whole");
        assert!(matches!(verify(&disk, &paths, Index(8)), Err(Fault::Corrupt(_))));
        disk.rot(&paths.received(Index(7)), 20, 1).expect("it is so long");
        assert!(matches!(verify(&disk, &paths, Index(7)), Err(Fault::Corrupt(_))));
    }
}
