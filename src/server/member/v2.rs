//! A member's local, unreplicated state for the v2 API: waiting proposals, watchers and statistics. `v2_api` serves
//! requests with it.
//!
//! The state machine applies the v2 entries. The apply worker passes their results and events here, before it reports
//! to the node that the entries are applied.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::Stream;
use tokio::sync::{mpsc, oneshot, watch};

use crate::{
    server::limits::Limit,
    v2::{
        self, Action, ErrorCode, Event, IndexState, Outcome, Request, Store, WatchStart, Watcher, Watchers,
    },
};
use crate::{
    state::State,
    sync::{Mutex, lock},
    table::Tables,
};

/// The maximum number of events that may be queued for a v2 watcher before the watcher is dropped. etcd uses the same
/// value.
const WATCHER_EVENTS_MAX: usize = 100;

/// The backlog, in bytes, that a v2 watcher may have even when the memory limit for all watchers' events is exceeded.
const BACKLOG_BYTES_MIN: usize = 256 << 10;

/// The maximum number of v2 watchers on one member.
const WATCHERS_MAX: usize = 100_000;

/// The error text for v2 requests to a member whose v2 store differs from the other members'.
pub(super) const DIVERGED: &str = "this member's v2 store differs from the other members', because a release \
    without the v2 store applied part of its log, or a snapshot from etcd did not show a failed v2 write: remove \
    this member and add it again with an empty data directory";

/// A v2 event that is queued for one or more watchers. Its size is counted once in `total`, until it is dropped.
struct Queued {
    event: Event,
    total: Arc<AtomicUsize>,
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.total.fetch_sub(self.event.bytes(), Relaxed);
    }
}

struct Sink {
    events: mpsc::Sender<Arc<Queued>>,
    /// The memory limit for the queued events of all v2 watchers, in bytes. Above it, a watcher is dropped if its
    /// backlog would exceed `BACKLOG_BYTES_MIN`.
    bytes_max: usize,
}

impl Sink {
    /// Queues an event for the v2 watcher. Returns false if the watcher is too far behind.
    fn send(&self, queued: &Arc<Queued>) -> bool {
        let backlog = (WATCHER_EVENTS_MAX - self.events.capacity()) * queued.event.bytes();
        let fits = backlog <= BACKLOG_BYTES_MIN || queued.total.load(Relaxed) <= self.bytes_max;
        fits && self.events.try_send(queued.clone()).is_ok()
    }
}

/// A member's local state for the v2 API, beside the replicated v2 store: waiting proposals, watchers and statistics.
#[derive(Default)]
pub(crate) struct V2Member {
    /// The reply channels of the v2 proposals that wait for their results, by request id.
    proposals: Mutex<BTreeMap<u64, oneshot::Sender<Result<Event, v2::Error>>>>,
    watchers: Arc<Mutex<Watchers<Sink>>>,
    queued_bytes: Arc<AtomicUsize>,
    stats: Mutex<v2::Stats>,
    /// The size of the v2 store in bytes, cached from [`Store::bytes`] for the quota check of each write.
    bytes: AtomicU64,
    /// Whether any key or directory in the v2 store has a TTL.
    expiring: watch::Sender<bool>,
    /// Whether the v2 store was last seen to differ from the other members'. It keeps that warning from being logged
    /// repeatedly.
    diverged: AtomicBool,
}

impl V2Member {
    /// Passes the results of applied v2 entries to the watchers and to the requests that proposed them.
    pub fn deliver(&self, outcomes: Vec<Outcome>) {
        for Outcome { id, action, result, removed } in outcomes {
            lock(&self.stats).count(action, result.is_ok());
            if let Ok(event) = &result {
                // All watchers share one copy of the event, which is made when the first of them needs it.
                let mut queued = None;
                lock(&self.watchers).notify(event, &removed, |sink: &Sink| {
                    sink.send(queued.get_or_insert_with(|| self.queued(event.clone())))
                });
            }
            if let Some(proposer) = lock(&self.proposals).remove(&id) {
                // Sending fails if the client has disconnected.
                let _ = proposer.send(result);
            }
        }
    }

