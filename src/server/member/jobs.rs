//! The jobs of a member's workers, and the channel for a response.

use std::path::PathBuf;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{
    error::{Fault, Refusal},
    interchange::Sweep,
    node::{Answer, Persist},
    raft::{Entry, Snapshot, SnapshotMeta},
    runtime::Runtime,
    server::limits::Limit,
    state::Machine,
    storage::{
        Backend,
        wal::{Piece, Place, Surplus},
    },
    types::{Index, NodeId, Term},
};

/// Sends the node's answer to the task that waits for it.
#[derive(Debug)]
pub(crate) struct Waiter {
    answer: Option<oneshot::Sender<Result<Answer, Refusal>>>,
    /// Set if a task waits for the answer on behalf of a client. It ends when that client leaves.
    client: Option<std::sync::Weak<()>>,
}

/// Receives the node's response to the request that carries the matching [`Waiter`].
pub(crate) type PendingAnswer = oneshot::Receiver<Result<Answer, Refusal>>;

impl Waiter {
    /// For a proposal of the member itself, which is never withdrawn and needs no answer.
    pub const NOBODY: Self = Self { answer: None, client: None };

    pub fn new() -> (Self, PendingAnswer) {
        let (answer, answered) = oneshot::channel();
        (Self { answer: Some(answer), client: None }, answered)
    }

    pub fn on_behalf_of(self, client: Option<std::sync::Weak<()>>) -> Self {
        Self { client, ..self }
    }

    pub fn is_gone(&self) -> bool {
        self.answer.as_ref().is_some_and(oneshot::Sender::is_closed)
            || self.client.as_ref().is_some_and(|client| client.strong_count() == 0)
    }

    /// Does nothing if nobody waits any more.
    pub fn answer(self, answer: Result<Answer, Refusal>) {
        if matches!(answer, Err(Refusal::TooManyRequests)) {
            Limit::Backlog.reached();
        }
        drop(self.answer.map(|sender| sender.send(answer)));
    }
}

/// Jobs of the WAL worker.
pub(crate) enum LogJob {
    /// Write this, and report when it is durable.
    Append(Persist),
    /// The backend is durable up to this snapshot, and so is its file: name it in the log, and release older segments.
    Checkpoint(SnapshotMeta),
    /// Read at most so many durable bytes from this place on, for the scrubber.
    Reread(Place, usize, oneshot::Sender<Result<Piece, Fault>>),
    /// The same for the backup, which looks for the entries from this index on.
    ReadFor(Index, Place, usize, oneshot::Sender<Result<Piece, Fault>>),
    /// Begin a new segment, and reply with its first index.
    Cut(oneshot::Sender<Index>),
    /// At the next checkpoint that reaches this index, set the earlier segments aside, and reply.
    SetAside(Index, oneshot::Sender<()>),
}

/// Jobs of the applier.
pub(crate) enum ApplyJob<R: Runtime> {
    /// Apply these entries. They follow those of the jobs before.
    Apply(Vec<Entry>),
    /// Replace all state by this snapshot. Its body is on the disk already.
    Install(Snapshot),
    /// Call this function with the state, between two runs of entries.
    Look(Look<R>),
    /// Compare the node's copies with the state, and reply with the number of requests that wait in the node.
    #[cfg(feature = "internals")]
    AuditNode(oneshot::Sender<Option<usize>>),
}

/// A function that reads the state machine.
pub(crate) type Look<R> = Box<dyn FnOnce(&Machine<<R as Runtime>::Backend>) + Send>;

/// Jobs of the maintenance worker.
pub(crate) enum MaintenanceJob {
    /// Flush the backend, then record a snapshot of it in the WAL.
    Checkpoint,
    /// The WAL has recorded the checkpoint at this index: remove these segments, and old snapshot files.
    Purge(Surplus, Index),
    /// A compaction has finished. It may have made the saved index useless.
    Compacted,
    /// The member stops: save the key index and flush, so that the next start is quick.
    Close(oneshot::Sender<()>),
    /// Write a snapshot's body for a peer.
    BuildSnapshot(NodeId),
    /// Check that the body of a received snapshot is complete, and convert it if it is a database of etcd. Only then
    /// does the node hear of the snapshot.
    Verify {
        from: NodeId,
        /// The term of the message that brought it.
        term: Term,
        snapshot: Snapshot,
        /// The file that came.
        body: PathBuf,
    },
    /// Remove the body of a received snapshot that is not needed.
    Discard(Index),
    /// Remove the bodies that were written for this peer.
    Sent(NodeId),
}

/// A backup that is being read.
pub(crate) type Backup<R> = Sweep<<<R as Runtime>::Backend as Backend>::View>;

/// Jobs of the backups' worker.
pub(crate) enum BackupJob<R: Runtime> {
    /// Begin a backup of the current state.
    Begin(oneshot::Sender<Result<Backup<R>, Refusal>>),
    /// Read the next piece. The reply returns the backup and the piece; None at the end, or if the backup can't be
    /// read.
    Read(Backup<R>, oneshot::Sender<(Backup<R>, Option<Bytes>)>),
}
