//! What a member's tables mean, for a comparison of two that came to the same entry in different ways.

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

use super::truth::{self, Rest};

/// The rows of the v2 store's keys lie between these.
const V2_NODES: (&[u8], &[u8]) = (b"kontiki_v2/node", b"kontiki_v2/nodf");

/// See the module. It leaves out what members may store differently: removed revisions, the time that leases have left, and
/// the state hash.
pub(crate) struct Contents {
    pub position: SnapshotMeta,
    pub roster: Roster,
    /// The revision, and `HashKV` there.
    keys: (Revision, u32),
    rest: Rest,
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
            rest: Rest::of(tables)?,
            v2,
        })
    }

    /// Fails with the first part in which `found` differs.
    pub fn are_in(&self, found: &MemBackend) -> Result<(), Fault> {
        let found = Self::of(found)?;
        same("position", &found.position, &self.position)?;
        same("members", &found.roster, &self.roster)?;
        same("revision and HashKV", &found.keys, &self.keys)?;
        same("quotas, leases, users, alarms and compaction", &found.rest, &self.rest)?;
        same("v2 keys", &found.v2, &self.v2)
    }
}

/// Fails unless what was `found` is what was `expected`.
pub(crate) fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: &T, expected: &T) -> Result<(), Fault> {
    demand(found == expected, || format!("{what}: found {found:?}, expected {expected:?}"))
}

/// Fails with the text of `wrong` unless something `holds`.
pub(crate) fn demand(holds: bool, wrong: impl FnOnce() -> String) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::Refused(wrong())) }
}
