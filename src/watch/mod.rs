//! Watches: which client gets which change, and in what order.
//!
//! [`Hub`] is pure. The driver tells it about streams, their clients' requests, published events and the time.
//! [`Hub::poll`] returns the frames for each stream. If a watch needs older events, the hub reads them through
//! [`History`].
//!
//! ```text
//!   request ──► Stream { queue, credit } ◄── events (matched through the index of synced watches)
//!                 │            ▲
//!          poll ──┘            └── history (one chunk serves all watches behind that are in it)
//! ```
//!
//! What a client may rely on, per watch (etcd's API guarantees):
//!
//! - **Ordered**: events come by revision, and within one revision by the order of its operations.
//! - **Unique**: no event comes twice.
//! - **Reliable**: no event is missing, except those that the watch's filters remove. A watch that can't go on says so
//!   (`compact_revision`).
//! - **Atomic**: a revision's events come in one frame, or in one run of frames marked `fragment`. Under a heavy load,
//!   revisions that were applied together share a frame.
//! - **Resumable**: a watch that starts at or above the compacted revision gets all events from there on.
//! - **Bookmarkable**: a frame without events (progress) at revision R comes after all events up to R of its watch. If
//!   its id is -1, it comes after those of every watch of the stream.
//!
//! A watch is either *synced* or *behind*:
//!
//! - Synced: all events up to the hub's revision are in its stream's queue. New events find it through the index of
//!   synced watches.
//! - Behind: `next` is the next revision that it needs. The hub reads it from history when the stream's queue is empty
//!   and the stream has credit.
//!
//! If a stream's queue is full, the stream loses the events in it, and its watches fall behind to the first lost
//! revision. So a slow stream costs a bounded queue, and then reads of history at its own pace. Watches that need the
//! same chunk share a read.
//!
//! Where etcd 3.5.1 and later versions differ:
//!
//! - A negative start is refused (created and canceled, id -1), as since 3.5.24; 3.5.1 creates a dead watch.
//! - A refused create answers with id -1, as since late 3.5.x; 3.5.1 answers with the id asked for.
//! - A progress request is answered when all watches of the stream are synced and have reached their start. 3.5.1
//!   answers at once, perhaps before events that it should follow. Versions since 3.5.8 drop a request that can't be
//!   answered yet. Here it waits, and several waiting requests get one answer. A stream without watches is answered at
//!   once.
//! - A progress notification is sent only if the same is true of its watch.
//! - A watch that starts at a future revision gets no event below it, even if a snapshot is restored in between.
//!
//! Left out: permissions (the caller decides them, for [`Hub::refuse`] and `Hub::revoke`), the wire's encoding
//! (`wire::kv`), and the loss of the leader (the API ends the stream).

mod catch_up;
mod hub;
mod index;
mod lag;
mod ledger;
mod memory;
pub(crate) mod revoke;
mod split;
mod stream;

use std::borrow::Cow;

use bytes::Bytes;

pub use hub::{DUPLICATE_ID, EMPTY_RANGE, Hub};
pub(crate) use lag::Lags;
pub(crate) use ledger::PLACEHOLDERS_BYTES;
pub(crate) use split::{RESPONSE_BYTES_MAX, runs};

pub use crate::deprecated::watch::*;

use crate::{
    error::{Fault, Refusal},
    mvcc::{self, Event, KvBytes, Store},
    table::Tables,
    types::{KeyRange, Revision},
};

