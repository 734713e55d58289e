//! Merges the responses of a local watch stream with those of its mirror at the relay target. This is a state machine
//! without I/O, which the parent module drives.
//!
//! A local watch and its mirrored watch each deliver all events from their start revision, in order, and the mirrored
//! watch starts at the first revision that the client lacks. So taking each revision from whichever stream has it first
//! gives the client every revision exactly once, in order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::{
    error::Refusal,
    mvcc::KvRef,
    watch::{WatchId, revoke::REVOKED},
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        kv,
    },
};

/// The mirror at the relay target counts as behind once a progress request to it has gone unanswered for this many
/// ticks.
const BEHIND_TICKS: u32 = 3;

struct Watch {
    /// The watch's `WatchCreateRequest`, kept encoded because that takes less memory.
    create: Box<[u8]>,
    fragment: bool,
    /// The first revision that the client has not received, judging only by this watch's own responses and not by
    /// stream-wide progress notifications.
    next: i64,
    /// How many stream-wide progress notifications had been seen when this watch was created. Only later ones apply to
    /// it.
    bookmarks: u64,
    /// The watch id, at the relay target, of the most recent mirrored watch for this watch.
    mirror_id: Option<i64>,
}

/// The stream-wide progress notifications (bookmarks) seen on a watch stream: how many, and the latest revision.
#[derive(Clone, Copy, Default)]
struct Bookmarks {
    count: u64,
    revision: i64,
}

impl Watch {
    /// Returns the first revision that the client has not received for this watch, taking stream-wide progress
    /// notifications into account.
    fn next(&self, bookmarks: Bookmarks) -> i64 {
        if bookmarks.count > self.bookmarks { self.next.max(bookmarks.revision + 1) } else { self.next }
    }
}

/// The state of an open mirror: the stream at the relay target, and its mirrored watches.
struct MirrorState {
    requests: UnboundedSender<pb::WatchRequest>,
    /// Maps the id of each live mirrored watch at the relay target to the id of the client's watch.
    watches: BTreeMap<i64, i64>,
    /// The ids of the mirrored watches whose creation the relay target has not confirmed yet, in request order.
    creating: VecDeque<i64>,
    /// For how many ticks a progress request to the relay target has gone unanswered, or `None` if there is none. The
    /// count restarts when a mirrored watch is created or cancelled.
    awaits_progress: Option<u32>,
    /// The highest revision that the relay target has reported. `last_start` is the highest start revision of a
    /// mirrored watch; the target reports no progress while that is in its future.
    revision: i64,
    last_start: i64,
    /// Whether the watches were authorized for a specific user. If not, a denial by the relay target may only mean that
    /// the client has to log in, and is not final.
    are_authorized: bool,
}

impl MirrorState {
    fn send(&self, request: RequestUnion) {
        // If the mirror has closed, its response stream reports that.
        let _ = self.requests.send(pb::WatchRequest { request_union: Some(request) });
    }

    fn request_progress(&mut self) {
        if self.awaits_progress.is_none() {
            self.awaits_progress = Some(0);
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        }
    }
}

/// The state of the client's request for a stream-wide progress notification.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    NotAsked,
    /// The client's progress request was passed to the local watch stream, which will respond to it.
    Passed,
    /// The client is waiting for a progress notification, which the merge must obtain from either the local stream or
    /// the mirror.
    Owed,
}

pub(super) struct Merge {
    watches: BTreeMap<i64, Watch>,
    /// The ids of the watches that the relay target has cancelled for lost permissions, but that still exist on the
    /// local stream.
    revoked: BTreeSet<i64>,
    /// The watches whose creation the local stream has not confirmed yet, in order. Each has the newest revision known
    /// from the relay target at the time of its request.
    creating: VecDeque<(Watch, i64)>,
    bookmarks: Bookmarks,
    /// The newest revision that the client may have seen through a relay target. `newest` is the newest from any
    /// source.
    mirrored: i64,
    newest: i64,
    /// Whether the local stream is partway through a fragmented response, which responses from the relay target must
    /// not interrupt.
    in_fragments: bool,
    fragment_bytes_max: usize,
    progress: Progress,
    /// Sends a progress request to the local watch stream. `progress_requested` is set while such a request is outstanding.
    progress_sender: UnboundedSender<()>,
    progress_requested: bool,
    mirror: Option<MirrorState>,
    last_mirror_id: i64,
}

