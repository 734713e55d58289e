//! The replicated part: leases and the keys attached to them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{TTL_MAX, codec};
use crate::{
    error::{Fault, Refusal},
    mvcc::Leases,
    table::{Batch, Scan, Table, Tables},
    types::LeaseId,
};

/// A lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The TTL that was granted, in seconds.
    pub ttl: i64,
    /// How many seconds were left at the leader's last checkpoint; 0 for all of them.
    pub remaining: i64,
    keys: BTreeSet<Bytes>,
}

impl Lease {
    /// How many seconds a new leader gives the lease.
    pub fn left(&self) -> i64 {
        if self.remaining > 0 { self.remaining } else { self.ttl }
    }

    /// The keys attached to it, in order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// The first attached key that is not before `start`.
    pub(crate) fn key_from(&self, start: &Bytes) -> Option<&Bytes> {
        self.keys.range::<Bytes, _>(start..).next()
    }

    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }
}

/// All leases. Every change is also written to a batch, so that [`Book::load`] restores the same leases. It does not
/// restore their keys, because each key-value names its lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Book {
    leases: BTreeMap<LeaseId, Lease>,
    /// Keys that name a lease which does not exist. Tables that etcd has made may have some. If a lease with that id is
    /// granted, it gets them, as it would after a restart: else members would differ.
    strays: BTreeMap<LeaseId, BTreeSet<Bytes>>,
}

impl Book {
    /// Reads the leases from the tables, without their keys. The caller then calls [`Book::bind`] for each current key
    /// that names a lease.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let mut book = Self::default();
        tables.scan(Table::Lease, b"", None, &mut |key, value| match (
            codec::parse_key(key),
            codec::decode(value),
        ) {
            (Some(id), Some((same, ttl, remaining))) if id == same && id != LeaseId(0) => {
                book.leases.insert(id, Lease { ttl, remaining, keys: BTreeSet::new() });
                Ok(Scan::Continue)
            }
            _ => Err(Table::Lease.unreadable(key, "invalid lease")),
        })?;
        Ok(book)
    }

    /// Attaches a current key to the lease that it names. If the lease does not exist, the key stays, as in etcd.
    pub fn bind(&mut self, lease: LeaseId, key: Bytes) {
        match self.leases.get_mut(&lease) {
            Some(lease) => lease.keys.insert(key),
            None => self.strays.entry(lease).or_default().insert(key),
        };
    }

    /// Grants a lease. The TTL is taken as it is; only one below 1 counts as 1.
    pub fn grant(&mut self, id: LeaseId, ttl: i64, batch: &mut Batch) -> Result<i64, Refusal> {
        if id == LeaseId(0) {
            return Err(Refusal::LeaseNotFound);
        }
        if ttl > TTL_MAX {
            return Err(Refusal::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Refusal::LeaseExists);
        }
        let ttl = ttl.max(1);
        let keys = self.strays.remove(&id).unwrap_or_default();
        self.leases.insert(id, Lease { ttl, remaining: 0, keys });
        batch.put(Table::Lease, codec::key(id).to_vec(), codec::encode(id, ttl, 0));
        Ok(ttl)
    }

    /// Removes a lease. Returns its keys in order, which the caller must delete.
    pub fn revoke(&mut self, id: LeaseId, batch: &mut Batch) -> Result<Vec<Bytes>, Refusal> {
        let lease = self.leases.remove(&id).ok_or(Refusal::LeaseNotFound)?;
        batch.delete(Table::Lease, codec::key(id).to_vec());
        Ok(lease.keys.into_iter().collect())
    }

    /// Sets how many seconds a lease has left; 0 for all. If the lease does not exist, returns false and changes
    /// nothing.
    pub fn checkpoint(&mut self, id: LeaseId, remaining: i64, batch: &mut Batch) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return false };
        lease.remaining = remaining.clamp(0, lease.ttl);
        batch.put(Table::Lease, codec::key(id).to_vec(), codec::encode(id, lease.ttl, lease.remaining));
        true
    }

    /// The lease with this id.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// All leases by id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The leases from `first` on, by id.
    pub(crate) fn iter_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.range(first..).map(|(id, lease)| (*id, lease))
    }

    /// All leases, each with the seconds granted and the seconds left at the last checkpoint. A new
    /// [`Expirer`](super::Expirer) starts from these.
    pub fn seconds(&self) -> impl Iterator<Item = (LeaseId, i64, i64)> {
        self.leases.iter().map(|(&id, lease)| (id, lease.ttl, lease.remaining))
    }

    /// How many leases there are.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }
}

impl Leases for Book {
    fn exists(&self, lease: LeaseId) -> bool {
        self.leases.contains_key(&lease)
    }

    fn attach(&mut self, lease: LeaseId, key: &Bytes) {
        let lease = self.leases.get_mut(&lease).expect("attaching a key to an unknown lease");
        // Copy the key, because it may be a slice of a whole request.
        lease.keys.insert(Bytes::copy_from_slice(key));
    }

    fn detach(&mut self, lease: LeaseId, key: &Bytes) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            assert!(lease.keys.remove(key), "key is not attached to its lease");
        } else if let Some(keys) = self.strays.get_mut(&lease) {
            keys.remove(key);
            if keys.is_empty() {
                self.strays.remove(&lease);
            }
        }
    }
}
