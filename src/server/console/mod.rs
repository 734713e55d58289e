//! Serves the web console at `/console` (`--enable-console`): a static bundle for the browser, and an API that builds
//! on the JSON gateway. The source of the bundle is in `console/` at the root of the repository.
//!
//! ```text
//!   request ─ own host? ─┬─ /console/api/… ─ from the console's page? ─▶ the JSON gateway's methods
//!                        └─ /console/…     ─▶ a file of the bundle
//! ```
//!
//! Invariants:
//! - the console has no permissions of its own: a call has those of its token, or of its connection's certificate;
//! - no other site can make a call, read a response or frame the page, whatever `--cors` allows.

mod files;
mod guard;

use std::sync::Arc;

use axum::{Router, body::Body};
use hyper::{
    Request, Response, StatusCode,
    header::{self, HeaderValue},
};
use tower::Service as _;

use super::{
    api::GrpcRouter,
    gateway,
    metrics::Metrics,
    net::responses::{TEXT, go_error, response_with},
    settings::{Config, Extensions},
    startup::Startup,
};
use guard::Hosts;

const FILES: &str = "/console/";
const API: &str = "/console/api/";

const STARTING: &str = "this member is starting: it is catching up, or it is new and waits for a quorum. If this lasts, start \
    the other members. If they run, repair the network to their peer URLs";

/// Returns the router for `/console` and all paths below it. If the console is disabled, every route responds with a
/// 404 that explains how to enable it.
pub(super) fn router(
    config: &Config,
    extensions: &Extensions,
    grpc: &GrpcRouter,
    metrics: Arc<Metrics>,
    startup: Startup,
) -> Router {
    if !extensions.enable_console {
        let text = "the console is off: start this member with --enable-console. If it has a --config-file, put \
            enable-console: true there";
        return Router::new().fallback(move || std::future::ready(go_error(StatusCode::NOT_FOUND, text)));
    }
    let hosts = Arc::new(Hosts::of(config));
    let api = gateway::router_with_certificates(API, grpc.clone(), metrics);
    Router::new().fallback(async move |request| {
        let response = respond(&hosts, &startup, api, request).await;
        guard::add_security_headers(response)
    })
}

/// Returns the URLs at which a browser can open this member's console.
pub(super) fn addresses(config: &Config) -> impl Iterator<Item = String> {
    let urls = if config.listen_client_http.is_empty() {
        &config.advertise_client
    } else {
        &config.listen_client_http
    };
    urls.iter().filter(|url| !url.scheme().is_unix()).map(|url| format!("{url}{FILES}"))
}

async fn respond(
    hosts: &Hosts,
    startup: &Startup,
    mut api: Router,
    mut request: Request<Body>,
) -> Response<Body> {
    if let Err(text) = hosts.check(&request) {
        return go_error(StatusCode::MISDIRECTED_REQUEST, &text);
    }
    let path = request.uri().path();
    if !path.starts_with(API) {
        return match path.strip_prefix(FILES) {
            Some(name) => files::serve(name, &request),
            None => redirect_to_page(),
        };
    }
    if let Err(text) = guard::check_caller(&request) {
        return go_error(StatusCode::FORBIDDEN, text);
    }
    if !startup.admits_operators() {
        let status = serde_json::json!({ "code": tonic::Code::Unavailable as i32, "message": STARTING });
        return response_with(StatusCode::SERVICE_UNAVAILABLE, "application/json", status.to_string());
    }

    // Credentials with a scheme, such as `Basic`, are meant for a reverse proxy. The page sends its token as
    // `Grpc-Metadata-Token`.
    if request.headers().get(header::AUTHORIZATION).is_some_and(|value| value.as_bytes().contains(&b' ')) {
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    // A fixed user agent identifies the console's own requests in the load statistics.
    request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("kontiki-console"));
    let Ok(response) = api.call(request).await;
    response
}

/// Redirects `/console` to `/console/`. The location is relative, like all of the console's URLs, so a reverse proxy
/// may serve the console under a path prefix.
fn redirect_to_page() -> Response<Body> {
    let mut response = response_with(StatusCode::TEMPORARY_REDIRECT, TEXT, "");
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("console/"));
    response
}
