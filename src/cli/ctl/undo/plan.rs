//! The planning logic of `ctl undo`. It pairs the keys of a past revision with the current keys, and decides for each
//! whether to restore, revert, delete or keep it. It does no I/O.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::types::{KeyValue, LeaseId, Revision};

/// One page of a key range that is read in ascending key order. Keys are removed from the front as they are compared.
#[derive(Debug, Default)]
pub struct Page {
    pub keys: VecDeque<KeyValue>,
    /// Whether this is the last page of the range.
    pub last: bool,
}

impl Page {
    /// Returns whether this page is empty and another one follows, so that the caller must read the next page.
    pub fn needs_refill(&self) -> bool {
        self.keys.is_empty() && !self.last
    }
}

/// The state of one key at the past revision (`then`) and at present (`now`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pair {
    Deleted { then: KeyValue },
    Created { now: KeyValue },
    Both { then: KeyValue, now: KeyValue },
}

impl Pair {
    pub fn then(&self) -> Option<&KeyValue> {
        match self {
            Self::Deleted { then } | Self::Both { then, .. } => Some(then),
            Self::Created { .. } => None,
        }
    }

    pub fn now(&self) -> Option<&KeyValue> {
        match self {
            Self::Created { now } | Self::Both { now, .. } => Some(now),
            Self::Deleted { .. } => None,
        }
    }

    pub fn key(&self) -> &Bytes {
        let (Self::Deleted { then: kv } | Self::Created { now: kv } | Self::Both { now: kv, .. }) = self;
        &kv.key
    }

    /// Returns the lease that the key had at the past revision, or `None` if it had none or still has the same one.
    /// Whether the key can be restored depends on whether that lease still exists.
    pub fn former_lease(&self) -> Option<LeaseId> {
        let lease = self.then()?.lease;
        let is_unchanged = self.now().is_some_and(|now| now.lease == lease);
        if lease == LeaseId(0) || is_unchanged { None } else { Some(lease) }
    }
}

/// Removes keys from the past page `then` and the current page `now` in key order, and pairs equal keys. Stops when
/// either page needs to be refilled, or when both ranges have ended.
pub fn join(then: &mut Page, now: &mut Page) -> Vec<Pair> {
    let mut pairs = Vec::new();
    while !then.needs_refill() && !now.needs_refill() {
        let least = match (then.keys.front(), now.keys.front()) {
            (Some(then), Some(now)) => Ord::min(&then.key, &now.key).clone(),
            (Some(only), None) | (None, Some(only)) => only.key.clone(),
            (None, None) => break,
        };
        let past = then.keys.pop_front_if(|kv| kv.key == least);
        let current = now.keys.pop_front_if(|kv| kv.key == least);
        pairs.push(match (past, current) {
            (Some(then), Some(now)) => Pair::Both { then, now },
            (Some(then), None) => Pair::Deleted { then },
            (None, Some(now)) => Pair::Created { now },
            (None, None) => break,
        });
    }
    pairs
}

/// The changes that the operator allows `undo` to make, in addition to restoring deleted keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// Whether keys whose value or lease has changed are reverted to their past state (`--overwrite`).
    pub overwrite: bool,
    /// Whether keys that did not exist at the past revision are deleted (`--delete-new`).
    pub delete_new: bool,
    /// The lease to attach to keys whose original lease no longer exists (`--lost-lease`). Lease 0 writes them without
    /// a lease, and `None` skips them.
    pub substitute: Option<LeaseId>,
}

/// The action that an undo plan takes for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    Restore,
    Revert,
    Delete,
    KeepChanged,
    KeepNew,
    SkipLostLease,
    Same,
}

impl Fate {
    pub const ALL: [Self; 7] = [
        Self::Restore,
        Self::Revert,
        Self::Delete,
        Self::KeepChanged,
        Self::KeepNew,
        Self::SkipLostLease,
        Self::Same,
    ];

    pub fn writes(self) -> bool {
        matches!(self, Self::Restore | Self::Revert | Self::Delete)
    }
}

/// A planned put or delete of one key, which is applied only if the key has not changed since the plan was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub key: Bytes,
    /// The key's mod revision when the plan was made, or 0 if the key did not exist.
    pub seen_mod_revision: Revision,
    /// The value to put, or `None` to delete the key.
    pub value: Option<Bytes>,
    pub lease: LeaseId,
}

