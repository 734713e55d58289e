//! Runs a watch stream from the moment that its member has a relay target, until the member has recovered and the local
//! stream has caught up. It opens and closes the mirror, and passes all requests and responses through the `Merge`.

use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::BoxFuture,
    stream::{self, StreamExt as _},
};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message as _;
use tonic::{Code, Status, body::Body};

use super::merge::Merge;
use crate::{
    auth::AuthStore,
    server::{
        api::{
            CheckedRequest, CommonName, Messages, PasswordDigest, Reserved, response_messages,
            watch::{WatchSession, WatchStep},
        },
        relay::{
            condition::{Conditions, Delay},
            headers,
            target::Target,
        },
    },
    watch::RESPONSE_BYTES_MAX,
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        grpc::framed,
    },
};

/// How long to wait for the local stream's bookmark before opening the mirror. Without that bookmark, a quiet watch
/// could be mirrored from a revision that is already compacted. It is also the interval at which the local stream is
/// asked again for a bookmark that the client awaits.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// How often the mirror is asked for progress, and any missing mirrored watches are created again.
const PERIOD: Duration = Duration::from_secs(1);

/// How long to wait before reopening the mirror, after it was closed for falling behind.
const PAUSE: Duration = Duration::from_secs(20);

/// A watch stream whose member has a relay target, or has not yet caught up with what came from one.
pub(super) struct DegradedStream<'s> {
    session: &'s mut WatchSession,
    /// The gRPC path at which to open the mirror.
    path: &'static str,
    conditions: Conditions,
    /// Set while every watch is mirrored, which keeps the session open without a local leader.
    is_covered: &'s AtomicBool,
    merge: Merge,
    /// Whether the member had a relay target at the last change of its condition.
    is_degraded: bool,
    /// The relay target at which to mirror the watches. Set only while the member is stalled.
    target: Option<Arc<Target>>,
    /// The mirror's responses. They are read only while the merge has an open mirror.
    mirror: Messages<pb::WatchResponse>,
    tick: BoxFuture<'static, ()>,
    /// The responses that are merged, and wait to be sent.
    ready: VecDeque<Reserved<pb::WatchResponse>>,
}

impl<'s> DegradedStream<'s> {
    pub fn new(
        session: &'s mut WatchSession,
        path: &'static str,
        conditions: Conditions,
        is_covered: &'s AtomicBool,
    ) -> Self {
        let member = session.client().member();
        let merge = Merge::new(&session.table, member.limits().message_bytes_max());
        let tick = member.sleep(PROGRESS_WAIT);
        let mut degraded = Self {
            session,
            path,
            conditions,
            is_covered,
            merge,
            is_degraded: false,
            target: None,
            mirror: stream::empty().boxed(),
            tick,
            ready: VecDeque::new(),
        };
        degraded.follow_condition();
        degraded
    }

    /// Waits for the next response for the client. Returns `None` once the session can go on alone, or is finished.
    pub async fn next_response(&mut self) -> Result<Option<Reserved<pb::WatchResponse>>, Status> {
        loop {
            let table = &self.session.table;
            self.is_covered.store(self.merge.is_covered(table), Relaxed);
            if let Some(response) = self.ready.pop_front() {
                return Ok(Some(response));
            }
            if !self.is_degraded && self.merge.is_settled(table) {
                return Ok(None);
            }

            let needs_ticks = self.target.is_some() || self.merge.needs_local_progress(table);
            let accepts_mirrored = self.merge.accepts_mirrored(table);
            tokio::select! {
                biased;
                Ok(()) = self.conditions.changed() => self.follow_condition(),
                () = &mut self.tick, if needs_ticks => self.run_tick().await,
                step = self.session.next_step() => match step? {
                    Some(WatchStep::Request(request)) => self.submit(request),
                    Some(WatchStep::Response((response, reservation))) => {
                        if let Some(response) = self.merge.merge_local(&mut self.session.table, response)? {
                            self.ready.push_back((response, reservation));
                        }
                    }
                    None => return Ok(None),
                },
                next = self.mirror.next(), if accepts_mirrored => self.receive_mirrored(next),
            }
        }
    }

    /// Passes a request of the client on to the local stream, unless the merge will respond to it.
    pub fn submit(&mut self, mut request: CheckedRequest) {
        match request.message {
            RequestUnion::CreateRequest(_) => {
                // Request progress first: none is reported while a watch starts at a revision that this member has not
                // reached.
                self.request_local_progress();
                request.relayed_revision = self.merge.raise_relayed_revision(request.relayed_revision);
            }
            RequestUnion::ProgressRequest(_) => {
                if !self.merge.client_requests_progress(&mut self.session.table) {
                    return;
                }
            }
            RequestUnion::CancelRequest(_) => {}
        }
        self.session.submit(request);
    }

