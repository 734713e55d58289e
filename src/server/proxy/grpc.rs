//! The client-facing port of `grpc-proxy`. It assembles the proxy's services, and routes each request to one of them:
//!
//! | request | handled by |
//! |---|---|
//! | KV | `kv`, with the cache |
//! | watches | `watch`, where clients share upstream watches |
//! | leases | `lease`, where renewals share a stream |
//! | locks and elections, in a namespace | `concurrency` |
//! | `MemberList` | `register`, which lists the proxies in place of the members |
//! | all other RPCs of etcd's API | the cluster, unchanged |
//! | `/health`, `/metrics`, `/proxy/…` | `pages` |

use std::{
    convert::Infallible,
    future::Future,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use futures_util::future::BoxFuture;
use http_body_util::Either;
use hyper::{Request, Response, body::Incoming};
use tonic::{
    Status,
    body::Body as GrpcBody,
    server::{Grpc, UnaryService},
};
use tower::Service;

use super::{
    concurrency::ConcurrencyProxy, kv::KvProxy, lease::LeaseProxy, pages::Pages, payloads::Logged,
    production, register::Register, remote::Remote, services::Services, upstream::Upstream,
    watch::WatchProxy,
};
use crate::{
    server::{
        api::{Connection, PerConnection},
        metrics::{Counted, ProxyPage},
        net::{
            Reach,
            http2::{Received, Respond},
            origin,
        },
        ports::http::is_grpc,
    },
    wire::{
        codec::Codec,
        etcdserverpb::{
            MemberListRequest, MemberListResponse, kv_server::KvServer, lease_server::LeaseServer,
            watch_server::WatchServer,
        },
        v3electionpb::election_server::ElectionServer,
        v3lockpb::lock_server::LockServer,
    },
};

/// The settings of a gRPC proxy.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's endpoints, and the settings for connecting to them.
    pub reach: Reach,
    /// The interval at which the proxy refreshes its endpoints from the cluster's member list. Zero disables the
    /// refresh.
    pub sync: Duration,
    /// The prefix that the proxy adds to all keys in requests and strips from responses. If empty, clients see the
    /// whole key space.
    pub namespace: String,
    /// The address that the proxy advertises to clients in `MemberList` responses. If empty, `MemberList` returns the
    /// cluster's real members.
    pub address: String,
    /// The key prefix under which proxies register their addresses in the cluster. If empty, the proxy does not
    /// register.
    pub prefix: String,
    /// The TTL, in seconds, of the lease that keeps the proxy's registration alive.
    pub ttl: i64,
    /// The maximum size of a request from a client, in bytes.
    pub request_bytes_max: usize,
    /// The maximum size of a response from the cluster, in bytes.
    pub answer_bytes_max: usize,
    /// Whether profiles are served under `/debug/pprof/` (`--enable-pprof`).
    pub profiles: bool,
}

/// The gRPC proxy settings whose flags etcd marks as experimental.
#[derive(Clone, Debug, Default)]
pub(crate) struct Experimental {
    /// Whether the revisions of serializable reads must never decrease (`--experimental-serializable-ordering`).
    pub ordering: bool,
    /// The prefix of the keys through which the proxy claims keys to serve their linearizable reads locally
    /// (`--experimental-leasing-prefix`). If empty, leasing is off.
    pub leasing_prefix: String,
    /// Whether to log every gRPC request and response (`--experimental-enable-grpc-logging`).
    pub logging: bool,
}

/// The request handler of a gRPC proxy's client port, which serves both gRPC calls and the HTTP endpoints.
#[derive(Clone)]
pub struct Proxy {
    routes: Arc<Routes>,
    /// The remote address of the client's connection, if known, for the gRPC message log.
    peer: Option<SocketAddr>,
}

