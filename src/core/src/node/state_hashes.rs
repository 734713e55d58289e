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
    heard: BTreeMap<NodeId, (StateHash, Option<Verdict>)>,
    /// The number of consecutive comparisons in which hashes differed, but members that have not reported could still
    /// decide which state has a quorum.
    undecided: u64,
    /// For each peer, the last index at which its state hash differed from this member's.
    mismatches: BTreeMap<NodeId, Index>,
    /// Whether a quorum shares a state, as of the last comparison in which some members differed.
    has_majority: bool,
}

/// The number of comparisons, one per tick, for which the leader waits for missing state hashes after a mismatch. It
/// then decides without those members, which may be down.
const UNDECIDED_MAX: u64 = 20;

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
    pub fn applied(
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
    pub fn replaced(&mut self) {
        *self = Self::default();
    }

    /// Advances by one tick. If nothing was applied since the previous tick, returns the hash at the applied index,
    /// once, for heartbeats to carry.
    pub fn tick(&mut self, max: usize) -> Option<StateHash> {
        let is_idle = std::mem::replace(&mut self.is_idle, true);
        let last = self.last.filter(|state_hash| is_idle && !self.own.contains_key(&state_hash.index))?;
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
        self.heard.clear();
        self.mismatches.clear();
    }

    /// Records the state hash that a peer reported in a heartbeat response.
    pub fn heard(&mut self, from: NodeId, state_hash: StateHash) {
        let verdict = match self.heard.get(&from) {
            // Heartbeats may come out of order.
            Some((newer, _)) if newer.index > state_hash.index => return,
            Some((_, verdict)) => *verdict,
            None => None,
        };
        self.heard.insert(from, (state_hash, verdict));
    }

    /// For a member that [`Self::differing`] has just returned, returns an index at which its state hash differs from
    /// the one that a quorum shares. Returns `None` if no state has a quorum.
    pub fn outvoted_at(&self, member: NodeId) -> Option<Index> {
        let at = self.mismatches.get(&member).or_else(|| self.mismatches.values().max());
        at.copied().filter(|_| self.has_majority)
    }

    /// Whether at least one peer's state hash has been compared with this member's, and each peer's last comparison
    /// matched.
    pub fn agree(&self) -> bool {
        let mut verdicts = self.heard.values().filter_map(|(_, verdict)| *verdict).peekable();
        verdicts.peek().is_some() && verdicts.all(|verdict| matches!(verdict, Verdict::Agrees(_)))
    }

    /// Compares the reported state hashes, and returns the members that are known to differ from a quorum: either
    /// peers, or the leader `me`. If no state can have a quorum, the leader's state counts as correct.
    pub fn differing(&mut self, me: NodeId, config: &Configuration) -> Vec<NodeId> {
        self.heard.retain(|id, _| config.contains(*id));
        self.mismatches.retain(|id, _| config.contains(*id));
        for (id, (state_hash, verdict)) in &mut self.heard {
            // If this member has no hash at that index (yet), the result of the last comparison stands.
            if let Some(hash) = self.own.get(&state_hash.index) {
                self.mismatches.extend((*hash != state_hash.hash).then_some((*id, state_hash.index)));
                *verdict = Some(match verdict {
                    _ if *hash == state_hash.hash => Verdict::Agrees(state_hash.index),
                    Some(Verdict::Differs(first)) => Verdict::Differs(*first),
                    Some(Verdict::Agrees(_)) | None => Verdict::Differs(state_hash.index),
                });
            }
        }
        let mut first = Index(u64::MAX);
        let mut differing: Vec<(NodeId, StateHash)> = Vec::new();
        for (id, (state_hash, verdict)) in &self.heard {
            if let Some(Verdict::Differs(since)) = verdict {
                first = first.min(*since);
                differing.push((*id, *state_hash));
            }
        }
        if differing.is_empty() {
            self.undecided = 0;
            return Vec::new();
        }
        let quorum = config.quorum();
        // A member that agreed before the first difference may differ since.
        let agrees = |id| match self.heard.get(&id) {
            _ if id == me => Some(true),
            Some((_, Some(Verdict::Agrees(at)))) if *at >= first => Some(true),
            Some((_, Some(Verdict::Differs(_)))) => Some(false),
            Some((_, Some(Verdict::Agrees(_)) | None)) | None => None,
        };
        self.has_majority = quorum.vote_result(agrees) == VoteResult::Won;
        match quorum.vote_result(agrees) {
            VoteResult::Won => return differing.into_iter().map(|(id, _)| id).collect(),
            VoteResult::Pending => return Vec::new(),
            VoteResult::Lost => {}
        }
        let has_quorum = |state_hash: StateHash| {
            quorum.vote_result(|id| Some(differing.contains(&(id, state_hash)))) == VoteResult::Won
        };
        if differing.iter().any(|(_, state_hash)| has_quorum(*state_hash)) {
            self.has_majority = true;
            return vec![me];
        }
        let may_have_quorum = |state_hash: StateHash| {
            let has_it = |id| agrees(id).map(|agrees| !agrees && differing.contains(&(id, state_hash)));
            quorum.vote_result(has_it) != VoteResult::Lost
        };
        if self.undecided < UNDECIDED_MAX
            && differing.iter().any(|(_, state_hash)| may_have_quorum(*state_hash))
        {
            self.undecided += 1;
            return Vec::new();
        }
        // No state has a quorum. If the differing hashes are from different indices, those states may still turn out to
        // be equal. If they are from one index, they are not. Then the leader's state counts, as in etcd: it is better
        // to stop the others than to continue with several states.
        let mut indices =
            differing.iter().filter(|(id, _)| config.is_voter(*id)).map(|(_, state_hash)| state_hash.index);
        let first = indices.next();
        if indices.all(|index| Some(index) == first) {
            return differing.into_iter().map(|(id, _)| id).collect();
        }
        Vec::new()
    }
}
