//! Keeps a watch stream delivering events while its member is stalled, by running the same watches at the relay target.
//!
//! ```text
//!   client ◀── merge ◀─┬─ the local stream, which creates and authorizes all watches
//!                      └─ its *mirror*: a stream at the relay target, with a mirrored watch for each local one
//! ```
//!
//! The client sees no change, so it does not need to know how to resume. The mirror may fail or be dropped at any time:
//! the local stream then delivers the remaining events, as late as it would have anyway.

mod merge;
#[cfg(test)]
mod tests;

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use async_stream::{stream, try_stream};
use futures_util::{
    FutureExt as _,
    stream::{self, Stream, StreamExt as _},
};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::{Code, Status, body::Body};

use self::merge::{Merge, progress_request};
use super::{
    condition::{Conditions, Delay},
    floor::Floor,
    headers,
    target::Target,
};
use crate::{
    auth::AuthStore,
    error::Refusal,
    server::{
        api::{
            Charge, Charged, CommonName, Messages, Method, PasswordDigest, WatchClient,
            call::{self, Call, Responding},
            client::Client,
            response_messages,
            watch::watch_with,
        },
        member::probe::Probe as _,
    },
    sync::{Mutex, lock},
    watch::RESPONSE_BYTES_MAX,
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        grpc::framed,
    },
};

/// How long to wait for the local watch stream's progress notification before opening its mirror at the relay target.
/// Without it, a quiet watch could be mirrored from a revision that is already compacted.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// How often the mirror of a watch stream at the relay target is asked for progress, and any missing mirrored watches
/// are created again.
const PERIOD: Duration = Duration::from_secs(1);

/// How long to wait before reopening the mirror of a watch stream, after it was closed for falling behind.
const PAUSE: Duration = Duration::from_secs(20);

type Responses = Messages<Charged<pb::WatchResponse>>;

/// Serves a watch stream on this member. While the member is stalled, the same watches also run at the relay target,
/// and the events from both are merged.
pub(super) fn serve(
    method: &'static Method,
    call: Call,
    conditions: Conditions,
    floor: Arc<Floor>,
) -> Responding {
    call::watches(call, move |client, watcher, requests| async move {
        let (progress_sender, mut asked) = mpsc::unbounded_channel();
        let merge =
            Arc::new(Mutex::new(Merge::new(progress_sender, client.member().limits().message_bytes_max())));
        let covering = merge.clone();
        let local_requests =
            local_requests(requests, client.clone(), conditions.clone(), floor, merge.clone());
        let own = stream::poll_fn(move |context| asked.poll_recv(context)).map(|()| Ok(progress_request()));
        let (requests, covered) =
            (stream::select(local_requests, own).boxed(), Box::new(move || lock(&covering).is_covered()));
        let local = watch_with(client.clone(), watcher.clone(), requests, Some(covered)).await?;
        Ok(Mirror { client, watcher, path: method.path, conditions, merge }.responses(local))
    })
}

struct Mirror {
    client: Client,
    watcher: Arc<WatchClient>,
    path: &'static str,
    conditions: Conditions,
    merge: Arc<Mutex<Merge>>,
}

enum Step {
    Local(Option<Result<Charged<pb::WatchResponse>, Status>>),
    Mirrored(Option<Result<pb::WatchResponse, Status>>),
    Target(Option<Arc<Target>>),
    Tick,
}

impl Mirror {
    /// Returns the response stream for the client: the `local` watch responses, merged with those from the relay target
    /// while this member is stalled.
    fn responses(self, mut local: Responses) -> Responses {
        Box::pin(try_stream! {
            let member = self.client.member();
            let (mut changes, mut tick) = (pin!(changes(self.conditions.clone())), member.sleep(Duration::ZERO));
            let (mut target, mut mirror) = (None, stream::empty().boxed());
            loop {
                let (takes_mirrored, owes_progress) = lock(&self.merge).wants();
                let step = tokio::select! {
                    biased;
                    () = &mut tick, if target.is_some() || owes_progress => Step::Tick,
                    next = local.next() => Step::Local(next),
                    Some(next) = changes.next() => Step::Target(next),
                    next = mirror.next(), if takes_mirrored => Step::Mirrored(next),
                };
                match step {
                    Step::Local(None) => break,
                    Step::Local(Some(next)) => {
                        let (response, charge) = next?;
                        let merged = lock(&self.merge).local(response);
                        if let Some(response) = merged? {
                            yield (response, charge);
                        }
                    }
                    Step::Mirrored(Some(Ok(response))) if let Some(charge) = self.charge(&response) => {
                        let (fragments, mut charge) = (lock(&self.merge).mirrored(response), Some(charge));
                        for response in fragments {
                            let charge = charge.take_if(|_| !response.fragment);
                            yield (response, charge);
                        }
                    }
                    Step::Mirrored(ended) => {
                        // Don't reopen after a response that was too large: it would only be sent again.
                        target.take_if(|_| matches!(&ended, Some(Err(status)) if status.code() == Code::OutOfRange));
                        mirror = self.close();
                    }
                    Step::Target(next) => {
                        (target, mirror) = (next, self.close());
                        lock(&self.merge).request_local_progress();
                        tick = member.sleep(PROGRESS_WAIT);
                    }
                    // The client or the link can't keep up with the events, and Raft may need that link.
                    Step::Tick if lock(&self.merge).is_mirror_behind() => {
                        mirror = self.close();
                        tick = member.sleep(PAUSE);
                    }
                    Step::Tick => {
                        let users = member.users().await;
                        mirror = target.as_ref().and_then(|target| self.open(target, &users)).unwrap_or(mirror);
                        lock(&self.merge).tick();
                        tick = member.sleep(if target.is_some() { PERIOD } else { PROGRESS_WAIT });
                    }
                }
            }
        })
    }

