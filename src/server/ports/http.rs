//! Routes the requests of the client and metrics ports, either to the gRPC services or to HTTP endpoints. It also
//! implements the endpoints for version, health, metrics and debugging.
//!
//! A request with gRPC's content type is only checked for its origin. Every other request also goes through the host
//! check and CORS, as in etcd, and then to an endpoint or the JSON gateway. An unknown path gets a 404 with the text of
//! Go's HTTP server.
//!
//! ```text
//! request ─ application/grpc? ─ yes ─▶ gRPC services (counted)
//!              └─ no ─▶ host known? ─▶ CORS ─▶ OPTIONS? ─▶ /version /health /livez /readyz /metrics
//!                             │                            /debug/…  /v3/… (gateway)  /v2/…  404
//!                             └─ /console/… ─▶ the console, which has stricter rules of its own
//! ```

use std::{
    convert::Infallible,
    future::Future,
    io::Write as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{Router, body::Body};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body_util::Either;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::{Body as HttpBody, Incoming},
    header::{self, HeaderValue},
};
use serde_json::json;
use tower::Service;

pub use super::access::Access;
pub(crate) use super::access::Origins;
use super::{profiles, query::query_values, redirect};
use crate::{
    server::{
        api::{Connection, PerConnection},
        metrics::{self, Counted, Metrics},
        net::{
            http2::{Received, Respond},
            responses::{TEXT, Versions, go_error, not_allowed, not_found, response_with},
        },
        settings::SetLevel,
    },
    state::{Alarm, AlarmKind},
    types::{Index, NodeId, Term},
};

/// A member's Raft status, as shown by `/debug/vars`.
#[derive(Clone, Debug, Default)]
pub struct RaftVars {
    /// The id of this member.
    pub id: NodeId,
    /// The member's current Raft term.
    pub term: Term,
    /// The member that this member voted for in the current term, or 0 if it has not voted.
    pub vote: NodeId,
    /// The index of the last entry that this member knows to be committed.
    pub commit: Index,
    /// The index of the last entry that this member has applied.
    pub applied: Index,
    /// The id of the leader, or 0 if none is known.
    pub lead: NodeId,
    /// The member's Raft role under etcd's name for it, such as `StateLeader`.
    pub state: String,
    /// The target of a leadership transfer in progress, or 0 if there is none.
    pub transferee: NodeId,
    /// The leader's replication progress for each member, as (member id, match index, next index, state). The state has
    /// etcd's name, such as `StateReplicate`.
    pub progress: Vec<(NodeId, Index, Index, String)>,
}

/// The interface through which the HTTP endpoints, such as `/health` and `/version`, query the member.
#[tonic::async_trait]
pub trait HttpService: Send + Sync + 'static {
    /// Returns the versions that `/version` reports.
    fn versions(&self) -> Versions;

    /// Returns the active alarms, each with the member that it concerns.
    fn alarms(&self) -> Vec<Alarm>;

    /// Returns whether this member knows a leader.
    fn has_leader(&self) -> bool;

    /// Returns the relay target: the peer that serves this member's clients while this member is too slow to do so.
    /// Returns `None` if no requests are being relayed.
    fn relay_target(&self) -> Option<NodeId> {
        #[allow(deprecated, reason = "a released implementation overrides the old name")]
        self.stand_in()
    }

    /// The old name of [`Self::relay_target`].
    #[deprecated = "use `relay_target`"]
    fn stand_in(&self) -> Option<NodeId> {
        None
    }

    /// Whether this member is a learner.
    fn is_learner(&self) -> bool;

    /// Reads one key with root permissions for a health check, within the request timeout. The error describes why the
    /// read failed.
    async fn probe_read(&self, linearizable: bool) -> Result<(), String>;

    /// Returns whether `token` grants root permissions. Always true while auth is disabled.
    async fn is_root(&self, token: &str) -> bool;

    /// Returns the member's Raft status for `/debug/vars`.
    async fn raft_vars(&self) -> RaftVars;
}

