//! Which calls a sick member passes to its [`Relay`], and what becomes of those that wait on the member itself.

use std::{fmt::Debug, sync::Arc};

use bytes::{Buf as _, Bytes};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Full;
use tonic::{Status, body::Body, codegen::http};

use super::{
    CommonName, Connection,
    admit::{Evictions, Vouched},
    client::{GATEWAY_KEY, TOKEN_KEYS},
    direct::Answering,
    meter::{PREFIX_BYTES, Taken},
    wait_queue::Joined,
};
use crate::wire::{etcdserverpb::request_op::Request::RequestRange, nested::decode_txn};

/// Takes calls to a healthy member, the stand-in, while this one is sick.
pub(crate) trait Relay: Debug + Send + Sync {
    /// Whether calls of a service are to be relayed now.
    fn takes(&self, service: &str) -> bool;

    /// Whether that includes new streams. They end when the member has recovered, so they stay here during a short lag.
    fn takes_streams(&self) -> bool;

    /// Relays a call with its client's identity.
    fn forward(&self, connection: &Connection, request: http::Request<Body>) -> Answering;

    /// For the streams of this member's own clients.
    fn evictions(&self) -> Evictions;

    /// For the streams that other members have relayed.
    fn recalls(&self) -> Evictions;

    /// Waits a moment for a leader, if this member has just lost one.
    fn election(&self) -> Option<BoxFuture<'static, ()>>;

    /// What the health service says.
    fn is_serving(&self) -> bool;
}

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

/// What it takes to make a call again at the stand-in, besides its message.
pub(super) struct Repeat {
    relay: Arc<dyn Relay>,
    token: Option<http::HeaderValue>,
    name: Option<CommonName>,
}

impl Repeat {
    pub fn of<B>(relay: &Arc<dyn Relay>, request: &http::Request<B>) -> Self {
        let header =
            |name| request.headers().iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value);
        let name = request.extensions().get::<CommonName>().filter(|_| header(GATEWAY_KEY).is_none());
        Self {
            relay: relay.clone(),
            token: TOKEN_KEYS.into_iter().find_map(header).cloned(),
            name: name.cloned(),
        }
    }

    fn forward(&self, uri: &http::Uri, connection: &Connection, body: &[u8]) -> Answering {
        let mut request = http::Request::new(Body::new(Full::new(Bytes::copy_from_slice(body))));
        request.uri_mut().clone_from(uri);
        request
            .headers_mut()
            .extend(self.token.clone().map(|token| (http::HeaderName::from_static(TOKEN_KEYS[0]), token)));
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        self.relay.forward(connection, request)
    }

    /// Relays a range or a transaction that has timed out here, if it only reads.
    pub fn read(self, uri: &http::Uri, taken: &Taken) -> Option<Answering> {
        let message = whole_message(taken).filter(|_| self.relay.takes("etcdserverpb.KV"))?;
        let only_reads = uri.path().ends_with("/Range") || {
            let txn = decode_txn(Bytes::copy_from_slice(message)).ok()?;
            txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(RequestRange(_))))
        };
        only_reads.then(|| self.forward(uri, taken.connection(), taken.first()))
    }

    /// After an eviction, a call for a lock or a campaign waits at the stand-in, too. Calls of one lease share their place in the queue.
    pub fn wait(self, uri: http::Uri, taken: Arc<Taken>, joined: Joined, mut local: Answering) -> Answering {
        let evicted = self.relay.evictions().next();
        Box::pin(async move {
            tokio::select! { biased; response = &mut local => return response, () = evicted => {} }
            if joined.0.get().is_none() || whole_message(&taken).is_none() {
                return local.await;
            }
            // The local call is dropped only afterwards, or it would give the place up.
            let Ok(relayed) = self.forward(&uri, taken.connection(), taken.first()).await;
            if Status::from_header_map(relayed.headers()).is_some() { local.await } else { Ok(relayed) }
        })
    }

    /// Has the stand-in check the client of a call for the status: a sick member may not know the client's token yet.
    pub fn vouch<B: Send + 'static>(
        self,
        connection: &Connection,
        mut request: http::Request<B>,
        serve: impl FnOnce(http::Request<B>) -> Answering + Send + 'static,
    ) -> Answering {
        if self.token.is_none() {
            return serve(request);
        }
        let checked = self.forward(request.uri(), connection, &[0; PREFIX_BYTES]);
        Box::pin(checked.then(|Ok(response)| {
            if Status::from_header_map(response.headers()).is_none() {
                request.extensions_mut().insert(Vouched);
            }
            serve(request)
        }))
    }
}

/// The message of a request, if it is not compressed and all of it was kept.
fn whole_message(taken: &Taken) -> Option<&[u8]> {
    let mut body = taken.first();
    let (compressed, length) = (body.try_get_u8().ok()?, body.try_get_u32().ok()? as usize);
    (compressed == 0 && length == body.len()).then_some(body)
}
