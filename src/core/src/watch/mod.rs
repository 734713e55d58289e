//! Watches: decides which client gets which key-value events, and in what order.
//!
//! ```
//! # use models::mvcc_tables::MapTables;
//! use kontiki_core::{
//!     lease::Book,
//!     mvcc::{PutRequest, Store, StoreOptions},
//!     table::Batch,
//!     types::{Instant, KeyRange, Revision},
//!     watch::{Create, Hub, HubOptions, WatchRequest},
//! };
//!
//! // Your implementation of `Tables`. The module `table` shows this one.
//! let tables = MapTables::default();
//! let store = Store::open(tables.clone(), StoreOptions::default())?;
//! let mut hub = Hub::new(HubOptions::default(), store.revision());
//!
//! // The start revision 0 stands for the next write.
//! let stream = hub.open_stream();
//! let create = Create::of(KeyRange::single("light".into()), Revision(0));
//! hub.request(stream, WatchRequest::Create(create), store.revision(), Instant(0));
//! let (_, frame) = hub.poll(&store)?.remove(0);
//! assert!(frame.created);
//! hub.drained(stream, 1);
//!
//! let mut batch = Batch::default();
//! let mut events = Vec::new();
//! let put = PutRequest { key: "light".into(), value: "green".into(), ..PutRequest::default() };
//! store.writer().put(&put, &mut Book::load(&tables)?, &mut batch, &mut events)?;
//! tables.write(batch);
//! store.publish();
//!
//! hub.events(&events, store.revision());
//! let (_, frame) = hub.poll(&store)?.remove(0);
//! assert_eq!(frame.events[0].kv.decode()?.value, "green");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Hub`] is a pure state machine. The member's watch worker passes it the streams, their clients' requests, the
//! applied events and the time. [`Hub::poll`] returns the frames (watch responses) for each stream. If a watch needs
//! older events, the hub reads them from the store through [`History`].
//!
//! ```text
//!   request ──► Stream { queue, credit } ◄── events (matched through the index of synced watches)
//!                 │            ▲
//!          poll ──┘            └── history (one chunk serves all watches behind that are in it)
//! ```
//!
//! What a client may rely on, per watch (etcd's API guarantees):
//!
//! - **Ordered**: events arrive in order of revision, and within one revision in the order of its operations.
//! - **Unique**: no event arrives twice.
//! - **Reliable**: no event is missing, except those that the watch's filters remove. A watch that can't continue is
//!   canceled with a `compact_revision`.
//! - **Atomic**: a revision's events arrive in one frame, or in consecutive frames marked `fragment`. Under heavy load,
//!   revisions that were applied together share a frame.
//! - **Resumable**: a watch that starts at or above the compacted revision gets all events from there on.
//! - **Bookmarkable**: a frame without events (a progress notification) at revision R follows all of its watch's events
//!   up to R. If its id is -1, it follows those of every watch of the stream.
//!
//! A watch is either *synced* or *behind* (unsynced, in etcd's terms):
//!
//! - Synced: all its events up to the hub's revision have been queued for its stream. New events find it through the
//!   index of synced watches.
//! - Behind: `next` is the next revision that it needs. The hub reads that from the store's history when the stream's
//!   queue is empty and the stream has *credit*, which means that its client has few enough frames outstanding.
//!
//! If a stream's queue overflows, its queued events are dropped, and its watches fall behind to the first dropped
//! revision. So a slow stream costs a bounded queue, and then history reads at its own pace. Watches that need the same
//! chunk of history share a read.
//!
//! Where etcd 3.5.1 and later versions differ, the hub behaves as follows:
//!
//! - A negative start revision is rejected (created and canceled, id -1), as since 3.5.24; 3.5.1 creates a dead watch.
//! - A rejected create gets a response with id -1, as since late 3.5.x; 3.5.1 responds with the requested id.
//! - A progress request is answered when all watches of the stream are synced and have reached their start revision.
//!   3.5.1 answers immediately, perhaps before events that the response should follow. Versions since 3.5.8 drop a
//!   request that can't be answered yet. Here it waits, and several waiting requests get one response. A stream without
//!   watches is answered immediately.
//! - A periodic progress notification is sent only if its watch is synced and has reached its start revision.
//! - A watch that starts at a future revision gets no event below it, even if a snapshot is restored in between.
//!
//! This module does not check permissions (the caller does, and calls [`Hub::refuse`] or `Hub::revoke`), encode frames
//! (see `wire::kv`), or handle the loss of the leader (the API closes the stream).