/// The settings and dependencies of the HTTP endpoints on one port.
pub struct Endpoints {
    /// The member that the endpoints query for health, versions and status.
    pub service: Arc<dyn HttpService>,
    /// The metrics that `/metrics` exports. The port also records its gRPC calls in them.
    pub metrics: Arc<Metrics>,
    /// The origins and host names for which HTTP requests are accepted.
    pub access: Access,
    /// The router of the JSON gateway under `/v3`. If `None`, those paths return 404.
    pub gateway: Option<Router>,
    /// Whether profiles are served under `/debug/pprof/` (`--enable-pprof`).
    pub profiles: bool,
    /// The callback through which `/config/local/log` changes the log level. `None` if the level cannot be changed.
    pub set_level: Option<SetLevel>,
    /// Whether this is a metrics port, which serves only `/metrics` and the health checks.
    pub metrics_only: bool,
}

/// Returns the service for a client port that serves both gRPC and HTTP. `grpc` handles the gRPC requests, and may be a
/// router or the gRPC services themselves.
pub fn client_router<G>(grpc: G, endpoints: Arc<Endpoints>) -> PortService<G> {
    PortService { grpc: Some(grpc), ..http_router(endpoints) }
}

/// Returns the service for a client port that serves only gRPC, because HTTP has separate ports
/// (`--listen-client-http-urls`).
pub fn grpc_router<G>(grpc: G, endpoints: Arc<Endpoints>) -> PortService<G> {
    PortService { grpc_only: true, ..client_router(grpc, endpoints) }
}

/// Returns the service for a port that serves only HTTP: a metrics port, or one of `--listen-client-http-urls`.
pub fn http_router<G>(endpoints: Arc<Endpoints>) -> PortService<G> {
    let connection = Connection::default();
    PortService {
        grpc: None,
        grpc_only: false,
        endpoints,
        v2: None,
        console: None,
        origins: Origins::Any,
        connection,
    }
}

/// The request handler of one port, which routes each request to gRPC or to an HTTP endpoint. Pass it to
/// [`super::listen::serve`].
#[derive(Clone)]
pub struct PortService<G> {
    grpc: Option<G>,
    grpc_only: bool,
    endpoints: Arc<Endpoints>,
    v2: Option<Router>,
    console: Option<Router>,
    origins: Origins,
    connection: Connection,
}

impl<G> PortService<G> {
    /// Adds the routes of the v2 API, if it is enabled.
    #[cfg(not(fuzzing))]
    pub(crate) fn with_v2(self, v2: Option<Router>) -> Self {
        Self { v2, ..self }
    }

    /// Adds the routes of `/console`, and sets the origins that may use the other routes.
    #[cfg(not(fuzzing))]
    pub(crate) fn with_console(self, console: Router, origins: Origins) -> Self {
        Self { console: Some(console), origins, ..self }
    }
}

impl<G: PerConnection> PerConnection for PortService<G> {
    fn over(&self, connection: &Connection) -> Self {
        let grpc = self.grpc.as_ref().map(|grpc| grpc.over(connection));
        let endpoints = Arc::clone(&self.endpoints);
        Self {
            grpc,
            grpc_only: self.grpc_only,
            endpoints,
            v2: self.v2.clone(),
            console: self.console.clone(),
            origins: self.origins,
            connection: connection.clone(),
        }
    }
}

type PortResult<B> = Result<Response<Counted<Either<B, Body>>>, Infallible>;

impl<G, B> Service<Request<Incoming>> for PortService<G>
where
    G: Service<Request<Counted<Either<Incoming, Body>>>, Response = Response<B>, Error = Infallible>,
    G::Future: Send + 'static,
    B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Counted<Either<B, Body>>>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = PortResult<B>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.route(request.map(Either::Left)).map(Ok).boxed()
    }
}

impl<G, B> Respond for PortService<G>
where
    G: Service<Request<Counted<Received>>, Response = Response<B>, Error = Infallible> + Send + 'static,
    G::Future: Send + 'static,
    B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Body = Counted<Either<B, Body>>;

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, Response<Self::Body>> {
        self.route(request)
    }
}

