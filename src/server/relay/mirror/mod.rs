//! Keeps a watch stream going while its member is stuck.
//!
//! ```text
//!   client ◀── merge ◀─┬─ the member's own stream, which creates and permits all watches
//!                      └─ its *mirror*: a stream at the relay target, with a twin of each watch
//! ```
//!
//! The client sees no change, so it need not know how to resume. The mirror may fail or be dropped at any time: the member's own
//! stream then delivers the rest, as late as it would have anyway.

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

/// The wait for the member's own progress: the twin of a quiet watch must not start at a revision that is compacted.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// So often a mirror is asked for its progress, and what it lacks is tried again.
const PERIOD: Duration = Duration::from_secs(1);

/// So long a mirror stays closed after it was behind.
const PAUSE: Duration = Duration::from_secs(20);

type Responses = Messages<Charged<pb::WatchResponse>>;

/// Serves a watch stream on this member, and mirrors it while the member is stalled.
pub(super) fn serve(
    method: &'static Method,
    call: Call,
    conditions: Conditions,
    floor: Arc<Floor>,
) -> Responding {
    call::watches(call, move |client, watcher, requests| async move {
        let (ask, mut asked) = mpsc::unbounded_channel();
        let merge = Arc::new(Mutex::new(Merge::new(ask, client.member().limits().message_bytes_max())));
        let covering = merge.clone();
        let passed = passed(requests, client.clone(), conditions.clone(), floor, merge.clone());
        let own = stream::poll_fn(move |context| asked.poll_recv(context)).map(|()| Ok(progress_request()));
        let (requests, covered) =
            (stream::select(passed, own).boxed(), Box::new(move || lock(&covering).is_covered()));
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
    /// The responses for the client, given those of the member's own stream.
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
                        // A response that is too large would come again.
                        target.take_if(|_| matches!(&ended, Some(Err(status)) if status.code() == Code::OutOfRange));
                        mirror = self.close();
                    }
                    Step::Target(next) => {
                        (target, mirror) = (next, self.close());
                        lock(&self.merge).ask_local();
                        tick = member.sleep(PROGRESS_WAIT);
                    }
                    // The client or the link can't take all events, and Raft may need that link.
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

    /// None if the member has no memory to spare.
    fn charge(&self, response: &pb::WatchResponse) -> Option<Box<Charge>> {
        let charge = self.client.charge();
        charge.keep(response.encoded_len(), usize::MAX).then(|| Box::new(charge))
    }

    /// Opens the mirror, unless it is open or there is no watch.
    fn open(&self, target: &Target, users: &AuthStore) -> Option<Messages<pb::WatchResponse>> {
        let user = self.watcher.user.get();
        let mut requests = lock(&self.merge).open(users.enabled() && user.is_some())?;
        let frames = stream::poll_fn(move |context| requests.poll_recv(context))
            .map(|request| Ok::<_, Infallible>(Frame::data(framed(&request.encode_to_vec()))));
        let mut request = http::Request::new(Body::new(StreamBody::new(frames)));
        *request.uri_mut() = http::Uri::from_static(self.path);
        // Watches outlive their token, so the twins go by the user's name. At the relay target, that may be a later user's.
        if let Some(user) = user {
            request.extensions_mut().insert(CommonName(user.as_str().into()));
            request.extensions_mut().insert(headers::Extra {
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

/// The client's requests that the member's own stream gets.
fn passed(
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
                // This request must go first: there is no progress while a watch starts in the member's future.
                if lock(&merge).begins_to_ask() {
                    yield progress_request();
                }
                let checks_users = condition.delay >= Delay::Stuck || !floor.is_reached();
                let probed = if create.start_revision == 0 || checks_users { target.probe(None).await } else { None };
                // Outdated users must not decide. A client that can log in opens a new stream, which is relayed.
                if checks_users && probed.as_ref().and_then(|probed| probed.auth_revision) != client.member().auth_revision() {
                    if condition.relays_logins {
                        Err(Refusal::Timeout)?;
                    }
                    let recovered = conditions.wait_for(|condition| condition.delay < Delay::Stuck).await.map(drop);
                    recovered.map_err(|_| Refusal::Stopped)?;
                } else {
                    // The relay target has the same users, and says where the watch begins.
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

/// Each change of the relay target for mirrors.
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
