//! The service of the peer port: what members ask each other. As in etcd 3.5 it also has the client API, but only where
//! peers have no TLS and clients need no certificate.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{Router, body::Body};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Either;
use hyper::{Request, Response, body::Incoming};
use tower::Service;

use super::{
    Production,
    http::{PortService, is_grpc},
    listen::OverTls,
};
use crate::server::{
    api::{Connection, Grpc, PerConnection},
    member::Handle,
    net::{
        http2::{Received, Respond},
        origin,
    },
    settings::Config,
};

type ClientApi = PortService<Grpc<Handle<Production>>>;

/// The service of the peer port.
#[derive(Clone)]
pub(super) struct PeerPort {
    members: Router,
    clients: Option<ClientApi>,
}

impl PeerPort {
    pub(super) fn new(config: &Config, members: Router, clients: &ClientApi) -> Self {
        let serves_clients = !config.peer_tls.is_given() && !config.client_tls.asks_for_certificates();
        Self { members, clients: serves_clients.then(|| clients.clone()) }
    }
}

impl PerConnection for PeerPort {
    fn over(&self, connection: &Connection) -> Self {
        let clients = self.clients.as_ref().map(|clients| clients.over(connection));
        Self { members: self.members.clone(), clients }
    }
}

impl Service<Request<Incoming>> for PeerPort {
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

impl Respond for PeerPort {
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
