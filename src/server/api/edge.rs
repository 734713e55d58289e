//! Passes each request to its service by the path, and gives tonic's own errors the text of etcd's.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::Instant;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Body as HttpBody, Service, StdError, http},
};
use tonic_health::pb::health_server::HealthServer;
use tracing::Level;

use super::{
    Api, Connection, MemberApi, PerConnection,
    admit::{HasLeader, wants_leader},
    detour::{self, Answering, Relay, Relayed},
    direct::{self, ACCEPTED},
    error,
    health::{self, Serving},
    meter::{Counting, Intake, Metered, Taken},
    observe::{
        accounts::{Account, Accounts, Slow, Tab},
        request_log::{log_stats, split},
        request_summary,
        spans::{self, Spans},
    },
    relayed_renewals,
    upload::{Reserved, Upload},
};
use crate::wire::{
    etcdserverpb::{
        auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
        lease_server::LeaseServer, maintenance_server::MaintenanceServer, watch_server::WatchServer,
    },
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};

/// All services of a member, as one HTTP/2 service for any listener. A request message over
/// [`crate::server::settings::Limits::message_bytes_max`] is refused. Answers have no limit.
#[derive(Clone, Debug)]
pub struct Grpc<M> {
    api: Arc<Api<M>>,
    spans: Option<Arc<Spans>>,
    own: Option<Arc<dyn OwnServices>>,
    relay: Option<Arc<dyn Relay>>,
    account: Arc<Account>,
}

/// The services of the package `kontikipb`, which need more of a member than [`MemberApi`] has.
pub(crate) trait OwnServices: std::fmt::Debug + Send + Sync {
    /// Serves a request that has its [`Connection`] among its extensions. None if `service` is unknown.
    fn serve(self: Arc<Self>, service: &str, request: http::Request<Body>) -> Option<Answering>;
}

impl<M: MemberApi> Grpc<M> {
    /// The services of `member`.
    pub fn new(member: M) -> Self {
        Self::with_spans(member, None)
    }

    /// The same, with traces of requests.
    pub fn with_spans(member: M, spans: Option<Arc<Spans>>) -> Self {
        let account = Account::new(Arc::new(Accounts::new()), None);
        Self {
            api: Arc::new(Api { has_edge: true, ..Api::new(member) }),
            spans,
            own: None,
            relay: None,
            account,
        }
    }

    /// What the clients of these services have asked for.
    pub(crate) fn accounts(&self) -> Arc<Accounts> {
        self.account.accounts()
    }

    /// Adds Kontiki's own services.
    #[cfg(not(fuzzing))]
    pub(crate) fn with_own(self, own: Arc<dyn OwnServices>) -> Self {
        Self { own: Some(own), ..self }
    }

    /// Relays calls while the member is sick.
    #[cfg(not(fuzzing))]
    pub(crate) fn with_relay(self, relay: Arc<dyn Relay>) -> Self {
        Self { relay: Some(relay), ..self }
    }

    /// The memory for requests and answers, which other APIs of the member share.
    pub(crate) fn budget(&self) -> Arc<super::Budget> {
        Arc::clone(&self.api.budget)
    }

    /// Ends when no call waits for a lock or an election, and those whose clients have left have given up their places.
    #[cfg(not(fuzzing))]
    pub(crate) fn claims_ended(&self) -> impl Future<Output = ()> + Send + use<M> {
        let claims = self.api.claims.clone();
        async move { claims.closed().await }
    }

    /// Wraps the services in a router, for callers that need one. Each request counts as a connection of its own.
    #[deprecated = "serve it with `ports::listen::serve`, which tells connections apart"]
    pub fn into_router(self) -> axum::Router {
        axum::Router::new()
            .fallback(async move |request| self.over(&Connection::default()).call(request).await)
    }
}

impl PerConnection for axum::Router {
    fn over(&self, _: &Connection) -> Self {
        self.clone()
    }
}

impl<M: MemberApi> PerConnection for Grpc<M> {
    fn over(&self, connection: &Connection) -> Self {
        // A request that waits for memory fills its stream's window.
        connection.prefer_window((self.api.budget.bytes_max / 1024).clamp(64 << 10, 1 << 30) as u32);
        let account = Account::new(self.accounts(), connection.remote());
        Self {
            api: Arc::new(self.api.over(connection)),
            spans: self.spans.clone(),
            own: self.own.clone(),
            relay: self.relay.clone(),
            account,
        }
    }
}

