//! Checks and summarizes backup files, for `snapshot status` and `snapshot restore`. A backup is an etcd database
//! followed by the SHA-256 of its bytes; a copy of `db` from a data directory has no such hash.

use super::bbolt::Database;
use crate::{
    error::Fault,
    storage::{DiskFile, Sha256},
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
};

const HASH_BYTES: u64 = 32;
/// The unit, in bytes, of which the size of every bbolt page and thus of every database is a multiple. Any bytes of a
/// backup after the last multiple are its SHA-256.
const SECTOR_BYTES: u64 = 512;
const READ_BYTES: usize = 1 << 20;

/// The newest etcd version, as (major, minor), whose databases Kontiki can read.
const NEWEST_VERSION: (u64, u64) = (3, 7);

/// The result of verifying a backup file against the SHA-256 appended to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// The file does not end in a SHA-256, as is the case for a `db` file copied from a data directory.
    Missing,
    /// The appended SHA-256 matches the database's bytes.
    Right,
    /// The appended SHA-256 does not match the database's bytes.
    Wrong {
        /// The SHA-256 stored at the end of the backup file.
        expected: Vec<u8>,
        /// The SHA-256 computed from the database's bytes.
        found: Vec<u8>,
    },
}

/// Returns whether a backup file of `length` bytes ends in a SHA-256, judging by its length alone.
pub fn has_checksum(length: u64) -> bool {
    length % SECTOR_BYTES == HASH_BYTES
}

/// Verifies a backup file against the SHA-256 at its end. `name` identifies the file in error messages.
pub fn checksum<F: DiskFile>(file: &F, name: &str) -> Result<Checksum, Fault> {
    let cannot_read = |error| Fault::io(format!("read {name}"), error);
    let length = file.len().map_err(cannot_read)?;
    if !has_checksum(length) {
        return Ok(Checksum::Missing);
    }
    let body = length - HASH_BYTES;
    let found = digest(file, body, name)?;
    let mut expected = vec![0; HASH_BYTES as usize];
    let read = file.read_at(body, &mut expected).map_err(cannot_read)?;
    expected.truncate(read);
    Ok(if found == expected { Checksum::Right } else { Checksum::Wrong { expected, found } })
}

/// Turns a database file into a backup by appending the SHA-256 of its contents, and syncs the file.
pub(crate) fn append_checksum<F: DiskFile>(mut file: F, name: &str) -> Result<(), Fault> {
    let cannot_write = |error| Fault::io(format!("write {name}"), error);
    let length = file.len().map_err(cannot_write)?;
    let hash = digest(&file, length, name)?;
    file.write_at(length, &hash).map_err(cannot_write)?;
    file.sync().map_err(cannot_write)
}

/// Returns the SHA-256 of the first `body` bytes of `file`.
fn digest<F: DiskFile>(file: &F, body: u64, name: &str) -> Result<Vec<u8>, Fault> {
    let mut hash = Sha256::new();
    let mut bytes = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < body {
        let chunk_bytes = (body - offset).min(READ_BYTES as u64) as usize;
        let read = file
            .read_at(offset, &mut bytes[..chunk_bytes])
            .map_err(|error| Fault::io(format!("read {name}"), error))?;
        if read == 0 {
            return Err(Fault::corrupt(format!("{name} was truncated while it was being read")));
        }
        hash.update(&bytes[..read]);
        offset += read as u64;
    }
    Ok(hash.finalize())
}

/// The statistics that `snapshot status` prints for an etcd database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The CRC-32C over the names, keys and values of all buckets.
    pub hash: u32,
    /// The highest revision stored in the database.
    pub revision: Revision,
    /// The total number of key-value records in all buckets.
    pub rows: u64,
    /// The size of the database in bytes.
    pub size: u64,
}

/// Reads the whole database and returns the hash, revision, record count and size that `snapshot status` prints.
pub fn summarize<F: DiskFile>(database: &Database<F>) -> Result<Summary, Fault> {
    let mut summary = Summary { size: database.size(), ..Summary::default() };
    for bucket in database.buckets() {
        summary.hash = crc32c::crc32c_append(summary.hash, bucket);
        let holds_revisions = bucket == Table::Rev.name().as_bytes();
        database.rows(bucket, b"", &mut |key, value| {
            summary.hash = crc32c::crc32c_append(summary.hash, key);
            summary.hash = crc32c::crc32c_append(summary.hash, value);
            summary.rows += 1;
            if holds_revisions && let Some((at, _)) = SubRevision::from_key(key) {
                summary.revision = at.main;
            }
            Ok(Scan::Continue)
        })?;
    }
    Ok(summary)
}

/// Rejects a database that has an unknown bucket or the storage version of a newer etcd, because Kontiki would lose the
/// data that it does not understand.
pub fn check_version<F: DiskFile>(database: &Database<F>, name: &str) -> Result<(), Fault> {
    let (major, minor) = NEWEST_VERSION;
    if let Some(version) = database.get(Table::Meta, b"storageVersion")? {
        let text = String::from_utf8_lossy(&version).into_owned();
        if !is_readable_version(&text) {
            return Err(Fault::Refused(format!(
                "{name} has version {text:?}, and Kontiki reads versions up to {major}.{minor}: convert its data directory \
                 first, with `etcdutl migrate --target-version {major}.{minor}` of the etcd that wrote it"
            )));
        }
    }

    for bucket in database.buckets() {
        let is_known = Table::ALL.iter().any(|table| table.name().as_bytes() == bucket);
        if !is_known {
            return Err(Fault::Refused(format!(
                "{name} has a bucket {:?}, which etcd up to {major}.{minor} does not have: another program or a newer version wrote it",
                String::from_utf8_lossy(bucket)
            )));
        }
    }
    Ok(())
}

/// Returns whether `version`, such as `3.6.0`, is well-formed and at most [`NEWEST_VERSION`].
fn is_readable_version(version: &str) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u64>);
    let Some(Ok(major)) = numbers.next() else { return false };
    let Some(Ok(minor)) = numbers.next() else { return false };
    (major, minor) <= NEWEST_VERSION
}
