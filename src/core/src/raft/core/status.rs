//! Read-only accessors for the state of a [`Raft`] instance: its role, term, log indices and configuration. The node
//! and the driver use them for their decisions and for status reports.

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

    /// Returns this member's current term, role and known leader.
    pub fn standing(&self) -> Standing {
        Standing { term: self.term(), role: self.role(), leader: self.leader() }
    }

    /// Returns the current term, which is the highest that this member has entered.
    pub fn term(&self) -> Term {
        self.common.term
    }

    /// Returns this member's current Raft role.
    pub fn role(&self) -> RoleKind {
        self.role.kind()
    }

    /// Returns the leader of the current term, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// Returns the current term, vote and commit index, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.common.hard_state()
    }

    /// Returns the commit index: the highest index that this member knows to be committed.
    pub fn commit(&self) -> Index {
        self.common.log.commit()
    }

    /// The newest index that the state machine is known to have applied.
    pub fn applied(&self) -> Index {
        self.common.log.applied()
    }

    /// Returns the highest index up to which this member's log is durable.
    pub fn durable(&self) -> Index {
        self.common.log.durable()
    }

    /// Returns the index of the first entry in memory or, if there is none, the index that the next entry will get.
    pub fn first_index(&self) -> Index {
        self.common.log.base().index.next()
    }

    /// Returns the term and index of the last log entry.
    pub fn last(&self) -> LogId {
        self.common.log.last()
    }

    /// Returns the term of the entry at `index`, or `None` unless that entry is in memory or is the last compacted one.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.common.log.term_at(index)
    }

    /// Returns the log entries after the applied index, whether committed or not.
    #[doc(hidden)]
    pub fn unapplied(&self) -> impl Iterator<Item = &Entry> {
        self.common.log.unapplied()
    }

    /// Returns the size of the log entries in memory, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.common.log.bytes()
    }

    /// Returns the configuration as of the last applied configuration change or received snapshot.
    pub fn configuration(&self) -> &Configuration {
        &self.common.members
    }

    /// Returns the replication progress of each member, including this one. It is empty unless this member is the
    /// leader.
    pub fn peers(&self) -> PeerStatuses {
        match &self.role {
            Role::Leader(leader) => leader.statuses(&self.common),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => BTreeMap::new(),
        }
    }

    /// Whether this member can currently append proposals or forward them to a leader. `changes` says whether they
    /// include a configuration change.
    pub fn takes_proposals(&self, changes: bool) -> bool {
        match &self.role {
            Role::Leader(leader) => {
                leader.transferee().is_none() && (!changes || leader.takes_changes(&self.common))
            }
            Role::Follower(follower) => follower.leader.is_some(),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
        }
    }

    /// Whether this member is a leader that was removed, and keeps leading until a quorum of the remaining voters knows
    /// of the removal.
    pub fn is_leaving(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.is_leaving())
    }

    /// Returns the target of the leadership transfer in progress, if this member is the leader.
    pub fn transferee(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferee(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether an entry of the current term is known to be committed. A leader can't issue a read index before that.
    pub fn committed_in_term(&self) -> bool {
        self.common.committed_in_term()
    }
}
