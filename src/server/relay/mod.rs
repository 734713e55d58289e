//! A sick member relays its clients' calls to a healthy one, its *stand-in*.
//!
//! ```text
//!   client ──▶ sick member ── HTTP/2, with the client's token or name ──▶ peer port of the stand-in ──▶ its gRPC services
//! ```
//!
//! `monitor` decides, `stand_in` sends, and `api::detour` says which calls. A GOAWAY would not do: etcd's client dials again at once,
//! and to refuse it would also shut out the operator and all clients that know no other member.

mod headers;
mod monitor;
mod stand_in;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use axum::{Router, routing::get};
use futures_util::future::BoxFuture;
use hyper::{HeaderMap, Request, StatusCode, http::Extensions};
use tokio::sync::watch;

use self::stand_in::StandIn;
use crate::{
    membership::majority,
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{
        api::{self, Condition, Conditions, Delay, MemberApi as _, Relayed, client::token},
        member::Handle,
        metrics::{Metrics, RelayMetrics},
        net::{Tls, http2::Received},
        peer::HttpPeers,
        transport::headers::RELAY_KEY,
    },
    sync::Mutex,
    types::NodeId,
};

pub(crate) struct Relay<R: Runtime> {
    member: Handle<R>,
    metrics: RelayMetrics,
    options: stand_in::Options,
    /// Whether clients send their passwords over TLS. They are then not relayed without.
    protects_passwords: bool,
    /// The peers to which calls are or were relayed. Streams that stay there share their connections with later calls.
    peers: Mutex<BTreeMap<NodeId, Weak<StandIn>>>,
    condition: watch::Sender<Condition>,
    /// Whether all recent checks of this member were quick.
    is_steady: AtomicBool,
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
        let (settings, metrics) = (member.settings(), metrics.add_relay());
        let election_timeout = Duration::from_millis(settings.election_ticks * settings.tick_ms);
        let tokens = member.clone();
        Arc::new(Self {
            options: stand_in::Options::new(
                tls,
                election_timeout,
                peers_max,
                settings.memory,
                metrics.requests.clone(),
                Arc::new(move |token| tokens.look_up_token(token)),
            ),
            member,
            metrics,
            protects_passwords,
            is_steady: AtomicBool::new(false),
            peers: Mutex::default(),
            condition: watch::Sender::default(),
        })
    }

    fn election_timeout(&self) -> Duration {
        self.options.election_timeout
    }

    /// Marks a request at the peer port as [`Relayed`], with what its headers say of its client, if a member has sent it.
    pub fn admit(&self, request: &mut Request<Received>) {
        if request.headers().get(RELAY_KEY).is_some_and(|key| self.member.links().is_own_relay_key(key)) {
            request.extensions_mut().insert(Relayed);
            headers::receive(request);
        }
    }

    /// The route at which other members ask whether this one can stand in.
    pub fn peer_routes(self: &Arc<Self>) -> Router {
        let relay = Arc::clone(self);
        let respond = async move |extensions: Extensions, asked: HeaderMap| match extensions.get::<Relayed>()
        {
            None => Err(StatusCode::FORBIDDEN),
            Some(_) if relay.can_stand_in().await => {
                let user = token(&asked).and_then(|token| relay.member.look_up_token(token));
                Ok(headers::of_probed(relay.member.header().revision, relay.member.auth_revision(), user))
            }
            Some(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
        };
        Router::new().route(stand_in::PROBE_PATH, get(respond))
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
    fn stand_in(&self, service: &str) -> Option<Arc<dyn api::StandIn>> {
        let condition = self.condition.borrow();
        condition.stand_in.clone().filter(|_| condition.relays_logins || service != "etcdserverpb.Auth")
    }

    fn conditions(&self) -> Conditions {
        let mut conditions = self.condition.subscribe();
        conditions.mark_changed();
        conditions
    }

    fn election(&self) -> BoxFuture<'static, ()> {
        let waited =
            Duration::from_millis(self.member.runtime().clock().now().since(self.member.had_leader_at()));
        let (left, mut leader) =
            (self.election_timeout().saturating_sub(waited), self.member.leader().clone());
        Box::pin(async move { drop(tokio::time::timeout(left, leader.wait_for(Option::is_some)).await) })
    }

    fn is_serving(&self) -> bool {
        let delay = self.condition.borrow().delay;
        delay < Delay::Stuck && !self.is_in_minority()
    }
}

impl<R: Runtime> fmt::Debug for Relay<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Relay").field(&self.member.stand_in()).finish()
    }
}
