//! Stores an in-memory backend as files on a member's simulated disk, in place of RocksDB's table files, so that
//! snapshots can be sent as files. The files with old revisions come out the same each time and the others change, so a
//! transfer can reuse some files.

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

/// Returns the backend directory of the member whose snapshot directory is `snap_dir`.
pub(super) fn backend_dir(snap_dir: &Path) -> PathBuf {
    Paths::new(snap_dir.ancestors().nth(2).expect("snapshots are in a data directory"), None).backend
}

pub(super) fn io_fault(error: io::Error) -> Fault {
    Fault::io("use the backend's files", error)
}

fn write_file(disk: &MemDisk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    disk.open(path, OpenMode::Truncate)?.write_at(0, bytes)
}

/// Simulates a hard link by copying the file `from` to `to`.
pub(super) fn simulate_hard_link(disk: &MemDisk, from: &Path, to: &Path) -> io::Result<()> {
    write_file(disk, to, &disk.contents(from)?)
}

/// Returns the checksum of a snapshot's body, which is either one file or a directory of table files.
pub(super) fn checksum(disk: &MemDisk, body: &Path) -> io::Result<u64> {
    let files = match disk.contents(body) {
        Ok(file) => vec![file],
        Err(_) => table_files(disk, body)?,
    };
    Ok(files.iter().fold(0, |sum, file| xxh3_64_with_seed(file, sum)))
}

/// Returns the contents of each table file in `dir`. The reads don't count as disk operations, so oracles that call
/// this trigger no faults.
fn table_files(disk: &MemDisk, dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    let count = disk.contents(&dir.join("CURRENT"))?.first().copied().unwrap_or(0);
    (0..count).map(|number| disk.contents(&dir.join(format!("{number}.sst")))).collect()
}

/// Creates the directory `dir`, and writes all rows of `tables` into it as simulated table files.
pub(super) fn write(disk: &MemDisk, dir: &Path, tables: &impl Tables) -> Result<(), Fault> {
    let mut files = vec![Batch::default()];
    for table in Table::ALL {
        let mut rows = 1_usize;
        tables.scan(table, b"", None, &mut |key, value| {
            // Each file of revisions holds ten times as many rows as the previous one. File 0 has the other tables.
            let number = if table == Table::Rev { 1 + rows.ilog10() as usize } else { 0 };
            files.resize_with(files.len().max(number + 1), Batch::default);
            files[number].put(table, key.to_vec(), value.to_vec());
            rows += 1;
            Ok(Scan::Continue)
        })?;
    }
    disk.create_dir_all(dir).map_err(io_fault)?;
    for (number, rows) in files.iter().enumerate() {
        let mut bytes = BytesMut::new();
        state::encode_rows(rows, &mut bytes);
        write_file(disk, &dir.join(format!("{number}.sst")), &bytes).map_err(io_fault)?;
    }
    write_file(disk, &dir.join("CURRENT"), &[files.len() as u8]).map_err(io_fault)
}

/// Reads the table files in `dir`, and returns one batch of rows per file.
pub(super) fn read(
    disk: &MemDisk,
    dir: &Path,
) -> Result<impl Iterator<Item = Result<Batch, Fault>> + use<>, Fault> {
    let files = table_files(disk, dir).map_err(io_fault)?;
    Ok(files.into_iter().map(Bytes::from).map(state::decode_rows))
}

pub(super) fn load(disk: &MemDisk, dir: &Path) -> Result<MemBackend, Fault> {
    MemBackend::new().replace(&mut read(disk, dir)?)
}

/// Checks that the table files in `dir` hold a backend whose last applied entry is `last`.
pub(super) fn check(disk: &MemDisk, dir: &Path, last: LogId) -> Result<(), String> {
    let tables = load(disk, dir).map_err(|fault| fault.to_string())?;
    let found = state::position(&tables).map_err(|fault| fault.to_string())?.last;
    if found != last {
        return Err(format!("the backend is at {found:?}, not at {last:?}"));
    }
    Ok(())
}

/// Moves the table files of an installed snapshot to the backend's live directory, where the next transfer looks for
/// files that it need not fetch.
pub(super) fn keep_installed(disk: &MemDisk, dir: &Path) -> io::Result<()> {
    let installed = dir.with_file_name("tables-1");
    if disk.exists(&installed)? {
        disk.remove_dir_all(&installed)?;
    }
    disk.rename(dir, &installed)?;
    if let Some(home) = dir.parent() {
        disk.sync_dir(home)?;
    }
    Ok(())
}
