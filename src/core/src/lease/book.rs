//! The replicated lease state: each lease with its TTL and attached keys. The state machine updates it as it applies
//! entries, and the leases are stored in the backend.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{TTL_MAX, codec};
use crate::{
    error::{Fault, Refusal},
    mvcc::{Leases, tombstone_bytes},
    table::{Batch, Scan, Table, Tables},
    types::LeaseId,
};

/// The replicated state of a lease: its TTL, its last checkpoint and its attached keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The TTL that was granted, in seconds.
    pub ttl: i64,
    /// The remaining TTL in seconds at the last lease checkpoint. 0 means the full TTL.
    pub remaining: i64,
    keys: BTreeSet<Bytes>,
}

impl Lease {
    /// Returns the seconds that a new leader gives the lease: the checkpointed remaining TTL, or else the full TTL.
    pub fn left(&self) -> i64 {
        if self.remaining > 0 { self.remaining } else { self.ttl }
    }

    /// Returns the keys attached to the lease, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// Returns the first attached key that is greater than or equal to `start`.
    pub(crate) fn key_from(&self, start: &Bytes) -> Option<&Bytes> {
        self.keys.range::<Bytes, _>(start..).next()
    }

    #[doc(hidden)]
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }
}

/// The replicated table of all leases. Every change is also written to a backend batch, so that [`Book::load`] restores
/// the same leases. Attached keys are not stored with a lease, because each key-value record has its lease id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Book {
    leases: BTreeMap<LeaseId, Lease>,
    /// Keys that refer to a lease that does not exist, by lease id. A database written by etcd may contain such keys.
    /// If that id is granted later, the keys are attached to the lease, as they would be after a restart; otherwise
    /// members would diverge.
    strays: BTreeMap<LeaseId, BTreeSet<Bytes>>,
    /// See [`Book::expiry_bytes`].
    expiry_bytes: u64,
}

/// Returns the most disk space that the tombstone of `key` takes.
fn expiry_bytes_of(key: &[u8]) -> u64 {
    tombstone_bytes(&[], key)
}

/// Decodes the backend row of a lease. Returns `None` unless its key and its value name the same valid id.
fn decode_row(key: &[u8], value: &[u8]) -> Option<(LeaseId, Lease)> {
    let id = codec::parse_key(key)?;
    let (id_in_value, ttl, remaining) = codec::decode(value)?;
    if id != id_in_value || id == LeaseId(0) {
        return None;
    }
    Some((id, Lease { ttl, remaining, keys: BTreeSet::new() }))
}

impl Book {
    /// Reads the leases from the backend, without their keys. The caller then calls [`Book::bind`] for each current key
    /// that has a lease id.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let mut book = Self::default();
        tables.scan(Table::Lease, b"", None, &mut |key, value| {
            let (id, lease) =
                decode_row(key, value).ok_or_else(|| Table::Lease.unreadable(key, "invalid lease"))?;
            book.leases.insert(id, lease);
            Ok(Scan::Continue)
        })?;
        Ok(book)
    }

    /// Attaches a key that was loaded from the backend to its lease. If the lease does not exist, the key is kept, as
    /// in etcd.
    pub fn bind(&mut self, lease: LeaseId, key: Bytes) {
        let bytes = expiry_bytes_of(&key);
        let is_new = match self.leases.get_mut(&lease) {
            Some(lease) => lease.keys.insert(key),
            None => self.strays.entry(lease).or_default().insert(key),
        };
        if is_new {
            self.expiry_bytes += bytes;
        }
    }

    /// Grants a lease, writes it to `batch`, and returns the granted TTL in seconds. A TTL below 1 is raised to 1.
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
        self.expiry_bytes -= lease.keys.iter().map(|key| expiry_bytes_of(key)).sum::<u64>();
        Ok(lease.keys.into_iter().collect())
    }

    /// Records a lease checkpoint: `remaining` is the remaining TTL in seconds, or 0 for the full TTL. Returns false
    /// and changes nothing if the lease does not exist.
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

    /// Returns all leases, in order of id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// Returns the leases whose id is at least `first`, in order of id.
    #[doc(hidden)]
    pub fn iter_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.range(first..).map(|(id, lease)| (*id, lease))
    }

    /// Returns each lease's id, granted TTL and checkpointed remaining TTL, in seconds. A new
    /// [`Expirer`](super::Expirer) is built from these.
    pub fn seconds(&self) -> impl Iterator<Item = (LeaseId, i64, i64)> {
        self.leases.iter().map(|(&id, lease)| (id, lease.ttl, lease.remaining))
    }

    /// Returns the disk space in bytes that the tombstones of all attached keys would take if the leases expired.
    #[doc(hidden)]
    pub fn expiry_bytes(&self) -> u64 {
        self.expiry_bytes
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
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
        if lease.keys.insert(Bytes::copy_from_slice(key)) {
            self.expiry_bytes += expiry_bytes_of(key);
        }
    }

    fn detach(&mut self, lease: LeaseId, key: &Bytes) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            assert!(lease.keys.remove(key), "key is not attached to its lease");
            self.expiry_bytes -= expiry_bytes_of(key);
        } else if let Some(keys) = self.strays.get_mut(&lease) {
            if keys.remove(key) {
                self.expiry_bytes -= expiry_bytes_of(key);
            }
            if keys.is_empty() {
                self.strays.remove(&lease);
            }
        }
    }
}
