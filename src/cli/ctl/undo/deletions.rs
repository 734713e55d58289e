//! Summarizes the deletions that `ctl undo` finds in a key history, to help the user choose the revision to go back to.
//! It keeps only the latest and the largest deletions, and does no I/O.

use std::{collections::VecDeque, ops::RangeInclusive};

use crate::types::Revision;

const LATEST: usize = 10;
/// How many of the largest older deletions are kept in addition to the `LATEST` ones, so that routine lease expiries
/// don't push an accidental mass deletion off the list.
const LARGEST: usize = 5;

/// A summary of the keys that one revision deleted: their number, and the first and last key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub revision: Revision,
    pub keys: u64,
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

#[derive(Debug)]
pub struct Deletions {
    pub searched: RangeInclusive<Revision>,
    /// The number of searched revisions that deleted keys, including those that are no longer listed.
    pub count: u64,
    latest: VecDeque<Deletion>,
    largest: Vec<Deletion>,
}

impl Deletions {
    pub fn new(searched: RangeInclusive<Revision>) -> Self {
        Self { searched, count: 0, latest: VecDeque::new(), largest: Vec::new() }
    }

    /// Records that `revision` deleted `key`. Calls must be in order of revision.
    pub fn add(&mut self, revision: Revision, key: &[u8]) {
        if let Some(deletion) = self.latest.back_mut()
            && deletion.revision == revision
        {
            deletion.keys += 1;
            key.clone_into(&mut deletion.last);
            return;
        }
        self.count += 1;
        self.latest.push_back(Deletion { revision, keys: 1, first: key.into(), last: key.into() });
        if self.latest.len() > LATEST {
            self.largest.extend(self.latest.pop_front());
            self.largest.sort_by_key(|deletion| std::cmp::Reverse((deletion.keys, deletion.revision)));
            self.largest.truncate(LARGEST);
        }
    }

    /// Returns the retained deletions (the latest and the largest), newest first.
    pub fn list(&self) -> Vec<&Deletion> {
        let mut all: Vec<_> = self.latest.iter().chain(&self.largest).collect();
        all.sort_by_key(|deletion| std::cmp::Reverse(deletion.revision));
        all
    }

    /// Returns the deletion with the most keys, or the latest of them if there is a tie.
    pub fn largest(&self) -> Option<&Deletion> {
        self.list().into_iter().max_by_key(|deletion| (deletion.keys, deletion.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_deletion_stays_listed_after_many_small_ones() {
        let mut deletions = Deletions::new(Revision(1)..=Revision(1000));
        [b"a", b"b", b"c"].into_iter().for_each(|key| deletions.add(Revision(7), key));
        (8..=1000).for_each(|revision| deletions.add(Revision(revision), b"lock"));
        let mistake = Deletion { revision: Revision(7), keys: 3, first: b"a".into(), last: b"c".into() };
        assert_eq!((deletions.count, deletions.largest()), (994, Some(&mistake)));
        let listed: Vec<_> = deletions.list().iter().map(|deletion| deletion.revision.0).collect();
        assert_eq!(listed, (987..=1000).rev().chain([7]).collect::<Vec<_>>());
    }
}
