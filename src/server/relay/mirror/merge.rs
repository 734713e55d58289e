//! Merges the responses of a watch stream and of its mirror.
//!
//! A watch and its twin each deliver all events from their start on, in order, and the twin starts at the first revision that the
//! client lacks. So the client gets each revision once and in order if it is taken from whichever has it first.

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

/// A mirror is behind if it has no progress for so many ticks.
const BEHIND_TICKS: u32 = 3;

struct Watch {
    /// The encoded request, which takes less memory than the decoded one.
    create: Box<[u8]>,
    fragment: bool,
    /// The first revision that the client lacks, by the responses of this watch alone.
    next: i64,
    /// How many bookmarks the stream had before this watch.
    bookmarks: u64,
    /// The id of its latest twin.
    twin: Option<i64>,
}

/// The progress of the whole stream.
#[derive(Clone, Copy, Default)]
struct Bookmarks {
    count: u64,
    revision: i64,
}

impl Watch {
    /// The first revision that the client lacks.
    fn next(&self, bookmarks: Bookmarks) -> i64 {
        if bookmarks.count > self.bookmarks { self.next.max(bookmarks.revision + 1) } else { self.next }
    }
}

/// The watches of an open mirror.
struct Twins {
    requests: UnboundedSender<pb::WatchRequest>,
    /// By the id of each live twin, that of its watch.
    watches: BTreeMap<i64, i64>,
    /// The twins whose creation is not confirmed, in order.
    creating: VecDeque<i64>,
    /// For how many ticks a request for progress has been open since a twin was last confirmed.
    awaits_progress: Option<u32>,
    /// The stand-in's revision, and the latest start of a twin. There is no progress while that is in the future.
    revision: i64,
    last_start: i64,
    /// Whether the watches were permitted to a user. If not, a client that the stand-in denies may only have to log in.
    are_authorized: bool,
}

impl Twins {
    fn send(&self, request: RequestUnion) {
        // If the mirror has ended, its responses say so.
        let _ = self.requests.send(pb::WatchRequest { request_union: Some(request) });
    }

    fn ask_progress(&mut self) {
        if self.awaits_progress.is_none() {
            self.awaits_progress = Some(0);
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        }
    }
}

/// Whether the client waits for the stream's progress.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    NotAsked,
    /// The member's own stream has the client's request.
    Passed,
    /// The merge must get it.
    Owed,
}