mod catch_up;
mod hub;
mod index;
mod lag;
mod ledger;
mod memory;
#[doc(hidden)]
pub mod revoke;
mod split;
mod stream;

use std::borrow::Cow;

use bytes::Bytes;

pub use hub::{DUPLICATE_ID, EMPTY_RANGE, Hub};
#[doc(hidden)]
pub use lag::Lags;
#[doc(hidden)]
pub use ledger::PLACEHOLDERS_BYTES;
#[doc(hidden)]
pub use split::{RESPONSE_BYTES_MAX, runs};

pub use crate::deprecated::watch::*;

use crate::{
    error::{Fault, Refusal},
    mvcc::{self, Event, KvBytes, Store},
    table::Tables,
    types::{KeyRange, Revision},
};

/// The limits and intervals of a [`Hub`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubOptions {
    /// The time without events after which a watch with `progress_notify` gets a progress notification, in
    /// milliseconds. Each stream waits up to a tenth longer, so that not all are notified at once.
    pub progress_interval_ms: u64,
    /// The interval between calls of [`Hub::tick`], in milliseconds. A progress notification that is due within half an
    /// interval is sent early, because that is closer to its due time than the next tick.
    pub tick_ms: u64,
    /// The size in bytes above which a response is split into fragments, if its watch requested fragmentation.
    pub fragment_bytes_max: usize,
    /// The maximum number of revisions that one history read returns for watches that are catching up.
    pub batch_revisions_max: usize,
    /// The size in bytes of events after which a history read stops, so that large past values are sent in chunks.
    pub batch_bytes_max: usize,
    /// The maximum number of frames queued in the hub for one stream. The same number may be in flight: returned by
    /// [`Hub::poll`], but not yet reported to [`Hub::drained`].
    pub stream_queue_max: usize,
    /// The maximum size in bytes of the events queued for one stream, and also of those in flight. A single frame may
    /// be larger.
    pub stream_bytes_max: usize,
    /// The maximum number of watches on one stream.
    pub stream_watches_max: usize,
    /// The number of frames after which [`Hub::poll`] serves no further stream. It may return more, because it
    /// completes a history read or a stream's turn, including all fragments of a response.
    pub poll_frames_max: usize,
}

impl Default for HubOptions {
    fn default() -> Self {
        Self {
            progress_interval_ms: 600_000,
            tick_ms: 0,
            fragment_bytes_max: 1_572_864 + 512 * 1024,
            batch_revisions_max: 1000,
            batch_bytes_max: 8 << 20,
            stream_queue_max: 256,
            stream_bytes_max: 16 << 20,
            stream_watches_max: 1 << 20,
            poll_frames_max: 1024,
        }
    }
}

/// Identifies one client's watch stream within a [`Hub`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// The id of a watch within its stream, as the client sees it. In a response, -1 means no watch, or all watches of the
/// stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchId(pub i64);

impl WatchId {
    /// The watch id in a response that rejects a create request, or that reports progress for the whole stream.
    pub const NONE: Self = Self(-1);
}

/// A client's request on a watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchRequest {
    /// Creates a watch.
    Create(Create),
    /// A create request that the caller has already rejected, for this reason. The hub queues the rejection in order
    /// with the stream's other responses.
    Refused(String),
    /// Cancels a watch. An id that the stream does not have is ignored.
    Cancel {
        /// The id of the watch to cancel.
        id: WatchId,
    },
    /// Requests a progress notification: a revision up to which the stream has sent all events.
    Progress,
}

