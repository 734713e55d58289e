//! The four roles. Each holds its own state, so that none of it outlives a change of the role by accident.

use super::{
    RoleKind,
    candidate::{Candidate, PreCandidate},
    follower::Follower,
    leader::Leader,
};

/// What a member is, with what only that role has.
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

    /// This member's campaign in the current term, if that is neither won nor lost.
    pub fn undecided_campaign(&self) -> Option<Candidate> {
        match self {
            Self::Candidate(candidate) => Some(candidate.clone()),
            Self::PreCandidate(candidate) => candidate.undecided.clone(),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }
}
