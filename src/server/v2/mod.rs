//! Serves etcd's v2 HTTP API (`--enable-v2`): keys, members, statistics, and the v2 API's own users and roles.
//!
//! ```text
//!   request ─▶ Route ─▶ method allowed? ─▶ root, if the route needs it ─▶ handler ─▶ V2Api or the member
//! ```
//!
//! Statuses, headers and bodies match etcd 3.5. The handlers are stateless: keys, users and roles live in the store
//! behind [`V2Api`]. As in etcd, the handlers check permissions themselves, against the state that this member has
//! applied.

mod auth;
mod call;
mod failure;
mod form;
mod json;
mod keys;
mod members;
mod memory;
mod route;
mod stats;

use std::sync::Arc;

use axum::{Router, body::Body};
use hyper::{Request, Response, StatusCode, header::HeaderValue};
use tokio::sync::watch;

use super::{
    api::{Budget, LocalMember as _, LogLimit, V2Api},
    member::Handle,
    metrics::{Metrics, V2Metrics},
    net::responses::{TEXT, not_allowed, not_found, response_with},
    peer::Traffic,
};
use crate::{runtime::Runtime, v2::Timestamp};
pub(crate) use auth::anybody_may_write;
use call::Call;
use failure::{Failure, Outcome};
use route::Route;

/// The query parameter that, when `true`, makes a v2 directory listing include hidden keys (those whose names begin
/// with `_`). It is a Kontiki extension that `ctl copy-v2` needs.
pub(crate) const HIDDEN_FIELD: &str = "hidden";
/// The response header that confirms that a v2 listing includes hidden keys. Clients need it because etcd ignores
/// `HIDDEN_FIELD`, and so does Kontiki for a user who is not root.
pub(crate) const HIDDEN_HEADER: &str = "x-kontiki-hidden-keys";

/// The parts of the server that the v2 API's handlers depend on.
pub(crate) struct Host<R: Runtime> {
    pub store: Arc<dyn V2Api>,
    pub member: Handle<R>,
    /// The member's name.
    pub name: String,
    /// The memory budget for requests and responses, which the v2 API shares with the v3 API.
    pub budget: Arc<Budget>,
    pub traffic: Arc<Traffic>,
    /// Becomes `true` when the server is stopping, which ends all open v2 watches.
    pub stopping: watch::Receiver<bool>,
}

struct Api<R: Runtime> {
    host: Host<R>,
    metrics: V2Metrics,
    /// Held while a directory listing is encoded. A listing must be built in full before its size is known, so the lock
    /// bounds memory by allowing only one at a time.
    listing: tokio::sync::Mutex<()>,
    started: Timestamp,
    /// The time at which this member last saw the leader change, for `/v2/stats/self`.
    leader_since: watch::Receiver<Timestamp>,
    failed_logins: Arc<LogLimit>,
    failures: Arc<LogLimit>,
}

/// Returns the router for all paths under `/v2/`, and registers the v2 API's metrics in `metrics`.
pub(crate) fn router<R: Runtime>(host: Host<R>, metrics: &Metrics) -> Router {
    let api = Arc::new(Api {
        metrics: stats::register(&host.store, metrics),
        started: host.store.now(),
        leader_since: stats::follow_leader(&host),
        failed_logins: LogLimit::new("failed v2 logins"),
        failures: LogLimit::new("failed v2 requests"),
        listing: Default::default(),
        host,
    });
    Router::new().fallback(move |request| Arc::clone(&api).serve(request))
}

impl<R: Runtime> Api<R> {
    async fn serve(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let Ok(path) = form::unescape(head.uri.path().as_bytes()) else {
            return response_with(StatusCode::BAD_REQUEST, TEXT, "400 Bad Request");
        };
        let Some(route) = Route::of(&path) else { return not_found() };
        let call = Call::new(head, &self.host.budget);
        tracing::debug!(
            method = %call.head.method, "request-uri" = %call.head.uri, "remote-addr" = call.remote(),
            "handling HTTP request"
        );

        if let Some(allowed) = route.methods()
            && !allowed.split(',').any(|method| method == call.head.method.as_str())
        {
            return not_allowed(allowed);
        }
        if route.needs_root(&call.head.method)
            && let Err(failure) = self.require_root(&call).await
        {
            return self.failure_response(&call, &route, failure);
        }

        let mut response = match self.handle(&call, &route, body).await {
            Ok(response) => response,
            Err(failure) => {
                let response = self.failure_response(&call, &route, failure);
                self.meter_failure(&call, response).await
            }
        };
        if route.sends_cluster_id() {
            let cluster = self.host.member.header().cluster.to_string();
            let cluster = HeaderValue::try_from(cluster).expect("a cluster id is hexadecimal");
            response.headers_mut().insert("x-etcd-cluster-id", cluster);
        }
        response
    }

    async fn handle(&self, call: &Call, route: &Route, body: Body) -> Outcome {
        match route {
            Route::Keys(key) => self.keys(call, key, body).await,
            Route::Members(id) => self.members(call, id, body).await,
            Route::Machines => Ok(self.machines()),
            Route::SelfStats => Ok(self.self_stats()),
            Route::LeaderStats => self.leader_stats(),
            Route::StoreStats => Ok(self.store_stats()),
            Route::AuthEnable => self.enable(call).await,
            Route::Users => self.users().await,
            Route::User(name) => self.user(call, name, body).await,
            Route::Roles => self.roles().await,
            Route::Role(name) => self.role(call, name, body).await,
            Route::InvalidAuthPath => Err(Failure::bad_request("Invalid path")),
        }
    }

    /// Converts `failure` into the HTTP error response for `route`. Internal errors are also logged, because most
    /// routes do not reveal their cause to the client.
    fn failure_response(&self, call: &Call, route: &Route, failure: Failure) -> Response<Body> {
        if let Failure::Internal(cause) = &failure
            && self.failures.admit(&self.host.member, call.ip())
        {
            tracing::warn!(
                "remote-addr" = call.remote(),
                "internal-server-error" = cause,
                "v2 response error"
            );
        }
        failure.into_response(matches!(route, Route::Keys(_)))
    }
}
