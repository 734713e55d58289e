//! Encodes the log entry that sets or removes the quota of a key prefix, and the backend row that persists the quota.
//! The state machine applies the entry to the `mvcc` store, which tracks the usage.
//!
//! Like a [consistency check](super::Check), the entry republishes a member's attributes, followed by a field that etcd
//! and release 0.3 skip. The rows are excluded from the state hash, so members that run those can be in the same
//! cluster. Backups include the rows, and etcd ignores them.
//!
//! ```text
//!   field   keys u64 | bytes u64 | prefix         big endian; all ones for no limit
//!   row     kontikiQuota/<prefix> ─▶ keys u64 | bytes u64
//! ```

use bytes::{Buf as _, Bytes};

use crate::{
    error::Fault,
    mvcc::{QuotaLimits, Store},
    protobuf::find_bytes,
    table::{Batch, Scan, Table, Tables},
    varint::put_varint,
};

/// The number of the field that Kontiki appends to etcd's `InternalRaftRequest` to carry a [`QuotaChange`].
const FIELD: u64 = 1_000_011;

/// The encoding of a limit that is not set.
const NO_LIMIT: u64 = u64::MAX;

/// The key prefix of the rows in [`Table::Meta`] that store prefix quotas. The quota's own prefix follows it.
#[doc(hidden)]
pub const QUOTA_ROWS: &[u8] = b"kontikiQuota/";

/// A replicated request to set the quota of a key prefix. If `limits` has no limit, it removes the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct QuotaChange {
    pub prefix: Bytes,
    pub limits: QuotaLimits,
}

fn encode(limits: QuotaLimits) -> Vec<u8> {
    [limits.keys, limits.bytes].map(|limit| limit.unwrap_or(NO_LIMIT).to_be_bytes()).concat()
}

fn take_limits(bytes: &mut &[u8]) -> Option<QuotaLimits> {
    let keys_max = bytes.try_get_u64().ok()?;
    let bytes_max = bytes.try_get_u64().ok()?;
    Some(QuotaLimits { keys: decode_limit(keys_max), bytes: decode_limit(bytes_max) })
}

fn decode_limit(stored: u64) -> Option<u64> {
    if stored == NO_LIMIT { None } else { Some(stored) }
}

impl QuotaChange {
    /// Builds the log entry for this quota change, by appending it as a field to an encoded request that sets a
    /// member's attributes.
    pub fn append_to(&self, request: &[u8]) -> Bytes {
        let mut out = request.to_vec();
        let limits = encode(self.limits);
        put_varint(&mut out, FIELD << 3 | 2);
        put_varint(&mut out, (limits.len() + self.prefix.len()) as u64);
        [&out[..], &limits, &self.prefix].concat().into()
    }

    /// Extracts the quota change from an encoded request that sets a member's attributes; `None` if it carries none.
    pub fn of(request: &[u8]) -> Option<Self> {
        let mut bytes = find_bytes(request, FIELD)?;
        let limits = take_limits(&mut bytes)?;
        Some(Self { limits, prefix: Bytes::copy_from_slice(bytes) })
    }

    pub(super) fn apply(&self, store: &Store<impl Tables>, batch: &mut Batch) {
        let is_accepted = store.set_quota(&self.prefix, self.limits);
        if !is_accepted {
            return;
        }

        let key = [QUOTA_ROWS, &self.prefix].concat();
        if self.limits == QuotaLimits::default() {
            batch.delete(Table::Meta, key);
        } else {
            batch.put(Table::Meta, key, encode(self.limits));
        }
    }
}

/// Loads the prefix quotas from the backend into a store that was just opened.
pub(super) fn load(tables: &impl Tables, store: &Store<impl Tables>) -> Result<(), Fault> {
    let mut quotas = Vec::new();
    tables.scan(Table::Meta, QUOTA_ROWS, None, &mut |key, mut row| {
        let Some(prefix) = key.strip_prefix(QUOTA_ROWS) else { return Ok(Scan::Stop) };
        let limits = take_limits(&mut row).ok_or_else(|| Table::Meta.unreadable(key, "invalid quota"))?;
        quotas.push((prefix.to_vec(), limits));
        Ok(Scan::Continue)
    })?;
    for (prefix, limits) in quotas {
        store.set_quota(&prefix, limits);
    }
    Ok(())
}
