//! A backend as files on a member's disk, in place of RocksDB's: old revisions give the same files again, and the others change.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::{Bytes, BytesMut};
use kontiki::{
    error::Fault,
    raft::LogId,
    state,
    storage::{Backend as _, Disk as _, DiskFile as _, MemBackend, MemDisk, OpenMode, Paths},
    table::{Batch, Scan, Table, Tables},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The backend's directory of the member that keeps its snapshots in `snap_dir`.
pub(super) fn home(snap_dir: &Path) -> PathBuf {
    Paths::new(snap_dir.ancestors().nth(2).expect("snapshots are in a data directory"), None).backend
}

pub(super) fn failed(error: io::Error) -> Fault {
    Fault::io("use the backend's files", error)
}

fn write_file(disk: &MemDisk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    disk.open(path, OpenMode::Truncate)?.write_at(0, bytes)
}

/// Stands for a hard link.
pub(super) fn link(disk: &MemDisk, from: &Path, to: &Path) -> io::Result<()> {
    write_file(disk, to, &disk.contents(from)?)
}

/// The checksum of a snapshot's body, be it a file or a directory of table files.
pub(super) fn checksum(disk: &MemDisk, body: &Path) -> io::Result<u64> {
    let files = disk.contents(body).map(|file| vec![file]).or_else(|_| table_files(disk, body))?;
    Ok(files.iter().fold(0, |sum, file| xxh3_64_with_seed(file, sum)))
}

/// Reads without an operation of the disk, so that oracles trigger no faults.
fn table_files(disk: &MemDisk, dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    let count = disk.contents(&dir.join("CURRENT"))?.first().copied().unwrap_or(0);
    (0..count).map(|number| disk.contents(&dir.join(format!("{number}.sst")))).collect()
}

/// Writes `tables` into a new directory.
pub(super) fn write(disk: &MemDisk, dir: &Path, tables: &impl Tables) -> Result<(), Fault> {
    let mut files = vec![Batch::default()];
    for table in Table::ALL {
        let mut rows = 1_usize;
        tables.scan(table, b"", None, &mut |key, value| {
            let number = if table == Table::Rev { 1 + rows.ilog10() as usize } else { 0 };
            files.resize_with(files.len().max(number + 1), Batch::default);
            files[number].put(table, key.to_vec(), value.to_vec());
            rows += 1;
            Ok(Scan::Continue)
        })?;
    }
    disk.create_dir_all(dir).map_err(failed)?;
    for (number, rows) in files.iter().enumerate() {
        let mut bytes = BytesMut::new();
        state::encode_rows(rows, &mut bytes);
        write_file(disk, &dir.join(format!("{number}.sst")), &bytes).map_err(failed)?;
    }
    write_file(disk, &dir.join("CURRENT"), &[files.len() as u8]).map_err(failed)
}

/// The rows of each file in `dir`.
pub(super) fn read(
    disk: &MemDisk,
    dir: &Path,
) -> Result<impl Iterator<Item = Result<Batch, Fault>> + use<>, Fault> {
    Ok(table_files(disk, dir).map_err(failed)?.into_iter().map(Bytes::from).map(state::decode_rows))
}

pub(super) fn load(disk: &MemDisk, dir: &Path) -> Result<MemBackend, Fault> {
    MemBackend::new().replace(&mut read(disk, dir)?)
}

/// Checks that `dir` holds a backend that has applied the entry `last`.
pub(super) fn check(disk: &MemDisk, dir: &Path, last: LogId) -> Result<(), String> {
    let found =
        load(disk, dir).and_then(|tables| state::position(&tables)).map_err(|fault| fault.to_string())?.last;
    (found == last).then_some(()).ok_or_else(|| format!("the backend is at {found:?}, not at {last:?}"))
}

/// Keeps the files of an installed snapshot where the next transfer looks for those that it need not fetch.
pub(super) fn keep_installed(disk: &MemDisk, dir: &Path) -> io::Result<()> {
    let installed = dir.with_file_name("tables-1");
    if disk.exists(&installed)? {
        disk.remove_dir_all(&installed)?;
    }
    disk.rename(dir, &installed)?;
    dir.parent().map_or(Ok(()), |home| disk.sync_dir(home))
}
