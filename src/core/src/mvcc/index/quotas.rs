//! Tracks the limits and usage of each key prefix that has a quota. The key index updates the usage on every write and
//! compaction, and the member checks writes against it before proposing them.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

use super::entry::{Entry, Older};
use crate::types::{Revision, common_prefix_len};

/// The overhead in bytes that quotas count for each revision besides its key-value: the key and the header of its
/// backend row. The backend size quota counts the same.
pub(in crate::mvcc) const ROW_BYTES: u64 = 33;

/// Updates of existing keys may exceed a prefix quota's byte limit by a reserve of `limit / RESERVE_PART` bytes.
#[doc(hidden)]
pub const RESERVE_PART: u64 = 40;

/// After a prefix quota's reserve for updates is used up, updates of one key may still add this multiple of the key's
/// size, so that clean-up can finish. Deleting a Kubernetes Pod takes up to six updates, and the Pod grows meanwhile.
const KEY_CLEAN_UP_TIMES: u64 = 10;

impl Older {
    /// Returns the bytes that a quota counts for this revision, including row overhead. A tombstone's row key is one
    /// byte longer.
    pub(super) fn stored_bytes(&self) -> u64 {
        ROW_BYTES + u64::from(self.tombstone) + self.size.bytes()
    }
}

/// An amount of prefix quota usage: a number of live keys, and the bytes of stored revisions, counted as for the
/// backend size quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Amount {
    pub keys: u64,
    pub bytes: u64,
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        *self = Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes };
    }
}

/// The limits of a prefix quota, on the number of keys and on their bytes. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct QuotaLimits {
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Quota {
    pub limits: QuotaLimits,
    pub used: Amount,
}

/// The quota of one prefix, with the bookkeeping needed to keep its usage up to date.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Account {
    pub quota: Quota,
    /// The bytes of the prefix's tombstones, by revision. They stop counting once a compaction reaches their revision,
    /// although it keeps those at exactly that revision for watches. Otherwise deleting keys and compacting would free
    /// too little.
    tombstones: BTreeMap<Revision, u64>,
    /// The bytes of the keys that were deleted while the prefix was beyond its limit, until a compaction frees as much.
    pub deleted_bytes: u64,
    /// The last revision that was written while the prefix was within its byte limit plus the reserve for updates, or
    /// the revision at which the quota was set. Later updates use up a key's clean-up allowance.
    pub reserve_until: Revision,
}

/// Whether `key` is that of the row which a restore with `--bump-revision` leaves. No client can read or delete that
/// row, so it counts against no quota.
const fn is_bump_marker(key: &[u8]) -> bool {
    key.is_empty()
}

impl Account {
    /// Adds a key and its revisions to the quota's usage. `compacted` is the store's compact revision; tombstones up to
    /// it don't count.
    pub fn add_key(&mut self, entry: &Entry, compacted: Revision) {
        if is_bump_marker(entry.key()) {
            return;
        }
        self.quota.used.keys += u64::from(!entry.tombstone);
        for revision in entry.revisions() {
            if !revision.tombstone || revision.main > compacted.0 {
                self.add(revision);
            }
        }
    }

    /// Returns how many bytes updates may still add to an existing key after the quota's reserve is used up, so that
    /// clean-up can finish. A compaction renews this allowance.
    pub fn clean_up_bytes(&self, entry: &Entry) -> u64 {
        // Going back to the key's last revision within the reserve leaves its size in `size`, and the sum of the later
        // ones in `added`.
        let mut added = 0;
        let mut size = 0;
        for revision in entry.revisions().rev().take_while(|revision| !revision.tombstone) {
            added += size;
            size = revision.stored_bytes();
            if revision.main <= self.reserve_until.0 {
                break;
            }
        }
        (KEY_CLEAN_UP_TIMES * size).saturating_sub(added)
    }