    /// Reads the member's condition, and starts over if the watches must be mirrored elsewhere, or no longer.
    fn follow_condition(&mut self) {
        let condition = self.conditions.borrow_and_update().clone();
        self.is_degraded = condition.target.is_some();

        let target = condition.target_from(Delay::Stalled);
        if target.as_ref().map(Arc::as_ptr) == self.target.as_ref().map(Arc::as_ptr) {
            return;
        }
        self.target = target;
        self.close_mirror();
        self.request_local_progress();
        self.tick_after(PROGRESS_WAIT);
    }

    /// Runs the periodic work: opens or closes the mirror, and requests bookmarks.
    async fn run_tick(&mut self) {
        if self.merge.is_mirror_behind() {
            // The client or the link can't keep up with the events, and Raft may need that link.
            self.close_mirror();
            self.tick_after(PAUSE);
            return;
        }

        if let Some(target) = self.target.clone() {
            let client = self.session.client().clone();
            let users = client.member().users().await;
            self.open_mirror(&target, &users);
        }
        if self.merge.needs_local_progress(&self.session.table) {
            self.request_local_progress();
        }
        self.merge.tick(&self.session.table);

        let client_awaits_local = self.target.is_none() && self.session.table.awaits_progress();
        self.tick_after(if client_awaits_local { PROGRESS_WAIT } else { PERIOD });
    }

    fn tick_after(&mut self, delay: Duration) {
        self.tick = self.session.client().member().sleep(delay);
    }

    fn request_local_progress(&mut self) {
        if self.merge.begin_local_progress() {
            self.session.request_progress();
        }
    }

    /// Merges the mirror's `next` response. Closes the mirror if it has ended, or if the memory budget has nothing to
    /// spare for the response.
    fn receive_mirrored(&mut self, next: Option<Result<pb::WatchResponse, Status>>) {
        let response = match next {
            Some(Ok(response)) => response,
            Some(Err(status)) if status.code() == Code::OutOfRange => {
                // Don't reopen after a response that was too large: it would only be sent again.
                self.target = None;
                self.close_mirror();
                return;
            }
            Some(Err(_)) | None => {
                self.close_mirror();
                return;
            }
        };
        let reservation = self.session.client().reservation();
        if !reservation.keep(response.encoded_len(), usize::MAX) {
            self.close_mirror();
            return;
        }

        // The last fragment holds the reservation, so that it lasts until all are sent.
        let mut fragments = self.merge.merge_mirrored(&mut self.session.table, response);
        let Some(last) = fragments.pop() else { return };
        self.ready.extend(fragments.into_iter().map(|fragment| (fragment, None)));
        self.ready.push_back((last, Some(Box::new(reservation))));
    }

    /// Opens the mirror at `target`, unless it is open already or there are no watches.
    fn open_mirror(&mut self, target: &Target, users: &AuthStore) {
        let user = self.session.user();
        let is_authorized = users.enabled() && user.is_some();
        let Some(mut requests) = self.merge.open(&self.session.table, is_authorized) else { return };

        let frames = stream::poll_fn(move |context| requests.poll_recv(context))
            .map(|request| Ok::<_, Infallible>(Frame::data(framed(&request.encode_to_vec()))));
        let mut request = http::Request::new(Body::new(StreamBody::new(frames)));
        *request.uri_mut() = http::Uri::from_static(self.path);
        // Watches outlive their token, so the mirror authenticates by user name. The digest rules out a later user of
        // that name.
        if let Some(user) = user {
            let password = Some(PasswordDigest::of(users, user));
            request.extensions_mut().insert(CommonName(user.into()));
            request.extensions_mut().insert(headers::RelayFields { password, ..Default::default() });
        }

        let client = self.session.client();
        let bytes_max = RESPONSE_BYTES_MAX.get() + 2 * client.member().limits().message_bytes_max();
        let floor = Arc::clone(&target.floor);
        let response = target.forward(target.lane(client.context()), request);
        let messages = response
            .map(move |response| response_messages(floor.track_revisions(response.into_body()), bytes_max));
        self.mirror = messages.flatten_stream().boxed();
    }

    fn close_mirror(&mut self) {
        self.merge.close();
        self.mirror = stream::empty().boxed();
    }
}
