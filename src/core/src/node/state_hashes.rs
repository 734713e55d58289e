//! Detects members whose state has diverged. The leader compares the state hashes in heartbeat responses with its own
//! at the same index, and the node reports the members that differ from a quorum.
//!
//! A state hash covers everything applied before it. So two members that agree at an index have agreed ever since their
//! last snapshot, and two that differ keep differing. Apply batches end at different indices on different members, so
//! hashes are compared at multiples of [`STATE_HASH_EVERY`](crate::state::STATE_HASH_EVERY), and at the last index
//! while the cluster is idle.

use std::collections::BTreeMap;

use crate::{
    membership::{Configuration, VoteResult},
    raft::StateHash,
    types::{Index, NodeId},
};

/// This member's recent state hashes and, on the leader, those that its peers have reported, for detecting divergence.
#[derive(Debug, Default)]
pub(super) struct StateHashes {
    /// This member's state hashes, at the indices for which peers may report theirs.
    own: BTreeMap<Index, u64>,
    /// This member's state hash at its applied index. `is_idle` says whether a tick has passed since it was computed.
    last: Option<StateHash>,
    is_idle: bool,
    /// The newest state hash that each peer has reported to this leader, and the result of that peer's last comparison.
    reports: BTreeMap<NodeId, PeerReport>,
    /// The number of consecutive comparisons in which hashes differed, but members that have not reported could still
    /// decide which state has a quorum.
    undecided_comparisons: u64,
    /// For each peer, the last index at which its state hash differed from this member's.
    mismatches: BTreeMap<NodeId, Index>,
    /// Whether a quorum shares a state, as of the last comparison in which some members differed.
    has_majority: bool,
}

/// The number of comparisons, one per tick, for which the leader waits for missing state hashes after a mismatch. It
/// then decides without those members, which may be down.
const UNDECIDED_MAX: u64 = 20;

/// What the leader knows about one peer's state.
#[derive(Debug)]
struct PeerReport {
    /// The newest state hash that the peer has reported.
    state_hash: StateHash,
    /// The result of the last comparison, which may have been of an earlier state hash.
    verdict: Option<Verdict>,
}

#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// The peer's state hash matched this member's at this index.
    Agrees(Index),
    /// The peer's state hash has differed from this member's since this index.
    Differs(Index),
}

impl StateHashes {
    /// Records the state hashes of an apply batch: `meeting` are those at multiples of `STATE_HASH_EVERY`, and `last`
    /// is the one at its end. Keeps at most `max` hashes. Returns the hash that heartbeats should carry next, if that
    /// changes.
    pub fn record_applied(
        &mut self,
        meeting: &[StateHash],
        last: Option<StateHash>,
        max: usize,
    ) -> Option<StateHash> {
        self.last = last;
        self.is_idle = false;
        for state_hash in meeting {
            self.keep(*state_hash, max);
        }
        meeting.last().copied()
    }

    /// Forgets all state hashes, because an installed snapshot has replaced the state.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Advances by one tick. If nothing was applied since the previous tick, returns the hash at the applied index,
    /// once, for heartbeats to carry.
    pub fn tick(&mut self, max: usize) -> Option<StateHash> {
        if !self.is_idle {
            self.is_idle = true;
            return None;
        }
        let last = self.last?;
        if self.own.contains_key(&last.index) {
            return None;
        }
        self.keep(last, max);
        Some(last)
    }

    fn keep(&mut self, state_hash: StateHash, max: usize) {
        let before = self.own.insert(state_hash.index, state_hash.hash);
        assert!(
            before.is_none_or(|hash| hash == state_hash.hash),
            "conflicting state hashes at index {}",
            state_hash.index
        );
        while self.own.len() > max {
            self.own.pop_first();
        }
    }

    /// Forgets the peers' state hashes, which were reported to this member as the leader of an earlier term.
    pub fn forget_peers(&mut self) {
        self.reports.clear();
        self.mismatches.clear();
    }

    /// Records the state hash that a peer reported in a heartbeat response.
    pub fn record_peer_hash(&mut self, from: NodeId, state_hash: StateHash) {
        let verdict = match self.reports.get(&from) {
            // Heartbeats may come out of order.
            Some(report) if report.state_hash.index > state_hash.index => return,
            Some(report) => report.verdict,
            None => None,
        };
        self.reports.insert(from, PeerReport { state_hash, verdict });
    }

