//! The four Raft roles: follower, pre-candidate, candidate and leader. `Raft` holds exactly one, and each owns its
//! state, so that none of it accidentally outlives a role change.

use super::{
    RoleKind,
    candidate::{Candidate, PreCandidate},
    follower::Follower,
    leader::Leader,
};

/// A member's current Raft role, with the state that is specific to that role.
#[derive(Debug)]
pub(super) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Role {
    pub fn kind(&self) -> RoleKind {
        match self {
            Self::Follower(_) => RoleKind::Follower,
            Self::PreCandidate(_) => RoleKind::PreCandidate,
            Self::Candidate(_) => RoleKind::Candidate,
            Self::Leader(_) => RoleKind::Leader,
        }
    }

    /// Returns this member's election in the current term, if it is neither won nor lost yet.
    pub fn undecided_campaign(&self) -> Option<Candidate> {
        match self {
            Self::Candidate(candidate) => Some(candidate.clone()),
            Self::PreCandidate(candidate) => candidate.undecided.clone(),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }
}
