//! A member's gRPC router and relay, for a simulator that calls them without a connection.

use std::sync::Arc;

use tonic::body::Body;

use crate::{
    runtime::Runtime,
    server::{
        Handle,
        api::{Api, BodyMemory, Connection, Destination, Grpc, GrpcRouter, PerConnection as _},
        relay::{self, Relay, link::RelayLinks},
    },
};

/// A member's gRPC services with its relay.
#[derive(Clone)]
pub struct Endpoint<R: Runtime> {
    pub(super) router: GrpcRouter,
    pub(super) relay: Arc<Relay<R>>,
}

impl<R: Runtime> Endpoint<R> {
    pub fn new(member: Handle<R>, links: Box<dyn RelayLinks>) -> Self {
        let relay = Relay::new(member.clone(), links, false);
        let router = GrpcRouter::new(Arc::new(member), None).with_interceptor(relay.clone());
        Self { router, relay }
    }

    /// The services at the client port.
    pub fn api(&self) -> Api<Handle<R>> {
        Api(Destination::Router(Grpc::of(self.router.clone())))
    }

    /// Must run for as long as the member does.
    pub async fn monitor(self) {
        self.relay.monitor_until(std::future::pending()).await;
    }

    /// Serves a request that another member has sent over a `RelayLink`.
    pub async fn serve_relayed(self, mut request: http::Request<Body>) -> http::Response<Body> {
        relay::headers::receive(&mut request);
        let answer = match request.uri().path() {
            relay::PROBE_PATH => self.relay.answer_probe(&request.into_parts().0).await,
            relay::WITHDRAW_PATH => self.relay.answer_withdrawal(&request.into_parts().0).await,
            _ => {
                let router = self.router.over(&Connection::default());
                let Ok(response) = router.serve(request, BodyMemory::Unreserved, None).await;
                return response;
            }
        };
        let mut response = http::Response::default();
        match answer {
            Ok(headers) => *response.headers_mut() = headers,
            Err(status) => *response.status_mut() = status,
        }
        response
    }
}
