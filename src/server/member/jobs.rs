//! Defines the jobs that are sent to a member's log, apply, maintenance and backup workers, and the [`Waiter`] through
//! which the node responds to a request.

use std::path::PathBuf;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{
    error::{Fault, Refusal},
    interchange::BackupStream,
    node::{Persist, Response},
    raft::{Entry, Snapshot, SnapshotMeta},
    runtime::Runtime,
    server::limits::Limit,
    state::Machine,
    storage::{
        Backend,
        wal::{Surplus, WalChunk, WalPosition},
    },
    types::{Index, NodeId, Term},
};

/// The sending half of the channel that carries the node's response to the task that made a request.
#[derive(Debug)]
pub(crate) struct Waiter {
    sender: Option<oneshot::Sender<Result<Response, Refusal>>>,
    /// Set if a task waits for the response on behalf of a client. The reference becomes dead when that client goes
    /// away.
    client: Option<std::sync::Weak<()>>,
}

/// Receives the node's response to the request that carries the matching [`Waiter`].
pub(crate) type PendingResponse = oneshot::Receiver<Result<Response, Refusal>>;

impl Waiter {
    /// A waiter with no receiver, for a proposal of the member itself. Such a proposal needs no response, and is never
    /// dropped as abandoned.
    pub const NOBODY: Self = Self { sender: None, client: None };

    pub fn new() -> (Self, PendingResponse) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender: Some(sender), client: None }, receiver)
    }

    pub fn on_behalf_of(self, client: Option<std::sync::Weak<()>>) -> Self {
        Self { client, ..self }
    }

    pub fn is_gone(&self) -> bool {
        self.sender.as_ref().is_some_and(oneshot::Sender::is_closed)
            || self.client.as_ref().is_some_and(|client| client.strong_count() == 0)
    }

    /// Sends the response to the waiting task. Does nothing if the task no longer waits.
    pub fn respond(self, response: Result<Response, Refusal>) {
        if matches!(response, Err(Refusal::TooManyRequests)) {
            Limit::Backlog.record_reached();
        }
        if let Some(sender) = self.sender {
            let _ = sender.send(response);
        }
    }
}

/// A job for the log worker, which owns the WAL.
pub(crate) enum LogJob {
    /// Append these entries and this Raft state to the WAL, and report when they are durable.
    Append(Persist),
    /// Record this snapshot in the WAL, and release older segments. The backend is already durable up to the snapshot's
    /// index, and so is its `.snap` file.
    Checkpoint(SnapshotMeta),
    /// A checkpoint was not made, because the disk has no space for the flush. Request it again when there is.
    CheckpointPostponed,
    /// Measure the free disk space, and continue with the appends that wait for it.
    MeasureSpace,
    /// Read durable WAL bytes for the scrubber. The fields are the start position, the maximum number of bytes, and the
    /// reply channel.
    Reread(WalPosition, usize, oneshot::Sender<Result<WalChunk, Fault>>),
    /// Read durable WAL bytes for the continuous backup. The fields are the first log index that it wants, the start
    /// position, the maximum number of bytes, and the reply channel.
    ReadFor(Index, WalPosition, usize, oneshot::Sender<Result<WalChunk, Fault>>),
    /// Start a new WAL segment, and reply with its first log index.
    Cut(oneshot::Sender<Index>),
    /// At the next checkpoint that reaches this log index, rename the earlier (damaged) WAL segments to `*.wal.broken`,
    /// and reply.
    SetAside(Index, oneshot::Sender<()>),
}

/// A job for the apply worker, which owns the state machine.
pub(crate) enum ApplyJob<R: Runtime> {
    /// Apply these committed entries, which directly follow those of earlier jobs.
    Apply(Vec<Entry>),
    /// Replace the whole state with this snapshot, whose data is already on disk.
    Install(Snapshot),
    /// Continue with the last `Install`, because the old key index has been freed.
    Resume,
    /// Call this function with the state machine, between two apply batches.
    Inspect(Inspect<R>),
    /// Compare the node's copy of the applied state with the state machine, and reply with the number of requests that
    /// wait in the node.
    #[cfg(feature = "internals")]
    AuditNode(oneshot::Sender<Option<usize>>),
}

/// A closure that the apply worker calls with read access to the state machine.
pub(crate) type Inspect<R> = Box<dyn FnOnce(&Machine<<R as Runtime>::Backend>) + Send>;

/// A job for the maintenance worker, which makes checkpoints and handles snapshot files.
pub(crate) enum MaintenanceJob {
    /// Flush the backend, then record a snapshot of it in the WAL.
    Checkpoint,
    /// Delete these obsolete WAL segments and old snapshot files, since the WAL has recorded the checkpoint at this
    /// index.
    Purge(Surplus, Index),
    /// A compaction has finished, which may have made the saved key index unusable.
    Compacted,
    /// Save the key index and flush the backend, then reply. Sent when the member stops, so that the next start is
    /// fast.
    Close(oneshot::Sender<()>),
    /// Write a snapshot of the backend to disk, to be sent to this peer.
    BuildSnapshot(NodeId),
    /// Check that the data of a received snapshot is complete, and convert it if it is an etcd database. Only then is
    /// the snapshot passed to the node.
    Verify {
        from: NodeId,
        /// The Raft term of the message that carried the snapshot.
        term: Term,
        snapshot: Snapshot,
        /// The path of the received snapshot data.
        body: PathBuf,
    },
    /// Delete the data of the received snapshot at this index, which is not needed.
    Discard(Index),
    /// Delete the snapshot files that were written for sending to this peer.
    Sent(NodeId),
}

/// A backup that is being streamed to a client as an etcd database file.
pub(crate) type Backup<R> = BackupStream<<<R as Runtime>::Backend as Backend>::View>;

/// A job for the worker that reads the backend for clients' backups (the `Snapshot` RPC).
pub(crate) enum BackupJob<R: Runtime> {
    /// Start a backup of the current backend state, and reply with its stream.
    Begin(oneshot::Sender<Result<Backup<R>, Refusal>>),
    /// Read the next chunk of a backup. The reply returns the backup and the chunk, which is `None` at the end or after
    /// a read error.
    Read(Backup<R>, oneshot::Sender<(Backup<R>, Option<Bytes>)>),
}