impl<G> PortService<G> {
    fn route<B>(
        &mut self,
        mut request: Request<Received>,
    ) -> BoxFuture<'static, Response<Counted<Either<B, Body>>>>
    where
        G: Service<
                Request<Counted<Received>>,
                Response = Response<B>,
                Error = Infallible,
                Future: Send + 'static,
            >,
        B: Send + 'static,
    {
        match &mut self.grpc {
            Some(grpc) if is_grpc(&request) => {
                if let Some(refusal) = self.endpoints.access.check_origin(&request, self.origins) {
                    return std::future::ready(uncounted(refusal)).boxed();
                }
                let call = self.endpoints.metrics.grpc.begin(request.uri().path(), request.headers());
                let counted_request = request.map(|body| match &call {
                    Some(call) => call.request(body),
                    None => Counted::plain(body),
                });
                let counted_response =
                    grpc.call(counted_request).map(|Ok(response): Result<Response<B>, Infallible>| {
                        let (head, body) = response.into_parts();
                        let body = match call {
                            Some(call) => call.response(&head.headers, Either::Left(body)),
                            None => Counted::plain(Either::Left(body)),
                        };
                        Response::from_parts(head, body)
                    });
                counted_response.boxed()
            }
            _ if self.grpc_only => {
                let text = "this port serves gRPC only; HTTP is served at --listen-client-http-urls";
                let refusal = go_error(StatusCode::UNSUPPORTED_MEDIA_TYPE, text);
                std::future::ready(uncounted(refusal)).boxed()
            }
            _ => {
                let endpoints = Arc::clone(&self.endpoints);
                let v2 = self.v2.clone();
                let origins = self.origins;
                let is_console = request.uri().path().split('/').nth(1) == Some("console");
                let console = if is_console { self.console.clone() } else { None };
                // The JSON gateway and the v2 API read the connection from the request's extensions.
                request.extensions_mut().insert(self.connection.clone());
                Box::pin(async move {
                    let response = endpoints.respond(request.map(Body::new), v2, console, origins).await;
                    uncounted(response)
                })
            }
        }
    }
}

/// Converts an HTTP endpoint's response to the port's response type, without counting it in the gRPC metrics.
pub(super) fn uncounted<B>(response: Response<Body>) -> Response<Counted<Either<B, Body>>> {
    response.map(|body| Counted::plain(Either::Right(body)))
}

/// Returns whether `request` is a gRPC request: HTTP/2 with gRPC's content type. Such requests skip the host whitelist,
/// which is safe because a web page can send that content type, but not over HTTP/2 without TLS.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

const JSON: &str = "application/json";

/// Returns whether the query of a `/health` request has `serializable=true`, which selects a check that needs no
/// leader. As in etcd, only the first value of a repeated parameter counts.
pub(super) fn requests_serializable(query: Option<&str>) -> bool {
    query_values(query, "serializable").first().is_some_and(|value| value == "true")
}

