//! The crate-internal methods of `Handle`, through which the other server modules (such as integrity, backup and relay)
//! read a member's state and send jobs to its workers. Client requests use `api::LocalMember` instead.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::{
    auth::Who,
    error::{Advice, Fault, Refusal},
    node::{Condition, Request, Response},
    runtime::{Clock as _, Runtime},
    server::{
        member::{
            blocking_pool::Readers,
            context::{Handle, Shared, View},
            jobs::{LogJob, MaintenanceJob, Waiter},
            stats::Stats,
            stop_reason::StopReason,
            watch_worker::{HubJob, Inspect},
        },
        settings::Settings,
    },
    state::State,
    storage::{
        Paths,
        wal::{WalChunk, WalPosition},
    },
    sync::lock,
    types::{ClusterId, Index, Instant, NodeId, Revision, Term},
    watch::Hub,
};

/// A weak reference to a running member, which does not keep the member alive.
pub(crate) struct WeakHandle<R: Runtime>(Weak<Shared<R>>);

impl<R: Runtime> WeakHandle<R> {
    pub fn upgrade(&self) -> Option<Handle<R>> {
        self.0.upgrade().map(|shared| Handle { shared })
    }
}

/// Accessors for the identity, settings and components that the member was started with.
impl<R: Runtime> Handle<R> {
    pub(crate) fn downgrade(&self) -> WeakHandle<R> {
        WeakHandle(Arc::downgrade(&self.shared))
    }

    pub(crate) fn id(&self) -> NodeId {
        self.shared.me
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.shared.cluster
    }

    pub(crate) fn runtime(&self) -> &R {
        &self.shared.runtime
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.shared.paths
    }

    pub(crate) fn links(&self) -> &R::PeerNet {
        &self.shared.peers
    }

    /// Returns the thread pools for long reads.
    pub(crate) fn readers(&self) -> &Readers {
        &self.shared.readers
    }

    pub(crate) fn stats(&self) -> &Stats {
        &self.shared.stats
    }
}

/// Accessors for the current state that the member's workers publish.
impl<R: Runtime> Handle<R> {
    /// Returns the currently published state (backend, key index and users). A caller that reads more than once for one
    /// response must keep this value, because installing a snapshot replaces it.
    #[track_caller]
    pub(crate) fn state(&self) -> Arc<State<R::Backend>> {
        self.shared.state()
    }

    /// Returns the current member list and active alarms.
    pub(crate) fn view(&self) -> Arc<View> {
        self.shared.facts.view()
    }

    pub(crate) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.shared.facts.views()
    }

    pub(crate) fn known_leader(&self) -> Option<NodeId> {
        *self.shared.facts.leader.borrow()
    }

    pub(crate) fn leaders(&self) -> watch::Receiver<Option<NodeId>> {
        self.shared.facts.leader.subscribe()
    }

    pub(crate) fn leads(&self) -> bool {
        self.known_leader() == Some(self.id())
    }

    pub(crate) fn term(&self) -> Term {
        self.shared.facts.term()
    }

    pub(crate) fn last_index(&self) -> Index {
        self.shared.facts.last_index()
    }

    /// Returns the term and index of the last Raft log entry. The two are read separately, so they are consistent only
    /// while the log is not changing.
    pub(crate) fn last_entry(&self) -> crate::raft::LogId {
        crate::raft::LogId { term: self.shared.facts.last_term(), index: self.last_index() }
    }

    pub(crate) fn committed(&self) -> Index {
        self.shared.facts.committed()
    }

    pub(crate) fn applied(&self) -> Index {
        self.shared.facts.applied()
    }

    /// The revision up to which old versions have been removed from the backend.
    pub(crate) fn compacted(&self) -> Revision {
        *self.shared.facts.compacted.borrow()
    }

    /// Whether a CORRUPT alarm names this member.
    pub(crate) fn has_corrupt_alarm(&self) -> bool {
        self.shared.has_corrupt_alarm()
    }

    pub(crate) fn condition(&self) -> Condition {
        self.shared.integrity.condition()
    }

    /// Returns an error while this member is blocked on an entry from the leader that this release does not support.
    pub(crate) fn check_progress(&self) -> Result<(), String> {
        self.shared.facts.check_progress()
    }
}

/// Methods that send requests to the member's workers.
impl<R: Runtime> Handle<R> {
    pub(crate) fn new_request_id(&self) -> u64 {
        self.shared.facts.new_request_id()
    }

    /// Returns a new request id and the encoded request that [`Self::announce`] proposes, which publishes this member's
    /// name and client URLs.
    pub(crate) fn announcement(&self) -> (u64, Bytes) {
        self.shared.encode(Who::default(), self.shared.own_attributes())
    }

