//! Tracks how many live keys are below a node of the key index's B+ tree, currently and at recent revisions. This lets
//! a range count add up whole subtrees instead of visiting their keys.

use std::collections::VecDeque;

use crate::types::Revision;

/// The number of live keys in a subtree of the key index, with a bounded log of its changes for looking up the count at
/// recent revisions.
#[derive(Debug)]
pub(super) struct Tally {
    now: usize,
    /// The oldest revision at which the subtree's key count is still known.
    known_since: Revision,
    /// The revisions after `known_since` that created or deleted keys, in order, each with the count before it.
    changes: VecDeque<(Revision, usize)>,
}

impl Tally {
    /// Adds up the key counts of a node's children. Each part is a count and the last revision that may have changed
    /// it; the sum is known from the newest of those revisions on.
    pub fn sum(parts: impl Iterator<Item = (usize, Revision)>) -> Self {
        let mut now = 0;
        let mut known_since = Revision(0);
        for (keys, changed_at) in parts {
            now += keys;
            known_since = known_since.max(changed_at);
        }
        Self { now, known_since, changes: VecDeque::new() }
    }

    /// Returns the current key count.
    pub fn keys(&self) -> usize {
        self.now
    }

    /// Returns the current key count, and the last revision that may have changed it.
    pub fn latest(&self) -> (usize, Revision) {
        match self.changes.back() {
            Some(&(changed_at, _)) => (self.now, changed_at),
            None => (self.now, self.known_since),
        }
    }

    /// Returns the key count at `revision`, or `None` if that revision is older than the recorded changes.
    pub fn at(&self, revision: Revision) -> Option<usize> {
        if revision < self.known_since {
            return None;
        }
        let next_change = self.changes.partition_point(|(at, _)| *at <= revision);
        match self.changes.get(next_change) {
            Some(&(_, keys_before)) => Some(keys_before),
            None => Some(self.now),
        }
    }

    /// Records that revision `at` changed the key count `by` some keys: positive for created keys, negative for deleted
    /// ones. Keeps the changes of at most `changes_max` revisions.
    pub fn change(&mut self, at: Revision, by: isize, changes_max: usize) {
        if by == 0 {
            return;
        }
        let (before, last) = self.latest();
        assert!(at >= last, "revision {at} changes the key index after revision {last}");
        self.now = before.checked_add_signed(by).expect("key count is negative");
        if at == last {
            return;
        }

        if self.changes.len() == changes_max {
            self.known_since = match self.changes.pop_front() {
                Some((forgotten, _)) => forgotten,
                // A leaf records no changes, so its count is known only from this revision on.
                None => at,
            };
        }
        if at > self.known_since {
            self.changes.push_back((at, before));
        }
    }
}
