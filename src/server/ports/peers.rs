//! Routes the requests that arrive on the peer port, which mainly come from other members. As in etcd 3.5, the port
//! also serves the client API, but only if peers use no TLS and clients need no certificate, or for calls that another
//! member relays.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{BoxError, Router, body::Body, response::IntoResponse as _};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Either;
use hyper::{Request, Response, StatusCode, body::Incoming};
use tower::Service;

use super::{http::is_grpc, listen::OverTls};
use crate::server::{
    api::{Connection, PerConnection, Relayed},
    net::{
        http2::{Received, Respond},
        origin,
    },
    settings::{Config, Extensions},
};

/// The request handler of the peer port. `C` is the handler of the client port, to which it passes the gRPC calls that
/// it accepts.
#[derive(Clone)]
pub(crate) struct PeerPort<C> {
    members: Router,
    clients: C,
    serves_clients: bool,
    admit: Admit,
}

/// A check that runs on every request to the peer port. It marks a call that another member has relayed as [`Relayed`],
/// and rejects an invalid relayed call with an HTTP status.
pub(crate) type Admit = Arc<dyn Fn(&mut Request<Received>) -> Result<(), StatusCode> + Send + Sync>;

impl<C: Clone> PeerPort<C> {
    pub(crate) fn new(
        config: &Config,
        extensions: &Extensions,
        members: Router,
        clients: &C,
        admit: Admit,
    ) -> Self {
        let serves_clients =
            !config.peer_tls.is_given() && !config.client_tls.requests_certificates() && !extensions.on_trial;
        Self { members, clients: clients.clone(), serves_clients, admit }
    }
}

impl<C: PerConnection> PerConnection for PeerPort<C> {
    fn over(&self, connection: &Connection) -> Self {
        let members = self.members.clone();
        let admit = self.admit.clone();
        Self { members, admit, clients: self.clients.over(connection), serves_clients: self.serves_clients }
    }
}

impl<C: Respond<Body: hyper::body::Body<Error: Into<BoxError>>>> Service<Request<Incoming>> for PeerPort<C> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.respond(request.map(Either::Left)).map(Ok).boxed()
    }
}

impl<C: Respond<Body: hyper::body::Body<Error: Into<BoxError>>>> Respond for PeerPort<C> {
    type Body = Body;

    fn respond(&mut self, mut request: Request<Received>) -> BoxFuture<'static, Response<Body>> {
        if let Err(status) = (self.admit)(&mut request) {
            return std::future::ready(status.into_response()).boxed();
        }
        let is_open = self.serves_clients && request.extensions().get::<OverTls>().is_none();
        if is_grpc(&request) && (is_open || request.extensions().get::<Relayed>().is_some()) {
            return self.clients.respond(request).map(|response| response.map(Body::new)).boxed();
        }
        // Clients and peers often share a CA, so a browser's certificate may be valid here.
        if origin::is_foreign(&request) {
            return std::future::ready(origin::refusal()).boxed();
        }
        self.members.call(request.map(Body::new)).map(|Ok(response)| response).boxed()
    }
}