    fn queued(&self, event: Event) -> Arc<Queued> {
        self.queued_bytes.fetch_add(event.bytes(), Relaxed);
        Arc::new(Queued { event, total: self.queued_bytes.clone() })
    }

    /// Refreshes the cached size, TTL flag and divergence flag after the v2 store has changed.
    pub fn observe(&self, store: &Store) {
        self.bytes.store(store.bytes(), Relaxed);
        let expiring = store.next_expiration().is_some();
        self.expiring.send_if_modified(|known| std::mem::replace(known, expiring) != expiring);
        let diverged = store.index_state() == IndexState::Diverged;
        let was_diverged = self.diverged.swap(diverged, Relaxed);
        if diverged && !was_diverged {
            tracing::warn!("v2 requests are refused: {DIVERGED}");
        }
    }

    /// Closes all v2 watches, because the member is stopping or a snapshot has skipped events. Their clients then watch
    /// again.
    pub fn end_watches(&self) {
        lock(&self.watchers).clear();
    }

    /// Registers for the result of the v2 proposal `id`. Returns the receiver of the result, and a guard that
    /// unregisters it when dropped.
    pub fn register_proposal(&self, id: u64) -> (oneshot::Receiver<Result<Event, v2::Error>>, impl Send) {
        let (sender, result) = oneshot::channel();
        lock(&self.proposals).insert(id, sender);
        (result, scopeguard::guard((), move |()| drop(lock(&self.proposals).remove(&id))))
    }

    /// Starts a v2 watch on the store that `current` returns. Returns the store's index and the stream of events.
    /// Dropping the stream cancels the watch.
    pub fn watch<T: Tables>(
        &self,
        current: &dyn Fn() -> Arc<State<T>>,
        request: Request,
        bytes_max: usize,
    ) -> Result<(u64, impl Stream<Item = Event> + Send + use<T>), v2::Error> {
        // The lock keeps an event or a snapshot from slipping in between reading the event history and registering the
        // watcher.
        let mut watchers = lock(&self.watchers);
        if watchers.count() >= WATCHERS_MAX {
            Limit::V2Watchers.record_reached();
            let cause = format!("this member has {WATCHERS_MAX} v2 watchers already; use another");
            return Err(v2::Error::new(ErrorCode::RAFT_INTERNAL, cause, 0));
        }

        let state = current();
        let store = state.v2().read();
        let start_index = store.index();
        let start = store.watch(&request)?;
        let Request { path, recursive, stream, .. } = request;
        let (events, mut receiver) = mpsc::channel(WATCHER_EVENTS_MAX);
        let sink = Sink { events, bytes_max };
        let since = match start {
            WatchStart::From(since) => Some(since),
            WatchStart::Past(event) => {
                let event = store.event_with_values(*event, state.tables()).map_err(|fault| {
                    v2::Error::new(ErrorCode::RAFT_INTERNAL, format!("{fault}"), start_index)
                })?;
                sink.send(&self.queued(event));
                // As in etcd, a stream that begins in the history stays open, and gets nothing more.
                if stream { Some(u64::MAX) } else { None }
            }
        };
        let id = since.map(|since| watchers.add(&path, Watcher { recursive, stream, since, sink }));

        let all = Arc::downgrade(&self.watchers);
        let registered = scopeguard::guard((), move |()| {
            if let Some(all) = all.upgrade()
                && let Some(id) = id
            {
                lock(&all).remove(&path, id);
            }
        });
        let events = async_stream::stream! {
            let _registered = registered;
            while let Some(event) = receiver.recv().await.map(|queued| queued.event.clone()) {
                yield event;
            }
        };
        Ok((start_index, events))
    }

    /// Returns the total size of the events that are queued for v2 watchers, in bytes.
    #[cfg(feature = "internals")]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Relaxed)
    }

    pub fn count_read(&self, succeeded: bool) {
        lock(&self.stats).count(Action::Get, succeeded);
    }

    pub fn stats(&self) -> v2::Stats {
        let watchers = lock(&self.watchers).count() as u64;
        let mut stats = *lock(&self.stats);
        stats.watchers = watchers;
        stats
    }

    /// Returns a receiver that tracks whether any key or directory in the v2 store has a TTL.
    pub fn expiring(&self) -> watch::Receiver<bool> {
        self.expiring.subscribe()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}