    /// For a member that [`Self::find_differing`] has just returned, returns an index at which its state hash differs
    /// from the one that a quorum shares. Returns `None` if no state has a quorum.
    pub fn outvoted_at(&self, member: NodeId) -> Option<Index> {
        if !self.has_majority {
            return None;
        }
        match self.mismatches.get(&member) {
            Some(index) => Some(*index),
            // The leader has no mismatch of its own. It differs wherever its peers differ from it.
            None => self.mismatches.values().max().copied(),
        }
    }

    /// Whether at least one peer's state hash has been compared with this member's, and each peer's last comparison
    /// matched.
    pub fn agree(&self) -> bool {
        let mut verdicts = self.reports.values().filter_map(|report| report.verdict).peekable();
        verdicts.peek().is_some() && verdicts.all(|verdict| matches!(verdict, Verdict::Agrees(_)))
    }

    /// Compares the reported state hashes, and returns the members that are known to differ from a quorum: either
    /// peers, or the leader `me`. If no state can have a quorum, the leader's state counts as correct.
    pub fn find_differing(&mut self, me: NodeId, config: &Configuration) -> Vec<NodeId> {
        self.reports.retain(|id, _| config.contains(*id));
        self.mismatches.retain(|id, _| config.contains(*id));
        self.update_verdicts();

        let mut first_difference = Index(u64::MAX);
        let mut differing: Vec<(NodeId, StateHash)> = Vec::new();
        for (id, report) in &self.reports {
            if let Some(Verdict::Differs(since)) = report.verdict {
                first_difference = first_difference.min(since);
                differing.push((*id, report.state_hash));
            }
        }
        if differing.is_empty() {
            self.undecided_comparisons = 0;
            return Vec::new();
        }

        let quorum = config.quorum();
        let leader_support = quorum.vote_result(|id| self.agrees_with_leader(id, me, first_difference));
        self.has_majority = leader_support == VoteResult::Won;
        match leader_support {
            VoteResult::Won => return differing.into_iter().map(|(id, _)| id).collect(),
            VoteResult::Pending => return Vec::new(),
            VoteResult::Lost => {}
        }

        // The leader's state has no quorum, but that of some peers may.
        let other_state_has_quorum = differing.iter().any(|&(_, state_hash)| {
            quorum.vote_result(|id| Some(differing.contains(&(id, state_hash)))) == VoteResult::Won
        });
        if other_state_has_quorum {
            self.has_majority = true;
            return vec![me];
        }
        let other_state_may_have_quorum = differing.iter().any(|&(_, state_hash)| {
            let support = quorum.vote_result(|id| {
                let agrees = self.agrees_with_leader(id, me, first_difference)?;
                Some(!agrees && differing.contains(&(id, state_hash)))
            });
            support != VoteResult::Lost
        });
        if other_state_may_have_quorum && self.undecided_comparisons < UNDECIDED_MAX {
            self.undecided_comparisons += 1;
            return Vec::new();
        }

        // No state has a quorum. If the differing hashes are from different indices, those states may still turn out to
        // be equal. If they are from one index, they are not. Then the leader's state counts, as in etcd: it is better
        // to stop the others than to continue with several states.
        let mut indices =
            differing.iter().filter(|(id, _)| config.is_voter(*id)).map(|(_, state_hash)| state_hash.index);
        let first_index = indices.next();
        if indices.all(|index| Some(index) == first_index) {
            return differing.into_iter().map(|(id, _)| id).collect();
        }
        Vec::new()
    }

    /// Compares each peer's newest state hash with this member's at the same index.
    fn update_verdicts(&mut self) {
        for (id, report) in &mut self.reports {
            let StateHash { index, hash } = report.state_hash;
            // If this member has no hash at that index (yet), the result of the last comparison stands.
            let Some(own_hash) = self.own.get(&index) else { continue };
            if hash == *own_hash {
                report.verdict = Some(Verdict::Agrees(index));
                continue;
            }
            self.mismatches.insert(*id, index);
            if !matches!(report.verdict, Some(Verdict::Differs(_))) {
                report.verdict = Some(Verdict::Differs(index));
            }
        }
    }

    /// Returns whether the member `id` has the same state as `leader`, which is this member, or `None` if that is
    /// unknown. `first_difference` is the lowest index at which any peer differs.
    fn agrees_with_leader(&self, id: NodeId, leader: NodeId, first_difference: Index) -> Option<bool> {
        if id == leader {
            return Some(true);
        }
        match self.reports.get(&id)?.verdict? {
            Verdict::Agrees(index) if index >= first_difference => Some(true),
            // A member that agreed before the first difference may differ since.
            Verdict::Agrees(_) => None,
            Verdict::Differs(_) => Some(false),
        }
    }
}
