//! Reads, writes and purges `.snap` files, which have etcd's format. Checkpoints and received snapshots write them, and
//! startup loads the newest.
//!
//! A `.snap` file (`TERM-INDEX.snap`, 16 hex digits each) holds Raft's part of a snapshot: the configuration, and
//! etcd's JSON of the members. It is written before its snapshot record in the WAL, and is used only if the WAL has
//! that record. A member that is far behind also receives the backend's data, as a separate stream of
//! [`crate::state::Rows`].
//!
//! A file gets its final name only once it is durable. Until then its name begins with `tmp`. Both Kontiki and etcd
//! remove such files at startup.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use prost::Message as _;

use super::{Disk, OpenMode, Paths, StagedFile, read_all, remove_durably, wal::hex};
use crate::{
    error::Fault,
    raft::{LogId, Snapshot, SnapshotMeta},
    types::{Index, Term},
    wire::{raftpb, walpb},
};

/// Returns the file name, `TERM-INDEX.snap`, for the snapshot whose last entry is `at`.
pub fn snapshot_name(at: LogId) -> String {
    format!("{:016x}-{:016x}.snap", at.term.0, at.index.0)
}

fn parse_name(name: &str) -> Option<LogId> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    Some(LogId { term: Term(hex(term)?), index: Index(hex(index)?) })
}

/// Returns the term and index of each `.snap` file in `dir`, newest first, as parsed from the file names. The list is
/// empty if `dir` does not exist.
pub fn list_snapshots<D: Disk>(disk: &D, dir: &Path) -> Result<Vec<LogId>, Fault> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(Fault::io(format!("listing {}", dir.display()), error)),
    };
    let mut ids: Vec<LogId> = names.iter().filter_map(|name| parse_name(name)).collect();
    ids.sort();
    ids.reverse();
    Ok(ids)
}

/// Durably writes `snapshot` as a `.snap` file in `dir`, and returns its path. The caller must then append the snapshot
/// record to the WAL.
pub fn write_snapshot<D: Disk>(disk: &D, dir: &Path, snapshot: &Snapshot) -> Result<PathBuf, Fault> {
    write_encoded(disk, dir, snapshot.meta.last, &encode_snapshot(snapshot))
}

/// Encodes `snapshot` as the contents of a `.snap` file: etcd's protobuf message with a CRC.
pub(crate) fn encode_snapshot(snapshot: &Snapshot) -> Bytes {
    let data = raftpb::Snapshot::from(snapshot).encode_to_vec();
    let file = walpb::SnapshotFile { crc: crc32c::crc32c(&data), data: Some(data.into()) };
    let file = Bytes::from(file.encode_to_vec());
    assert!(
        decode_snapshot(file.clone()).as_ref() == Ok(snapshot),
        "snapshot does not decode to what was encoded"
    );
    file
}

/// Durably writes a `.snap` file like [`write_snapshot`], from the already encoded contents `file`. `last` is the
/// snapshot's last entry, which determines the file name.
pub(crate) fn write_encoded<D: Disk>(
    disk: &D,
    dir: &Path,
    last: LogId,
    file: &[u8],
) -> Result<PathBuf, Fault> {
    let name = snapshot_name(last);
    assert!(parse_name(&name) == Some(last), "snapshot file name {name} does not parse back");
    let path = dir.join(&name);
    let write_error = |error| Fault::io(format!("writing {}", path.display()), error);
    disk.create_dir_all(dir).map_err(write_error)?;
    StagedFile::replace(disk, dir, &name, file).map_err(write_error)?;
    Ok(path)
}

/// Reads and decodes the `.snap` file at `path`.
///
/// # Errors
/// [`Fault::Corrupt`] if the file is damaged.
pub fn read_snapshot<D: Disk>(disk: &D, path: &Path) -> Result<Snapshot, Fault> {
    let read_error = |error| Fault::io(format!("reading {}", path.display()), error);
    let file = disk.open(path, OpenMode::Read).map_err(read_error)?;
    let bytes = read_all(&file).map_err(read_error)?;
    decode_snapshot(bytes.into())
        .map_err(|what| Fault::corrupt(format!("the snapshot {} is corrupt: {what}", path.display())))
}