impl<M, B> Service<http::Request<B>> for Grpc<M>
where
    M: MemberApi,
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<B>) -> Answer {
        let uri = request.uri().clone();
        let (service, method) = split(uri.path());
        let intake = match (service, method) {
            ("v3lockpb.Lock" | "v3electionpb.Election", _) => Intake::AtOnce,
            (_, "Watch" | "LeaseKeepAlive") => Intake::Messages,
            (_, _) => Intake::InTurn,
        };
        let Api { member, budget, connection, .. } = &*self.api;
        let message_bytes_max = member.limits().message_bytes_max();
        let taken = Taken::new(connection.clone());
        let started = Instant::now();
        let traced = self.spans.as_ref().and_then(|spans| spans.begin(&uri, request.headers())).map(Box::new);
        let tab =
            Some(self.account.open(request.headers(), started, traced.as_ref().map(|traced| traced.trace())));
        // As in etcd, only a client whose request is compressed gets a compressed answer.
        if !direct::is_compressed(request.headers()) {
            request.headers_mut().remove(&ACCEPTED);
        }
        let route = direct::route(&request);
        // The direct routes count the real size of a compressed message themselves.
        let counting = Counting { message_bytes_max, unzips: route.is_none() };
        let upload = request
            .extensions()
            .get::<Reserved>()
            .is_none()
            .then(|| Upload::new(budget.clone(), connection.clone()));
        let request = request.map(|body| Metered::new(body, taken.clone(), intake, upload, counting));
        let inner = self.dispatch(route, (service, method), request, &taken);
        // Others wait for an event, or go on for as long as the client likes. Kontiki's own services wait for members that
        // hang, and would push the requests that an operator looks for out of the list.
        let one_answer = intake == Intake::InTurn && !service.starts_with(OWN);
        let expected = if one_answer { member.limits().slow_request } else { Duration::MAX };
        Answer {
            inner,
            relay: self.relay.clone(),
            taken,
            tab,
            traced,
            uri,
            message_bytes_max,
            started,
            expected,
        }
    }
}

impl<M: MemberApi> Grpc<M> {
    /// Serves a request here, or has the relay take it.
    fn dispatch<B: direct::Incoming>(
        &self,
        route: Option<direct::Route<M, B>>,
        (service, method): (&str, &str),
        mut request: http::Request<Metered<B>>,
        taken: &Arc<Taken>,
    ) -> Answering {
        let Some(relay) = &self.relay else { return self.serve_here(route, service, request) };
        let Api { member, connection, .. } = &*self.api;
        let has_leader = || member.leader().borrow().is_some();
        let is_relayed = |request: &http::Request<_>| request.extensions().get::<Relayed>().is_some();
        let stand_in = relay.stand_in(service).filter(|_| !is_relayed(&request));
        // A relayed stream depends on two members for good, so it stays here if it can.
        let stays = || match method {
            "LeaseKeepAlive" => true,
            "Watch" | "Observe" => has_leader() && relay.is_serving(),
            _ => !detour::is_about_cluster(service),
        };
        match stand_in {
            Some(stand_in) if !stays() => return stand_in.forward(connection, request.map(Body::new)),
            Some(stand_in) if (service, method) == ("etcdserverpb.Maintenance", "Status") => {
                let api = Arc::clone(&self.api);
                return detour::vouch(stand_in, member.auth_revision(), request, |request| {
                    by_tonic(api, request)
                });
            }
            Some(_) | None => {}
        }
        let mut election = None;
        if wants_leader(request.headers()) {
            if has_leader() || stand_in.is_some() && method == "LeaseKeepAlive" {
                request.extensions_mut().insert(HasLeader);
            } else {
                election = Some(relay.election());
            }
        }
        let serve = |request| match (self.serve_here(route, service, request), election) {
            (answer, Some(election)) => election.then(|()| answer).boxed(),
            (answer, None) => answer,
        };
        match method {
            "Lock" | "Campaign" => {
                return detour::wait_at_both(relay.conditions(), taken.clone(), request, serve);
            }
            "Watch" => drop(request.extensions_mut().insert(relay.conditions())),
            "LeaseKeepAlive" if !is_relayed(&request) => {
                relayed_renewals::attach(relay.conditions(), &mut request)
            }
            _ => {}
        }
        serve(request)
    }

    fn serve_here<B: direct::Incoming>(
        &self,
        route: Option<direct::Route<M, B>>,
        service: &str,
        mut request: http::Request<Metered<B>>,
    ) -> Answering {
        let api = Arc::clone(&self.api);
        // The handlers of keys have it in their charges, and are spared the allocation.
        if service != "etcdserverpb.KV" {
            request.extensions_mut().insert(api.connection.clone());
        }
        match route {
            Some(route) => route(api, request),
            _ if let Some(own) = self.own.as_ref().filter(|_| service.starts_with(OWN)) => {
                Arc::clone(own).serve(service, request.map(Body::new)).unwrap_or_else(|| unknown(service))
            }
            _ if service == "grpc.health.v1.Health" => {
                by_health(Serving { member: api.member.clone(), relay: self.relay.clone() }, request)
            }
            _ => by_tonic(api, request),
        }
    }
}

const OWN: &str = "kontikipb.";

/// Has a generated service serve a request. Those services have these methods, and no trait for them.
macro_rules! serve {
    ($service:ident, $handler:expr, $request:expr, $message_bytes_max:expr) => {
        $service::from_arc($handler)
            .max_decoding_message_size($message_bytes_max)
            .accept_compressed(tonic::codegen::CompressionEncoding::Gzip)
            .send_compressed(tonic::codegen::CompressionEncoding::Gzip)
            .call($request)
    };
}
pub(crate) use serve;

