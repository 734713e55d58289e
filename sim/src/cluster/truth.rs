//! The reference record of what a cluster's backends held at each applied index, collected as the members write their
//! batches. The oracles of the continuous backup compare restored data with it.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use kontiki::{
    error::Fault,
    lease::Book,
    mvcc::{Store, StoreOptions},
    storage::{Backend as _, MemBackend},
    table::{Batch, Scan, Table, Tables, Write},
    types::{Revision, SubRevision},
};
use xxhash_rust::xxh3::Xxh3;

use super::observer::applied_index;
use crate::base::units::Micros;

const COMPACTED: &[u8] = b"scheduledCompactRev";

/// The start and the exclusive end of the key range in the `Meta` table that holds the quotas.
const QUOTAS: (&[u8], &[u8]) = (b"kontikiQuota/", b"kontikiQuota0");

/// A quota's limits, as [number of keys, number of bytes]. `None` means unlimited.
pub(crate) type QuotaLimits = [Option<u64>; 2];

/// Returns the limits of each quota stored in a backend, by key prefix.
pub(crate) fn quota_rows(tables: &MemBackend) -> Result<BTreeMap<Bytes, QuotaLimits>, Fault> {
    let mut quotas = BTreeMap::new();
    tables.scan(Table::Meta, QUOTAS.0, Some(QUOTAS.1), &mut |key, mut row| {
        let limits =
            [row.get_u64(), row.get_u64()].map(|limit| if limit == u64::MAX { None } else { Some(limit) });
        quotas.insert(Bytes::copy_from_slice(&key[QUOTAS.0.len()..]), limits);
        Ok(Scan::Continue)
    })?;
    Ok(quotas)
}

/// A summary of a backend's state apart from its revisions: quotas, leases, auth data, alarms and the compact revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MetaState {
    quotas: BTreeMap<Bytes, QuotaLimits>,
    /// The id and the granted TTL of each lease.
    leases: Vec<(i64, i64)>,
    /// A hash of the users, the roles, and whether authentication is enabled.
    users: u64,
    alarms: u64,
    compacted: Option<Bytes>,
}

impl MetaState {
    pub fn of(tables: &MemBackend) -> Result<Self, Fault> {
        Ok(Self {
            quotas: quota_rows(tables)?,
            leases: Book::load(tables)?.iter().map(|(id, lease)| (id.0, lease.ttl)).collect(),
            users: hash_rows(tables, &[Table::Auth, Table::AuthRoles, Table::AuthUsers])?,
            alarms: hash_rows(tables, &[Table::Alarm])?,
            compacted: tables.get(Table::Meta, COMPACTED)?,
        })
    }
}

/// Returns a hash of all keys and values in the `selected` tables of a backend.
fn hash_rows(tables: &MemBackend, selected: &[Table]) -> Result<u64, Fault> {
    let mut hash = Xxh3::new();
    for table in selected {
        tables.scan(*table, b"", None, &mut |key, value| {
            hash.update(key);
            hash.update(value);
            Ok(Scan::Continue)
        })?;
    }
    Ok(hash.digest())
}

/// The reference record of every state that a cluster has gone through, with its time. Restores from the continuous
/// backup are checked against it.
#[derive(Default)]
pub(crate) struct Truth {
    /// Every row that was ever written to the revision table, including those that were compacted since.
    rows: BTreeMap<Bytes, Bytes>,
    /// The state other than revisions, at each applied index where a member's batch has ended.
    rest: BTreeMap<u64, MetaState>,
    /// Pairs of an applied index and the time at which the first member reached it, in ascending order. Indices inside
    /// a batch are not listed.
    index_reached_at: Vec<(u64, Micros)>,
    /// For each revision that this cluster has written, the time at which the first member applied it.
    revision_written_at: BTreeMap<Revision, Micros>,
}

/// Returns the smallest key in the revision table that sorts after all rows of `revision`.
fn key_after(revision: Revision) -> Bytes {
    SubRevision { main: revision.next(), sub: 0 }.to_key(false).into()
}

fn revision_of(key: &[u8]) -> Revision {
    Revision(i64::from_be_bytes(*key.first_chunk().expect("a row's key begins with its revision")))
}

impl Truth {
    /// Returns the record for a cluster that starts at the time `now` with the backend `tables`.
    pub fn beginning_with(tables: &MemBackend, now: Micros) -> Self {
        Self::default().branch(Revision(0), tables, now)
    }