struct Routes {
    kv: KvServer<KvProxy>,
    watch: WatchServer<WatchProxy>,
    lease: LeaseServer<LeaseProxy>,
    lock: LockServer<ConcurrencyProxy>,
    election: ElectionServer<ConcurrencyProxy>,
    register: Register,
    pages: Pages,
    services: Services,
    upstream: Upstream,
    logging: bool,
}

/// Binds the proxy to a connection by recording only the client's address. The proxy has no per-connection limits,
/// because the cluster's members enforce their own.
impl PerConnection for Proxy {
    fn over(&self, connection: &Connection) -> Self {
        Self { routes: Arc::clone(&self.routes), peer: connection.remote() }
    }
}

impl Proxy {
    /// Creates a proxy without experimental features, and starts connecting to the cluster in the background.
    pub fn start(options: Options) -> Self {
        Self::new(options, &Experimental::default(), false)
    }

    /// Creates a proxy with the given experimental features, and waits until they are ready. `protected` is whether
    /// clients need certificates, in which case requests from web pages of other origins are rejected.
    pub(crate) async fn start_with(options: Options, experimental: &Experimental, protected: bool) -> Self {
        let proxy = Self::new(options, experimental, protected);
        proxy.routes.services.start().await;
        proxy
    }

    fn new(options: Options, experimental: &Experimental, protected: bool) -> Self {
        let page = Arc::new(ProxyPage::default());
        let upstream = Upstream::open(options.reach, options.answer_bytes_max);
        if !options.sync.is_zero() {
            tokio::spawn(upstream.clone().follow_members(options.sync));
        }

        let runtime = production::runtime(upstream.clone(), page.proxy.clone());
        let services =
            Services::new(runtime, &options.namespace, experimental.ordering, &experimental.leasing_prefix);
        let Services { kv, watch, lease } = services.clone();
        let remote = kv.remote.clone();
        let concurrency =
            ConcurrencyProxy { upstream: upstream.clone(), namespace: remote.namespace.clone() };
        let register = Register {
            kv: kv.clone(),
            lease: lease.clone(),
            address: options.address,
            prefix: options.prefix,
            ttl: options.ttl,
        };
        if !register.prefix.is_empty() {
            tokio::spawn(register.clone().run());
        }

        let request_bytes_max = options.request_bytes_max;
        let routes = Routes {
            pages: Pages {
                upstream: upstream.clone(),
                remote,
                watch: watch.clone(),
                page,
                profiles: options.profiles,
                protected,
            },
            kv: KvServer::new(kv).max_decoding_message_size(request_bytes_max),
            watch: WatchServer::new(watch).max_decoding_message_size(request_bytes_max),
            lease: LeaseServer::new(lease).max_decoding_message_size(request_bytes_max),
            lock: LockServer::new(concurrency.clone()).max_decoding_message_size(request_bytes_max),
            election: ElectionServer::new(concurrency).max_decoding_message_size(request_bytes_max),
            register,
            services,
            upstream,
            logging: experimental.logging,
        };
        Self { routes: Arc::new(routes), peer: None }
    }

    /// Returns the request handler for the proxy's separate metrics port (`--metrics-addr`).
    pub(crate) fn metrics_port(&self) -> MetricsPort {
        MetricsPort(Arc::clone(&self.routes))
    }
}

/// The request handler of a proxy's metrics port. It serves only metrics and health checks, because that port may have
/// no TLS.
#[derive(Clone)]
pub(crate) struct MetricsPort(Arc<Routes>);

impl PerConnection for MetricsPort {
    fn over(&self, _: &Connection) -> Self {
        self.clone()
    }
}

impl Service<Request<Incoming>> for MetricsPort {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let routes = Arc::clone(&self.0);
        let (head, _) = request.into_parts();
        Box::pin(async move { Ok(routes.pages.serve_monitoring(head.method, head.uri.path()).await) })
    }
}

/// The gRPC services whose requests the proxy forwards to the cluster unchanged. No other path may be forwarded,
/// because the cluster would serve it with the permissions of the proxy's certificate and outside the proxy's
/// namespace.
const FORWARDED: [&str; 6] = [
    "etcdserverpb.Auth",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "grpc.health.v1.Health",
    "v3electionpb.Election",
    "v3lockpb.Lock",
];