pub(super) fn progress_request() -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})) }
}

fn revision_of(response: &pb::WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

fn is_bookmark(response: &pb::WatchResponse) -> bool {
    response.watch_id == WatchId::NONE.0 && response.events.is_empty()
}

impl Merge {
    pub fn new(progress_sender: UnboundedSender<()>, fragment_bytes_max: usize) -> Self {
        Self {
            watches: BTreeMap::new(),
            revoked: BTreeSet::new(),
            creating: VecDeque::new(),
            bookmarks: Bookmarks::default(),
            mirrored: 0,
            newest: 0,
            in_fragments: false,
            fragment_bytes_max,
            progress: Progress::NotAsked,
            progress_sender,
            progress_requested: false,
            mirror: None,
            last_mirror_id: 0,
        }
    }

    /// Returns whether every watch on the stream has a mirrored watch at the relay target.
    pub fn is_covered(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.watches.len() == self.watches.len())
    }

    /// Returns two flags: whether the merge can accept a response from the mirror now, and whether it needs ticks even
    /// without a relay target, because it owes the client a progress notification.
    pub fn wants(&self) -> (bool, bool) {
        (self.mirror.is_some() && !self.in_fragments, self.progress == Progress::Owed)
    }

    /// Starts a mirror, and returns the channel of watch requests to send to the relay target; the next tick fills it.
    /// Returns `None` if a mirror is already open, or there are no watches.
    pub fn open(&mut self, are_authorized: bool) -> Option<UnboundedReceiver<pb::WatchRequest>> {
        (self.mirror.is_none() && !self.watches.is_empty()).then(|| {
            let (requests, receiver) = mpsc::unbounded_channel();
            self.mirror = Some(MirrorState {
                requests,
                watches: BTreeMap::new(),
                creating: VecDeque::new(),
                awaits_progress: None,
                revision: 0,
                last_start: 0,
                are_authorized,
            });
            receiver
        })
    }

    pub fn close(&mut self) {
        self.mirror = None;
    }

    /// Runs the periodic work: creates any missing mirrored watches at the relay target, and requests progress
    /// notifications.
    pub fn tick(&mut self) {
        if !self.is_covered() && self.progress == Progress::Owed {
            self.request_local_progress();
        }
        if !self.is_covered() && self.mirror.is_some() {
            self.watches.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.mirror_watch(id));
        }
        if let Some(mirror) = &mut self.mirror {
            mirror.request_progress();
            mirror.awaits_progress = mirror.awaits_progress.map(|ticks| ticks + 1);
        }
    }

    pub fn is_mirror_behind(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| {
            mirror.awaits_progress >= Some(BEHIND_TICKS) && mirror.last_start <= mirror.revision + 1
        })
    }

    /// Records the relay target's current revision, so that new watches start after it. This member's own revision may
    /// be older than writes that the client has seen complete.
    pub fn set_now(&mut self, revision: i64) {
        (self.mirrored, self.newest) = (self.mirrored.max(revision), self.newest.max(revision));
    }

    /// Sends a progress request to the local watch stream, unless one is already outstanding.
    pub fn request_local_progress(&mut self) {
        if self.begin_progress_request() {
            let _ = self.progress_sender.send(());
        }
    }

    /// Marks a progress request to the local watch stream as outstanding. Returns `true` if the caller must send that
    /// request, and `false` if one was outstanding already.
    pub fn begin_progress_request(&mut self) -> bool {
        self.progress != Progress::Passed && !std::mem::replace(&mut self.progress_requested, true)
    }

    /// Records a watch request from the client. Returns whether it should be passed on to the local watch stream.
    pub fn request(&mut self, request: &pb::WatchRequest) -> bool {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let (fragment, next) = (create.fragment, create.start_revision);
                let watch = Watch {
                    create: create.encode_to_vec().into(),
                    fragment,
                    next,
                    bookmarks: 0,
                    mirror_id: None,
                };
                self.creating.push_back((watch, self.mirrored));
            }
            Some(RequestUnion::ProgressRequest(_)) if self.is_covered() || self.progress_requested => {
                self.progress = Progress::Owed;
                self.mirror.iter_mut().for_each(MirrorState::request_progress);
                return false;
            }
            Some(RequestUnion::ProgressRequest(_)) => self.progress = Progress::Passed,
            Some(RequestUnion::CancelRequest(_)) | None => {}
        }
        true
    }

    /// Processes a response from the local watch stream, and returns what to send to the client, if anything. An error
    /// means that the stream must fail, so that the client resumes on a new one.
    pub fn local(&mut self, mut response: pb::WatchResponse) -> Result<Option<pb::WatchResponse>, Refusal> {
        self.in_fragments = response.fragment;
        if response.created {
            self.created(&mut response);
        } else if response.canceled && self.revoked.remove(&response.watch_id) {
            let is_requested = response.cancel_reason.is_empty() && response.compact_revision == 0;
            return Ok(is_requested.then_some(response));
        } else if response.canceled {
            self.canceled(&response)?;
        } else if is_bookmark(&response) {
            let is_own = std::mem::take(&mut self.progress_requested);
            return Ok(self.bookmark(response, is_own));
        } else {
            return Ok(self.unsent(response));
        }
        Ok(Some(response))
    }

    /// Processes a response from the mirror at the relay target, and returns the responses to send to the client: none,
    /// one, or several fragments.
    pub fn mirrored(&mut self, mut response: pb::WatchResponse) -> Vec<pb::WatchResponse> {
        let (is_covered, revision) = (self.is_covered(), revision_of(&response));
        let Some(mirror) = &mut self.mirror else { return Vec::new() };
        mirror.revision = mirror.revision.max(revision);
        if response.created || response.canceled {
            mirror.awaits_progress = mirror.awaits_progress.and(Some(0));
            let mirror_id =
                if response.created { mirror.creating.pop_front() } else { Some(response.watch_id) };
            if let Some(watch_id) = mirror_id.filter(|_| response.canceled)
                && let Some(id) = mirror.watches.remove(&watch_id)
            {
                mirror.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
                // A revocation is final, as on any member: a later mirrored watch would get the events that follow it.
                if mirror.are_authorized && response.cancel_reason == REVOKED {
                    self.watches.remove(&id);
                    self.revoked.insert(id);
                    return vec![pb::WatchResponse { watch_id: id, created: false, ..response }];
                }
            }
        } else if is_bookmark(&response) {
            mirror.awaits_progress = None;
            if is_covered && mirror.creating.is_empty() {
                self.mirrored = self.mirrored.max(revision);
                // The client must not get a second progress response when the local stream sends one too.
                self.progress_requested |= self.progress == Progress::Passed;
                return self.bookmark(response, true).into_iter().collect();
            }
        } else if let Some(id) = mirror.watches.get(&response.watch_id) {
            (response.watch_id, self.mirrored) = (*id, self.mirrored.max(revision));
            let limit = if self.watches[id].fragment { self.fragment_bytes_max } else { usize::MAX };
            let unsent = self.unsent(response).filter(|response| !is_bookmark(response));
            return unsent.map_or_else(Vec::new, |response| kv::watch_fragments(response, limit));
        }
        Vec::new()
    }

    fn created(&mut self, response: &mut pb::WatchResponse) {
        let Some((mut watch, mirrored)) = self.creating.pop_front().filter(|_| !response.canceled) else {
            return;
        };
        if let Some(header) = response.header.as_mut().filter(|_| watch.next == 0) {
            header.revision = header.revision.max(mirrored);
            watch.next = header.revision + 1;
        }
        self.watches.insert(response.watch_id, Watch { bookmarks: self.bookmarks.count, ..watch });
        self.mirror_watch(response.watch_id);
    }

    fn canceled(&mut self, response: &pb::WatchResponse) -> Result<(), Refusal> {
        let Some(watch) = self.watches.remove(&response.watch_id) else { return Ok(()) };
        if let Some((mirror, watch_id)) = self.mirror.as_mut().zip(watch.mirror_id)
            && mirror.watches.remove(&watch_id).is_some()
        {
            mirror.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }
        // This member lacks only revisions that the client has already received, so the client can resume on a new
        // stream.
        let is_past =
            self.mirrored > 0 && (1..=watch.next(self.bookmarks)).contains(&response.compact_revision);
        if is_past { Err(Refusal::Timeout) } else { Ok(()) }
    }

    fn mirror_watch(&mut self, id: i64) {
        let Some((mirror, watch)) = self.mirror.as_mut().zip(self.watches.get_mut(&id)) else { return };
        if watch.mirror_id.is_some_and(|mirror_id| mirror.watches.contains_key(&mirror_id)) {
            return;
        }
        self.last_mirror_id += 1;
        let (watch_id, start_revision) =
            (*watch.mirror_id.insert(self.last_mirror_id), watch.next(self.bookmarks));
        let create = pb::WatchCreateRequest::decode(&*watch.create).expect("it was encoded here");
        mirror.last_start = mirror.last_start.max(start_revision);
        mirror.watches.insert(watch_id, id);
        mirror.creating.push_back(watch_id);
        // Disable fragmentation: the mirror may close at any time, so each response must arrive whole.
        mirror.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            watch_id,
            start_revision,
            fragment: false,
            ..create
        }));
    }

    /// Processes a stream-wide progress notification, and returns it if the client should get it. `is_own` is set if
    /// the merge requested it rather than the client. One that is older than an event already sent is withheld, because
    /// clients resume from the latest notification.
    fn bookmark(&mut self, response: pb::WatchResponse, is_own: bool) -> Option<pb::WatchResponse> {
        let (revision, is_wanted) = (revision_of(&response), !is_own || self.progress != Progress::NotAsked);
        if revision >= self.bookmarks.revision {
            self.bookmarks = Bookmarks { count: self.bookmarks.count + 1, revision };
        }
        if revision < self.newest {
            self.progress = if is_wanted { Progress::Owed } else { Progress::NotAsked };
            return None;
        }
        (self.newest, self.progress) = (revision, Progress::NotAsked);
        is_wanted.then_some(response)
    }

    /// Removes from one watch's response the events that the client has already received. Returns `None` if no new
    /// events or progress remain.
    fn unsent(&mut self, mut response: pb::WatchResponse) -> Option<pb::WatchResponse> {
        let Some(watch) = self.watches.get_mut(&response.watch_id) else {
            return (!self.revoked.contains(&response.watch_id)).then_some(response);
        };
        let (next, revision) = (watch.next(self.bookmarks), revision_of(&response));
        self.newest = self.newest.max(revision);
        if !response.fragment {
            watch.next = next.max(revision + 1);
        }
        if self.mirrored == 0 {
            return Some(response);
        }
        if response.events.is_empty() {
            return (revision + 1 >= next).then_some(response);
        }
        let kvs = response.events.iter().filter_map(|event| KvRef::decode(&event.kv.as_ref()?.0).ok());
        let sent = kvs.take_while(|kv| kv.modified.0 < next).count();
        response.events.drain(..sent);
        (!response.events.is_empty()).then_some(response)
    }
}
