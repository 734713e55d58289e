//! The watch hub's worker: passes changes to the pure hub, and the hub's frames to the streams.
//!
//! A change of users or roles arrives in log order with the events. So a watch that it forbids is canceled before the hub
//! knows of any later revision.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst, fence},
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
    mvcc::{Event, KvBytes, Places, Store},
    runtime::{Clock as _, Runtime},
    server::api::{Connection, Pace, Source, StallTimer, WatchClient, WatchInput, WatchStream},
    state::Current,
    storage::Backend as _,
    sync::lock,
    types::{Instant, KeyRange, Revision},
    watch::{Chunk, Frame, History, Hub, StreamId, WatchRequest},
};

/// Jobs of the hub's worker.
#[derive(Debug)]
pub(crate) enum HubJob {
    /// A client opens a stream.
    Open(Arc<WatchClient>, oneshot::Sender<WatchStream>),
    /// Input from a stream's handler in the API.
    Input(WatchInput),
    /// These changes were applied and published, up to this revision.
    Events(Vec<Event>, Revision),
    /// The same without the changes, because too many wait here. Watches read them from history.
    Skipped(Revision),
    /// Revisions older than this one were compacted.
    Compacted(Revision),
    /// Users or roles have changed to these.
    Users(Arc<AuthStore>),
    /// A snapshot was installed, and a new store with it. These were the users before it.
    Restored(Arc<AuthStore>),
    /// Time has passed.
    Tick(Instant),
    /// The hub has more frames to hand out.
    Poll,
    /// The member is stopping: all streams end, and no other opens.
    Stopping,
    /// Somebody wants to read the hub.
    Look(Look),
}

pub(crate) struct Look(pub Box<dyn FnOnce(&Hub) + Send>);

impl std::fmt::Debug for Look {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Look")
    }
}

/// How many milliseconds pass between two counts of the watches. A count visits every watch.
const COUNT_MS: u64 = 2_000;

/// At most so much time counts against a client in one step.
const STALL_STEP_MS: u64 = 500;

/// Whether any watch stream is open. While none is open, the applier does not wake the hub.
///
/// No event may be lost when the first stream opens. The applier publishes a revision, then reads this flag. The
/// hub sets this flag, then reads the revision. Both put a fence between their two steps. So either the applier
/// sees the flag and sends the event, or the revision that the hub reads includes the event.
#[derive(Debug, Default)]
pub(crate) struct Audience {
    is_there: AtomicBool,
    /// The memory of the events that wait for the hub.
    backlog: AtomicUsize,
}

fn memory_of(events: &[Event]) -> usize {
    events.iter().map(|event| size_of::<Event>() + event.kv.0.len()).sum()
}

impl Audience {
    /// The memory of the events that wait for the hub.
    #[cfg(feature = "internals")]
    pub fn backlog(&self) -> usize {
        self.backlog.load(SeqCst)
    }

    fn set(&self, there: bool) {
        self.is_there.store(there, SeqCst);
        fence(SeqCst);
    }

    pub fn is_there(&self) -> bool {
        fence(SeqCst);
        self.is_there.load(SeqCst)
    }

    /// The job for published events. It lacks them while more than `bytes_max` wait.
    pub fn job(&self, events: Vec<Event>, revision: Revision, bytes_max: usize) -> HubJob {
        if self.backlog.load(SeqCst) > bytes_max {
            return HubJob::Skipped(revision);
        }
        self.backlog.fetch_add(memory_of(&events), SeqCst);
        HubJob::Events(events, revision)
    }
}

/// Frames for streams, in order.
pub(crate) type Outgoing = Vec<(mpsc::UnboundedSender<Frame>, Frame)>;

/// Hands frames to the streams' tasks. It is a task itself, because waking a task from a thread outside the runtime
/// costs a system call. So there is one such call a round, not one a stream.
pub(crate) async fn distribute(mut rounds: mpsc::UnboundedReceiver<Outgoing>) {
    while let Some(round) = rounds.recv().await {
        for (stream, frame) in round {
            // Sending fails if the stream has ended. The hub hears of that separately.
            let _ = stream.send(frame);
        }
    }
}

/// The hub's end of a stream.
pub(crate) struct Outlet {
    frames: mpsc::UnboundedSender<Frame>,
    /// The number of events in each frame that the client has not received yet, the oldest first.
    pending: VecDeque<u64>,
    client: Arc<WatchClient>,
    /// For how long the client has taken nothing while others waited for memory.
    stalled: StallTimer,
}

impl Outlet {
    fn may_read(&self, users: &AuthStore, range: &KeyRange) -> bool {
        users.permits_watch(self.client.user.get().map(String::as_str), range)
    }
}

