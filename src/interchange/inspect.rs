//! Reads etcd's data directory as a takeover and the following startup would, and reports what would make them fail.
//! The takeover's preflight checks use it.
//!
//! It writes nothing and takes no lock, so etcd may keep running. A running etcd reuses database pages and removes old
//! files. So the database is read in small chunks, each within one etcd transaction, and a failed read is retried.

use std::collections::BTreeSet;

use super::{
    Handed,
    bbolt::Database,
    examine,
    handover::{EtcdMember, read_etcd_member},
};
use crate::{
    auth::AuthStore,
    error::Fault,
    lease,
    membership::Roster,
    mvcc::{self, SCHEDULED},
    raft::{Entry, Payload},
    state::{Alarm, AlarmKind, Alarms},
    storage::{Disk, DiskFile, EMPTY_BYTES, Paths, row_bytes},
    table::{Scan, Table, Tables},
    v2,
    wire::command,
};

/// The number of bytes of etcd's database to read within one transaction. It is small because a busy etcd commits every
/// few milliseconds.
const CHUNK_BYTES: u64 = 256 << 10;
const CHUNK_TRIES: usize = 1_000;
const DIRECTORY_TRIES: usize = 4;

/// The state of an etcd data directory and the obstacles to taking it over, as reported by [`inspect`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// The etcd member's id and cluster id, its applied index, and the last index in its WAL.
    pub handed: Handed,
    /// The cluster's members as of the applied index of etcd's database.
    pub roster: Roster,
    /// The size in bytes of the etcd member's data, as Kontiki's backend quota counts it.
    pub data_bytes: u64,
    /// The alarms that are active in etcd's database.
    pub alarms: Vec<Alarm>,
    /// The keys in the etcd member's v2 store.
    pub v2_keys: BTreeSet<String>,
    /// Whether the v2 store holds any client data: keys, directories, users or roles.
    pub has_v2_content: bool,
    /// Whether authentication is enabled in etcd's database.
    pub has_auth: bool,
    /// Descriptions of the problems that would keep Kontiki from starting on this directory or applying its WAL. If
    /// there are any, the other fields of the inspection may be incomplete.
    pub problems: Vec<String>,
}

/// Reads an etcd data directory in full, without modifying it, and reports its state and any obstacles to a takeover.
/// Fails if its database and WAL can't be opened, or don't belong together.
pub fn inspect<D: Disk>(disk: &D, paths: &Paths) -> Result<Inspection, Fault> {
    let EtcdMember { mut database, log, roster, mut v2, handed, .. } = read_with_retries(disk, paths)?;

    let mut problems = Vec::new();
    if roster.is_removed(handed.node) {
        problems.push(format!(
            "member {} was removed from its cluster: add it again as a new member (member add), with empty data and WAL \
             directories",
            handed.node
        ));
    }
    if log.summary.hard_state.commit > handed.last {
        problems.push(format!(
            "the WAL in {} ends at index {}, but is committed up to {}: entries are missing",
            paths.wal.display(),
            handed.last,
            log.summary.hard_state.commit
        ));
    }
    for entry in log.entries_after(disk, handed.applied) {
        let entry = entry?;
        if let Some(problem) = describe_undecodable(&entry) {
            problems.push(problem);
            break;
        }
        if let Some(request) = decode_v2_entry(&entry) {
            v2.apply(entry.index.0, &request, &mut v2::Effects::default());
        }
    }

    let mut data_bytes = EMPTY_BYTES + v2.bytes();
    for table in Table::ALL.into_iter().filter(|table| *table != Table::Meta) {
        match check_rows(&mut database, table) {
            Ok(bytes) => data_bytes += bytes,
            Err(fault) => problems.push(unreadable_message(&format!("bucket {:?}", table.name()), fault)),
        }
    }
    let mut has_auth = false;
    match in_one_transaction(&mut database, AuthStore::load) {
        Ok(auth) => has_auth = auth.enabled(),
        Err(fault) => problems.push(unreadable_message("users and roles", fault)),
    }
    let mut alarms = Vec::new();
    match in_one_transaction(&mut database, Alarms::load) {
        Ok(stored) => alarms = stored.get(AlarmKind::None),
        Err(fault) => problems.push(unreadable_message("alarms", fault)),
    }

    let v2_keys = v2.keys().map(str::to_owned).collect();
    let has_v2_content = v2.content().next().is_some();
    Ok(Inspection { handed, roster, data_bytes, alarms, v2_keys, has_v2_content, has_auth, problems })
}

