//! What the members' tables held at each index, noted as they took their batches. Restores are compared with it.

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

/// The rows of quotas lie between these.
const QUOTAS: (&[u8], &[u8]) = (b"kontikiQuota/", b"kontikiQuota0");

/// A quota's limits of keys and of bytes.
pub(crate) type QuotaLimits = [Option<u64>; 2];

/// The quotas in a backend, by prefix.
pub(crate) fn quota_rows(tables: &MemBackend) -> Result<BTreeMap<Bytes, QuotaLimits>, Fault> {
    let mut quotas = BTreeMap::new();
    tables.scan(Table::Meta, QUOTAS.0, Some(QUOTAS.1), &mut |key, mut row| {
        let limits = [row.get_u64(), row.get_u64()].map(|limit| (limit != u64::MAX).then_some(limit));
        quotas.insert(Bytes::copy_from_slice(&key[QUOTAS.0.len()..]), limits);
        Ok(Scan::Continue)
    })?;
    Ok(quotas)
}

/// What tables hold besides revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rest {
    quotas: BTreeMap<Bytes, QuotaLimits>,
    /// Ids and TTLs.
    leases: Vec<(i64, i64)>,
    /// A hash of users, roles, and whether they are in force.
    users: u64,
    alarms: u64,
    compacted: Option<Bytes>,
}

impl Rest {
    pub fn of(tables: &MemBackend) -> Result<Self, Fault> {
        let hash = |of: &[Table]| {
            let mut hash = Xxh3::new();
            for table in of {
                tables.scan(*table, b"", None, &mut |key, value| {
                    [key, value].iter().for_each(|part| hash.update(part));
                    Ok(Scan::Continue)
                })?;
            }
            Ok::<_, Fault>(hash.digest())
        };
        Ok(Self {
            quotas: quota_rows(tables)?,
            leases: Book::load(tables)?.iter().map(|(id, lease)| (id.0, lease.ttl)).collect(),
            users: hash(&[Table::Auth, Table::AuthRoles, Table::AuthUsers])?,
            alarms: hash(&[Table::Alarm])?,
            compacted: tables.get(Table::Meta, COMPACTED)?,
        })
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Truth {
    /// All revisions that there ever were.
    rows: BTreeMap<Bytes, Bytes>,
    /// At the indices where a batch has ended.
    rest: BTreeMap<u64, Rest>,
    /// When the first member came to each of some indices, ascending.
    reached: Vec<(u64, Micros)>,
    /// When the first member applied each revision that this cluster has made.
    written: BTreeMap<Revision, Micros>,
}

/// The first key after the rows of `revision`.
fn key_after(revision: Revision) -> Bytes {
    SubRevision { main: revision.next(), sub: 0 }.to_key(false).into()
}

fn revision_of(key: &[u8]) -> Revision {
    Revision(i64::from_be_bytes(*key.first_chunk().expect("a row's key begins with its revision")))
}

impl Truth {
    /// The truth of a cluster that begins `now` with `tables`, and has this history up to the revision `shared`.
    pub fn branch(&self, shared: Revision, tables: &MemBackend, now: Micros) -> Self {
        let mut rows = self.rows.clone();
        rows.retain(|key, _| revision_of(key) <= shared);
        // A bump has a row of its own.
        let scanned = tables.scan(Table::Rev, &key_after(shared), None, &mut |key, value| {
            rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(Scan::Continue)
        });
        scanned.expect("tables in memory can be read");
        Self { rows, reached: vec![(applied_index(tables), now)], ..Self::default() }
    }

    /// Whether both histories have the same writes up to `revision`.
    pub fn shares(&self, other: &Self, revision: Revision) -> bool {
        self.rows.range(..key_after(revision)).eq(other.rows.range(..key_after(revision)))
    }

    /// The highest revision that any member has applied.
    pub fn revision(&self) -> Revision {
        self.rows.keys().next_back().map_or(Revision(1), |key| revision_of(key))
    }

    /// When the cluster first went beyond `revision`.
    pub fn written_after(&self, revision: Revision) -> Option<Micros> {
        self.written.range(revision.next()..).next().map(|(_, at)| *at)
    }

    /// By when an entry after `index` had changed `rest`.
    pub fn changed_after(&self, index: u64, rest: &Rest) -> Option<Micros> {
        self.applied_at(*self.rest.range(index + 1..).find(|(_, later)| *later != rest)?.0)
    }

    /// `tables` have taken `batch`, which brings them to `index`. The first member that gets there counts.
    pub fn take(&mut self, tables: &MemBackend, batch: &Batch, index: u64, now: Micros) {
        self.rest.entry(index).or_insert_with(|| Rest::of(tables).expect("a member's leases can be read"));
        if index > self.applied() {
            self.reached.push((index, now));
            for write in &batch.writes {
                if let Write::Put(Table::Rev, key, value) = write {
                    self.rows.entry(key.clone()).or_insert_with(|| value.clone());
                    self.written.entry(revision_of(key)).or_insert(now);
                }
            }
        }
    }

    /// The highest index that any member has applied.
    pub fn applied(&self) -> u64 {
        self.reached.last().map_or(0, |(index, _)| *index)
    }

    /// When an entry was first applied. No client has heard of it before.
    pub fn applied_at(&self, index: u64) -> Option<Micros> {
        self.reached.get(self.reached.partition_point(|(reached, _)| *reached < index)).map(|(_, at)| *at)
    }

    pub fn rest(&self, index: u64) -> Option<&Rest> {
        self.rest.get(&index)
    }

    /// The `HashKV` of a store at `revision` that is compacted as in `rest`.
    pub fn hash_kv(&self, revision: Revision, rest: &Rest) -> Result<u32, String> {
        let (tables, mut batch) = (MemBackend::new(), Batch::default());
        let end = key_after(revision);
        self.rows.range(..end).for_each(|(key, value)| batch.put(Table::Rev, key.clone(), value.clone()));
        rest.compacted.iter().for_each(|row| batch.put(Table::Meta, COMPACTED, row.clone()));
        tables.write(batch).map_err(|fault| fault.to_string())?;
        hash_kv(&tables).map(|(_, hash)| hash)
    }
}

/// The revision of tables, and their `HashKV` there.
pub(crate) fn hash_kv(tables: &MemBackend) -> Result<(Revision, u32), String> {
    let store = Store::open(tables.clone(), StoreOptions::default()).map_err(|fault| fault.to_string())?;
    let hash = store.hash_kv(Revision(0)).map_err(|error| format!("{error:?}"))?;
    Ok((store.revision(), hash.hash))
}
