//! The watch worker, which runs the watch hub: the pure state machine that matches events to watches. It feeds the hub
//! the applied events and the clients' requests, and sends the hub's frames (watch responses) to the streams.
//!
//! A change of users or roles arrives in log order with the events. So a watch that it forbids is canceled before the
//! hub sees any later revision.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst, fence},
    },
};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::{
    hooks::BackendView,
    stats::Stats,
    stop_reason::{Exits, StopReason},
};
use crate::{
    auth::AuthStore,
    error::Fault,
    mvcc::{Event, KvBytes, RowLocators, Store},
    runtime::{Clock as _, Runtime},
    server::api::{Connection, Delivery, Pace, Source, StallTimer, WatchClient, WatchInput, WatchStream},
    state::Current,
    storage::Backend as _,
    types::{Instant, KeyRange, Revision},
    watch::{Chunk, Frame, History, Hub, StreamId, WatchRequest},
};

/// A job for the watch worker, which owns the watch hub.
#[derive(Debug)]
pub(crate) enum HubJob {
    /// Open a watch stream for this client, and reply with the stream.
    Open(Arc<WatchClient>, oneshot::Sender<WatchStream>),
    /// A watch request, a report of delivered responses, or a close, from the API handler of a watch stream.
    Input(WatchInput),
    /// Deliver these events, which were applied and published up to this revision.
    Events(Vec<Event>, Revision),
    /// The store has advanced to this revision, but the events were left out because too many are queued for the watch
    /// worker. Watches read them from the store instead.
    Skipped(Revision),
    /// Revisions older than this one were compacted.
    Compacted(Revision),
    /// Users or roles have changed, and this is the new auth state. Watches that it forbids are canceled.
    Users(Arc<AuthStore>),
    /// A snapshot was installed, and has replaced the store. The value is the auth state from before the snapshot.
    Restored(Arc<AuthStore>),
    /// A timer tick with the current time, which drives progress notifications and the eviction of stalled clients.
    Tick(Instant),
    /// Poll the watch hub again, because it has more responses to send.
    Poll,
    /// The member is stopping: close all watch streams, and open no more.
    Stopping,
    /// Call this closure with read access to the watch hub.
    Inspect(Inspect),
}

pub(crate) struct Inspect(pub Box<dyn FnOnce(&Hub) + Send>);

impl std::fmt::Debug for Inspect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Inspect")
    }
}

/// The interval between updates of the watcher count metrics, in milliseconds. An update visits every watch.
const COUNT_MS: u64 = 2_000;

/// The maximum time, in milliseconds, that one check adds to a watch client's stall timer. It keeps a busy watch worker
/// from blaming clients for its own delay.
const STALL_STEP_MS: u64 = 500;

/// Tells the other threads when the watch hub needs to be woken: the apply worker sends it no events while no stream is
/// open, and the driver sends it only the ticks that it has asked for. It also counts the events that are queued.
///
/// No event may be lost when the first stream opens. The apply worker publishes a revision, then reads the flag. The
/// hub sets the flag, then reads the revision. Both put a fence between their two steps. So either the apply worker
/// sees the flag and sends the event, or the revision that the hub reads includes the event.
#[derive(Debug, Default)]
pub(crate) struct WatchActivity {
    has_watchers: AtomicBool,
    /// The size of the events that are queued for the watch hub, in bytes.
    backlog: AtomicUsize,
    /// The time from which the watch hub needs a tick, or [`EVERY_TICK`].
    next_tick: AtomicU64,
}

const EVERY_TICK: Instant = Instant(0);

fn memory_of(events: &[Event]) -> usize {
    events.iter().map(|event| size_of::<Event>() + event.kv.0.len()).sum()
}

impl WatchActivity {
    /// Returns the size of the events that are queued for the watch hub, in bytes.
    #[cfg(feature = "internals")]
    pub fn backlog(&self) -> usize {
        self.backlog.load(SeqCst)
    }

    fn set(&self, has_watchers: bool) {
        self.has_watchers.store(has_watchers, SeqCst);
        fence(SeqCst);
    }

    pub fn has_watchers(&self) -> bool {
        fence(SeqCst);
        self.has_watchers.load(SeqCst)
    }

    pub fn is_tick_due(&self, now: Instant) -> bool {
        self.next_tick.load(SeqCst) <= now.0
    }

    /// Returns whether the watch hub has asked for every tick, as it does while its streams hold memory.
    fn needs_every_tick(&self) -> bool {
        self.next_tick.load(SeqCst) == EVERY_TICK.0
    }

    /// Returns the watch worker's job for newly published `events`. If more than `bytes_max` bytes of events are
    /// already queued, it returns `Skipped` without the events.
    pub fn job(&self, events: Vec<Event>, revision: Revision, bytes_max: usize) -> HubJob {
        if self.backlog.load(SeqCst) > bytes_max {
            return HubJob::Skipped(revision);
        }
        self.backlog.fetch_add(memory_of(&events), SeqCst);
        HubJob::Events(events, revision)
    }
}

