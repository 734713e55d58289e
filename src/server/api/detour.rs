//! Which calls a sick member passes to its stand-in, and what becomes of those that wait on the member itself.

use std::{error::Error as _, fmt::Debug, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Full;
use tokio::sync::watch;
use tonic::{Status, Streaming, body::Body, codec::Codec as _, codegen::http};

use super::{
    Connection, Probe, TokenUser,
    client::{Credentials, Repeatable, token},
    meter::{Taken, framed, unframed},
    observe::request_log::split,
    repeat::Attempt,
    wait_queue::Joined,
};
use crate::{auth::Who, wire::codec::Codec};

pub(crate) type Answering = BoxFuture<'static, Result<http::Response<Body>, std::convert::Infallible>>;

/// Takes calls to a healthy member while this one is sick.
pub(crate) trait Relay: Debug + Send + Sync {
    /// Where the calls of a service are relayed now.
    fn stand_in(&self, service: &str) -> Option<Arc<dyn StandIn>>;

    /// The current condition counts as a change.
    fn conditions(&self) -> Conditions;

    /// Waits a moment for a leader, if this member has just lost one.
    fn election(&self) -> BoxFuture<'static, ()>;

    /// What the health service says.
    fn is_serving(&self) -> bool;
}

/// A healthy member.
pub(crate) trait StandIn: Probe {
    /// Relays a call with its client's identity.
    fn forward(self: Arc<Self>, connection: &Connection, request: http::Request<Body>) -> Answering;

    /// [`Self::forward`] for a small call whose response is read at once. No client's unread streams hold it up.
    fn forward_urgently(self: Arc<Self>, request: http::Request<Body>) -> Answering;
}

/// How late a member's current check is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    #[default]
    Tolerable,
    /// Calls that wait on the member go to the stand-in, too.
    Stuck,
    /// The member applies nothing either, so its watches are mirrored.
    Stalled,
}

#[derive(Clone, Default)]
pub(crate) struct Condition {
    /// Set while the member is sick.
    pub stand_in: Option<Arc<dyn StandIn>>,
    pub delay: Delay,
    /// Whether passwords may go to the stand-in. Otherwise a client that loses its token gets no new one from a stuck member.
    pub relays_logins: bool,
}

impl Condition {
    /// The stand-in, if the member has at least this `delay`.
    pub(super) fn stand_in_from(&self, delay: Delay) -> Option<Arc<dyn StandIn>> {
        self.stand_in.clone().filter(|_| self.delay >= delay)
    }
}

/// Watch streams have this as an extension.
pub(crate) type Conditions = watch::Receiver<Condition>;

/// The extension of a request that another member has relayed. It is not relayed again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Relayed;

/// Whether any member gives the same responses. The other services tell of one member, or change it.
pub(super) fn is_about_cluster(service: &str) -> bool {
    matches!(
        service,
        "etcdserverpb.KV"
            | "etcdserverpb.Watch"
            | "etcdserverpb.Lease"
            | "etcdserverpb.Cluster"
            | "etcdserverpb.Auth"
            | "kontikipb.Quotas"
            | "v3lockpb.Lock"
            | "v3electionpb.Election"
    )
}

fn call(uri: &http::Uri, credentials: &Credentials, message: &[u8]) -> http::Request<Body> {
    let mut request = credentials.request(Body::new(Full::new(framed(message))));
    request.uri_mut().clone_from(uri);
    request
}

/// The messages in a stand-in's response, each of at most `bytes_max`.
pub(super) fn messages<A: prost::Message + Default + 'static>(
    response: http::Response<Body>,
    bytes_max: usize,
) -> Streaming<A> {
    let decoder = Codec::<(), A>::default().decoder();
    Streaming::new_response(decoder, response.into_body(), http::StatusCode::OK, None, Some(bytes_max))
}

fn has_failed(response: &http::Response<Body>) -> bool {
    response.headers().contains_key(Status::GRPC_STATUS)
}

/// Repeats a call at the stand-in, if its local `response` is a timeout that allows it.
pub(super) fn repeat(
    relay: &dyn Relay,
    uri: &http::Uri,
    connection: &Connection,
    response: &http::Response<Body>,
) -> Option<Answering> {
    let timeout = response.extensions().get::<Status>()?.clone();
    let Repeatable(stuck, credentials) = timeout.source()?.downcast_ref()?;
    let (mut request, was_proposed) = (call(uri, credentials, &stuck.message), stuck.proposal.is_some());
    if let Some(id) = stuck.proposal {
        request.extensions_mut().insert(Attempt::Repeat(id));
    }
    let repeated = relay.stand_in(split(uri.path()).0)?.forward(connection, request);
    // The write may be done, so no error may say that it was refused.
    Some(
        repeated
            .map(move |Ok(repeated)| {
                Ok(if was_proposed && has_failed(&repeated) { timeout.into_http() } else { repeated })
            })
            .boxed(),
    )
}

/// Once the member is stuck, a call for a lock or a campaign waits at the stand-in, too. Calls of one lease share their place in the queue.
pub(super) fn wait_at_both<B>(
    mut conditions: Conditions,
    taken: Arc<Taken>,
    mut request: http::Request<B>,
    serve: impl FnOnce(http::Request<B>) -> Answering,
) -> Answering {
    let joined = request.extensions_mut().get_or_insert_default::<Joined>().clone();
    let (uri, credentials) =
        (request.uri().clone(), Credentials::of(request.headers(), request.extensions()));
    let mut local = serve(request);
    Box::pin(async move {
        loop {
            tokio::select! { biased; response = &mut local => return response, Ok(()) = conditions.changed() => {} }
            let stand_in = conditions
                .borrow_and_update()
                .stand_in_from(Delay::Stuck)
                .filter(|_| joined.0.get().is_some());
            let Some((stand_in, message)) =
                stand_in.zip(unframed(Bytes::copy_from_slice(taken.first()), usize::MAX))
            else {
                continue;
            };
            // The local call is dropped only afterwards, or it would give the place up.
            let Ok(relayed) = stand_in.forward(taken.connection(), call(&uri, &credentials, &message)).await;
            if !has_failed(&relayed) {
                return Ok(relayed);
            }
        }
    })
}

/// Has the stand-in check the token of a call for the status. Any user may ask for that, so the token counts at this member's
/// `auth_revision`, even if users have changed since.
pub(super) fn vouch<B: Send + 'static>(
    stand_in: Arc<dyn StandIn>,
    auth_revision: Option<u64>,
    mut request: http::Request<B>,
    serve: impl FnOnce(http::Request<B>) -> Answering + Send + 'static,
) -> Answering {
    let Some((token, revision)) = token(request.headers()).zip(auth_revision) else { return serve(request) };
    Box::pin(stand_in.probe(Some(token)).then(move |probed| {
        if let Some(TokenUser(who)) = probed.and_then(|probed| probed.user) {
            request.extensions_mut().insert(TokenUser(Arc::new(Who { user: who.user.clone(), revision })));
        }
        serve(request)
    }))
}
