//! The production transport for the relay: HTTP/2 connections to the peer ports of relay targets, which implement the
//! traits in `link`. It also has the receiving side, on this member's peer port.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use axum::{Router, routing::get};
use futures_util::{TryStreamExt as _, future::BoxFuture};
use http_body_util::StreamBody;
use hyper::{Request, Response, header::HeaderValue, http::request::Parts};
use tokio::time::timeout;
use tonic::body::Body;

use super::{
    drop_proposals::DROP_PROPOSALS_PATH,
    headers,
    link::{Lane, RelayLink, RelayLinks},
    monitor::Relay,
    target::PROBE_PATH,
};
use crate::{
    membership::urls::Url,
    runtime::Runtime,
    server::{
        metrics::{Metrics, RelayMetrics},
        net::{Tls, http2::client::Client},
        peer::HttpPeers,
        settings::Settings,
        transport::headers::RELAY_KEY,
    },
    sync::{Mutex, lock},
    types::NodeId,
};

/// The maximum number of connections to one relay target for clients' calls. Each client gets its own connection while
/// there are enough.
const LANES_MAX: usize = 128;

/// A connection to a relay target is closed if a ping goes unanswered for this many election timeouts.
const PING_TIMEOUTS: u32 = 2;

/// Creates the HTTP/2 transport over which the relay reaches other members. `tls` and `connections_max` are the
/// settings of the peer port.
pub(crate) fn links(
    settings: &Settings,
    peers: HttpPeers,
    metrics: &Metrics,
    tls: Arc<Tls>,
    connections_max: usize,
) -> Box<dyn RelayLinks> {
    let metrics = metrics.add_relay();
    let options = Options {
        tls,
        election_timeout: settings.election_timeout(),
        // Leave most connections to Raft. If no client reads, the windows of all lanes add up to the memory budget.
        lanes_max: (connections_max / 4).clamp(1, LANES_MAX),
        window_bytes: (settings.memory.bytes() / LANES_MAX as u64).clamp(64 << 10, 32 << 20) as u32,
        relayed_requests: metrics.requests.clone(),
    };
    Box::new(HttpLinks { peers, options, metrics, links: Mutex::default() })
}

/// Checks the relay key of a request at the peer port. If `is_valid` accepts the key, marks the request as relayed, and
/// attaches the client's identity from its headers.
///
/// A gRPC call (`is_call`) with an invalid key is rejected. If it were served as an ordinary client call, a lookup of a
/// write's result would apply that write again.
pub(crate) fn admit<B>(
    is_valid: impl FnOnce(&http::HeaderValue) -> bool,
    is_call: bool,
    request: &mut Request<B>,
) -> Result<(), http::StatusCode> {
    let Some(key) = request.headers().get(RELAY_KEY) else { return Ok(()) };
    if is_valid(key) {
        headers::receive(request);
        return Ok(());
    }
    // A request for a Raft stream carries the sender's own key, so a mismatch is no error.
    if is_call { Err(http::StatusCode::FORBIDDEN) } else { Ok(()) }
}

impl<R: Runtime> Relay<R> {
    /// Returns the peer-port routes through which other members probe this member's health, and ask it to cancel their
    /// pending proposals.
    pub fn peer_routes(self: &Arc<Self>) -> Router {
        let probed = Arc::clone(self);
        let relay = Arc::clone(self);
        Router::new()
            .route(PROBE_PATH, get(async move |head: Parts| probed.respond_to_probe(&head).await))
            .route(
                DROP_PROPOSALS_PATH,
                get(async move |head: Parts| relay.respond_to_drop_request(&head).await),
            )
    }
}

#[derive(Clone)]
struct Options {
    tls: Arc<Tls>,
    election_timeout: Duration,
    lanes_max: usize,
    window_bytes: u32,
    relayed_requests: prometheus::IntCounter,
}

struct HttpLinks {
    peers: HttpPeers,
    options: Options,
    metrics: RelayMetrics,
    /// The links that are still in use, by peer. Reusing them lets later calls share connections with streams that are
    /// still open to that peer.
    links: Mutex<BTreeMap<NodeId, Weak<HttpLink>>>,
}

impl RelayLinks for HttpLinks {
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>> {
        let (url, key) = self.peers.relay_address(peer)?;
        let url = Url::parse(&url).ok()?;

        let mut links = lock(&self.links);
        links.retain(|_, link| link.strong_count() > 0);
        let known =
            links.get(&peer).and_then(Weak::upgrade).filter(|known| known.url == url && known.key == key);
        let link = known.unwrap_or_else(|| Arc::new(HttpLink::new(url, key, self.options.clone())));
        links.insert(peer, Arc::downgrade(&link));
        Some(link)
    }

