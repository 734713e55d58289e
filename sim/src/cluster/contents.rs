//! Extracts the logical contents of a member's backend. The checks of takeovers, forced starts and power losses use
//! them to compare two backends that reached the same log entry in different ways.

use bytes::Bytes;
use kontiki::{
    error::Fault,
    membership::Roster,
    raft::SnapshotMeta,
    state,
    storage::MemBackend,
    table::{Scan, Table, Tables as _},
    types::Revision,
};

use super::truth::{self, MetaState};

/// The start and the exclusive end of the key range in the `Meta` table that holds the v2 store's nodes.
const V2_NODES: (&[u8], &[u8]) = (b"kontiki_v2/node", b"kontiki_v2/nodf");

/// The logical contents of a backend, for comparison with another backend at the same log entry. They exclude what
/// members may store differently: compacted revisions, the remaining TTLs of leases, and the state hash.
pub(crate) struct Contents {
    pub position: SnapshotMeta,
    pub roster: Roster,
    /// The store's current revision, and the `HashKV` checksum at that revision.
    keys: (Revision, u32),
    rest: MetaState,
    v2: Vec<(Bytes, Bytes)>,
}

impl Contents {
    pub fn of(tables: &MemBackend) -> Result<Self, Fault> {
        let mut v2 = Vec::new();
        tables.scan(Table::Meta, V2_NODES.0, Some(V2_NODES.1), &mut |key, value| {
            v2.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(Scan::Continue)
        })?;
        Ok(Self {
            position: state::position(tables)?,
            roster: Roster::load(tables)?,
            keys: truth::hash_kv(tables).map_err(Fault::corrupt)?,
            rest: MetaState::of(tables)?,
            v2,
        })
    }

    /// Checks that the backend `found` has exactly these contents. The error names the first part that differs.
    pub fn are_in(&self, found: &MemBackend) -> Result<(), Fault> {
        let found = Self::of(found)?;
        ensure_equal("position", &found.position, &self.position)?;
        ensure_equal("members", &found.roster, &self.roster)?;
        ensure_equal("revision and HashKV", &found.keys, &self.keys)?;
        ensure_equal("quotas, leases, users, alarms and compaction", &found.rest, &self.rest)?;
        ensure_equal("v2 keys", &found.v2, &self.v2)
    }
}

/// Returns an error that names `what` and shows both values, unless `found` equals `expected`.
pub(crate) fn ensure_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    found: &T,
    expected: &T,
) -> Result<(), Fault> {
    ensure(found == expected, || format!("{what}: found {found:?}, expected {expected:?}"))
}

/// Returns an error with the message that `wrong` builds, unless `holds` is true.
pub(crate) fn ensure(holds: bool, wrong: impl FnOnce() -> String) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::Refused(wrong())) }
}