fn is_forwarded(service: &str, method: &str) -> bool {
    FORWARDED.contains(&service) && method.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// The handler for the `MemberList` RPC, which lists the proxies in place of the cluster's members.
struct MemberList(Register);

impl UnaryService<MemberListRequest> for MemberList {
    type Response = MemberListResponse;
    type Future = BoxFuture<'static, Result<tonic::Response<MemberListResponse>, Status>>;

    fn call(&mut self, _: tonic::Request<MemberListRequest>) -> Self::Future {
        let register = self.0.clone();
        Box::pin(async move { register.members().await.map(tonic::Response::new) })
    }
}

impl Routes {
    async fn call(&self, request: Request<Counted<Received>>) -> Response<GrpcBody> {
        let upstream = &self.upstream;
        let Remote { namespace, ordering, .. } = &self.services.kv.remote;
        let path = request.uri().path();
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
        let result = match (service, method) {
            // Forwarding bypasses the cache, the namespace and the ordering check.
            ("etcdserverpb.KV", "RangeStream") if namespace.is_none() && ordering.is_none() => {
                return upstream.forward(request).await;
            }
            ("etcdserverpb.KV", _) => self.kv.clone().call(request).await,
            ("etcdserverpb.Watch", _) => self.watch.clone().call(request).await,
            ("etcdserverpb.Lease", _) => self.lease.clone().call(request).await,
            ("v3lockpb.Lock", _) if !namespace.is_none() => self.lock.clone().call(request).await,
            ("v3electionpb.Election", _) if !namespace.is_none() => self.election.clone().call(request).await,
            ("etcdserverpb.Cluster", "MemberList") if !self.register.address.is_empty() => {
                let members = MemberList(self.register.clone());
                Ok(Grpc::new(Codec::default()).unary(members, request).await)
            }
            _ if is_forwarded(service, method) => return upstream.forward(request).await,
            _ => return Status::unimplemented("unknown service or method").into_http(),
        };
        let Ok(response) = result;
        response
    }

    /// Routes a gRPC request through [`Self::call`], and records the call in the proxy's gRPC metrics.
    async fn call_with_metrics(&self, request: Request<Received>) -> Response<Body> {
        let Some(call) = self.pages.page.grpc.begin(request.uri().path(), request.headers()) else {
            let response = self.call(request.map(Counted::plain)).await;
            return response.map(Body::new);
        };
        let request = request.map(|body| call.request(body));
        let (head, body) = self.call(request).await.into_parts();
        let body = call.response(&head.headers, body);
        Response::from_parts(head, Body::new(body))
    }
}

impl Service<Request<Incoming>> for Proxy {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let response = self.respond(request.map(Either::Left));
        Box::pin(async { Ok(response.await) })
    }
}

impl Respond for Proxy {
    type Body = Body;

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, Response<Body>> {
        let Self { routes, peer } = self.clone();
        Box::pin(async move {
            if !is_grpc(&request) {
                // gRPC requests need no origin check: a browser sends one only after a CORS preflight, which is plain
                // HTTP and is rejected here.
                if routes.pages.protected && origin::is_foreign(&request) {
                    return origin::refusal();
                }
                let method = request.method().clone();
                let uri = request.uri().clone();
                return routes.pages.respond(method, &uri).await;
            }

            let logged = if routes.logging { Logged::of(request.uri().path(), peer) } else { None };
            let Some(logged) = logged else {
                return routes.call_with_metrics(request).await;
            };
            let request = request.map(|body| Either::Right(Body::new(Arc::clone(&logged).request(body))));
            let (head, body) = routes.call_with_metrics(request).await.into_parts();
            let body = logged.response(&head.headers, body);
            Response::from_parts(head, Body::new(body))
        })
    }
}
