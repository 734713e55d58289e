//! Whose state differs: the members' state hashes at the same index, compared by the leader.
//!
//! A hash chains all that was applied before it, so two members that agree at an index have agreed ever since
//! their last snapshot, and two that differ stay so. Members' runs of entries end anywhere; their state hashes meet at
//! multiples of [`STATE_HASH_EVERY`](crate::state::STATE_HASH_EVERY), and at the last index while nothing is written.

use std::collections::BTreeMap;

use crate::{
    membership::{Configuration, VoteResult},
    raft::StateHash,
    types::{Index, NodeId},
};

/// Own state hashes, and what peers say of theirs.
#[derive(Debug, Default)]
pub(super) struct StateHashes {
    /// This member's, where others' can meet them.
    own: BTreeMap<Index, u64>,
    /// Its newest, and whether a tick has passed since.
    last: Option<StateHash>,
    rested: bool,
    /// The newest that each peer has told this leader of, and what came of the last comparison.
    heard: BTreeMap<NodeId, (StateHash, Option<Verdict>)>,
    /// For how many comparisons in a row some members differed and silent members could have decided who is right.
    undecided: u64,
    /// The last index at which each peer's was not as the own one.
    mismatches: BTreeMap<NodeId, Index>,
    /// Whether a quorum shares a state, as of the last comparison in which some members differed.
    has_majority: bool,
}

/// After so many comparisons the leader no longer waits for members that have been silent since some differ. They may
/// be down.
const UNDECIDED_MAX: u64 = 20;

#[derive(Clone, Copy, Debug)]
enum Verdict {
    /// It was as the own one at this index.
    Agrees(Index),
    /// It is not, from this index on.
    Differs(Index),
}

impl StateHashes {
    /// Entries were applied: state hashes at the indices where members' state hashes meet, and the one at the end.
    /// Gives the one that peers are to be told.
    pub fn applied(
        &mut self,
        meeting: &[StateHash],
        last: Option<StateHash>,
        max: usize,
    ) -> Option<StateHash> {
        self.last = last;
        self.rested = false;
        for state_hash in meeting {
            self.keep(*state_hash, max);
        }
        meeting.last().copied()
    }

    /// All state was replaced.
    pub fn replaced(&mut self) {
        *self = Self::default();
    }

    /// A tick has passed. Gives the state hash that peers are to be told if nothing was applied since the last one.
    pub fn tick(&mut self, max: usize) -> Option<StateHash> {
        let rested = std::mem::replace(&mut self.rested, true);
        let last = self.last.filter(|state_hash| rested && !self.own.contains_key(&state_hash.index))?;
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

    /// What was heard was heard as another term's leader.
    pub fn forget_peers(&mut self) {
        self.heard.clear();
        self.mismatches.clear();
    }

    /// A peer told of its state hash.
    pub fn heard(&mut self, from: NodeId, state_hash: StateHash) {
        let verdict = match self.heard.get(&from) {
            // Heartbeats may come out of order.
            Some((newer, _)) if newer.index > state_hash.index => return,
            Some((_, verdict)) => *verdict,
            None => None,
        };
        self.heard.insert(from, (state_hash, verdict));
    }

    /// For a member that [`Self::differing`] has just named: an index at which its state is not the one that a quorum
    /// shares. None if there is no such quorum.
    pub fn outvoted_at(&self, member: NodeId) -> Option<Index> {
        let at = self.mismatches.get(&member).or_else(|| self.mismatches.values().max());
        at.copied().filter(|_| self.has_majority)
    }

    /// Whether some peers' state hashes have been compared, and all were as the own ones.
    pub fn agree(&self) -> bool {
        let mut verdicts = self.heard.values().filter_map(|(_, verdict)| *verdict).peekable();
        verdicts.peek().is_some() && verdicts.all(|verdict| matches!(verdict, Verdict::Agrees(_)))
    }

    /// Whose state differs from a quorum's, as far as is known: peers, or `me`.
    pub fn differing(&mut self, me: NodeId, config: &Configuration) -> Vec<NodeId> {
        self.heard.retain(|id, _| config.contains(*id));
        self.mismatches.retain(|id, _| config.contains(*id));
        for (id, (state_hash, verdict)) in &mut self.heard {
            // Where there is no own state hash (yet), what the last comparison said stands.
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
        // No state has a quorum. If the hashes are of different indices, the states may still turn out to be one. If
        // they are of one index, they are not. Then the leader's state counts, as in etcd: it is better to stop the
        // others than to go on with several states.
        let mut indices =
            differing.iter().filter(|(id, _)| config.is_voter(*id)).map(|(_, state_hash)| state_hash.index);
        let first = indices.next();
        if indices.all(|index| Some(index) == first) {
            return differing.into_iter().map(|(id, _)| id).collect();
        }
        Vec::new()
    }
}
