//! The quotas of prefixes, and what each prefix takes. The index keeps that up to date with each change.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

/// Keys that exist, and the stored bytes of all revisions, tombstones too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub keys: u64,
    pub bytes: u64,
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        *self = Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes };
    }
}

/// None is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QuotaLimits {
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quota {
    pub limits: QuotaLimits,
    pub used: Amount,
}

/// By prefix.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Quotas(pub BTreeMap<Bytes, Quota>);

impl Quotas {
    /// The longest prefix of `key` that has a quota.
    fn longest(&self, mut key: &[u8]) -> Option<&Bytes> {
        loop {
            let (before, _) =
                self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
            if key.starts_with(before) {
                return Some(before);
            }
            key = &key[..key.iter().zip(before).take_while(|(one, other)| one == other).count()];
        }
    }

    /// The prefixes of `key` that have a quota.
    pub fn over(&self, key: &[u8]) -> impl Iterator<Item = &Bytes> {
        std::iter::successors(self.longest(key), |prefix| self.longest(prefix.split_last()?.1))
    }

    pub(super) fn count(&mut self, key: &[u8], removed: Amount, added: Amount) {
        let mut rest = Some(key);
        while let Some(length) = rest.and_then(|rest| self.longest(rest)).map(Bytes::len)
            && let Some(Quota { used, .. }) = self.0.get_mut(&key[..length])
        {
            *used = Amount {
                keys: used.keys + added.keys - removed.keys,
                bytes: used.bytes + added.bytes - removed.bytes,
            };
            rest = length.checked_sub(1).map(|shorter| &key[..shorter]);
        }
    }
}