    /// Returns the record for a cluster that branches off this one, as by a restore. That cluster starts at the time
    /// `now` with the backend `tables`, and shares this cluster's writes up to the revision `shared`.
    pub fn branch(&self, shared: Revision, tables: &MemBackend, now: Micros) -> Self {
        let mut rows = self.rows.clone();
        rows.retain(|key, _| revision_of(key) <= shared);
        // A restore's revision bump writes a row of its own.
        let scanned = tables.scan(Table::Rev, &key_after(shared), None, &mut |key, value| {
            rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(Scan::Continue)
        });
        scanned.expect("tables in memory can be read");
        Self { rows, index_reached_at: vec![(applied_index(tables), now)], ..Self::default() }
    }

    /// Returns whether this cluster and `other` have the same writes up to and including `revision`.
    pub fn shares(&self, other: &Self, revision: Revision) -> bool {
        self.rows.range(..key_after(revision)).eq(other.rows.range(..key_after(revision)))
    }

    /// Returns the highest revision that any member of the cluster has applied.
    pub fn revision(&self) -> Revision {
        self.rows.keys().next_back().map_or(Revision(1), |key| revision_of(key))
    }

    /// Returns the time at which the cluster first applied a revision above `revision`, or `None` if it never did.
    pub fn written_after(&self, revision: Revision) -> Option<Micros> {
        self.revision_written_at.range(revision.next()..).next().map(|(_, at)| *at)
    }

    /// Returns the time at which the state other than revisions first differed from `rest` after the entry `index`, or
    /// `None` if it never did.
    pub fn changed_after(&self, index: u64, rest: &MetaState) -> Option<Micros> {
        let (changed_at, _) = self.rest.range(index + 1..).find(|(_, later)| *later != rest)?;
        self.applied_at(*changed_at)
    }

    /// Records that a member's backend `tables` has written `batch` and reached the applied index `index`. Only the
    /// first member to reach an index is recorded.
    pub fn take(&mut self, tables: &MemBackend, batch: &Batch, index: u64, now: Micros) {
        self.rest
            .entry(index)
            .or_insert_with(|| MetaState::of(tables).expect("a member's leases can be read"));
        if index > self.applied() {
            self.index_reached_at.push((index, now));
            for write in &batch.writes {
                if let Write::Put(Table::Rev, key, value) = write {
                    self.rows.entry(key.clone()).or_insert_with(|| value.clone());
                    self.revision_written_at.entry(revision_of(key)).or_insert(now);
                }
            }
        }
    }

    /// Returns the highest log index that any member of the cluster has applied.
    pub fn applied(&self) -> u64 {
        self.index_reached_at.last().map_or(0, |(index, _)| *index)
    }

    /// Returns the time at which any member first applied the entry `index`. No client can have seen its effect
    /// earlier.
    pub fn applied_at(&self, index: u64) -> Option<Micros> {
        let position = self.index_reached_at.partition_point(|(reached, _)| *reached < index);
        self.index_reached_at.get(position).map(|(_, at)| *at)
    }

    pub fn rest(&self, index: u64) -> Option<&MetaState> {
        self.rest.get(&index)
    }

    /// Computes the `HashKV` checksum that a store should have at `revision`, given the compact revision in `rest`.
    pub fn hash_kv(&self, revision: Revision, rest: &MetaState) -> Result<u32, String> {
        let tables = MemBackend::new();
        let mut batch = Batch::default();
        let end = key_after(revision);
        for (key, value) in self.rows.range(..end) {
            batch.put(Table::Rev, key.clone(), value.clone());
        }
        if let Some(row) = &rest.compacted {
            batch.put(Table::Meta, COMPACTED, row.clone());
        }
        tables.write(batch).map_err(|fault| fault.to_string())?;
        hash_kv(&tables).map(|(_, hash)| hash)
    }
}

/// Returns the current revision of a backend, and its `HashKV` checksum at that revision.
pub(crate) fn hash_kv(tables: &MemBackend) -> Result<(Revision, u32), String> {
    let store = Store::open(tables.clone(), StoreOptions::default()).map_err(|fault| fault.to_string())?;
    let hash = store.hash_kv(Revision(0)).map_err(|error| format!("{error:?}"))?;
    Ok((store.revision(), hash.hash))
}
