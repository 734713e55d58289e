//! Quotas by prefix: what is used, and what a write may add. The store only counts, and refuses nothing.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;

use super::{
    index::{Amount, KeyIndex, Quota, QuotaLimits},
    request::{Op, PutRequest, TxnRequest},
    store::Store,
    survey::Walk,
    values::KvRef,
};
use crate::{sync::lock, table::Tables};

/// How many prefixes may have a quota.
pub(crate) const QUOTAS_MAX: usize = 1_000;

/// What a write adds under a quota, as the store is now.
pub(crate) struct Growth {
    pub prefix: Bytes,
    pub quota: Quota,
    pub adds: Amount,
    /// How many of its puts have `ignore_value`.
    pub kept_values: u64,
}

type ByPrefix<'i> = BTreeMap<&'i Bytes, (Amount, u64)>;

impl<T: Tables> Store<T> {
    pub(crate) fn has_quotas(&self) -> bool {
        self.has_quotas.load(Relaxed)
    }

    pub(crate) fn quotas(&self) -> BTreeMap<Bytes, Quota> {
        self.index().quotas.0.clone()
    }

    /// Sets a quota, or removes it if it has no limits. Returns false if there are too many. Only the writer calls this.
    pub(crate) fn set_quota(&self, prefix: &[u8], limits: QuotaLimits) -> bool {
        // Without writes and compactions, nothing changes between the chunks of the count.
        let _compaction = lock(&self.compaction);
        let known = self.index().quotas.0.get(prefix).map(|quota| quota.used);
        if limits == QuotaLimits::default() {
            self.index_mut().quotas.0.remove(prefix);
        } else if known.is_some() || self.index().quotas.0.len() < QUOTAS_MAX {
            let used = known.unwrap_or_else(|| self.used_under(prefix));
            self.index_mut().quotas.0.insert(Bytes::copy_from_slice(prefix), Quota { limits, used });
        } else {
            return false;
        }
        self.has_quotas.store(!self.index().quotas.0.is_empty(), Relaxed);
        true
    }

    fn used_under(&self, prefix: &[u8]) -> Amount {
        let (mut walk, mut used) = (Walk::under(prefix), Amount::default());
        while walk.step(self, |key| used += Amount { keys: key.sizes.keys, bytes: key.sizes.all_bytes() }) {}
        used
    }

    /// The quotas that a put falls under, in order, with what it adds to each.
    pub(crate) fn growth_by_put(&self, put: &PutRequest) -> Vec<Growth> {
        let index = self.index();
        listed(&index, of_put(&index, put))
    }

    /// The same for a transaction. The branch that adds more counts, and deletions don't.
    pub(crate) fn growth_by_txn(&self, txn: &TxnRequest) -> Vec<Growth> {
        let index = self.index();
        listed(&index, of_txn(&index, txn))
    }
}

fn listed(index: &KeyIndex, growth: ByPrefix<'_>) -> Vec<Growth> {
    growth
        .into_iter()
        .map(|(prefix, (adds, kept_values))| Growth {
            prefix: prefix.clone(),
            quota: index.quotas.0[prefix],
            adds,
            kept_values,
        })
        .collect()
}

fn of_put<'i>(index: &'i KeyIndex, put: &PutRequest) -> ByPrefix<'i> {
    let adds = || {
        let (before, next) =
            (index.get(&put.key).filter(|entry| !entry.is_tombstone()), index.published.next());
        let (created, version) = before.map_or((next, 1), |entry| (entry.created(), entry.version() + 1));
        let lease = before.filter(|_| put.ignore_lease).map_or(put.lease, |entry| entry.lease());
        let bytes =
            KvRef { key: &put.key, created, modified: next, version, value: &put.value, lease }.encoded_len();
        let kept = before.filter(|_| put.ignore_value).map(|entry| entry.size().bytes());
        Amount { keys: before.is_none().into(), bytes: kept.unwrap_or(bytes as u64) }
    };
    index.quotas.over(&put.key).map(|prefix| (prefix, (adds(), put.ignore_value.into()))).collect()
}

fn of_txn<'i>(index: &'i KeyIndex, txn: &TxnRequest) -> ByPrefix<'i> {
    let [mut most, failure] = [&txn.success, &txn.failure].map(|ops| {
        let mut sum = ByPrefix::new();
        for op in ops {
            let growth = match op {
                Op::Put(put) => of_put(index, put),
                Op::Txn(nested) => of_txn(index, nested),
                Op::Range(_) | Op::Delete(_) | Op::Missing => continue,
            };
            for (prefix, (adds, kept)) in growth {
                let sum = sum.entry(prefix).or_default();
                sum.0 += adds;
                sum.1 += kept;
            }
        }
        sum
    });
    for (prefix, (adds, kept)) in failure {
        let (most, most_kept) = most.entry(prefix).or_default();
        *most_kept = kept.max(*most_kept);
        *most = Amount { keys: most.keys.max(adds.keys), bytes: most.bytes.max(adds.bytes) };
    }
    most
}
