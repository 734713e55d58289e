//! What a member keeps beside its v2 store: proposals that wait, watchers and statistics.
//!
//! The state machine applies the entries. Their results and events come here from the apply worker, before the node hears
//! that the entries are applied.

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
    v2::{self, Action, ErrorCode, Event, Outcome, Request, Standing, Store, WatchStart, Watcher, Watchers},
};
use crate::{
    state::State,
    sync::{Mutex, lock},
    table::Tables,
};

/// How many events may wait for a watcher before it is dropped; etcd's value.
const WATCHER_EVENTS_MAX: usize = 100;

/// A watcher may always have so much queued.
const BACKLOG_BYTES_MIN: usize = 256 << 10;

/// How many watchers a member has.
const WATCHERS_MAX: usize = 100_000;

/// Why a store that is not the same as the others is not served.
pub(super) const DIVERGED: &str = "this member's v2 store differs from the other members', because a release \
    without the v2 store applied part of its log, or a snapshot from etcd did not show a failed v2 write: remove \
    this member and add it again with an empty data directory";

/// An event that waits for watchers. It counts once in `total`.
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
    /// While the events of all watchers take more, a watcher with a backlog takes no large ones.
    bytes_max: usize,
}

impl Sink {
    /// False if the watcher is too far behind.
    fn send(&self, queued: &Arc<Queued>) -> bool {
        let backlog = (WATCHER_EVENTS_MAX - self.events.capacity()) * queued.event.bytes();
        let fits = backlog <= BACKLOG_BYTES_MIN || queued.total.load(Relaxed) <= self.bytes_max;
        fits && self.events.try_send(queued.clone()).is_ok()
    }
}

/// What a member keeps beside the replicated store.
#[derive(Default)]
pub(crate) struct V2Member {
    /// The proposals that wait for their results, by id.
    proposals: Mutex<BTreeMap<u64, oneshot::Sender<Result<Event, v2::Error>>>>,
    watchers: Arc<Mutex<Watchers<Sink>>>,
    queued_bytes: Arc<AtomicUsize>,
    stats: Mutex<v2::Stats>,
    /// A copy of [`Store::bytes`], for the quota check of each write.
    bytes: AtomicU64,
    /// Whether a node has a TTL.
    expiring: watch::Sender<bool>,
    /// Whether it was logged that the store has diverged.
    diverged: AtomicBool,
}

impl V2Member {
    /// Passes the results of entries on to the watchers and the proposers.
    pub fn deliver(&self, outcomes: Vec<Outcome>) {
        for Outcome { id, action, result, removed } in outcomes {
            lock(&self.stats).count(action, result.is_ok());
            if let Ok(event) = &result {
                let mut shared = None;
                let send = |sink: &Sink| sink.send(shared.get_or_insert_with(|| self.queued(event.clone())));
                lock(&self.watchers).notify(event, &removed, send);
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

    /// Takes note of a store that has changed.
    pub fn observe(&self, store: &Store) {
        self.bytes.store(store.bytes(), Relaxed);
        let expiring = store.next_expiration().is_some();
        self.expiring.send_if_modified(|known| std::mem::replace(known, expiring) != expiring);
        let diverged = store.standing() == Standing::Diverged;
        if !self.diverged.swap(diverged, Relaxed) && diverged {
            tracing::warn!("v2 requests are refused: {DIVERGED}");
        }
    }

    /// Ends all watches, because the member stops or a snapshot has skipped events. Their clients watch again.
    pub fn end_watches(&self) {
        lock(&self.watchers).clear();
    }

    /// Returns where the result of the proposal `id` will arrive, and a guard that ends the wait.
    pub fn await_result(&self, id: u64) -> (oneshot::Receiver<Result<Event, v2::Error>>, impl Send) {
        let (sender, result) = oneshot::channel();
        lock(&self.proposals).insert(id, sender);
        (result, scopeguard::guard((), move |()| drop(lock(&self.proposals).remove(&id))))
    }

    /// Begins a watch of the `current` store. Returns the store's index, and the events. Dropping them ends the watch.
    pub fn watch<T: Tables>(
        &self,
        current: &dyn Fn() -> Arc<State<T>>,
        request: Request,
        bytes_max: usize,
    ) -> Result<(u64, impl Stream<Item = Event> + Send + use<T>), v2::Error> {
        // While this is locked, neither an event nor a snapshot passes between the look at the history and the registration.
        let mut watchers = lock(&self.watchers);
        if watchers.count() >= WATCHERS_MAX {
            Limit::V2Watchers.reached();
            let cause = format!("this member has {WATCHERS_MAX} v2 watchers already; use another");
            return Err(v2::Error::new(ErrorCode::RAFT_INTERNAL, cause, 0));
        }
        let state = current();
        let store = state.v2().read();
        let (start_index, start) = (store.index(), store.watch(&request)?);
        let Request { path, recursive, stream, .. } = request;
        let (events, mut receiver) = mpsc::channel(WATCHER_EVENTS_MAX);
        let sink = Sink { events, bytes_max };
        let since = match start {
            WatchStart::From(since) => Some(since),
            WatchStart::Past(event) => {
                let unreadable =
                    |fault| v2::Error::new(ErrorCode::RAFT_INTERNAL, format!("{fault}"), start_index);
                sink.send(&self.queued(store.whole_event(*event, state.tables()).map_err(unreadable)?));
                // As in etcd, a stream that begins in the history stays open, and gets nothing more.
                stream.then_some(u64::MAX)
            }
        };
        let id = since.map(|since| watchers.add(&path, Watcher { recursive, stream, since, sink }));
        let all = Arc::downgrade(&self.watchers);
        let registered = scopeguard::guard((), move |()| {
            if let (Some(all), Some(id)) = (all.upgrade(), id) {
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

    /// The bytes of the events that wait for watchers.
    #[cfg(feature = "internals")]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Relaxed)
    }

    pub fn count_read(&self, succeeded: bool) {
        lock(&self.stats).count(Action::Get, succeeded);
    }

    pub fn stats(&self) -> v2::Stats {
        let watchers = lock(&self.watchers).count() as u64;
        v2::Stats { watchers, ..*lock(&self.stats) }
    }

    /// Whether a node has a TTL, and its changes.
    pub fn expiring(&self) -> watch::Receiver<bool> {
        self.expiring.subscribe()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}