    /// Reserves memory for a watch response from the relay target. Returns `None` if the budget has none to spare.
    fn charge(&self, response: &pb::WatchResponse) -> Option<Box<Charge>> {
        let charge = self.client.charge();
        charge.keep(response.encoded_len(), usize::MAX).then(|| Box::new(charge))
    }

    /// Opens a watch stream at `target` that mirrors the local one, and returns its responses. Returns `None` if a
    /// mirror is already open, or there are no watches.
    fn open(&self, target: &Target, users: &AuthStore) -> Option<Messages<pb::WatchResponse>> {
        let user = self.watcher.user.get();
        let mut requests = lock(&self.merge).open(users.enabled() && user.is_some())?;
        let frames = stream::poll_fn(move |context| requests.poll_recv(context))
            .map(|request| Ok::<_, Infallible>(Frame::data(framed(&request.encode_to_vec()))));
        let mut request = http::Request::new(Body::new(StreamBody::new(frames)));
        *request.uri_mut() = http::Uri::from_static(self.path);
        // Watches outlive their token, so the mirror authenticates by user name. The digest rules out a later user of
        // that name.
        if let Some(user) = user {
            request.extensions_mut().insert(CommonName(user.as_str().into()));
            request.extensions_mut().insert(headers::RelayFields {
                password: Some(PasswordDigest::of(users, user)),
                ..Default::default()
            });
        }
        let bytes_max = RESPONSE_BYTES_MAX.get() + 2 * self.client.member().limits().message_bytes_max();
        let floor = target.floor.clone();
        let responses = target
            .forward(target.lane(self.client.context()), request)
            .map(move |response| response_messages(floor.follow(response.into_body()), bytes_max));
        Some(responses.flatten_stream().boxed())
    }

    fn close(&self) -> Messages<pb::WatchResponse> {
        lock(&self.merge).close();
        stream::empty().boxed()
    }
}

/// Filters the client's watch requests on their way to the local stream, and records them in `merge`. A create request
/// is held back until it is safe to serve, given what this member has relayed.
fn local_requests(
    requests: Messages<pb::WatchRequest>,
    client: Client,
    mut conditions: Conditions,
    floor: Arc<Floor>,
    merge: Arc<Mutex<Merge>>,
) -> impl Stream<Item = Result<pb::WatchRequest, Status>> {
    try_stream! {
        for await request in requests {
            let request = request?;
            let condition = conditions.borrow().clone();
            let mut is_vouched = false;
            if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
                && let Some(target) = condition.target
            {
                // Request progress first: none is reported while a watch starts at a revision that this member has not
                // reached.
                if lock(&merge).begin_progress_request() {
                    yield progress_request();
                }
                let checks_users = condition.delay >= Delay::Blocked || !floor.is_reached();
                let probed = if create.start_revision == 0 || checks_users { target.probe(None).await } else { None };
                // Stale users and roles must not authorize a watch. A client that can log in opens a new stream, which
                // is relayed.
                if checks_users && probed.as_ref().and_then(|probed| probed.auth_revision) != client.member().auth_revision() {
                    if condition.relays_logins {
                        Err(Refusal::Timeout)?;
                    }
                    let recovered = conditions.wait_for(|condition| condition.delay < Delay::Blocked).await.map(drop);
                    recovered.map_err(|_| Refusal::Stopped)?;
                } else {
                    // The relay target has the same users and roles, and its revision determines where the watch
                    // starts.
                    is_vouched = probed.is_some();
                }
                probed.inspect(|probed| lock(&merge).set_now(probed.revision.0));
            }
            match &request.request_union {
                Some(RequestUnion::CreateRequest(create)) if !is_vouched && create.start_revision == 0 => floor.reach().await?,
                Some(RequestUnion::CreateRequest(_)) if !is_vouched => floor.reach_users().await?,
                _ => {}
            }
            if lock(&merge).request(&request) {
                yield request;
            }
        }
    }
}

/// Yields the relay target to mirror watches from, each time it may have changed. `None` means that mirroring should
/// stop.
fn changes(mut conditions: Conditions) -> impl Stream<Item = Option<Arc<Target>>> {
    stream! {
        let mut had_target = false;
        while conditions.changed().await.is_ok() {
            let target = conditions.borrow_and_update().target_from(Delay::Stalled);
            if std::mem::replace(&mut had_target, target.is_some()) || had_target {
                yield target;
            }
        }
    }
}
