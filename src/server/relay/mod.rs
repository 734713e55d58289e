//! A sick member relays its clients' calls to a healthy one, its *stand-in*.
//!
//! ```text
//!   client ──▶ sick member ── HTTP/2, with the client's token or name ──▶ peer port of the stand-in ──▶ its gRPC services
//! ```
//!
//! `monitor` decides, `stand_in` sends, and `api::detour` says which calls. A GOAWAY would not do: etcd's client dials again at once,
//! and to refuse it would also shut out the operator and all clients that know no other member.

mod monitor;
mod stand_in;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{Router, routing::get};
use futures_util::{FutureExt as _, future::BoxFuture};
use hyper::{Method, Request, StatusCode, http::Extensions};
use tokio::sync::watch;
use tonic::body::Body;

use self::stand_in::StandIn;
use crate::{
    membership::majority,
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{
        api::{self, Answering, Connection, Evictions, Relayed},
        member::Handle,
        metrics::{Metrics, RelayMetrics},
        net::{Tls, http2::Received},
        peer::HttpPeers,
        transport::headers::RELAY_KEY,
    },
    sync::RwLock,
};

pub(crate) struct Relay<R: Runtime> {
    member: Handle<R>,
    metrics: RelayMetrics,
    options: stand_in::Options,
    /// Whether clients send their passwords over TLS. They are then not relayed without.
    protects_passwords: bool,
    /// The current stand-in. It is kept for one more check, for the calls that were just found to need it.
    stand_in: RwLock<Option<Arc<StandIn>>>,
    /// Whether all recent checks of this member were quick.
    is_steady: AtomicBool,
    /// Whether the current check has taken so long that streams were evicted.
    is_stuck: AtomicBool,
    /// Whether streams were evicted since this member was last healthy.
    has_evicted: AtomicBool,
    evictions: watch::Sender<()>,
    recalls: watch::Sender<()>,
}

impl<R: Runtime<PeerNet = HttpPeers>> Relay<R> {
    /// Nothing is relayed from or to the member unless [`Self::monitor_until`] runs. `tls` and `peers_max` are the peer port's.
    pub fn new(
        member: Handle<R>,
        metrics: &Metrics,
        tls: Arc<Tls>,
        peers_max: usize,
        protects_passwords: bool,
    ) -> Arc<Self> {
        let settings = member.settings();
        let election_timeout = Duration::from_millis(settings.election_ticks * settings.tick_ms);
        Arc::new(Self {
            options: stand_in::Options::new(tls, election_timeout, peers_max, settings.memory),
            member,
            metrics: metrics.add_relay(),
            protects_passwords,
            stand_in: RwLock::new(None),
            is_steady: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            has_evicted: AtomicBool::new(false),
            evictions: watch::Sender::new(()),
            recalls: watch::Sender::new(()),
        })
    }

    fn election_timeout(&self) -> Duration {
        self.options.election_timeout
    }

    /// Marks a request at the peer port as [`Relayed`], and gives it its client's name, if a member has sent it.
    pub fn admit(&self, request: &mut Request<Received>) {
        if request.headers().get(RELAY_KEY).is_some_and(|key| self.member.links().is_own_relay_key(key)) {
            request.extensions_mut().insert(Relayed);
            if let Some(name) = stand_in::client_name(request.headers()) {
                request.extensions_mut().insert(name);
            }
        }
    }

    /// The route at which other members ask whether this one can stand in, and release it.
    pub fn peer_routes(self: &Arc<Self>) -> Router {
        let relay = Arc::clone(self);
        let respond = async move |method: Method, extensions: Extensions| match method {
            _ if extensions.get::<Relayed>().is_none() => StatusCode::FORBIDDEN,
            Method::DELETE => {
                relay.recalls.send_replace(());
                StatusCode::NO_CONTENT
            }
            _ if relay.can_stand_in().await => StatusCode::NO_CONTENT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Router::new().route(stand_in::PROBE_PATH, get(respond.clone()).delete(respond))
    }

    /// Whether this member has no leader, and too few links to get one.
    fn is_in_minority(&self) -> bool {
        let (member, view) = (&self.member, self.member.view());
        let connected = view
            .roster
            .voters()
            .filter(|voter| voter.id == member.id() || member.links().active_since(voter.id).is_some());
        member.known_leader().is_none() && connected.count() < majority(view.roster.voters().count())
    }
}

impl<R: Runtime<PeerNet = HttpPeers>> api::Relay for Relay<R> {
    fn takes(&self, service: &str) -> bool {
        let needs_tls = || self.protects_passwords && service == "etcdserverpb.Auth";
        self.member.stand_in().is_some()
            && self.stand_in.read().as_ref().is_some_and(|stand_in| stand_in.has_tls() || !needs_tls())
    }

    fn forward(&self, connection: &Connection, request: Request<Body>) -> Answering {
        self.metrics.requests.inc();
        stand_in::forward(self.stand_in.read().clone(), connection.id(), request).map(Ok).boxed()
    }

    fn takes_streams(&self) -> bool {
        self.has_evicted.load(Relaxed) || self.member.known_leader().is_none()
    }

    fn recalls(&self) -> Evictions {
        Evictions(self.recalls.subscribe())
    }

    fn evictions(&self) -> Evictions {
        Evictions(self.evictions.subscribe())
    }

    fn election(&self) -> Option<BoxFuture<'static, ()>> {
        let since = self.member.leaderless_since()?;
        let waited = Duration::from_millis(self.member.runtime().clock().now().since(since));
        let (left, mut leaders) = (self.election_timeout().checked_sub(waited)?, self.member.leaders());
        Some(Box::pin(
            async move { drop(tokio::time::timeout(left, leaders.wait_for(Option::is_some)).await) },
        ))
    }

    fn is_serving(&self) -> bool {
        !self.is_stuck.load(Relaxed) && !self.is_in_minority()
    }
}

impl<R: Runtime> fmt::Debug for Relay<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Relay").field(&self.member.stand_in()).finish()
    }
}