/// Reads etcd's data directory, with up to `DIRECTORY_TRIES` attempts, because a running etcd may remove a file during
/// one.
fn read_with_retries<D: Disk>(disk: &D, paths: &Paths) -> Result<EtcdMember<D::File>, Fault> {
    for _ in 1..DIRECTORY_TRIES {
        if let Ok(member) = read_etcd_member(disk, paths) {
            return Ok(member);
        }
    }
    read_etcd_member(disk, paths)
}

fn unreadable_message(part: &str, fault: Fault) -> String {
    format!("failed to read the {part} of etcd's database: {fault}")
}

/// Returns a message for the operator if Kontiki can't decode `entry`, and would therefore stop when applying it.
fn describe_undecodable(entry: &Entry) -> Option<String> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    let fault = command::decode(bytes).err()?;
    Some(format!(
        "WAL entry {} cannot be applied ({fault}): start etcd, let it apply its WAL, and stop it with \
         SIGTERM",
        entry.index
    ))
}

/// Runs `read` on the database of a possibly running etcd, retrying until etcd commits no transaction during the read.
/// Fails after `CHUNK_TRIES` attempts.
fn in_one_transaction<F: DiskFile, T>(
    database: &mut Database<F>,
    read: impl Fn(&Database<F>) -> Result<T, Fault>,
) -> Result<T, Fault> {
    for _ in 0..CHUNK_TRIES {
        let result = read(database);
        if !database.refresh()? {
            return result;
        }
    }
    Err(Fault::Refused(
        "etcd modifies it faster than it can be read: check again under lower write load".into(),
    ))
}

/// Reads each row of `table` in etcd's database, and checks that revisions and leases decode. Returns the table's size
/// in bytes, as the backend quota counts it.
fn check_rows<F: DiskFile>(database: &mut Database<F>, table: Table) -> Result<u64, Fault> {
    let mut next = Some(Vec::new());
    let mut total = 0;
    while let Some(start) = next {
        let chunk = in_one_transaction(database, |database| check_chunk(database, table, &start))?;
        total += chunk.bytes;
        next = chunk.next_key;
    }
    Ok(total)
}

/// Consecutive rows of a table that were validated within one etcd transaction.
struct CheckedChunk {
    /// The size of the rows, as the backend quota counts it.
    bytes: u64,
    /// The key to resume at, or `None` at the end of the table.
    next_key: Option<Vec<u8>>,
}

/// Validates about `CHUNK_BYTES` of the rows in `table`, from the key `start`.
fn check_chunk(tables: &impl Tables, table: Table, start: &[u8]) -> Result<CheckedChunk, Fault> {
    let compacted = mvcc::compaction_revision(tables, SCHEDULED)?;
    let mut bytes = 0;
    let mut next_key = None;
    tables.scan(table, start, None, &mut |key, value| {
        if bytes >= CHUNK_BYTES {
            next_key = Some(key.to_vec());
            return Ok(Scan::Stop);
        }
        bytes += row_bytes(key, value);
        if table == Table::Rev {
            examine::check(key, value, compacted).map_err(Fault::corrupt)?;
        } else if table == Table::Lease && lease::codec::decode(value).is_none() {
            return Err(Fault::corrupt(format!("row {key:02x?} is not a valid lease")));
        }
        Ok(Scan::Continue)
    })?;
    Ok(CheckedChunk { bytes, next_key })
}

fn decode_v2_entry(entry: &Entry) -> Option<v2::Entry> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    v2::Entry::decode(bytes)
}
