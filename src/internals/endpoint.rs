//! Lets the simulator call a member's gRPC router in-process, without sockets. The router includes the relay, which
//! forwards the requests of a degraded member to a healthy peer.

use std::sync::Arc;

use tonic::body::Body;

use crate::{
    runtime::Runtime,
    server::{
        Handle,
        api::{Api, BodyMemory, Connection, Destination, Grpc, GrpcRouter, MemberApi, PerConnection as _},
        relay::{self, Relay, link::RelayLinks},
    },
};

/// A member's gRPC router, together with the relay that forwards client requests to a healthy peer while the member is
/// degraded.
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

    /// Returns the gRPC services that the member's client port would serve, for in-process calls.
    pub fn api(&self) -> Api<Handle<R>> {
        Api(Destination::Router(Grpc::of(self.router.clone())))
    }

    /// Runs the relay's monitor, which detects when the member is degraded and should forward client requests to a
    /// peer. It never returns, and must be polled for as long as the member runs.
    pub async fn monitor(self) {
        self.relay.monitor_until(std::future::pending()).await;
    }

    /// Serves a request that a peer has sent over a `RelayLink`: either a client's request that the peer forwards, or
    /// one of the relay's own control requests, such as a probe.
    pub async fn serve_relayed(self, mut request: http::Request<Body>) -> http::Response<Body> {
        relay::headers::receive(&mut request);
        let result = match request.uri().path() {
            relay::PROBE_PATH => self.relay.respond_to_probe(&request.into_parts().0).await,
            relay::DROP_PROPOSALS_PATH => self.relay.respond_to_drop_request(&request.into_parts().0).await,
            _ => {
                let router = self.router.over(&Connection::default());
                let Ok(response) = router.serve(request, BodyMemory::Unreserved, None).await;
                return response;
            }
        };
        let mut response = http::Response::default();
        match result {
            Ok(headers) => *response.headers_mut() = headers,
            Err(status) => *response.status_mut() = status,
        }
        response
    }
}

/// Returns an `Api` that calls `api`, and reads each response through the body that `map` makes of it.
pub fn map_responses<M: MemberApi>(
    api: Api<M>,
    map: impl Fn(Body) -> Body + Send + Sync + 'static,
) -> Api<M> {
    let map = Arc::new(map);
    Api(Destination::Port(Arc::new(move |request| {
        let api = api.clone();
        let map = map.clone();
        Box::pin(async move {
            let response = api.exchange(request).await?;
            Ok(response.map(&*map))
        })
    })))
}
