//! Keeps a watch stream going while its member is stuck.
//!
//! ```text
//!   client ◀── merge ◀─┬─ the member's own stream, which creates and permits all watches
//!                      └─ its *mirror*: a stream at the stand-in, with a twin of each watch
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
    stream::{self, BoxStream, Stream, StreamExt as _},
};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message as _;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tonic::{Code, Request, Status, body::Body, codegen::http};

use self::merge::{Merge, progress_request};
use super::{
    Api, Charge, CommonName, MemberApi, PasswordDigest, WatchClient,
    admit::Covered,
    detour::{Conditions, Delay, StandIn, messages},
    meter::framed,
};
use crate::{
    auth::AuthStore,
    error::Refusal,
    sync::{Mutex, lock},
    watch::RESPONSE_BYTES_MAX,
    wire::etcdserverpb::{self as pb, watch_request::RequestUnion},
};

/// The wait for the member's own progress: the twin of a quiet watch must not start at a revision that is compacted.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// So often a mirror is asked for its progress, and what it lacks is tried again.
const PERIOD: Duration = Duration::from_secs(1);

/// So long a mirror stays closed after it was behind.
const PAUSE: Duration = Duration::from_secs(20);

type Requests = BoxStream<'static, Result<pb::WatchRequest, Status>>;
type Charged = Result<(pb::WatchResponse, Option<Box<Charge>>), Status>;

pub(super) struct Mirror<M> {
    api: Arc<Api<M>>,
    client: Arc<WatchClient>,
    conditions: Conditions,
    merge: Arc<Mutex<Merge>>,
}

enum Step {
    Local(Option<Charged>),
    Mirrored(Option<Result<pb::WatchResponse, Status>>),
    StandIn(Option<Arc<dyn StandIn>>),
    Tick,
}

impl<M: MemberApi> Mirror<M> {
    /// Follows the requests of a stream from now on. None for a member without a relay.
    pub fn attach(
        api: &Arc<Api<M>>,
        client: &Arc<WatchClient>,
        request: &mut Request<Requests>,
    ) -> Option<Self> {
        let conditions: Conditions = request.extensions_mut().remove()?;
        let (ask, mut asked) = mpsc::unbounded_channel();
        let merge = Arc::new(Mutex::new(Merge::new(ask, api.member.limits().message_bytes_max())));
        let for_cut = merge.clone();
        request.extensions_mut().insert(Covered(Arc::new(move || lock(&for_cut).is_covered())));
        let requests = std::mem::replace(request.get_mut(), stream::empty().boxed());
        let passed = passed(requests, api.member.clone(), conditions.clone(), merge.clone());
        let own = stream::poll_fn(move |context| asked.poll_recv(context)).map(|()| Ok(progress_request()));
        *request.get_mut() = stream::select(passed, own).boxed();
        Some(Self { api: api.clone(), client: client.clone(), conditions, merge })
    }

    /// The responses for the client, given those of the member's own stream.
    pub fn responses(self, mut local: BoxStream<'static, Charged>) -> BoxStream<'static, Charged> {
        Box::pin(try_stream! {
            let (mut changes, mut tick) = (pin!(changes(self.conditions.clone())), pin!(sleep(Duration::ZERO)));
            let (mut stand_in, mut mirror) = (None, stream::empty().boxed());
            loop {
                let (takes_mirrored, owes_progress) = lock(&self.merge).wants();
                let step = tokio::select! {
                    biased;
                    () = &mut tick, if stand_in.is_some() || owes_progress => Step::Tick,
                    next = local.next() => Step::Local(next),
                    Some(next) = changes.next() => Step::StandIn(next),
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
                        stand_in.take_if(|_| matches!(&ended, Some(Err(status)) if status.code() == Code::OutOfRange));
                        mirror = self.close();
                    }
                    Step::StandIn(next) => {
                        (stand_in, mirror) = (next, self.close());
                        lock(&self.merge).ask_local();
                        tick.as_mut().reset(Instant::now() + PROGRESS_WAIT);
                    }
                    // The client or the link can't take all events, and Raft may need that link.
                    Step::Tick if lock(&self.merge).is_mirror_behind() => {
                        mirror = self.close();
                        tick.as_mut().reset(Instant::now() + PAUSE);
                    }
                    Step::Tick => {
                        let users = self.api.member.users().await;
                        mirror = stand_in.as_ref().and_then(|stand_in| self.open(stand_in, &users)).unwrap_or(mirror);
                        lock(&self.merge).tick();
                        tick.as_mut().reset(Instant::now() + if stand_in.is_some() { PERIOD } else { PROGRESS_WAIT });
                    }
                }
            }
        })
    }