    fn add(&mut self, revision: Older) {
        self.quota.used.bytes += revision.stored_bytes();
        if revision.tombstone {
            *self.tombstones.entry(Revision(revision.main)).or_default() += revision.stored_bytes();
        }
    }

    fn free(&mut self, bytes: u64) {
        self.quota.used.bytes -= bytes;
        self.deleted_bytes = self.deleted_bytes.saturating_sub(bytes);
    }

    fn is_within_limit(&self) -> bool {
        self.quota.limits.bytes.is_none_or(|limit| self.quota.used.bytes <= limit)
    }

    /// Returns whether the prefix is within its byte limit plus the reserve for updates.
    fn is_within_reserve(&self) -> bool {
        let Some(limit) = self.quota.limits.bytes else { return true };
        let excess = self.quota.used.bytes.saturating_sub(limit);
        excess <= limit / RESERVE_PART
    }
}

/// The accounts of all prefix quotas, keyed by prefix.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct Quotas(pub BTreeMap<Bytes, Account>);

impl Quotas {
    /// The longest prefix of `key` that has a quota.
    fn longest_prefix_of(&self, mut key: &[u8]) -> Option<&Bytes> {
        loop {
            let (before, _) =
                self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
            if key.starts_with(before) {
                return Some(before);
            }
            key = &key[..common_prefix_len(key, before)];
        }
    }

    /// Returns all prefixes of `key` that have a quota, longest first.
    pub fn prefixes_of(&self, key: &[u8]) -> impl Iterator<Item = &Bytes> {
        std::iter::successors(self.longest_prefix_of(key), |prefix| {
            let (_, shorter) = prefix.split_last()?;
            self.longest_prefix_of(shorter)
        })
    }

    /// Calls `change` with the account of each quota that covers `key`, longest prefix first.
    fn for_each_account_of(&mut self, key: &[u8], change: impl Fn(&mut Account)) {
        if is_bump_marker(key) {
            return;
        }
        let mut rest = key;
        while let Some(length) = self.longest_prefix_of(rest).map(Bytes::len)
            && let Some(account) = self.0.get_mut(&key[..length])
        {
            change(account);
            if length == 0 {
                return;
            }
            rest = &key[..length - 1];
        }
    }

    /// Adds a `new` revision of `key` to the usage of every quota that covers the key. `before` is the key's index
    /// entry before the write, if it had one.
    pub(super) fn count_write(&mut self, key: &[u8], before: Option<&Entry>, new: Older) {
        self.for_each_account_of(key, |account| {
            let live = before.filter(|entry| !entry.tombstone);
            account.quota.used.keys += u64::from(!new.tombstone);
            account.quota.used.keys -= u64::from(live.is_some());

            if account.is_within_limit() {
                account.deleted_bytes = 0;
            }
            if account.is_within_reserve() {
                account.reserve_until = Revision(new.main);
            }

            account.add(new);
            if let Some(entry) = live
                && new.tombstone
                && !account.is_within_limit()
            {
                let values = entry.revisions().rev().take_while(|revision| !revision.tombstone);
                let value_bytes: u64 = values.map(|revision| revision.stored_bytes()).sum();
                account.deleted_bytes += value_bytes + new.stored_bytes();
            }
        });
    }

    /// Subtracts `bytes`, which a compaction has freed from old values of `key`, from the usage of every quota that
    /// covers the key.
    pub(super) fn count_removal(&mut self, key: &[u8], bytes: u64) {
        self.for_each_account_of(key, |account| account.free(bytes));
    }

    /// Stops counting the tombstones up to `revision` against any quota. Called when a compaction to `revision` is
    /// published.
    pub fn forget_tombstones(&mut self, revision: Revision) {
        for account in self.0.values_mut() {
            let later = account.tombstones.split_off(&revision.next());
            let forgotten = std::mem::replace(&mut account.tombstones, later);
            account.free(forgotten.into_values().sum());
        }
    }
}