    /// Records that `peer` is damaged. For the next few seconds, this member does not transfer leadership to that peer
    /// because of its leader priority.
    pub(crate) fn note_damaged_peer(&self, peer: NodeId) {
        lock(&self.shared.facts.damaged_peers).insert(peer, self.shared.runtime.clock().now());
    }

    /// Sends a request to the node (the pure core around Raft) through the driver, and waits for the response.
    pub(crate) async fn request(
        &self,
        request: impl FnOnce(Waiter) -> Request<Waiter>,
    ) -> Result<Response, Refusal> {
        self.shared.request(request).await
    }

    /// Waits until this member has applied all entries that are committed now, like a linearizable read. It is not
    /// counted in the metrics of client reads.
    pub(crate) async fn catch_up(&self) -> Result<(), Refusal> {
        self.request(|waiter| Request::Read { waiter }).await.map(drop)
    }

    /// Like [`Self::catch_up`], but begins with the first heartbeat at or after `not_before`, which costs fewer
    /// messages and wake-ups. It waits for as long as no heartbeat comes, and serves one caller at a time.
    pub(crate) async fn catch_up_with_heartbeat(&self, not_before: Instant) -> Result<(), Refusal> {
        let response = self.shared.heartbeat_read.hold(not_before);
        response.await.map_err(|_| Refusal::Stopped)?.map(drop)
    }

    /// Runs `inspect` with the watch hub on the watch worker, and returns its result.
    pub(crate) async fn inspect_hub<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&Hub) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (sender, receiver) = oneshot::channel();
        let job = Inspect(Box::new(move |hub| drop(sender.send(inspect(hub)))));
        self.shared.hub.send(HubJob::Inspect(job)).map_err(|_| Refusal::Stopped)?;
        receiver.await.map_err(|_| Refusal::Stopped)
    }

    /// Rereads at most `bytes_max` durable bytes of the WAL from the storage device, for the scrubber. Returns `None`
    /// if the member is stopping.
    pub(crate) async fn reread_log(
        &self,
        from: WalPosition,
        bytes_max: usize,
    ) -> Option<Result<WalChunk, Fault>> {
        self.send_log_job(|reply| LogJob::Reread(from, bytes_max, reply)).await.ok()
    }

    /// Reads at most `bytes_max` bytes of the WAL, starting at position `from`, for a caller that looks for the entries
    /// from index `first` on. Returns `None` if the member has stopped.
    pub(crate) async fn read_log(
        &self,
        first: Index,
        from: WalPosition,
        bytes_max: usize,
    ) -> Option<Result<WalChunk, Fault>> {
        self.send_log_job(|reply| LogJob::ReadFor(first, from, bytes_max, reply)).await.ok()
    }

    /// Returns a guard that keeps the WAL locked and readable, even after the member has stopped.
    pub(crate) fn hold_log(&self) -> impl Send + use<R> {
        self.shared.log.upgrade()
    }

    /// Starts a new WAL segment, and returns its first log index. Returns `None` if the member is stopping.
    pub(crate) async fn start_wal_segment(&self) -> Option<Index> {
        self.send_log_job(LogJob::Cut).await.ok()
    }

    /// Starts a checkpoint, after which the damaged WAL segments before `index` are set aside as `*.wal.broken`. The
    /// receiver completes when that is done.
    pub(crate) fn set_log_aside(&self, index: Index) -> oneshot::Receiver<()> {
        let done = self.send_log_job(|reply| LogJob::SetAside(index, reply));
        drop(self.shared.maintenance.send(MaintenanceJob::Checkpoint));
        done
    }

    fn send_log_job<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> LogJob) -> oneshot::Receiver<T> {
        let (reply, response) = oneshot::channel();
        // If the log worker is gone, `reply` is dropped, and the receiver fails.
        if let Some(log) = self.shared.log.upgrade() {
            let _ = log.send(job(reply));
        }
        response
    }

    pub(crate) fn stop(&self, reason: impl Into<StopReason>) {
        self.shared.exits.report(reason);
    }

    /// Stops the member in the damage state `found`, and prepares a self-repair if one is possible. `advice` is shown
    /// to the operator if no repair follows.
    pub(crate) fn stop_as_damaged(&self, found: Condition, cause: String, advice: Advice) {
        self.shared.stop_as_damaged(found, cause, advice);
    }

    /// Returns the value of a successful backend operation. On an error, stops the member and returns `None`.
    pub(crate) fn or_stop<T>(&self, result: Result<T, Fault>) -> Option<T> {
        self.shared.exits.check(result)
    }
}
