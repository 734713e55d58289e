//! The names of the [stages](super::stages) of a request.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use tokio::time::Instant;

use crate::sync::{Mutex, lock};

/// What a request has just been through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The request has come in whole, and its turn has come.
    Receive,
    /// It was checked, and its client may ask for it.
    Authorize,
    /// It was encoded for the log and handed to raft.
    Propose,
    /// A quorum has it on its disks.
    Commit,
    /// This member's backend has it.
    Apply,
    /// A quorum has confirmed the leader, and this member has applied all that was committed.
    Confirm,
    /// The store was read.
    Read,
    /// The client has the answer.
    Answer,
}

impl Stage {
    /// What operators see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Receive => "receive",
            Self::Authorize => "authorize",
            Self::Propose => "propose",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::Confirm => "confirm",
            Self::Read => "read",
            Self::Answer => "answer",
        }
    }
}

/// When a request has passed which stage.
#[derive(Debug, Default)]
pub struct Trace(Mutex<Vec<(Stage, Instant)>>);

impl Trace {
    /// Notes that the request passed a stage.
    pub fn passed(&self, stage: Stage, when: Instant) {
        lock(&self.0).push((stage, when));
    }

    /// The stages that it has passed since it was last asked.
    pub fn take(&self) -> Vec<(Stage, Instant)> {
        std::mem::take(&mut lock(&self.0))
    }
}
