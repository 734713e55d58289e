//! Snapshot files in etcd's format, `.snap`.
//!
//! A `.snap` (`TERM-INDEX.snap`, 16 hex digits each) holds raft's part of a snapshot: the configuration and etcd's JSON
//! of the members. It is written before its record in the log, and is used only if the log has that record. A member
//! that is far behind also receives the tables, as a separate stream of [`crate::state::Rows`].
//!
//! A file gets its name only when it is durable. Until then its name begins with `tmp`. Both Kontiki and etcd remove
//! such files at start.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use prost::Message as _;

use super::{Disk, OpenMode, StagedFile, read_all, wal::hex};
use crate::{
    error::Fault,
    raft::{LogId, Snapshot, SnapshotMeta},
    types::{Index, Term},
    wire::{raftpb, walpb},
};

/// The name of a snapshot's file.
pub fn snapshot_name(at: LogId) -> String {
    format!("{:016x}-{:016x}.snap", at.term.0, at.index.0)
}

fn parse_name(name: &str) -> Option<LogId> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    Some(LogId { term: Term(hex(term)?), index: Index(hex(index)?) })
}

/// The snapshots in a directory, newest first, found by their file names. A missing directory has none.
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

/// Writes a snapshot's file, durable on return. The caller writes the log's record after that.
pub fn write_snapshot<D: Disk>(disk: &D, dir: &Path, snapshot: &Snapshot) -> Result<PathBuf, Fault> {
    write_encoded(disk, dir, snapshot.meta.last, &encode_snapshot(snapshot))
}

/// The bytes of a snapshot's file.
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

/// [`write_snapshot`] for the bytes of the snapshot that ends at `last`.
pub(crate) fn write_encoded<D: Disk>(
    disk: &D,
    dir: &Path,
    last: LogId,
    file: &[u8],
) -> Result<PathBuf, Fault> {
    let name = snapshot_name(last);
    assert!(parse_name(&name) == Some(last), "snapshot file name {name} does not parse back");
    let write = || {
        disk.create_dir_all(dir)?;
        let mut out = StagedFile::create(disk.clone(), dir, &name, 0)?;
        out.write(file)?;
        out.sync()?;
        out.keep()
    };
    write().map_err(|error| Fault::io(format!("writing {}", dir.join(&name).display()), error))
}

/// Reads a snapshot's file.
///
/// # Errors
/// [`Fault::Corrupt`] if the file is damaged.
pub fn read_snapshot<D: Disk>(disk: &D, path: &Path) -> Result<Snapshot, Fault> {
    let fault = |error| Fault::io(format!("reading {}", path.display()), error);
    let file = disk.open(path, OpenMode::Read).map_err(fault)?;
    let bytes = read_all(&file).map_err(fault)?;
    decode_snapshot(bytes.into())
        .map_err(|what| Fault::corrupt(format!("the snapshot {} is corrupt: {what}", path.display())))
}

/// The opposite of [`encode_snapshot`].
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

/// Reads the newest intact snapshot that `snapshot_records` names. It renames a damaged file to `….broken` and tries
/// the next older one. Also returns the names of the damaged files.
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

/// Removes all but the newest `snapshots_max` snapshots (0 keeps all).
pub fn purge_snapshots<D: Disk>(disk: &D, dir: &Path, snapshots_max: usize) -> Result<(), Fault> {
    purge_up_to(disk, dir, snapshots_max, Index(u64::MAX))
}

/// As [`purge_snapshots`], but files after `index` neither count nor are removed: the log may not name them yet.
pub(crate) fn purge_up_to(
    disk: &impl Disk,
    dir: &Path,
    snapshots_max: usize,
    index: Index,
) -> Result<(), Fault> {
    let remove = |name: &str| {
        let path = dir.join(name);
        disk.remove_file(&path).map_err(|error| Fault::io(format!("removing {}", path.display()), error))
    };
    if snapshots_max > 0 {
        for id in list_snapshots(disk, dir)?.into_iter().filter(|id| id.index <= index).skip(snapshots_max) {
            remove(&snapshot_name(id))?;
        }
    }
    Ok(())
}

/// Removes half-written files in `dir`. A start calls this before it writes anything there.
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