/// The parameters of a new watch, as in etcd's `WatchCreateRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The keys to watch. An empty start key is treated as the key that consists of one zero byte.
    pub range: KeyRange,
    /// The first revision whose events the watch gets, or 0 to start after the current revision. A negative value is
    /// rejected.
    pub start: Revision,
    /// Whether to send periodic progress notifications while the watch has no events.
    pub progress_notify: bool,
    /// Whether to filter out put events.
    pub no_put: bool,
    /// Whether to filter out delete events.
    pub no_delete: bool,
    /// Whether each event includes the key's previous key-value.
    pub prev_kv: bool,
    /// The watch id that the client requests, or 0 to have one assigned.
    pub watch_id: WatchId,
    /// Whether a large response may be split into fragments.
    pub fragment: bool,
}

impl Create {
    /// Returns the parameters for a watch of `range` from revision `start`, with no filters or options.
    pub fn of(range: KeyRange, start: Revision) -> Self {
        Self {
            range,
            start,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            watch_id: WatchId(0),
            fragment: false,
        }
    }
}

/// A put or delete event, as it is sent to a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The key-value after the event, in the encoding in which it is stored.
    pub kv: KvBytes,
    /// The key-value from before the event, if the watch requested it, the key existed, and that revision is not
    /// compacted.
    pub prev_kv: Option<KvBytes>,
}

/// One response on a watch stream: etcd's `WatchResponse`, with only the revision of its header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// The watch that the response is for. It is -1 for a rejected create request, or for progress of the whole stream.
    pub watch_id: WatchId,
    /// The revision for the response header, or 0 if a compaction canceled the watch.
    pub revision: Revision,
    /// Whether this is the response to a create request.
    pub created: bool,
    /// Whether the watch was canceled, or its create request rejected.
    pub canceled: bool,
    /// If the watch was canceled because it needed compacted revisions, the oldest revision that is still available.
    /// Otherwise 0.
    pub compact_revision: Revision,
    /// Why the watch was canceled or rejected. It may be empty.
    pub cancel_reason: Cow<'static, str>,
    /// Whether this frame is a fragment, and more frames of the same response follow.
    pub fragment: bool,
    /// The watch's events, in order of revision.
    pub events: Vec<WatchEvent>,
}

/// The result of one history read: all events from the requested revision up to `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The events that were read, in order. A revision's events are never split between chunks.
    pub events: Vec<Event>,
    /// The last revision that was read.
    pub through: Revision,
}

/// The store's revision history, from which the hub reads past events and previous key-values.
pub trait History {
    /// Returns the compacted revision, below which history may have been removed, or 0 or less if there is none. It
    /// must rise before anything is removed.
    fn compacted(&self) -> Revision;

    /// Reads the events of revisions `from ..= to` in order, in whole revisions. It stops after `revisions_max`
    /// revisions, or once the events take `bytes_max` bytes. A revision below [`History::compacted`] may lack events.
    /// Returns `None` if `from` has just been compacted.
    fn events(
        &self,
        from: Revision,
        to: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Option<Chunk>, Fault>;

    /// Returns the key-value of `key` just before revision `before`, or `None` if the key did not exist or that
    /// revision is compacted.
    fn prev_kv(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault>;

    /// Like [`History::prev_kv`], but may return a small placeholder that is replaced by the key-value when the
    /// response is sent. The hub uses it only for streams that allow placeholders, which a member's own streams do.
    #[doc(hidden)]
    fn prev_placeholder(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault> {
        self.prev_kv(key, before)
    }
}

impl<T: Tables> History for Store<T> {
    fn compacted(&self) -> Revision {
        self.compacted()
    }

    fn events(
        &self,
        from: Revision,
        to: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Option<Chunk>, Fault> {
        match mvcc::Error::split(self.events(from, to, revisions_max, bytes_max))? {
            Ok(history) => Ok(Some(Chunk { events: history.events, through: Revision(history.next.0 - 1) })),
            Err(Refusal::Compacted) => Ok(None),
            Err(refusal) => Err(Fault::corrupt(format!("failed to read history {from}..={to}: {refusal}"))),
        }
    }

    fn prev_kv(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault> {
        self.prev_kv(key, before)
    }
}