pub(super) struct Merge {
    watches: BTreeMap<i64, Watch>,
    /// The watches that a stand-in has revoked, and that the member's own stream still has.
    revoked: BTreeSet<i64>,
    /// The watches that were requested, each with the value of `mirrored` at that time.
    creating: VecDeque<(Watch, i64)>,
    bookmarks: Bookmarks,
    /// The newest revision that the client has had from a stand-in, and from anywhere.
    mirrored: i64,
    newest: i64,
    /// Whether the member's own stream is in the middle of a response.
    in_fragments: bool,
    fragment_bytes_max: usize,
    progress: Progress,
    /// Asks the member's own stream for its progress; and whether such a request is open.
    ask: UnboundedSender<()>,
    has_asked: bool,
    twins: Option<Twins>,
    last_twin: i64,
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
    pub fn new(ask: UnboundedSender<()>, fragment_bytes_max: usize) -> Self {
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
            ask,
            has_asked: false,
            twins: None,
            last_twin: 0,
        }
    }

    /// Whether each watch has a twin.
    pub fn is_covered(&self) -> bool {
        self.twins.as_ref().is_some_and(|twins| twins.watches.len() == self.watches.len())
    }

    /// Whether it takes a response of the mirror now, and whether it needs ticks even without a stand-in.
    pub fn wants(&self) -> (bool, bool) {
        (self.twins.is_some() && !self.in_fragments, self.progress == Progress::Owed)
    }

    /// Returns the requests for a new mirror, which come with the next tick. None if one is open, or there is no watch.
    pub fn open(&mut self, are_authorized: bool) -> Option<UnboundedReceiver<pb::WatchRequest>> {
        (self.twins.is_none() && !self.watches.is_empty()).then(|| {
            let (requests, receiver) = mpsc::unbounded_channel();
            self.twins = Some(Twins {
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
        self.twins = None;
    }

    /// Creates the twins that are missing, and asks for progress.
    pub fn tick(&mut self) {
        if !self.is_covered() && self.progress == Progress::Owed {
            self.ask_local();
        }
        if !self.is_covered() && self.twins.is_some() {
            self.watches.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.add_twin(id));
        }
        if let Some(twins) = &mut self.twins {
            twins.ask_progress();
            twins.awaits_progress = twins.awaits_progress.map(|ticks| ticks + 1);
        }
    }

    pub fn is_mirror_behind(&self) -> bool {
        self.twins.as_ref().is_some_and(|twins| {
            twins.awaits_progress >= Some(BEHIND_TICKS) && twins.last_start <= twins.revision + 1
        })
    }

    /// The stand-in has this revision. The member's own may be older than writes that the client has seen done.
    pub fn set_now(&mut self, revision: i64) {
        (self.mirrored, self.newest) = (self.mirrored.max(revision), self.newest.max(revision));
    }

    /// Asks the member's own stream for its progress, unless that is done.
    pub fn ask_local(&mut self) {
        if self.begins_to_ask() {
            let _ = self.ask.send(());
        }
    }

    /// [`Self::ask_local`] for a caller that sends the request itself, if this returns true.
    pub fn begins_to_ask(&mut self) -> bool {
        self.progress != Progress::Passed && !std::mem::replace(&mut self.has_asked, true)
    }

    /// Notes a request of the client. Returns whether the member's own stream gets it.
    pub fn request(&mut self, request: &pb::WatchRequest) -> bool {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let (fragment, next) = (create.fragment, create.start_revision);
                let watch =
                    Watch { create: create.encode_to_vec().into(), fragment, next, bookmarks: 0, twin: None };
                self.creating.push_back((watch, self.mirrored));
            }
            Some(RequestUnion::ProgressRequest(_)) if self.is_covered() || self.has_asked => {
                self.progress = Progress::Owed;
                self.twins.iter_mut().for_each(Twins::ask_progress);
                return false;
            }
            Some(RequestUnion::ProgressRequest(_)) => self.progress = Progress::Passed,
            Some(RequestUnion::CancelRequest(_)) | None => {}
        }
        true
    }

    /// What the client gets of a response of the member's own stream.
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
            let is_own = std::mem::take(&mut self.has_asked);
            return Ok(self.bookmark(response, is_own));
        } else {
            return Ok(self.unsent(response));
        }
        Ok(Some(response))
    }

    /// What the client gets of a response of the mirror.
    pub fn mirrored(&mut self, mut response: pb::WatchResponse) -> Vec<pb::WatchResponse> {
        let (is_covered, revision) = (self.is_covered(), revision_of(&response));
        let Some(twins) = &mut self.twins else { return Vec::new() };
        twins.revision = twins.revision.max(revision);
        if response.created || response.canceled {
            twins.awaits_progress = twins.awaits_progress.and(Some(0));
            let twin = if response.created { twins.creating.pop_front() } else { Some(response.watch_id) };
            if let Some(watch_id) = twin.filter(|_| response.canceled)
                && let Some(id) = twins.watches.remove(&watch_id)
            {
                twins.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
                // Final, as at any member: a later twin would get the events that follow the revocation.
                if twins.are_authorized && response.cancel_reason == REVOKED {
                    self.watches.remove(&id);
                    self.revoked.insert(id);
                    return vec![pb::WatchResponse { watch_id: id, created: false, ..response }];
                }
            }
        } else if is_bookmark(&response) {
            twins.awaits_progress = None;
            if is_covered && twins.creating.is_empty() {
                self.mirrored = self.mirrored.max(revision);
                // The client must not get a second response when the member's own stream gives one, too.
                self.has_asked |= self.progress == Progress::Passed;
                return self.bookmark(response, true).into_iter().collect();
            }
        } else if let Some(id) = twins.watches.get(&response.watch_id) {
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
        self.add_twin(response.watch_id);
    }

    fn canceled(&mut self, response: &pb::WatchResponse) -> Result<(), Refusal> {
        let Some(watch) = self.watches.remove(&response.watch_id) else { return Ok(()) };
        if let Some((twins, watch_id)) = self.twins.as_mut().zip(watch.twin)
            && twins.watches.remove(&watch_id).is_some()
        {
            twins.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }
        // The member lacks only revisions that the client has had, so the client can resume on a new stream.
        let is_past =
            self.mirrored > 0 && (1..=watch.next(self.bookmarks)).contains(&response.compact_revision);
        if is_past { Err(Refusal::Timeout) } else { Ok(()) }
    }

    fn add_twin(&mut self, id: i64) {
        let Some((twins, watch)) = self.twins.as_mut().zip(self.watches.get_mut(&id)) else { return };
        if watch.twin.is_some_and(|twin| twins.watches.contains_key(&twin)) {
            return;
        }
        self.last_twin += 1;
        let (watch_id, start_revision) = (*watch.twin.insert(self.last_twin), watch.next(self.bookmarks));
        let create = pb::WatchCreateRequest::decode(&*watch.create).expect("it was encoded here");
        twins.last_start = twins.last_start.max(start_revision);
        twins.watches.insert(watch_id, id);
        twins.creating.push_back(watch_id);
        // A response must come whole: the mirror may end at any time.
        twins.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            watch_id,
            start_revision,
            fragment: false,
            ..create
        }));
    }

    /// Takes the progress of all watches, which the merge may have asked for on its `own`. Clients resume from the last that they
    /// get, so it must not be older than an event that they have.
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

    /// Events or progress of one watch, without what the client has had.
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
