//! The store's interface for quotas on key prefixes: it sets their limits, reports their usage, and computes what a
//! write would add. The store only counts; the member rejects writes over a quota before proposing them.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;

use super::{
    index::{Account, Amount, Entry, KeyIndex, Quota, QuotaLimits, ROW_BYTES},
    request::{Op, PutRequest, TxnRequest},
    store::Store,
    values::KvRef,
};
use crate::{sync::lock, table::Tables, types::Revision};

/// How many prefixes may have a quota.
#[doc(hidden)]
pub const QUOTAS_MAX: usize = 1_000;

/// How much a write would add to the usage of one prefix quota, with the quota's current state, which is needed to
/// decide whether the write fits.
#[derive(Clone, Copy, Default)]
#[doc(hidden)]
pub struct Growth {
    pub quota: Quota,
    pub adds: Amount,
    /// How many of the write's puts under the prefix have `ignore_value` set.
    pub kept_values: u64,
    /// How many bytes updates may still add to the written keys after the quota's reserve is used up, so that clean-up
    /// can finish.
    pub clean_up_bytes: u64,
    /// The bytes of the keys that were deleted while the prefix was beyond its limit, and are not compacted yet.
    pub deleted_bytes: u64,
}

/// A write's [`Growth`] for each quota that it falls under, keyed by the quota's prefix.
type ByPrefix = BTreeMap<Bytes, Growth>;

impl<T: Tables> Store<T> {
    #[doc(hidden)]
    pub fn has_quotas(&self) -> bool {
        self.has_quotas.load(Relaxed)
    }

    #[doc(hidden)]
    pub fn quotas(&self) -> BTreeMap<Bytes, Quota> {
        self.index().quotas.0.iter().map(|(prefix, account)| (prefix.clone(), account.quota)).collect()
    }

    /// Sets the quota of `prefix`, or removes it if `limits` has no limit. Returns `false` and changes nothing if that
    /// would exceed [`QUOTAS_MAX`] quotas. Only the task that applies entries may call this.
    pub(crate) fn set_quota(&self, prefix: &[u8], limits: QuotaLimits) -> bool {
        // The caller is the writer and this lock excludes compaction, so the index does not change between the chunks
        // of the count.
        let _compaction = lock(&self.compaction);
        let is_known = self.index().quotas.0.contains_key(prefix);
        if limits == QuotaLimits::default() {
            self.index_mut().quotas.0.remove(prefix);
        } else if is_known || self.index().quotas.0.len() < QUOTAS_MAX {
            let counted = if is_known { Account::default() } else { self.count_under(prefix) };
            let mut index = self.index_mut();
            let now = index.published;
            let account = index.quotas.0.entry(Bytes::copy_from_slice(prefix)).or_insert(counted);
            account.quota.limits = limits;
            account.reserve_until = now;
        } else {
            return false;
        }
        self.has_quotas.store(!self.index().quotas.0.is_empty(), Relaxed);
        true
    }

    fn count_under(&self, prefix: &[u8]) -> Account {
        let mut next = Some(prefix.to_vec());
        let mut account = Account::default();
        while let Some(start) = next {
            let index = self.index();
            let mut entries = index.from(&start).take_while(|entry| entry.key().starts_with(prefix));
            for entry in entries.by_ref().take(self.options.chunk_keys_max.max(1)) {
                account.add_key(entry, index.compacted);
            }
            next = entries.next().map(|entry| entry.key().to_vec());
        }
        account
    }

    /// Returns how much a put would add to each prefix quota that covers its key.
    #[doc(hidden)]
    pub fn growth_by_put(&self, put: &PutRequest) -> ByPrefix {
        put_growth(&self.index(), put)
    }

    /// Returns how much a transaction may add to each prefix quota that covers its puts. The branch that adds more is
    /// counted, and deletions are ignored.
    #[doc(hidden)]
    pub fn growth_by_txn(&self, txn: &TxnRequest) -> ByPrefix {
        txn_growth(&self.index(), txn)
    }
}

fn put_growth(index: &KeyIndex, put: &PutRequest) -> ByPrefix {
    let mut by_prefix = ByPrefix::new();
    for prefix in index.quotas.prefixes_of(&put.key) {
        let account = &index.quotas.0[prefix];
        let before = index.get(&put.key).filter(|entry| !entry.is_tombstone());
        let bytes = ROW_BYTES + stored_bytes(put, before, index.published.next());
        let growth = Growth {
            quota: account.quota,
            adds: Amount { keys: before.is_none().into(), bytes },
            kept_values: put.ignore_value.into(),
            clean_up_bytes: before.map_or(0, |entry| account.clean_up_bytes(entry)),
            deleted_bytes: account.deleted_bytes,
        };
        by_prefix.insert(prefix.clone(), growth);
    }
    by_prefix
}

/// Estimates the length of the key-value that `put` would store at `revision`. `before` is the key's entry, if the key
/// exists.
fn stored_bytes(put: &PutRequest, before: Option<&Entry>, revision: Revision) -> u64 {
    let mut kv = KvRef {
        key: &put.key,
        created: revision,
        modified: revision,
        version: 1,
        value: &put.value,
        lease: put.lease,
    };
    if let Some(entry) = before {
        if put.ignore_value {
            return entry.size().bytes();
        }
        kv.created = entry.created();
        kv.version = entry.version() + 1;
        if put.ignore_lease {
            kv.lease = entry.lease();
        }
    }
    kv.encoded_len() as u64
}

fn txn_growth(index: &KeyIndex, txn: &TxnRequest) -> ByPrefix {
    let success = branch_growth(index, &txn.success);
    let failure = branch_growth(index, &txn.failure);
    merged([success, failure], u64::max)
}

/// Returns the sum of what the operations of one branch of a transaction may add.
fn branch_growth(index: &KeyIndex, ops: &[Op]) -> ByPrefix {
    let parts = ops.iter().map(|op| match op {
        Op::Put(put) => put_growth(index, put),
        Op::Txn(nested) => txn_growth(index, nested),
        Op::Range(_) | Op::Delete(_) | Op::Missing => ByPrefix::new(),
    });
    merged(parts, u64::saturating_add)
}

/// Merges the quota growth of several operations, prefix by prefix. `combine` merges two amounts: a sum within a
/// branch, or the maximum across branches.
fn merged(parts: impl IntoIterator<Item = ByPrefix>, combine: fn(u64, u64) -> u64) -> ByPrefix {
    let mut all = ByPrefix::new();
    for (prefix, part) in parts.into_iter().flatten() {
        let sum = all.entry(prefix).or_default();
        *sum = Growth {
            adds: Amount {
                keys: combine(sum.adds.keys, part.adds.keys),
                bytes: combine(sum.adds.bytes, part.adds.bytes),
            },
            kept_values: combine(sum.kept_values, part.kept_values),
            clean_up_bytes: combine(sum.clean_up_bytes, part.clean_up_bytes),
            ..part
        };
    }
    all
}