    fn set_active(&self, is_active: bool) {
        self.metrics.active.set(is_active.into());
    }
}

/// An HTTP/2 connection to a relay target, opened on first use. Each call in flight holds a clone, so the reference
/// count shows the load.
type Connection = Arc<tokio::sync::Mutex<Option<Client>>>;

struct HttpLink {
    url: Url,
    key: HeaderValue,
    options: Options,
    probes: Connection,
    urgent: Connection,
    clients: Mutex<Vec<ClientLane>>,
}

/// A connection for clients' calls.
#[derive(Default)]
struct ClientLane {
    /// The id of the client connection that the lane was last assigned to.
    owner: usize,
    connection: Connection,
}

impl HttpLink {
    fn new(url: Url, key: HeaderValue, options: Options) -> Self {
        let clients =
            Mutex::new(std::iter::repeat_with(ClientLane::default).take(options.lanes_max).collect());
        Self { url, key, options, probes: Connection::default(), urgent: Connection::default(), clients }
    }

    fn connection(&self, lane: Lane) -> Connection {
        match lane {
            Lane::Probes => self.probes.clone(),
            Lane::Urgent => self.urgent.clone(),
            Lane::Client(number) => lock(&self.clients)[number].connection.clone(),
        }
    }

    async fn open(&self, connection: &Connection) -> io::Result<Client> {
        let mut current = connection.lock().await;
        if let Some(client) = current.clone()
            && client.is_open().await
        {
            return Ok(client);
        }
        let Options { tls, election_timeout, window_bytes, .. } = &self.options;
        let opened = Client::open(tls, &self.url, *window_bytes, PING_TIMEOUTS * *election_timeout).await?;
        Ok(current.insert(opened).clone())
    }
}

impl RelayLink for HttpLink {
    fn send(
        self: Arc<Self>,
        lane: Lane,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, io::Result<Response<Body>>> {
        if lane != Lane::Probes {
            self.options.relayed_requests.inc();
        }
        let connection = self.connection(lane);
        Box::pin(async move {
            let scheme = if self.has_tls() { "https" } else { "http" };
            let host = if self.url.scheme().is_unix() { "localhost" } else { self.url.address() };
            *request.uri_mut() =
                format!("{scheme}://{host}{}", request.uri().path()).parse().map_err(io::Error::other)?;
            request.headers_mut().insert(RELAY_KEY, self.key.clone());

            // `NotConnected` tells the caller that nothing was sent.
            let opened = async { timeout(2 * self.options.election_timeout, self.open(&connection)).await? };
            let client = opened.await.map_err(|error| io::Error::new(io::ErrorKind::NotConnected, error))?;
            let response = client.send(request).await.map_err(io::Error::other)?;

            // The response body owns the connection and the link, so that both count as in use until it is dropped.
            let in_flight = (connection, self);
            let hold_connection = move |frame| {
                let _in_flight = &in_flight;
                frame
            };
            Ok(response.map(|frames| match frames {
                Some(frames) => Body::new(StreamBody::new(frames.map_ok(hold_connection))),
                None => Body::empty(),
            }))
        })
    }

    /// Picks the connection to the relay target for a client: the one already assigned to that client, or else the one
    /// with the fewest calls in flight.
    fn lane(&self, client: usize) -> Lane {
        let mut clients = lock(&self.clients);
        let (number, lane) = clients
            .iter_mut()
            .enumerate()
            .min_by_key(|(_, lane)| (lane.owner != client, Arc::strong_count(&lane.connection)))
            .expect("there is a lane");
        lane.owner = client;
        Lane::Client(number)
    }

    fn has_tls(&self) -> bool {
        self.url.scheme().is_tls()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_calls_in_flight_keeps_its_lane_to_itself() {
        let options = Options {
            tls: Arc::new(Tls::new(Default::default(), Default::default())),
            election_timeout: Duration::ZERO,
            lanes_max: 3,
            window_bytes: 0,
            relayed_requests: prometheus::IntCounter::new("n", "n").expect("a name"),
        };
        let link = HttpLink::new(Url::parse("http://127.0.0.1:1").expect("a URL"), 0.into(), options);
        let paused = link.connection(link.lane(1));
        assert!((2..99).all(|other| !Arc::ptr_eq(&link.connection(link.lane(other)), &paused)));
        assert!(Arc::ptr_eq(&link.connection(link.lane(1)), &paused));
    }
}