impl Write {
    pub fn fate(&self) -> Fate {
        match (&self.value, self.seen_mod_revision) {
            (None, _) => Fate::Delete,
            (Some(_), Revision(0)) => Fate::Restore,
            (Some(_), _) => Fate::Revert,
        }
    }

    /// Returns whether this write can still be applied, because the key's current state `now` has the mod revision that
    /// the plan saw. `None` means that the key does not exist.
    pub fn is_applicable(&self, now: Option<&KeyValue>) -> bool {
        now.map_or(Revision(0), |now| now.modified) == self.seen_mod_revision
    }

    /// Returns whether the key's current state `now` is already what this write would produce. `None` means that the
    /// key does not exist.
    pub fn is_done(&self, now: Option<&KeyValue>) -> bool {
        match (now, &self.value) {
            (Some(now), Some(value)) => now.value == *value && now.lease == self.lease,
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

/// The undo plan's decision for one key: its past and current state, the chosen action, and the write to make, if any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub pair: Pair,
    pub fate: Fate,
    /// Whether the lease that the key had at the past revision has expired or been revoked.
    pub lease_lost: bool,
    pub write: Option<Write>,
}

impl Policy {
    /// Decides what the undo does with the key in `pair`, and builds the write if one is needed. `lease_lost` is
    /// whether the key's former lease no longer exists.
    pub fn decide(&self, pair: Pair, lease_lost: bool) -> Step {
        let fate = match &pair {
            Pair::Created { .. } if self.delete_new => Fate::Delete,
            Pair::Created { .. } => Fate::KeepNew,
            // If the old lease is lost, the key's owner has registered the key again, or an earlier run has restored
            // it.
            Pair::Both { then, now }
                if then.value == now.value && (then.lease == now.lease || lease_lost) =>
            {
                Fate::Same
            }
            Pair::Both { .. } if !self.overwrite => Fate::KeepChanged,
            _ if lease_lost && self.substitute.is_none() => Fate::SkipLostLease,
            Pair::Both { .. } => Fate::Revert,
            Pair::Deleted { .. } => Fate::Restore,
        };
        if !fate.writes() {
            return Step { pair, fate, lease_lost, write: None };
        }

        let lease = if lease_lost { self.substitute } else { pair.then().map(|then| then.lease) };
        let write = Some(Write {
            key: pair.key().clone(),
            seen_mod_revision: pair.now().map_or(Revision(0), |now| now.modified),
            value: pair.then().map(|then| then.value.clone()),
            lease: lease.unwrap_or_default(),
        });
        Step { pair, fate, lease_lost, write }
    }
}

/// The number of keys in an undo plan, by action and by how their leases are handled.
#[derive(Debug, Default)]
pub struct Totals {
    fates: BTreeMap<Fate, u64>,
    /// The number of keys that are written with the lease that they had at the past revision.
    pub leased_keys: u64,
    /// The number of keys whose original lease is lost, and that are written as `--lost-lease` specifies: with another
    /// lease or with none.
    pub substituted_lease_keys: u64,
    /// The number of keys that existed in the range at the past revision.
    pub then: u64,
}

impl Totals {
    pub fn add(&mut self, step: &Step) {
        *self.fates.entry(step.fate).or_default() += 1;
        self.then += u64::from(step.pair.then().is_some());
        match &step.write {
            Some(_) if step.lease_lost => self.substituted_lease_keys += 1,
            Some(write) if write.lease != LeaseId(0) => self.leased_keys += 1,
            Some(_) | None => {}
        }
    }

    pub fn of(&self, fate: Fate) -> u64 {
        self.fates.get(&fate).copied().unwrap_or(0)
    }

    pub fn writes(&self) -> u64 {
        Fate::ALL.into_iter().filter(|fate| fate.writes()).map(|fate| self.of(fate)).sum()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Keys = BTreeMap<Bytes, KeyValue>;

    const LIVE: LeaseId = LeaseId(1);
    const LOST: LeaseId = LeaseId(2);

    fn kv(key: u8, value: u8, lease: LeaseId, modified: i64) -> KeyValue {
        let key = vec![key].into();
        let value = vec![value].into();
        let modified = Revision(modified);
        KeyValue { key, value, lease, modified, ..KeyValue::default() }
    }

    fn any_keys(leases: i64, modified: i64) -> impl Strategy<Value = Keys> {
        let one = (0..12u8, 0..2u8, 0..leases);
        let one = one.prop_map(move |(key, value, lease)| kv(key, value, LeaseId(lease), modified));
        prop::collection::vec(one, 0..12)
            .prop_map(|all| all.into_iter().map(|kv| (kv.key.clone(), kv)).collect())
    }

    fn plan(policy: Policy, then: &Keys, now: &Keys, page_keys: [usize; 2]) -> Vec<Step> {
        let mut unread = [then.values().cloned(), now.values().cloned()];
        let mut pages = [Page::default(), Page::default()];
        let mut steps = Vec::new();
        while pages.iter().any(Page::needs_refill) {
            for ((page, unread), size) in pages.iter_mut().zip(&mut unread).zip(page_keys) {
                if page.needs_refill() {
                    *page = Page { keys: unread.take(size).collect(), last: unread.len() == 0 };
                }
            }
            let [then, now] = &mut pages;
            for pair in join(then, now) {
                let lost = pair.former_lease() == Some(LOST);
                steps.push(policy.decide(pair, lost));
            }
        }
        steps
    }

    fn apply(writes: &[Write], keys: &mut Keys) {
        for write in writes {
            assert!(write.is_applicable(keys.get(&write.key)) && !write.is_done(keys.get(&write.key)));
            match &write.value {
                Some(value) => keys.insert(write.key.clone(), kv(write.key[0], value[0], write.lease, 9)),
                None => keys.remove(&write.key),
            };
            assert!(write.is_done(keys.get(&write.key)) && !write.is_applicable(keys.get(&write.key)));
        }
    }

    #[test]
    fn a_lost_lease_is_replaced_only_on_request() {
        let deleted = |lease| Pair::Deleted { then: kv(0, 0, lease, 2) };
        let lease_of = |substitute, lease| {
            let step = Policy { substitute, ..Policy::default() }.decide(deleted(lease), lease == LOST);
            (step.fate, step.write.map(|write| write.lease))
        };
        assert_eq!(lease_of(None, LOST), (Fate::SkipLostLease, None));
        assert_eq!(lease_of(Some(LeaseId(0)), LOST), (Fate::Restore, Some(LeaseId(0))));
        assert_eq!(lease_of(Some(LeaseId(7)), LOST), (Fate::Restore, Some(LeaseId(7))));
        assert_eq!(lease_of(Some(LeaseId(7)), LIVE), (Fate::Restore, Some(LIVE)));
        assert_eq!(lease_of(Some(LeaseId(7)), LeaseId(0)), (Fate::Restore, Some(LeaseId(0))));
    }

    proptest! {
        #[test]
        fn plan_obeys_the_policy_and_resumes_after_an_interruption(
            then in any_keys(3, 2), now in any_keys(2, 5), page_keys in [1..5usize, 1..5usize],
            overwrite: bool, delete_new: bool, detach: bool, interrupted_after in 0..12usize,
        ) {
            let policy = Policy { overwrite, delete_new, substitute: detach.then_some(LeaseId(0)) };
            let writes = |now: &Keys| -> Vec<Write> {
                plan(policy, &then, now, page_keys).into_iter().filter_map(|step| step.write).collect()
            };
            let steps = plan(policy, &then, &now, page_keys);
            prop_assert_eq!(&steps, &plan(policy, &then, &now, [99, 99]));
            prop_assert!(steps.iter().all(|step| step.write.iter().all(|write| write.fate() == step.fate)));

            let first = writes(&now);
            let mut after = now.clone();
            let (done, rest) = first.split_at(interrupted_after.min(first.len()));
            apply(done, &mut after);
            prop_assert_eq!(&writes(&after), rest);
            apply(rest, &mut after);
            prop_assert_eq!(writes(&after), []);

            for key in then.keys().chain(now.keys()) {
                let untouched = match (then.get(key), now.get(key)) {
                    (None, _) => !delete_new,
                    (Some(then), now) => (now.is_some() && !overwrite) || (then.lease == LOST && !detach),
                };
                if untouched {
                    prop_assert_eq!(after.get(key), now.get(key));
                } else {
                    prop_assert_eq!(after.get(key).map(|kv| &kv.value), then.get(key).map(|kv| &kv.value));
                }
            }
        }
    }
}
