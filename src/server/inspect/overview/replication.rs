//! Notices on the leader that a follower lacks entries and stores none, however few they are. On a quiet cluster, such
//! a follower would take days to fall far behind. It does no I/O.

use std::collections::BTreeMap;

use crate::types::{Index, NodeId};

/// For each follower that lacks entries: how far its log matches, and the leader's uptime in seconds since which it
/// has.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<NodeId, (Index, u64)>);

impl Stalls {
    /// Records how far each member's log is `matched`, while the leader's ends at `last`. A member that does not lead
    /// passes no members.
    pub fn note(&mut self, now_seconds: u64, last: Index, matched: &BTreeMap<NodeId, Index>) {
        self.0.retain(|id, (index, _)| matched.get(id) == Some(index));
        for (id, index) in matched.iter().filter(|(_, index)| **index < last) {
            self.0.entry(*id).or_insert((*index, now_seconds));
        }
    }

    /// Returns for how many seconds the member `id`, whose log now matches up to `matched`, has been stalled.
    pub fn seconds(&self, now_seconds: u64, id: NodeId, matched: Index) -> u64 {
        match self.0.get(&id) {
            Some((index, since)) if *index == matched => now_seconds.saturating_sub(*since),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_follower_that_lacks_entries_and_stores_none_is_stalled() {
        let mut stalls = Stalls::default();
        let logs = |indexes: [u64; 3]| (1..).map(NodeId).zip(indexes.map(Index)).collect();
        stalls.note(0, Index(9), &logs([9, 3, 3]));
        stalls.note(5, Index(9), &logs([9, 3, 4]));
        let seconds = |id, matched| stalls.seconds(7, NodeId(id), Index(matched));
        assert_eq!([seconds(1, 9), seconds(2, 3), seconds(3, 4), seconds(2, 4)], [0, 7, 2, 0]);
        stalls.note(10, Index(9), &BTreeMap::new());
        assert_eq!(stalls.seconds(10, NodeId(2), Index(3)), 0);
    }
}
