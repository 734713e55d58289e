//! What a driver may read of a member's state.

use std::collections::BTreeMap;

use super::Raft;
use crate::{
    membership::Configuration,
    raft::{Entry, HardState, LogId, PeerStatuses, RoleKind, Standing, role::Role},
    types::{Index, NodeId, Term},
};

impl Raft {
    /// This member's id.
    pub fn id(&self) -> NodeId {
        self.common.id()
    }

    /// Term, role and leader.
    pub fn standing(&self) -> Standing {
        Standing { term: self.term(), role: self.role(), leader: self.leader() }
    }

    /// The newest term seen.
    pub fn term(&self) -> Term {
        self.common.term
    }

    /// What this member is.
    pub fn role(&self) -> RoleKind {
        self.role.kind()
    }

    /// Who leads, as far as is known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// The hard state as it is in memory.
    pub fn hard_state(&self) -> HardState {
        self.common.hard_state()
    }

    /// The newest index known committed.
    pub fn commit(&self) -> Index {
        self.common.log.commit()
    }

    /// The newest index that the state machine is known to have applied.
    pub fn applied(&self) -> Index {
        self.common.log.applied()
    }

    /// The newest index whose entry is durable here.
    pub fn durable(&self) -> Index {
        self.common.log.durable()
    }

    /// The index of the first entry in memory, or where it would be.
    pub fn first_index(&self) -> Index {
        self.common.log.base().index.next()
    }

    /// The last entry.
    pub fn last(&self) -> LogId {
        self.common.log.last()
    }

    /// The term of the entry at `index`; None if it is not in memory (nor the last one before).
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.common.log.term_at(index)
    }

    /// The entries that are not applied yet.
    pub(crate) fn unapplied(&self) -> impl Iterator<Item = &Entry> {
        self.common.log.unapplied()
    }

    /// The size of the entries in memory.
    pub fn log_bytes(&self) -> usize {
        self.common.log.bytes()
    }

    /// The configuration, as of the newest change applied.
    pub fn configuration(&self) -> &Configuration {
        &self.common.members
    }

    /// Where the leader stands with each member, itself included; empty unless this is the leader.
    pub fn peers(&self) -> PeerStatuses {
        match &self.role {
            Role::Leader(leader) => leader.statuses(&self.common),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => BTreeMap::new(),
        }
    }

    /// Whether proposals have somewhere to go now; `changes` if there is a change of the configuration among them.
    pub fn takes_proposals(&self, changes: bool) -> bool {
        match &self.role {
            Role::Leader(leader) => {
                leader.transferee().is_none() && (!changes || leader.takes_changes(&self.common))
            }
            Role::Follower(follower) => follower.leader.is_some(),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Whether this member was removed, and leads until a quorum of the others knows that.
    pub fn is_leaving(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_leaving())
    }

    /// To whom this leader is handing over.
    pub fn transferee(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferee(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether reads can be given an index: only after the leader has committed an entry of its term.
    pub fn committed_in_term(&self) -> bool {
        self.common.committed_in_term()
    }
}
