//! Gives read-only commands such as `utl hashkv` and `utl keys` one view of their input, which may be a snapshot file
//! or the data directory of a stopped Kontiki or etcd member.

use std::{path::Path, sync::Arc};

use bytes::Bytes;

use super::{member_paths, stopped::Stopped};
use crate::{
    cli::{
        backup_key,
        fail::{Exit, Failure},
        gnu_flags::Flags,
    },
    error::Fault,
    go,
    interchange::bbolt::Database,
    storage::{Disk as _, OpenMode, OsDisk, OsFile, Overlay, Paths, SnapDb},
    table::{RowFn, Table, Tables},
};

/// Opens the file at `path` for reading. Error messages are worded as in Go.
pub fn open(path: &str) -> Result<OsFile, Failure> {
    OsDisk
        .open(Path::new(path), OpenMode::Read)
        .map_err(|error| Failure::new(Exit::Error, format!("open {path}: {}", go::io_text(&error))))
}

/// Opens the snapshot at `path` for reading, and decrypts it if it is encrypted.
pub fn open_plain(path: &str, flags: &Flags) -> Result<OsFile, Failure> {
    backup_key::decrypt_if_encrypted(open(path)?, path, flags)
}

/// A read-only view of the backend rows in a snapshot file or a data directory.
pub enum Source {
    /// A database file in etcd's format: a snapshot, or the `member/snap/db` of an etcd data directory.
    File(Database<OsFile>),
    /// The backend of a Kontiki data directory, and the `Stopped` value that keeps the directory locked.
    Member(Arc<Overlay>, #[allow(dead_code, reason = "it holds the file lock")] Box<Stopped>),
}

impl Source {
    /// Opens the snapshot file or data directory that the command's argument names. For a Kontiki member, the view
    /// includes committed entries that are only in its WAL so far.
    pub fn open(flags: &Flags) -> Result<Self, Failure> {
        let path = &flags.args[0];
        let paths = member_paths(flags, Path::new(path))?;
        if !Path::new(path).is_dir() {
            let file = open_plain(path, flags)?;
            return Ok(Self::File(Database::open(file, path)?));
        }
        if !paths.backend.is_dir() {
            return Ok(Self::File(etcd_database(&paths)?));
        }
        let member = Stopped::open(&paths)?;
        let tables = if paths.wal.exists() || flags.is_given("wal-dir") {
            member.committed()?
        } else {
            diag!("{path} has no WAL, so its latest changes may be missing: specify the WAL with --wal-dir");
            member.flushed()
        };
        Ok(Self::Member(tables, Box::new(member)))
    }
}

/// Opens `member/snap/db` in an etcd data directory. Returns `Fault::Refused` if the file is missing, or is only
/// Kontiki's placeholder or periodic copy.
pub fn etcd_database(paths: &Paths) -> Result<Database<OsFile>, Fault> {
    let database = paths.snap.join("db");
    let name = database.display().to_string();
    if !database.exists() {
        let path = paths.data.display();
        let text =
            format!("{path} is not a data directory: it has neither member/kontiki nor member/snap/db");
        return Err(Fault::Refused(text));
    }
    if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Placeholder)) {
        return Err(Fault::Refused(format!(
            "{} is missing, and {name} is a placeholder without data",
            paths.backend.display()
        )));
    }
    if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Backup)) {
        return Err(Fault::Refused(format!(
            "{} is missing. {}",
            paths.backend.display(),
            SnapDb::advice(paths)
        )));
    }
    let file =
        OsDisk.open(&database, OpenMode::Read).map_err(|error| Fault::io(format!("open {name}"), error))?;
    Database::open(file, &name)
}

impl Tables for Source {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self {
            Self::File(database) => database.get(table, key),
            Self::Member(tables, _) => tables.get(table, key),
        }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        match self {
            Self::File(database) => database.scan(table, start, end, row),
            Self::Member(tables, _) => tables.scan(table, start, end, row),
        }
    }
}
