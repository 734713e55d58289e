//! Which calls a sick member passes to its stand-in, and what becomes of those that wait on the member itself.

use std::{error::Error as _, fmt::Debug, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Full;
use tokio::sync::watch;
use tonic::{Status, body::Body, codegen::http};

use super::{
    Connection, Probe,
    admit::Vouched,
    client::{Credentials, Repeatable},
    meter::{Taken, framed, unframed},
    observe::request_log::split,
    repeat::Attempt,
    wait_queue::Joined,
};

pub(crate) type Answering = BoxFuture<'static, Result<http::Response<Body>, std::convert::Infallible>>;

/// Takes calls to a healthy member while this one is sick. Watch streams have it as an extension.
pub(crate) trait Relay: Debug + Send + Sync {
    /// Where the calls of a service are relayed now.
    fn stand_in(&self, service: &str) -> Option<Arc<dyn StandIn>>;

    fn mirrors(&self) -> Mirrors;

    /// Waits a moment for a leader, if this member has just lost one.
    fn election(&self) -> BoxFuture<'static, ()>;

    /// What the health service says.
    fn is_serving(&self) -> bool;
}

/// A healthy member.
pub(crate) trait StandIn: Probe {
    /// Relays a call with its client's identity.
    fn forward(self: Arc<Self>, connection: &Connection, request: http::Request<Body>) -> Answering;
}

/// The stand-in for watches, while the member is stuck and applies nothing.
pub(crate) type Mirrors = watch::Receiver<Option<Arc<dyn StandIn>>>;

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
            | "v3lockpb.Lock"
            | "v3electionpb.Election"
    )
}

fn call(uri: &http::Uri, credentials: &Credentials, message: &[u8]) -> http::Request<Body> {
    let mut request = credentials.request(Body::new(Full::new(framed(message))));
    request.uri_mut().clone_from(uri);
    request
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
    mut mirrors: Mirrors,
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
            tokio::select! { biased; response = &mut local => return response, Ok(()) = mirrors.changed() => {} }
            let stand_in = mirrors.borrow_and_update().clone().filter(|_| joined.0.get().is_some());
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

/// Has the stand-in check the client of a call for the status: a sick member may not know the client's token yet.
pub(super) fn vouch<B: Send + 'static>(
    stand_in: Arc<dyn StandIn>,
    connection: &Connection,
    mut request: http::Request<B>,
    serve: impl FnOnce(http::Request<B>) -> Answering + Send + 'static,
) -> Answering {
    let credentials = Credentials::of(request.headers(), request.extensions());
    if credentials.token.is_none() {
        return serve(request);
    }
    Box::pin(stand_in.forward(connection, call(request.uri(), &credentials, &[])).then(|Ok(response)| {
        if !has_failed(&response) {
            request.extensions_mut().insert(Vouched);
        }
        serve(request)
    }))
}