/// Decodes the contents of a `.snap` file, as produced by [`encode_snapshot`], and verifies the checksum.
pub(crate) fn decode_snapshot(bytes: Bytes) -> Result<Snapshot, String> {
    let file = walpb::SnapshotFile::decode(bytes).map_err(|error| error.to_string())?;
    let data = file.data.unwrap_or_default();
    if data.is_empty() {
        return Err("file is empty".to_owned());
    }
    if crc32c::crc32c(&data) != file.crc {
        return Err("checksum mismatch".to_owned());
    }
    let wire = raftpb::Snapshot::decode(data).map_err(|error| error.to_string())?;
    Snapshot::try_from(wire).map_err(|error| error.to_string())
}

/// Loads the newest intact `.snap` file in `dir` that has a record in `snapshot_records`, the snapshot records of the
/// WAL. Renames a damaged file to `NAME.broken` and tries the next older one. Returns the snapshot, if there is one,
/// and the names of the damaged files.
pub fn load_newest_snapshot<D: Disk>(
    disk: &D,
    dir: &Path,
    snapshot_records: &[SnapshotMeta],
) -> Result<(Option<Snapshot>, Vec<String>), Fault> {
    let mut broken = Vec::new();
    for id in list_snapshots(disk, dir)? {
        if !snapshot_records.iter().any(|record| record.last == id) {
            continue;
        }
        let name = snapshot_name(id);
        let path = dir.join(&name);
        match read_snapshot(disk, &path) {
            Ok(snapshot) if snapshot.meta.last == id => return Ok((Some(snapshot), broken)),
            Ok(_) | Err(Fault::Corrupt(_)) => {
                let aside = dir.join(format!("{name}.broken"));
                disk.rename(&path, &aside)
                    .map_err(|error| Fault::io(format!("renaming {}", path.display()), error))?;
                broken.push(name);
            }
            Err(fault @ (Fault::Io { .. } | Fault::Refused(_))) => return Err(fault),
        }
    }
    Ok((None, broken))
}

/// Removes all but the newest `snapshots_max` `.snap` files from `dir`. A limit of 0 keeps all.
pub fn purge_snapshots<D: Disk>(disk: &D, dir: &Path, snapshots_max: usize) -> Result<(), Fault> {
    purge_up_to(disk, dir, snapshots_max, Index(u64::MAX))
}

/// Removes old `.snap` files like [`purge_snapshots`], but neither counts nor removes those after `index`, because the
/// WAL may not have their snapshot records yet.
pub(crate) fn purge_up_to(
    disk: &impl Disk,
    dir: &Path,
    snapshots_max: usize,
    index: Index,
) -> Result<(), Fault> {
    if snapshots_max == 0 {
        return Ok(());
    }
    let newest_first = list_snapshots(disk, dir)?;
    for id in newest_first.into_iter().filter(|id| id.index <= index).skip(snapshots_max) {
        let path = dir.join(snapshot_name(id));
        disk.remove_file(&path).map_err(|error| Fault::io(format!("removing {}", path.display()), error))?;
    }
    Ok(())
}

/// Durably removes the `.snap` files and the received snapshot bodies in `dir` whose index is above `index`. Call this
/// when a new history begins at `index`, because it will use their indices for other entries.
pub(crate) fn remove_after(disk: &impl Disk, dir: &Path, index: Index) -> Result<(), Fault> {
    let remove_error = |error| Fault::io(format!("removing old snapshots from {}", dir.display()), error);
    for name in disk.list(dir).map_err(remove_error)? {
        let file_index = match parse_name(&name) {
            Some(last) => Some(last.index),
            None => Paths::received_index(&name),
        };
        if file_index.is_some_and(|file_index| file_index > index) {
            remove_durably(disk, &dir.join(name)).map_err(remove_error)?;
        }
    }
    Ok(())
}

/// Removes the unfinished `tmp*` files from the snapshot directory `dir`. Startup calls this before it writes anything
/// there.
pub fn remove_leftovers<D: Disk>(disk: &D, dir: &Path) -> Result<(), Fault> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Fault::io(format!("listing {}", dir.display()), error)),
    };
    for name in names.iter().filter(|name| name.starts_with("tmp")) {
        let path = dir.join(name);
        disk.remove_file(&path).map_err(|error| Fault::io(format!("removing {}", path.display()), error))?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "snapshot_file_tests.rs"]
mod tests;
