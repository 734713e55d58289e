//! The service of the peer port: what members ask each other. As in etcd 3.5 it also has the client API, but only where
//! peers have no TLS and clients need no certificate.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{BoxError, Router, body::Body};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Either;
use hyper::{Request, Response, body::Incoming};
use tower::Service;

use super::{http::is_grpc, listen::OverTls};
use crate::server::{
    api::{Connection, PerConnection},
    net::{
        http2::{Received, Respond},
        origin,
    },
    settings::Config,
};

/// The service of the peer port. `C` is the service of the client port.
#[derive(Clone)]
pub(crate) struct PeerPort<C> {
    members: Router,
    clients: Option<C>,
}

impl<C: Clone> PeerPort<C> {
    pub(crate) fn new(config: &Config, members: Router, clients: &C) -> Self {
        let serves_clients = !config.peer_tls.is_given() && !config.client_tls.asks_for_certificates();
        Self { members, clients: serves_clients.then(|| clients.clone()) }
    }
}

impl<C: PerConnection> PerConnection for PeerPort<C> {
    fn over(&self, connection: &Connection) -> Self {
        let clients = self.clients.as_ref().map(|clients| clients.over(connection));
        Self { members: self.members.clone(), clients }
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

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, Response<Body>> {
        // Members use HTTP/1.1 among themselves.
        let over_tls = request.extensions().get::<OverTls>().is_some();
        let for_clients = is_grpc(&request) && !over_tls;
        match &mut self.clients {
            Some(clients) if for_clients => {
                clients.respond(request).map(|answer| answer.map(Body::new)).boxed()
            }
            // Clients and peers often share a CA, so a browser's certificate may be valid here.
            _ if origin::is_foreign(&request) => std::future::ready(origin::refusal()).boxed(),
            _ => self.members.call(request.map(Body::new)).map(|Ok(answer)| answer).boxed(),
        }
    }
}