/// Makes what reads placeholders from a view for a client. None if the member is gone.
type OpenSource<R> = Box<dyn Fn(Arc<BackendView<R>>, &Connection) -> Option<Arc<dyn Source>> + Send>;

/// The history for one poll of the hub.
struct Past<'s, R: Runtime> {
    store: &'s Arc<Store<Arc<R::Backend>>>,
    /// Taken before the first placeholder, so it has all that were not compacted in their turn.
    view: OnceCell<Arc<BackendView<R>>>,
}

impl<R: Runtime> History for Past<'_, R> {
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

/// The hub and where its frames go.
pub(crate) struct HubWorker<R: Runtime> {
    pub hub: Hub,
    /// How many bytes of events may wait for all streams together.
    pub bytes_max: usize,
    /// The store that the hub's revisions belong to. [`HubJob::Restored`] replaces it.
    pub store: Arc<Store<Arc<R::Backend>>>,
    pub current: Arc<Current<R::Backend>>,
    pub streams: BTreeMap<StreamId, Outlet>,
    pub clock: R::Clock,
    pub now: Instant,
    /// When the watches were last counted.
    pub counted: Instant,
    pub stalls_checked: Instant,
    pub stats: Arc<Stats>,
    pub out: mpsc::UnboundedSender<Outgoing>,
    pub audience: Arc<Audience>,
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
        let mut jobs = jobs.into_iter().peekable();
        while let Some(job) = jobs.next() {
            // To skip visits every watch.
            if !matches!((&job, jobs.peek()), (HubJob::Skipped(_), Some(HubJob::Skipped(_)))) {
                self.job(job);
            }
        }
        if may_need_memory {
            self.stats.watch_bytes.set(self.hub.share_memory(self.bytes_max) as u64);
        }
        if let Err(fault) = self.hand_out() {
            self.exits.report(StopReason::of_backend(fault));
        }
    }

    fn job(&mut self, job: HubJob) {
        match job {
            HubJob::Open(..) if self.is_stopping => {}
            HubJob::Open(client, reply) => {
                if self.hub.streams() == 0 {
                    self.audience.set(true);
                    // The hub was not notified of changes while no stream was open. It treats them as history.
                    self.hub.events(&[], self.store.revision());
                }
                let stream = self.hub.open_stream();
                let (frames, received) = mpsc::unbounded_channel();
                let hub = self.again.clone();
                let send = move |input| _ = hub.upgrade().map(|hub| hub.send(HubJob::Input(input)));
                let mut opened = WatchStream::new(stream, send, received);
                opened.client = client.clone();
                self.streams.insert(
                    stream,
                    Outlet { frames, pending: VecDeque::new(), client, stalled: StallTimer::default() },
                );
                // If its client has left meanwhile, the stream is dropped, and tells the hub.
                drop(reply.send(opened));
            }
            HubJob::Input(WatchInput::Asked { stream, request, taken: _ }) => self.request(stream, request),
            HubJob::Input(WatchInput::Drained(stream, frames)) => {
                self.count_received(stream, frames);
                self.hub.drained(stream, frames);
            }
            HubJob::Input(WatchInput::Closed(stream)) => self.close(stream),
            HubJob::Events(events, revision) => {
                self.audience.backlog.fetch_sub(memory_of(&events), SeqCst);
                self.hub.events(&events, revision);
            }
            HubJob::Skipped(revision) => self.hub.restored(revision),
            HubJob::Compacted(revision) => self.hub.compacted(revision),
            HubJob::Users(users) => self.revoke(&users),
            HubJob::Restored(before) => {
                self.store = self.current.get().store().clone();
                self.hub.restored(self.store.revision());
                // Read after the revision, so that the users are at least as new.
                let state = self.current.get();
                self.close_replaced(&before, state.users());
                self.revoke(state.users());
            }
            HubJob::Tick(now) => {
                self.evict_stalled();
                self.now = now;
                let progress = self.hub.next_tick().is_some_and(|due| due <= now);
                let start = self.clock.micros();
                self.hub.tick(now);
                if progress {
                    self.stats.watch_progress_time.observe((self.clock.micros() - start) as f64);
                }
                if now.since(self.counted) >= COUNT_MS {
                    self.counted = now;
                    self.count();
                }
            }
            HubJob::Poll => {}
            HubJob::Stopping => {
                self.is_stopping = true;
                while let Some(&stream) = self.streams.keys().next() {
                    self.close(stream);
                }
            }
            HubJob::Look(Look(look)) => look(&self.hub),
        }
    }

    fn request(&mut self, stream: StreamId, request: WatchRequest) {
        let range =
            if let WatchRequest::Create(create) = &request { Some(create.range.clone()) } else { None };
        self.hub.request(stream, request, self.store.revision(), self.now);
        let (Some(range), Some(outlet)) = (range, self.streams.get(&stream)) else { return };
        if outlet.client.pace.is_some() {
            self.hub.allow_placeholders(stream);
        }
        // A revocation may have overtaken the request since the API permitted it.
        let state = self.current.get();
        if !outlet.may_read(state.users(), &range) {
            self.hub.revoke(stream, |range| outlet.may_read(state.users(), range));
        }
    }

    /// Cancels the watches that `users` do not permit.
    fn revoke(&mut self, users: &AuthStore) {
        for (stream, outlet) in self.streams.iter().filter(|_| users.enabled()) {
            self.hub.revoke(*stream, |range| outlet.may_read(users, range));
        }
    }

    /// Ends the streams of users who have another password after a snapshot: they may be other users of the same names.
    fn close_replaced(&mut self, before: &AuthStore, users: &AuthStore) {
        let is_replaced = |name: &String| {
            let (old, new) = (before.user(name), users.user(name));
            users.enabled() && old.zip(new).is_some_and(|(old, new)| old.password != new.password)
        };
        let streams =
            self.streams.iter().filter(|(_, outlet)| outlet.client.user.get().is_some_and(is_replaced));
        for stream in streams.map(|(stream, _)| *stream).collect::<Vec<_>>() {
            self.close(stream);
        }
    }

    /// Ends the streams whose clients hold the memory that others wait for, and take too little.
    fn evict_stalled(&mut self) {
        // Ticks pile up while this worker is busy, and clients may have waited for it meanwhile.
        let now = self.clock.now();
        let millis = now.since(std::mem::replace(&mut self.stalls_checked, now)).min(STALL_STEP_MS);
        let (in_the_way, mut evicted) = (self.hub.in_the_way(), Vec::new());
        for (stream, outlet) in &mut self.streams {
            let Some(&held) = in_the_way.get(stream) else {
                outlet.stalled.reset();
                continue;
            };
            let pace = &outlet.client.pace.clone().unwrap_or_else(|| Pace::new(&Connection::default()));
            outlet.stalled.tick(pace, millis);
            if outlet.stalled.is_over(held, self.bytes_max) {
                pace.connection.evict(held);
                evicted.push(*stream);
            }
        }
        evicted.into_iter().for_each(|stream| self.close(stream));
    }

    fn count(&self) {
        let (watches, behind) = self.hub.watches();
        self.stats.watchers.set(watches as u64);
        self.stats.slow_watchers.set(behind as u64);
    }

    /// Takes the events of a stream's oldest `frames` out of those that are pending.
    fn count_received(&mut self, stream: StreamId, frames: usize) {
        if let Some(Outlet { pending, stalled, .. }) = self.streams.get_mut(&stream) {
            stalled.reset();
            self.stats.events_pending.subtract(pending.drain(..frames.min(pending.len())).sum());
        }
    }

    fn close(&mut self, stream: StreamId) {
        self.count_received(stream, usize::MAX);
        self.hub.close_stream(stream);
        self.streams.remove(&stream);
        if self.hub.streams() == 0 {
            self.audience.set(false);
        }
    }

    /// Hands out one bounded round of frames. The rest follows after the jobs that have arrived meanwhile.
    fn hand_out(&mut self) -> Result<(), Fault> {
        let history = Past::<R> { store: &self.store, view: OnceCell::new() };
        let frames = self.hub.poll(&history)?;
        // A piece of history without events for anybody gives no frames, and there may be more of it.
        if self.hub.has_work()
            && let Some(again) = self.again.upgrade()
        {
            let _ = again.send(HubJob::Poll);
        }
        self.stats.watch_streams.set(self.hub.streams() as u64);
        self.stats.events_sent.add(frames.iter().map(|(_, frame)| frame.events.len() as u64).sum());
        let addressed = frames.into_iter().filter_map(|(stream, frame)| {
            // Frames for a stream that has closed are dropped.
            let outlet = self.streams.get_mut(&stream)?;
            outlet.pending.push_back(frame.events.len() as u64);
            self.stats.events_pending.add(frame.events.len() as u64);
            let mut previous = frame.events.iter().filter_map(|event| event.prev_kv.as_ref());
            if let Some(view) = history.view.get()
                && previous.any(|kv| Places::stands_for(&kv.0).is_some())
            {
                let client = &outlet.client;
                let source = (self.source)(view.clone(), &client.pace.as_ref()?.connection)?;
                lock(&client.sources).push_back(source);
            }
            Some((outlet.frames.clone(), frame))
        });
        let out: Outgoing = addressed.collect();
        if !out.is_empty() {
            let _ = self.out.send(out);
        }
        Ok(())
    }
}