/// A batch of watch responses (frames) in sending order, each with the channel of its stream.
pub(crate) type Outgoing = Vec<(mpsc::UnboundedSender<Delivery>, Delivery)>;

/// Forwards batches of watch responses from the watch worker to the streams' tasks. It runs as a task because waking a
/// task from a thread outside the runtime costs a system call. This way there is one such call per batch, not one per
/// stream.
pub(crate) async fn distribute(mut rounds: mpsc::UnboundedReceiver<Outgoing>) {
    while let Some(round) = rounds.recv().await {
        for (stream, delivery) in round {
            // Sending fails if the stream has closed. The hub is notified of that separately.
            let _ = stream.send(delivery);
        }
    }
}

/// The watch worker's sending side of one client's watch stream.
pub(crate) struct StreamSender {
    frames: mpsc::UnboundedSender<Delivery>,
    /// The number of events in each watch response that was sent but that the client has not received yet, oldest
    /// first.
    pending: VecDeque<u64>,
    client: Arc<WatchClient>,
    /// Measures how long the client has not read its responses while other streams waited for memory.
    stalled: StallTimer,
}

impl StreamSender {
    fn may_read(&self, users: &AuthStore, range: &KeyRange) -> bool {
        users.permits_watch(self.client.user.get().map(String::as_str), range)
    }
}

/// Creates the source from which a watch client's deferred previous values are read, given a backend view and the
/// client's connection. Returns `None` if the member is gone.
type OpenSource<R> = Box<dyn Fn(Arc<BackendView<R>>, &Connection) -> Option<Arc<dyn Source>> + Send>;

/// Gives the watch hub access to the store's past events and previous values, for the duration of one poll.
struct StoreHistory<'s, R: Runtime> {
    store: &'s Arc<Store<Arc<R::Backend>>>,
    /// The backend view from which deferred previous values are read later. It is taken before the first value is
    /// deferred, so it has every value that was not yet compacted when it was deferred.
    view: OnceCell<Arc<BackendView<R>>>,
}