/// Builds the response of `/health`. `reason` is why the member is unhealthy, or `None` if it is healthy.
pub(super) fn health_response(reason: Option<String>) -> Response<Body> {
    match reason {
        None => response_with(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#),
        Some(reason) => {
            let body = format!("{{\"health\":\"false\",\"reason\":{}}}", json!(reason));
            go_error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// An individual health check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }
}

impl Endpoints {
    async fn respond(
        &self,
        request: Request<Body>,
        v2: Option<Router>,
        console: Option<Router>,
        origins: Origins,
    ) -> Response<Body> {
        if let Some(mut console) = console {
            if let Some(refusal) = self.access.check_host(&request) {
                return refusal;
            }
            let Ok(response) = console.call(request).await;
            return response;
        }
        if self.metrics_only {
            return self.serve_endpoint(request, None).await;
        }
        self.access.guard(request, origins, |request| self.serve_endpoint(request, v2)).await
    }

    async fn serve_endpoint(&self, request: Request<Body>, v2: Option<Router>) -> Response<Body> {
        let path = request.uri().path();
        if let Some(clean) = redirect::cleaned(path) {
            return redirect::to(&clean, &request);
        }
        match path {
            "/metrics" => return self.render_metrics(request.headers()),
            "/health" if request.method() == Method::GET => {
                return self.serve_health(request.uri().query()).await;
            }
            "/version" if !self.metrics_only && request.method() == Method::GET => {
                return response_with(StatusCode::OK, JSON, self.service.versions().to_json());
            }
            "/health" => return not_allowed("GET"),
            "/version" if !self.metrics_only => return not_allowed("GET"),
            "/debug/vars" if !self.metrics_only => {
                return response_with(
                    StatusCode::OK,
                    "application/json; charset=utf-8",
                    self.debug_vars().await,
                );
            }
            _ => {}
        }

        if let Some(name) = path.strip_prefix(profiles::PATH)
            && self.profiles
            && !self.metrics_only
        {
            return profiles::serve(name, request.uri().query()).await;
        }
        if path == "/config/local/log" && !self.metrics_only {
            return self.change_level(request).await;
        }

        for (kind, checks) in [("livez", LIVEZ), ("readyz", READYZ)] {
            let Some(rest) = path.strip_prefix('/').and_then(|path| path.strip_prefix(kind)) else {
                continue;
            };
            let checks = match rest.strip_prefix('/') {
                None if rest.is_empty() => checks.to_vec(),
                Some(name) => checks.iter().copied().filter(|check| check.name() == name).collect(),
                None => continue,
            };
            if checks.is_empty() {
                return not_found();
            }
            if request.method() != Method::GET {
                return not_allowed("GET");
            }
            return self.run_checks(kind, checks, request.uri().query()).await;
        }

        let routes = if path.starts_with("/v2/") {
            v2
        } else if path.starts_with("/v3") && !self.metrics_only {
            self.gateway.clone()
        } else {
            None
        };
        let Some(mut routes) = routes else { return not_found() };
        let Ok(response) = routes.call(request).await;
        response
    }

    fn render_metrics(&self, headers: &HeaderMap) -> Response<Body> {
        let page = self.metrics.render();
        let takes_gzip = headers.get_all(header::ACCEPT_ENCODING).iter().any(|names| {
            names.to_str().is_ok_and(|names| names.split(',').any(|name| name.trim().starts_with("gzip")))
        });
        if !takes_gzip {
            return response_with(StatusCode::OK, metrics::CONTENT_TYPE, page);
        }
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&page).expect("memory takes all that is written");
        let compressed = gzip.finish().expect("memory takes all that is written");
        let mut response = response_with(StatusCode::OK, metrics::CONTENT_TYPE, compressed);
        response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        response
    }

    /// Handles `PUT /config/local/log`: sets the log level from a body such as `{"Level":"DEBUG"}`, as etcd 3.4 does.
    /// With auth enabled, only root may do so.
    async fn change_level(&self, request: Request<Body>) -> Response<Body> {
        const BODY_BYTES_MAX: usize = 1024;
        let Some(set_level) = &self.set_level else { return not_found() };
        if request.method() != Method::PUT {
            return not_allowed("PUT");
        }
        let authorization =
            request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = authorization.unwrap_or_default().trim_start_matches("Bearer ").to_owned();
        if !self.service.is_root(&token).await {
            let text =
                "authorization is on: send a token of a user with the role root in the header Authorization";
            return go_error(StatusCode::FORBIDDEN, text);
        }

        let body = axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX).await.unwrap_or_default();
        let fields: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let level = fields.get("Level").and_then(serde_json::Value::as_str).unwrap_or_default();
        if !set_level(level) {
            let text = "the body has to be {\"Level\":\"DEBUG\"}, or INFO, WARN or ERROR";
            return go_error(StatusCode::BAD_REQUEST, text);
        }
        tracing::warn!(level, "the level of this log was changed by a client");
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        response
    }

    /// Handles `/health`. The member is healthy if no alarm is active, a leader is known, and a test read succeeds; the
    /// checks run in that order.
    async fn serve_health(&self, query: Option<&str>) -> Response<Body> {
        let excluded = query_values(query, "exclude");
        let reason = self.unhealthy_reason(&excluded, requests_serializable(query)).await;
        match reason {
            None => self.metrics.server.health_success.inc(),
            Some(_) => self.metrics.server.health_failures.inc(),
        }
        health_response(reason)
    }

    async fn unhealthy_reason(&self, excluded: &[String], serializable: bool) -> Option<String> {
        for alarm in self.service.alarms() {
            let name = match alarm.kind {
                AlarmKind::None => continue,
                AlarmKind::NoSpace => "NOSPACE",
                AlarmKind::Corrupt => "CORRUPT",
            };
            if !excluded.iter().any(|excluded| excluded == name) {
                return Some(format!("ALARM {name}"));
            }
        }
        // As in later versions of etcd 3.5, a serializable read needs no leader.
        if !serializable && !self.service.has_leader() {
            return Some("RAFT NO LEADER".into());
        }
        let read = self.service.probe_read(!serializable).await;
        read.err().map(|error| format!("RANGE ERROR:{error}"))
    }

    async fn run_checks(&self, kind: &str, checks: Vec<Check>, query: Option<&str>) -> Response<Body> {
        let excluded = query_values(query, "exclude");
        let verbose = !query_values(query, "verbose").is_empty();
        let mut lines = String::new();
        let mut all_passed = true;
        for check in checks {
            let name = check.name();
            if excluded.iter().any(|excluded| excluded == name) {
                continue;
            }
            let result = self.check(check).await;
            let status = if result.is_ok() { "success" } else { "error" };
            self.metrics.server.healthchecks.with_label_values(&[kind, name, status]).inc();
            self.metrics.server.healthcheck.with_label_values(&[kind, name]).set(result.is_ok().into());
            match result {
                Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
                Err(error) => {
                    all_passed = false;
                    lines.push_str(&format!("[-]{name} failed: {error}\n"));
                }
            }
        }

        if !all_passed {
            return go_error(StatusCode::SERVICE_UNAVAILABLE, &lines);
        }
        if !verbose {
            lines.clear();
        }
        lines.push_str("ok\n");
        response_with(StatusCode::OK, TEXT, lines)
    }

    async fn check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption => {
                let corrupt = self.service.alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
                if corrupt { Err("alarm activated: CORRUPT".into()) } else { Ok(()) }
            }
            Check::SerializableRead => self.service.probe_read(false).await,
            Check::LinearizableRead if let Some(peer) = self.service.relay_target() => Err(format!(
                "this member lags or is cut off from the leader, and relays requests to member {peer}"
            )),
            Check::LinearizableRead => self.service.probe_read(true).await,
            Check::NonLearner if self.service.is_learner() => Err("not supported for learner".into()),
            Check::NonLearner => Ok(()),
        }
    }

    /// Returns the body of `/debug/vars`: the JSON of Go's expvar page, limited to the values that a Rust process has.
    async fn debug_vars(&self) -> String {
        let vars = self.service.raft_vars().await;
        let progress: serde_json::Map<_, _> = vars
            .progress
            .iter()
            .map(|(id, matched, next, state)| {
                (id.to_string(), json!({"match": matched.0, "next": next.0, "state": state}))
            })
            .collect();
        let status = json!({
            "id": vars.id.to_string(), "term": vars.term.0, "vote": vars.vote.to_string(),
            "commit": vars.commit.0, "lead": vars.lead.to_string(), "raftState": vars.state,
            "applied": vars.applied.0, "progress": progress, "leadtransferee": vars.transferee.to_string(),
        });
        let limit = metrics::file_descriptor_limit();
        format!(
            "{{\n\"cmdline\": {},\n\"file_descriptor_limit\": {limit},\n\"memstats\": {{}},\n\"raft.status\": {status}\n}}\n",
            json!(profiles::command_line())
        )
    }
}