/// Has the generated service for the request's path serve it. To make one costs no more than to clone one.
fn by_tonic<M, B>(api: Arc<Api<M>>, request: http::Request<Metered<B>>) -> Answering
where
    M: MemberApi,
    B: HttpBody<Data = Bytes, Error: Into<StdError> + Send + 'static> + Send + Unpin + 'static,
{
    let message_bytes_max = api.member.limits().message_bytes_max();
    match split(request.uri().path()) {
        ("etcdserverpb.KV", _) => serve!(KvServer, api, request, message_bytes_max),
        ("etcdserverpb.Watch", _) => serve!(WatchServer, api, request, message_bytes_max),
        ("etcdserverpb.Lease", _) => serve!(LeaseServer, api, request, message_bytes_max),
        ("etcdserverpb.Cluster", _) => serve!(ClusterServer, api, request, message_bytes_max),
        ("etcdserverpb.Maintenance", _) => serve!(MaintenanceServer, api, request, message_bytes_max),
        ("etcdserverpb.Auth", _) => serve!(AuthServer, api, request, message_bytes_max),
        ("v3lockpb.Lock", _) => serve!(LockServer, api, request, message_bytes_max),
        ("v3electionpb.Election", _) => serve!(ElectionServer, api, request, message_bytes_max),
        (service, _) => unknown(service),
    }
}

fn by_health<M: MemberApi>(
    health: Serving<M>,
    request: http::Request<Metered<impl direct::Incoming>>,
) -> Answering {
    let message_bytes_max = health.member.limits().message_bytes_max();
    match split(request.uri().path()) {
        (_, "List") => health::list(request, health.status(), message_bytes_max),
        _ => serve!(HealthServer, Arc::new(health), request, message_bytes_max),
    }
}

fn unknown(service: &str) -> Answering {
    let status = Status::unimplemented(format!("unknown service {service}"));
    Box::pin(std::future::ready(Ok(status.into_http())))
}

/// A handler's answer, or tonic's own error with etcd's text.
pub struct Answer {
    inner: Answering,
    /// None once the call has been repeated.
    relay: Option<Arc<dyn Relay>>,
    /// Holds the request's memory and place until it has been answered.
    taken: Arc<Taken>,
    /// None once the request is in the accounts.
    tab: Option<Tab>,
    traced: Option<Box<spans::Request>>,
    uri: http::Uri,
    message_bytes_max: usize,
    started: Instant,
    /// If it takes longer, the log says so.
    expected: Duration,
}

impl Future for Answer {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { inner, tab, .. } = &mut *self;
        let tab = tab.as_mut().expect("a response is polled after it was ready");
        let Ok(mut response) = ready!(tab.collect(|| inner.as_mut().poll(cx)));
        // A status among the headers means that there is no message: a handler or tonic refused the request.
        let status = Status::from_header_map(response.headers());
        if status.as_ref().is_some_and(|status| status.code() == Code::Unavailable)
            && let Some(relay) = self.relay.take()
            && let Some(relayed) = detour::repeat(&*relay, &self.uri, self.taken.connection(), &response)
        {
            self.inner = relayed;
            return self.poll(cx);
        }
        if let Some(traced) = self.traced.take() {
            response = traced.end_with(response);
        }
        let ended = Instant::now();
        let took = ended - self.started;
        if took > self.expected || tracing::enabled!(Level::DEBUG) {
            log_stats(self.uri.path(), &self.taken, took, self.expected, &response);
        }
        let uncounted = self.settle(ended, status.as_ref().map_or(Code::Ok, Status::code));
        if let Some(status) = status {
            let reworded = if status.code() == Code::Unimplemented && status.message().is_empty() {
                let (service, method) = split(self.uri.path());
                Some((Code::Unimplemented, format!("unknown method {method} for service {service}")))
            } else {
                error::reworded(status.code(), status.message(), self.message_bytes_max)
            };
            if let Some((code, text)) = reworded {
                response = Status::new(code, text).into_http();
            }
        }
        Poll::Ready(Ok(match uncounted {
            Some(tab) => response.map(|body| tab.count(body)),
            None => response,
        }))
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if self.tab.is_some() {
            self.settle(Instant::now(), Code::Cancelled);
        }
    }
}

impl Answer {
    /// Puts the request into the accounts. Returns its tab if the bytes of the response are not known yet.
    fn settle(&mut self, ended: Instant, code: Code) -> Option<Tab> {
        let mut tab = self.tab.take()?;
        if ended - self.started > self.expected {
            let (service, method) = split(self.uri.path());
            let summary = request_summary::content(service, method, self.taken.first()).unwrap_or_default();
            tab.was_slow(Slow::new(method, &summary, code), ended);
        }
        tab.answered(ended, code)
    }
}