impl<R: Runtime> History for StoreHistory<'_, R> {
    fn compacted(&self) -> Revision {
        self.store.compacted()
    }

    fn events(
        &self,
        from: Revision,
        to: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Option<Chunk>, Fault> {
        History::events(&**self.store, from, to, revisions_max, bytes_max)
    }

    fn prev_kv(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault> {
        self.store.prev_kv(key, before)
    }

    fn prev_placeholder(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault> {
        if self.view.get().is_none() {
            drop(self.view.set(Arc::new(self.store.tables().snapshot()?)));
        }
        Store::prev_placeholder(self.store, key, before)
    }
}

/// The state of the watch worker: the watch hub, and the open streams that its responses are sent to.
pub(crate) struct HubWorker<R: Runtime> {
    pub hub: Hub,
    /// The maximum total size of the events that are buffered for all watch streams, in bytes.
    pub bytes_max: usize,
    /// The MVCC store that the watch hub's revisions refer to. [`HubJob::Restored`] replaces it.
    pub store: Arc<Store<Arc<R::Backend>>>,
    pub current: Arc<Current<R::Backend>>,
    pub streams: BTreeMap<StreamId, StreamSender>,
    pub clock: R::Clock,
    /// The time at which the watcher count metrics were last updated.
    pub metrics_updated_at: Instant,
    pub stalls_checked: Instant,
    pub stats: Arc<Stats>,
    pub out: mpsc::UnboundedSender<Outgoing>,
    pub watch_activity: Arc<WatchActivity>,
    pub again: mpsc::WeakUnboundedSender<HubJob>,
    pub exits: Exits,
    pub source: OpenSource<R>,
    pub is_stopping: bool,
}

impl<R: Runtime> HubWorker<R> {
    pub fn work(&mut self, jobs: Vec<HubJob>) {
        let may_need_memory = jobs.iter().any(|job| match job {
            HubJob::Input(WatchInput::Asked { request: WatchRequest::Create(create), .. }) => {
                create.start != Revision(0) && create.start <= self.hub.revision()
            }
            job => matches!(job, HubJob::Tick(_) | HubJob::Restored(_) | HubJob::Skipped(_)),
        });
        let now = self.clock.now();
        self.hub.set_time(now);
        if !self.watch_activity.needs_every_tick() {
            // No stream has held memory since the last check, so none has stalled others.
            self.stalls_checked = now;
        }
        let mut jobs = jobs.into_iter().peekable();
        while let Some(job) = jobs.next() {
            // Handling `Skipped` visits every watch, so only the last of consecutive ones is handled.
            if matches!(job, HubJob::Skipped(_)) && matches!(jobs.peek(), Some(HubJob::Skipped(_))) {
                continue;
            }
            self.run_job(job, now);
        }

        if may_need_memory {
            self.stats.watch_bytes.set(self.hub.share_memory(self.bytes_max) as u64);
        }
        if let Err(fault) = self.send_frames() {
            self.exits.report(StopReason::of_backend(fault));
        }
        self.watch_activity.next_tick.store(self.next_tick().0, SeqCst);
    }

    /// Returns the time from which this worker needs a tick.
    fn next_tick(&self) -> Instant {
        // Each tick divides the memory anew. Once it is released, one more tick raises the streams' limits again.
        if self.hub.holds_memory() || self.stats.watch_bytes.get() > 0 {
            return EVERY_TICK;
        }
        let count_due = self.metrics_updated_at.after(COUNT_MS);
        match self.hub.earliest_tick() {
            Some(progress_due) => progress_due.min(count_due),
            None => count_due,
        }
    }

    fn run_job(&mut self, job: HubJob, now: Instant) {
        match job {
            HubJob::Open(..) if self.is_stopping => {}
            HubJob::Open(client, reply) => {
                if self.hub.streams() == 0 {
                    self.watch_activity.set(true);
                    // The hub was not notified of changes while no stream was open. Watches read those from the store.
                    self.hub.events(&[], self.store.revision());
                }
                let stream = self.hub.open_stream();
                let (frames, received) = mpsc::unbounded_channel();
                let hub = self.again.clone();
                let send = move |input| {
                    if let Some(hub) = hub.upgrade() {
                        let _ = hub.send(HubJob::Input(input));
                    }
                };
                let opened = WatchStream::of_worker(stream, send, received, client.clone());
                self.streams.insert(
                    stream,
                    StreamSender { frames, pending: VecDeque::new(), client, stalled: StallTimer::default() },
                );
                // If the client has left meanwhile, the stream is dropped, which notifies the hub.
                drop(reply.send(opened));
            }
            HubJob::Input(WatchInput::Asked { stream, request, taken: _ }) => {
                self.request(stream, request, now)
            }
            HubJob::Input(WatchInput::Drained(stream, frames)) => {
                self.count_received(stream, frames);
                self.hub.drained(stream, frames);
            }
            HubJob::Input(WatchInput::Closed(stream)) => self.close(stream),
            HubJob::Events(events, revision) => {
                self.watch_activity.backlog.fetch_sub(memory_of(&events), SeqCst);
                self.hub.events(&events, revision);
            }
            HubJob::Skipped(revision) => self.hub.restored(revision),
            HubJob::Compacted(revision) => self.hub.compacted(revision),
            HubJob::Users(users) => self.cancel_unauthorized(&users),
            HubJob::Restored(before) => {
                self.store = self.current.get().store().clone();
                self.hub.restored(self.store.revision());
                // Read after the revision, so that the users are at least as new.
                let state = self.current.get();
                self.close_replaced(&before, state.users());
                self.cancel_unauthorized(state.users());
            }
            HubJob::Tick(tick_time) => {
                self.evict_stalled();
                let progress = self.hub.next_tick().is_some_and(|due| due <= tick_time);
                let start = self.clock.micros();
                self.hub.tick(tick_time);
                if progress {
                    self.stats.watch_progress_time.observe((self.clock.micros() - start) as f64);
                }
                if tick_time.since(self.metrics_updated_at) >= COUNT_MS {
                    self.metrics_updated_at = tick_time;
                    self.update_watcher_metrics();
                }
            }
            HubJob::Poll => {}
            HubJob::Stopping => {
                self.is_stopping = true;
                while let Some(&stream) = self.streams.keys().next() {
                    self.close(stream);
                }
            }
            HubJob::Inspect(Inspect(inspect)) => inspect(&self.hub),
        }
    }

    fn request(&mut self, stream: StreamId, request: WatchRequest, now: Instant) {
        let range =
            if let WatchRequest::Create(create) = &request { Some(create.range.clone()) } else { None };
        self.hub.request(stream, request, self.store.revision(), now);

        // The rest concerns only a request that creates a watch.
        let Some(range) = range else { return };
        let Some(sender) = self.streams.get(&stream) else { return };
        if sender.client.pace.is_some() {
            self.hub.allow_placeholders(stream);
        }
        // The permission may have been revoked since the API checked the request.
        let state = self.current.get();
        if !sender.may_read(state.users(), &range) {
            self.hub.revoke(stream, |range| sender.may_read(state.users(), range));
        }
    }

    /// Cancels the watches whose clients lack read permission according to `users`.
    fn cancel_unauthorized(&mut self, users: &AuthStore) {
        if users.enabled() {
            for (stream, sender) in self.streams.iter() {
                self.hub.revoke(*stream, |range| sender.may_read(users, range));
            }
        }
    }

    /// Closes the watch streams of users whose password differs after a snapshot was installed, because they may be
    /// different users with the same names.
    fn close_replaced(&mut self, before: &AuthStore, users: &AuthStore) {
        if !users.enabled() {
            return;
        }
        let mut replaced = Vec::new();
        for (stream, sender) in &self.streams {
            if let Some(name) = sender.client.user.get()
                && let Some(old) = before.user(name)
                && let Some(new) = users.user(name)
                && old.password != new.password
            {
                replaced.push(*stream);
            }
        }
        for stream in replaced {
            self.close(stream);
        }
    }

    /// Closes the watch streams whose clients read too slowly while they hold memory that other streams wait for.
    fn evict_stalled(&mut self) {
        // Ticks pile up while this worker is busy, and clients may have waited for it meanwhile.
        let now = self.clock.now();
        if self.store.is_retired() {
            // No responses are sent during an install, so no client can read any.
            return;
        }
        let millis = now.since(self.stalls_checked).min(STALL_STEP_MS);
        self.stalls_checked = now;

        let blocking_streams = self.hub.blocking_streams();
        let mut evicted = Vec::new();
        for (stream, sender) in &mut self.streams {
            let Some(&held) = blocking_streams.get(stream) else {
                sender.stalled.reset();
                continue;
            };
            let pace = &sender.client.pace.clone().unwrap_or_else(|| Pace::new(&Connection::default()));
            sender.stalled.tick(pace, millis);
            if sender.stalled.has_timed_out(held, self.bytes_max) {
                pace.connection.evict(held);
                evicted.push(*stream);
            }
        }
        for stream in evicted {
            self.close(stream);
        }
    }

    fn update_watcher_metrics(&self) {
        let (watches, behind) = self.hub.watches();
        self.stats.watchers.set(watches as u64);
        self.stats.slow_watchers.set(behind as u64);
    }

    /// Records that the client of `stream` has received its oldest `frames` responses: resets its stall timer, and
    /// lowers the metric of pending events.
    fn count_received(&mut self, stream: StreamId, frames: usize) {
        if let Some(StreamSender { pending, stalled, .. }) = self.streams.get_mut(&stream) {
            stalled.reset();
            let frames = frames.min(pending.len());
            let received_events = pending.drain(..frames).sum();
            self.stats.events_pending.subtract(received_events);
        }
    }

    fn close(&mut self, stream: StreamId) {
        self.count_received(stream, usize::MAX);
        self.hub.close_stream(stream);
        self.streams.remove(&stream);
        if self.hub.streams() == 0 {
            self.watch_activity.set(false);
        }
    }

    /// Polls the watch hub once, and sends the resulting bounded batch of responses to the streams. Any remaining
    /// responses follow after the jobs that have arrived meanwhile.
    fn send_frames(&mut self) -> Result<(), Fault> {
        if self.store.is_retired() {
            // Previous values need the key index. The hub keeps its responses until `HubJob::Restored`.
            return Ok(());
        }
        let history = StoreHistory::<R> { store: &self.store, view: OnceCell::new() };
        let frames = self.hub.poll(&history)?;
        // A chunk of past revisions with no matching events yields no frames, but more chunks may follow.
        if self.hub.has_work()
            && let Some(again) = self.again.upgrade()
        {
            let _ = again.send(HubJob::Poll);
        }
        self.stats.watch_streams.set(self.hub.streams() as u64);
        self.stats.events_sent.add(frames.iter().map(|(_, frame)| frame.events.len() as u64).sum());
        let mut out = Outgoing::new();
        for (stream, frame) in frames {
            // Frames for a stream that has closed are dropped.
            let Some(sender) = self.streams.get_mut(&stream) else { continue };
            sender.pending.push_back(frame.events.len() as u64);
            self.stats.events_pending.add(frame.events.len() as u64);
            if frame.compact_revision > Revision(0) {
                self.stats.watches_compacted.add(1);
            }

            let mut previous_values = None;
            if let Some(view) = history.view.get()
                && let Some(pace) = &sender.client.pace
                && has_placeholders(&frame)
            {
                // The member is gone, and no client could be sent the values.
                let Some(source) = (self.source)(view.clone(), &pace.connection) else { return Ok(()) };
                previous_values = Some(source);
            }
            out.push((sender.frames.clone(), Delivery { frame, previous_values }));
        }
        if !out.is_empty() {
            let _ = self.out.send(out);
        }
        Ok(())
    }
}

/// Returns whether any event of `frame` has a placeholder instead of its previous key-value.
fn has_placeholders(frame: &Frame) -> bool {
    let mut previous_values = frame.events.iter().filter_map(|event| event.prev_kv.as_ref());
    previous_values.any(|kv| RowLocators::placeholder_len(&kv.0).is_some())
}