    /// None if the member has no memory to spare.
    fn charge(&self, response: &pb::WatchResponse) -> Option<Box<Charge>> {
        let charge = self.api.budget.open(self.api.connection.clone());
        charge.keep(response.encoded_len(), usize::MAX).then(|| Box::new(charge))
    }

    /// Opens the mirror, unless it is open or there is no watch.
    fn open(
        &self,
        stand_in: &Arc<dyn StandIn>,
        users: &AuthStore,
    ) -> Option<BoxStream<'static, Result<pb::WatchResponse, Status>>> {
        let user = self.client.user.get().and_then(|user| user.get());
        let mut requests = lock(&self.merge).open(users.enabled() && user.is_some())?;
        let frames = stream::poll_fn(move |context| requests.poll_recv(context))
            .map(|request| Ok::<_, Infallible>(Frame::data(framed(&request.encode_to_vec()))));
        let mut request = http::Request::new(Body::new(StreamBody::new(frames)));
        *request.uri_mut() = http::Uri::from_static("/etcdserverpb.Watch/Watch");
        // Watches outlive their token, so the twins go by the user's name. At the stand-in, that may be a later user's.
        if let Some(user) = user {
            request.extensions_mut().insert(CommonName(user.as_str().into()));
            request.extensions_mut().insert(PasswordDigest::of(users, user));
        }
        let bytes_max = RESPONSE_BYTES_MAX.get() + 2 * self.api.member.limits().message_bytes_max();
        let responses = stand_in
            .clone()
            .forward(&self.api.connection, request)
            .map(move |Ok(response)| messages(response, bytes_max));
        Some(responses.flatten_stream().boxed())
    }

    fn close(&self) -> BoxStream<'static, Result<pb::WatchResponse, Status>> {
        lock(&self.merge).close();
        stream::empty().boxed()
    }
}

/// The client's requests that the member's own stream gets.
fn passed(
    requests: Requests,
    member: impl MemberApi,
    mut conditions: Conditions,
    merge: Arc<Mutex<Merge>>,
) -> impl Stream<Item = Result<pb::WatchRequest, Status>> {
    try_stream! {
        for await request in requests {
            let request = request?;
            let condition = conditions.borrow().clone();
            if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
                && let Some(stand_in) = condition.stand_in
            {
                // This request must go first: there is no progress while a watch starts in the member's future.
                if lock(&merge).begins_to_ask() {
                    yield progress_request();
                }
                let checks_users = condition.delay >= Delay::Stuck;
                let probed = if create.start_revision == 0 || checks_users { stand_in.probe(None).await } else { None };
                // Outdated users must not decide. A client that can log in opens a new stream, which is relayed.
                if checks_users && probed.as_ref().and_then(|probed| probed.auth_revision) != member.auth_revision() {
                    if condition.relays_logins {
                        Err(Refusal::Timeout)?;
                    }
                    let recovered = conditions.wait_for(|condition| condition.delay < Delay::Stuck).await.map(drop);
                    recovered.map_err(|_| Refusal::Stopped)?;
                }
                probed.inspect(|probed| lock(&merge).set_now(probed.revision.0));
            }
            if lock(&merge).request(&request) {
                yield request;
            }
        }
    }
}

/// Each change of the stand-in for mirrors.
fn changes(mut conditions: Conditions) -> impl Stream<Item = Option<Arc<dyn StandIn>>> {
    stream! {
        let mut had_stand_in = false;
        while conditions.changed().await.is_ok() {
            let stand_in = conditions.borrow_and_update().stand_in_from(Delay::Stalled);
            if std::mem::replace(&mut had_stand_in, stand_in.is_some()) || had_stand_in {
                yield stand_in;
            }
        }
    }
}
