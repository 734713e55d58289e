//! `grpc-proxy`: the port that clients talk to.
//!
//! | what | goes to |
//! |---|---|
//! | keys | `kv`, with the cache |
//! | watches | `watch`, where clients share them |
//! | leases | `lease`, where renewals share a stream |
//! | the list of members | `register`: the proxies stand in for the members |
//! | all other RPCs of etcd's API | the cluster, as they are |
//! | `/health`, `/metrics`, `/proxy/…` | `pages` |

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use futures_util::future::BoxFuture;
use hyper::{Request, Response, body::Incoming};
use tonic::{
    Status,
    body::Body as GrpcBody,
    server::{Grpc, UnaryService},
};
use tower::Service;

use super::{
    kv::KvProxy, lease::LeaseProxy, namespace::Namespace, pages::Pages, register::Register,
    upstream::Upstream, watch::WatchProxy,
};
use crate::{
    server::{
        api::{Connection, PerConnection},
        metrics::{Counted, ProxyPage},
        net::Reach,
        ports::http::is_grpc,
    },
    wire::{
        codec::Codec,
        etcdserverpb::{
            MemberListRequest, MemberListResponse, kv_server::KvServer, lease_server::LeaseServer,
            watch_server::WatchServer,
        },
    },
};

/// How a proxy behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster.
    pub reach: Reach,
    /// How often the cluster is asked for its endpoints; zero for never.
    pub sync: Duration,
    /// What the keys begin with that clients see; empty for all keys.
    pub namespace: String,
    /// Where clients are to connect; empty to show them the cluster's members.
    pub address: String,
    /// Where proxies register; empty for nowhere.
    pub prefix: String,
    /// For how many seconds.
    pub ttl: i64,
    /// The largest request, in bytes.
    pub request_bytes_max: usize,
    /// The largest answer of the cluster, in bytes.
    pub answer_bytes_max: usize,
    /// Whether there are profiles (`--enable-pprof`).
    pub profiles: bool,
}

/// The service of a proxy's port.
#[derive(Clone)]
pub struct Proxy(Arc<Services>);

struct Services {
    kv: KvServer<KvProxy>,
    watch: WatchServer<WatchProxy>,
    lease: LeaseServer<LeaseProxy>,
    register: Register,
    pages: Pages,
    upstream: Upstream,
    in_namespace: bool,
}

/// The cluster's members bound what their clients may ask, so a proxy treats all connections alike.
impl PerConnection for Proxy {
    fn over(&self, _: &Connection) -> Self {
        self.clone()
    }
}

impl Proxy {
    /// Starts to connect to the cluster.
    pub fn start(options: Options) -> Self {
        let page = Arc::new(ProxyPage::default());
        let upstream = Upstream::open(options.reach, options.answer_bytes_max);
        if !options.sync.is_zero() {
            tokio::spawn(upstream.clone().follow_members(options.sync));
        }
        let namespace = Namespace::new(&options.namespace);
        let kv = KvProxy {
            upstream: upstream.clone(),
            namespace: namespace.clone(),
            cache: Arc::new(Mutex::default()),
            metrics: page.proxy.clone(),
        };
        let watch = WatchProxy::new(upstream.clone(), namespace.clone(), page.proxy.clone());
        let lease = LeaseProxy::new(upstream.clone(), namespace.clone());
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
        let max = options.request_bytes_max;
        Self(Arc::new(Services {
            pages: Pages {
                kv: kv.clone(),
                watch: watch.clone(),
                upstream: upstream.clone(),
                page,
                profiles: options.profiles,
            },
            kv: KvServer::new(kv).max_decoding_message_size(max),
            watch: WatchServer::new(watch).max_decoding_message_size(max),
            lease: LeaseServer::new(lease).max_decoding_message_size(max),
            register,
            upstream,
            in_namespace: !namespace.is_none(),
        }))
    }

    /// The service of `--metrics-addr`.
    pub(crate) fn metrics_port(&self) -> MetricsPort {
        MetricsPort(Arc::clone(&self.0))
    }
}

/// The service of a proxy's metrics port: metrics and health, and nothing else. That port may have no TLS.
#[derive(Clone)]
pub(crate) struct MetricsPort(Arc<Services>);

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
        let (services, (head, _)) = (Arc::clone(&self.0), request.into_parts());
        Box::pin(async move { Ok(services.pages.monitoring(head.method, head.uri.path()).await) })
    }
}

/// The services whose requests are forwarded unchanged. No other path may be: the cluster would serve it under the
/// proxy's certificate, and past its namespace.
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

/// Answers who the members are.
struct MemberList(Register);

impl UnaryService<MemberListRequest> for MemberList {
    type Response = MemberListResponse;
    type Future = BoxFuture<'static, Result<tonic::Response<MemberListResponse>, Status>>;

    fn call(&mut self, _: tonic::Request<MemberListRequest>) -> Self::Future {
        let register = self.0.clone();
        Box::pin(async move { register.members().await.map(tonic::Response::new) })
    }
}

impl Services {
    async fn call(&self, request: Request<Counted<Incoming>>) -> Response<GrpcBody> {
        let path = request.uri().path();
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
        let answer = match (service, method) {
            // It goes past the cache and the namespace.
            ("etcdserverpb.KV", "RangeStream") if !self.in_namespace => {
                return self.upstream.forward(request).await;
            }
            ("etcdserverpb.KV", _) => self.kv.clone().call(request).await,
            ("etcdserverpb.Watch", _) => self.watch.clone().call(request).await,
            ("etcdserverpb.Lease", _) => self.lease.clone().call(request).await,
            ("etcdserverpb.Cluster", "MemberList") if !self.register.address.is_empty() => {
                let members = MemberList(self.register.clone());
                Ok(Grpc::new(Codec::default()).unary(members, request).await)
            }
            _ if is_forwarded(service, method) => return self.upstream.forward(request).await,
            _ => return Status::unimplemented("unknown service or method").into_http(),
        };
        match answer {
            Ok(answer) => answer,
            Err(never) => match never {},
        }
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
        let services = Arc::clone(&self.0);
        Box::pin(async move {
            if !is_grpc(&request) {
                let (method, uri) = (request.method().clone(), request.uri().clone());
                return Ok(services.pages.answer(method, &uri).await);
            }
            let call = services.pages.page.grpc.begin(request.uri().path(), request.headers());
            let Some(call) = call else {
                return Ok(services.call(request.map(Counted::plain)).await.map(Body::new));
            };
            let answer = services.call(request.map(|body| call.request(body))).await;
            let (head, body) = answer.into_parts();
            let body = call.response(&head.headers, body);
            Ok(Response::from_parts(head, Body::new(body)))
        })
    }
}
