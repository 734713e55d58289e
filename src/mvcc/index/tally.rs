//! How many keys exist below a node of the index: now, and at recent revisions.

use std::collections::VecDeque;

use crate::types::Revision;

/// A count with its latest changes.
#[derive(Debug)]
pub(super) struct Tally {
    now: usize,
    /// The count is known at this revision and after it.
    since: Revision,
    /// The revisions after `since` that created or deleted keys, in order, each with the count before it.
    changes: VecDeque<(Revision, usize)>,
}

impl Tally {
    /// The sum of counts, each with the last revision that may have changed it.
    pub fn sum(parts: impl Iterator<Item = (usize, Revision)>) -> Self {
        let (now, since) = parts.fold((0, Revision(0)), |(sum, since), (n, at)| (sum + n, since.max(at)));
        Self { now, since, changes: VecDeque::new() }
    }

    /// The count, and the last revision that may have changed it.
    pub fn latest(&self) -> (usize, Revision) {
        (self.now, self.changes.back().map_or(self.since, |(at, _)| *at))
    }

    /// The count at `revision`; None if that is too long ago.
    pub fn at(&self, revision: Revision) -> Option<usize> {
        let next = self.changes.get(self.changes.partition_point(|(at, _)| *at <= revision));
        (revision >= self.since).then(|| next.map_or(self.now, |(_, before)| *before))
    }

    /// Revision `at` creates a key (1), deletes one (-1), or does neither. At most `changes_max` revisions are remembered.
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
            self.since = self.changes.pop_front().map_or(at, |(forgotten, _)| forgotten);
        }
        if at > self.since {
            self.changes.push_back((at, before));
        }
    }
}
