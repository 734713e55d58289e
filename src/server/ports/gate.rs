//! Serves a client or metrics port while the member is still starting. Until the member serves, the gate responds to
//! health probes according to the [start-up phase](crate::server::startup), and makes other client requests wait. After
//! that it passes all requests to the member's service.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Either;
use hyper::{Request, Response, StatusCode, Uri, body::Incoming};
use tower::Service;

use super::{
    http::{health_response, requests_serializable, uncounted},
    listeners::ClientService,
};
use crate::server::{
    api::{Connection, PerConnection},
    net::{
        http2::{Received, Respond},
        responses::{TEXT, go_error, response_with},
    },
    startup::{Phase, Startup},
};

/// The path prefixes of the gRPC methods that `ctl top` calls. A starting member may serve these before it serves other
/// requests.
const INSPECTING: [&str; 2] = ["/kontikipb.Browse/WhoAmI", "/kontikipb.Usage/"];

/// The path of the gRPC method that returns the problem list. It is served as soon as the member runs, and restricts
/// its response by itself until the member knows its users.
const OVERVIEW: &str = "/kontikipb.Overview/Get";

/// How long a `/health` request on a client port waits for a starting member to become ready. etcd also makes the
/// request wait, so scripts may check only once after a start.
const HEALTH_WAIT: Duration = Duration::from_secs(5);

type PortResponse = Response<<ClientService as Respond>::Body>;

/// The HTTP service of a port, which holds requests back until the member has started. Clones share the member's
/// service once [`Gate::connect`] has been called on any of them.
#[derive(Clone)]
pub(crate) struct Gate {
    startup: Startup,
    is_for_metrics: bool,
    service: Arc<OnceLock<ClientService>>,
    connection: Connection,
    /// The member's service, bound to this gate's connection. `None` if the connection was accepted before that service
    /// existed.
    of_connection: Option<ClientService>,
    /// Whether this clone has already seen that the member is serving. Caching the fact saves later requests a lock.
    is_open: bool,
}

impl Gate {
    pub fn for_clients(startup: &Startup) -> Self {
        let startup = startup.clone();
        let service = Arc::default();
        let connection = Connection::default();
        Self { startup, is_for_metrics: false, service, connection, of_connection: None, is_open: false }
    }

    #[allow(dead_code, reason = "the simulator has no metrics port")]
    pub fn for_metrics(startup: &Startup) -> Self {
        Self { is_for_metrics: true, ..Self::for_clients(startup) }
    }

    /// Installs the member's service, to which the gate passes requests. Call it exactly once, before
    /// [`Startup::record_member_running`].
    pub fn connect(&self, service: ClientService) {
        assert!(self.service.set(service).is_ok(), "a port was given two services");
    }

    async fn respond_during_start(self, request: Request<Received>) -> PortResponse {
        let uri = request.uri().clone();
        if let Some(response) = self.probe(&uri).await {
            return uncounted(response);
        }
        if !self.is_for_metrics {
            self.wait_for_startup(uri.path()).await;
        }
        let mut service = if let Some(service) = &self.of_connection {
            service.clone()
        } else if let Some(service) = self.service.get() {
            service.over(&self.connection)
        } else {
            return uncounted(self.unavailable());
        };
        service.respond(request).await
    }

    /// Responds to a health probe while the member is starting, and reports it as alive but not ready. Returns `None`
    /// if `uri` is not a probe or the member is already serving.
    async fn probe(&self, uri: &Uri) -> Option<Response<Body>> {
        let response = match uri.path().split('/').nth(1)? {
            "livez" => response_with(StatusCode::OK, TEXT, "ok\n"),
            "readyz" => self.unavailable(),
            "health" if requests_serializable(uri.query()) => health_response(None),
            "health" => {
                if !self.is_for_metrics {
                    let _ =
                        tokio::time::timeout(HEALTH_WAIT, self.startup.wait_for_phase(Phase::Serving)).await;
                }
                health_response(Some(self.startup.status().to_string()))
            }
            _ => return None,
        };
        // This check comes last, because the member may have begun to serve while `/health` waited.
        if self.startup.is_serving() { None } else { Some(response) }
    }

    /// Waits until the starting member may handle a client request for `path`. Console requests wait only until the
    /// member runs, because the console itself rejects early API calls with an explanation.
    async fn wait_for_startup(&self, path: &str) {
        self.startup.wait_until_member_runs().await;
        let is_console = path.split('/').nth(1) == Some("console");
        if is_console || path == OVERVIEW {
            return;
        }
        let is_inspecting = INSPECTING.iter().any(|start| path.starts_with(start));
        if is_inspecting && self.startup.admits_operators() {
            return;
        }
        self.startup.wait_for_phase(Phase::Serving).await;
    }

    fn unavailable(&self) -> Response<Body> {
        go_error(StatusCode::SERVICE_UNAVAILABLE, &self.startup.status().to_string())
    }
}

impl PerConnection for Gate {
    fn over(&self, connection: &Connection) -> Self {
        let of_connection = self.service.get().map(|service| service.over(connection));
        Self {
            connection: connection.clone(),
            of_connection,
            is_open: self.startup.is_serving(),
            ..self.clone()
        }
    }
}

impl Respond for Gate {
    type Body = <ClientService as Respond>::Body;

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, PortResponse> {
        self.is_open = self.is_open || self.startup.is_serving();
        match &mut self.of_connection {
            Some(service) if self.is_open => service.respond(request),
            _ => self.clone().respond_during_start(request).boxed(),
        }
    }
}

impl Service<Request<Incoming>> for Gate {
    type Response = PortResponse;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<PortResponse, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.respond(request.map(Either::Left)).map(Ok).boxed()
    }
}
