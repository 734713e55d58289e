//! Quorum arithmetic for simple and joint configurations. `raft` uses it to count votes and to compute the commit
//! index.
//!
//! An empty voter set agrees to everything, so a configuration that is not joint, whose outgoing set is empty, needs no
//! special case. If both sets are empty, every vote is won; Raft lets no member campaign in such a configuration.

use std::collections::BTreeSet;

use crate::types::{Index, NodeId};

/// The smallest number that is more than half of `voters`.
#[doc(hidden)]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The outcome of counting the votes received so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A quorum has voted yes.
    Won,
    /// So many voters have voted no that a quorum of yes votes is impossible.
    Lost,
    /// The outcome depends on voters that have not voted yet.
    Pending,
}

/// The quorum rule of a Raft configuration: a majority of the incoming voters and, if it is joint, also a majority of
/// the outgoing voters.
#[derive(Clone, Copy, Debug)]
pub struct JointQuorum<'a> {
    /// The voters. In a joint configuration, these are the voters of the new configuration.
    pub incoming: &'a BTreeSet<NodeId>,
    /// The voters of the old configuration while the configuration is joint, and otherwise empty.
    pub outgoing: &'a BTreeSet<NodeId>,
}

impl JointQuorum<'_> {
    /// Returns the highest index that a quorum has reached, where `reached` gives each voter's match index. Returns
    /// `u64::MAX` if there are no voters.
    pub fn committed_index(&self, reached: impl Fn(NodeId) -> Index) -> Index {
        self.reached_by_quorum(|id| reached(id).0).map_or(Index(u64::MAX), Index)
    }

    /// Returns the highest value that a quorum has reached, where `reached` gives each voter's value. Returns `None` if
    /// there are no voters.
    pub fn reached_by_quorum<T: Ord + Copy>(&self, reached: impl Fn(NodeId) -> T) -> Option<T> {
        match (majority_reached(self.incoming, &reached), majority_reached(self.outgoing, &reached)) {
            (Some(incoming), Some(outgoing)) => Some(incoming.min(outgoing)),
            (one, None) | (None, one) => one,
        }
    }

    /// Counts an election. `vote` returns each voter's yes or no, or `None` if it has not voted.
    pub fn vote_result(&self, vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        match (majority_vote(self.incoming, &vote), majority_vote(self.outgoing, &vote)) {
            (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
            (VoteResult::Pending, _) | (_, VoteResult::Pending) => VoteResult::Pending,
            (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        }
    }
}

fn majority_reached<T: Ord + Copy>(voters: &BTreeSet<NodeId>, reached: &impl Fn(NodeId) -> T) -> Option<T> {
    let mut values: Vec<T> = voters.iter().map(|id| reached(*id)).collect();
    values.sort_unstable();
    // Of n ascending values the one at (n - 1) / 2 is reached by n / 2 + 1 voters.
    let value = values.get(values.len().saturating_sub(1) / 2).copied()?;
    let count = values.iter().filter(|reached| **reached >= value).count();
    assert!(2 * count > voters.len(), "quorum index is not matched by a majority");
    Some(value)
}

fn majority_vote(voters: &BTreeSet<NodeId>, vote: &impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }
    let majority = majority(voters.len());
    let mut granted = 0;
    let mut missing = 0;
    for id in voters {
        match vote(*id) {
            Some(true) => granted += 1,
            Some(false) => {}
            None => missing += 1,
        }
    }

    if granted >= majority {
        VoteResult::Won
    } else if granted + missing < majority {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}
