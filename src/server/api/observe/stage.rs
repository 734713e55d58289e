//! Defines the [stages](super::stages) that a request passes through, and the `Trace` that records when it passed each.
//! Exported spans and slow-request reports both use these names.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use tokio::time::Instant;

use crate::sync::{Mutex, lock};

/// A stage in the processing of a request, as shown in traces and slow-request reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Receiving the request. Ends when the whole request has arrived and has been admitted.
    Receive,
    /// Validating the request, and checking the client's credentials and permissions.
    Authorize,
    /// Encoding a write as a log entry, and handing it to Raft.
    Propose,
    /// Waiting until a quorum has persisted the write's log entry.
    Commit,
    /// Applying the committed entry to this member's backend.
    Apply,
    /// The read barrier: waiting until a quorum has confirmed the leader, and this member has applied all committed
    /// entries.
    Confirm,
    /// Reading the requested data from the store.
    Read,
    /// Sending the response to the client.
    Answer,
}

impl Stage {
    /// Returns the stage's name as it appears in traces and slow-request reports.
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

/// The stages that one traced request has completed, each with its completion time.
#[derive(Debug, Default)]
pub struct Trace(Mutex<Vec<(Stage, Instant)>>);

impl Trace {
    /// Records that the request completed `stage` at the time `when`.
    pub fn passed(&self, stage: Stage, when: Instant) {
        lock(&self.0).push((stage, when));
    }

    /// Removes and returns the stages recorded since the previous call, with their completion times.
    pub fn take(&self) -> Vec<(Stage, Instant)> {
        std::mem::take(&mut lock(&self.0))
    }
}