/// The hub's limits and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubOptions {
    /// A watch that asked for progress gets it after this many milliseconds without events. Each stream waits up to a
    /// tenth longer, so that they do not all get it at the same time.
    pub progress_interval_ms: u64,
    /// How many milliseconds lie between two calls of [`Hub::tick`]. Progress that falls due within half of that is sent
    /// at once: with the next call it would be later than it is early now.
    pub tick_ms: u64,
    /// A larger frame, in bytes, is split if its watch asked for fragments.
    pub fragment_bytes_max: usize,
    /// How many revisions one read of history returns at most.
    pub batch_revisions_max: usize,
    /// A read of history stops after this many bytes of events, so that old, large values are sent in pieces.
    pub batch_bytes_max: usize,
    /// How many frames may wait in the hub for a stream. As many more may be handed out and not drained yet.
    pub stream_queue_max: usize,
    /// How many bytes of events may wait for a stream. One frame may be larger.
    pub stream_bytes_max: usize,
    /// How many watches a stream may have.
    pub stream_watches_max: usize,
    /// How many frames one poll returns. The last stream may exceed this by the fragments of one response.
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

/// A client's stream of watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A watch within its stream, as the client knows it. In answers, -1 means no watch, or all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchId(pub i64);

impl WatchId {
    /// The id in refusals, and in progress of a whole stream.
    pub const NONE: Self = Self(-1);
}

/// What a client asks of its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchRequest {
    /// Creates a watch.
    Create(Create),
    /// Would create a watch, but the client may not: the reason, to be told in its turn.
    Refused(String),
    /// Ends a watch. An id that the stream does not have is ignored.
    Cancel {
        /// The watch to end.
        id: WatchId,
    },
    /// Asks up to which revision the stream has sent all events.
    Progress,
}

/// A new watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The keys. An empty start means the key of one zero byte.
    pub range: KeyRange,
    /// The first revision to get events of; 0 for the next one after now. A negative one is refused.
    pub start: Revision,
    /// Whether to send progress while there are no events.
    pub progress_notify: bool,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
    /// Whether to send the key-value from before each event.
    pub prev_kv: bool,
    /// The id that the client wants; 0 for any.
    pub watch_id: WatchId,
    /// Whether large frames may be split.
    pub fragment: bool,
}

impl Create {
    /// A plain watch of `range` from `start` on.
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

/// One event as a watch gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The key-value, encoded as stored.
    pub kv: KvBytes,
    /// The key-value from before the event, if it was asked for, existed, and is not compacted.
    pub prev_kv: Option<KvBytes>,
}

/// A message for a stream: a `WatchResponse` without the header's ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    /// The watch; -1 for none or all.
    pub watch_id: WatchId,
    /// The header's revision; 0 if a compaction canceled the watch.
    pub revision: Revision,
    /// Whether it answers a create.
    pub created: bool,
    /// Whether the watch has ended.
    pub canceled: bool,
    /// If the watch needed compacted revisions, the revision at which history begins now; else 0.
    pub compact_revision: Revision,
    /// Why it was canceled, if there is a text for it.
    pub cancel_reason: Cow<'static, str>,
    /// Whether more frames of the same response follow.
    pub fragment: bool,
    /// The events, in order.
    pub events: Vec<WatchEvent>,
}

/// A run of history: all events of revisions up to `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The events in order, whole revisions only.
    pub events: Vec<Event>,
    /// The last revision that was read.
    pub through: Revision,
}

/// What the hub reads from the store.
pub trait History {
    /// History below this revision may be gone; 0 or less if none is. It rises before anything is removed.
    fn compacted(&self) -> Revision;

    /// Reads the events of revisions `from ..= to` in order: complete revisions, at most `revisions_max` of them. It
    /// begins no further revision once the events take `bytes_max` bytes. A revision below [`History::compacted`] may
    /// lack events. None if `from` has just been compacted.
    fn events(
        &self,
        from: Revision,
        to: Revision,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Option<Chunk>, Fault>;

    /// The key-value of `key` just before revision `before`. None if it did not exist, or if that revision is
    /// compacted.
    fn prev_kv(&self, key: &Bytes, before: Revision) -> Result<Option<KvBytes>, Fault>;

    /// [`History::prev_kv`], or a few bytes that stand in for it until it is sent. Only a member's own streams ask for that.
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
