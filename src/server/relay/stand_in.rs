//! The connections to a stand-in, and the calls on them.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture};
use http_body_util::StreamBody;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Frame,
    header::{AUTHORIZATION, HeaderValue},
};
use prometheus::IntCounter;
use tokio::time::timeout;
use tonic::{Status, body::Body};

use super::headers;
use crate::{
    auth::Who,
    error::Refusal,
    membership::urls::Url,
    runtime::MemoryBudget,
    server::{
        api::{self, Answering, Connection, Probe, Probed, client::token},
        net::{Tls, http2::client::Client},
        transport::headers::RELAY_KEY,
    },
    sync::{Mutex, lock},
    types::NodeId,
};

pub(super) const PROBE_PATH: &str = "/kontiki/stand-in";

/// Finds the user of a simple token on this member.
pub(super) type Tokens = Arc<dyn Fn(&str) -> Option<Who> + Send + Sync>;

/// The most connections for clients. Each client has its own while there are enough: flow control and the stand-in's fair shares go
/// by connection.
const LANES_MAX: usize = 128;

/// A connection ends if a ping takes so many election timeouts.
const PING_TIMEOUTS: u32 = 2;

#[derive(Clone)]
pub(super) struct Options {
    tls: Arc<Tls>,
    pub election_timeout: Duration,
    lanes_max: usize,
    window_bytes: u32,
    relayed: IntCounter,
    tokens: Tokens,
}

impl Options {
    /// Leaves most of a peer port's `connections_max` to Raft. If no client reads, all lanes together hold as much as the budget.
    pub fn new(
        tls: Arc<Tls>,
        election_timeout: Duration,
        connections_max: usize,
        memory: MemoryBudget,
        relayed: IntCounter,
        tokens: Tokens,
    ) -> Self {
        let window_bytes = (memory.bytes().min(4 << 30) / LANES_MAX as u64) as u32;
        Self {
            tls,
            election_timeout,
            lanes_max: (connections_max / 4).clamp(1, LANES_MAX),
            window_bytes,
            relayed,
            tokens,
        }
    }
}

/// A connection, once it is needed. Each call in flight holds a clone.
type Lane = Arc<tokio::sync::Mutex<Option<Client>>>;

pub(super) struct StandIn {
    pub id: NodeId,
    url: Url,
    key: HeaderValue,
    options: Options,
    probes: Lane,
    urgent: Lane,
    /// Each with the client's connection that it was last given to.
    lanes: Mutex<Vec<(usize, Lane)>>,
}

impl StandIn {
    /// None if the URL is not valid.
    pub fn new(id: NodeId, (url, key): (String, HeaderValue), options: Options) -> Option<Self> {
        let lanes = Mutex::new(std::iter::repeat_with(Default::default).take(options.lanes_max).collect());
        Some(Self {
            id,
            url: Url::parse(&url).ok()?,
            key,
            options,
            probes: Lane::default(),
            urgent: Lane::default(),
            lanes,
        })
    }

    pub fn has_address_of(&self, other: &Self) -> bool {
        (&self.url, &self.key) == (&other.url, &other.key)
    }

    pub fn has_tls(&self) -> bool {
        self.url.scheme().is_tls()
    }

    /// The lane that a client's connection has, or else the one with the fewest calls.
    fn lane(&self, connection: usize) -> Lane {
        let mut lanes = lock(&self.lanes);
        let best =
            lanes.iter_mut().min_by_key(|(owner, lane)| (*owner != connection, Arc::strong_count(lane)));
        let (owner, lane) = best.expect("there is a lane");
        *owner = connection;
        lane.clone()
    }

    async fn client(&self, lane: &Lane) -> io::Result<Client> {
        let mut kept = lane.lock().await;
        if let Some(client) = kept.clone()
            && client.is_open().await
        {
            return Ok(client);
        }
        let Options { tls, election_timeout, window_bytes, .. } = &self.options;
        let opened = Client::open(tls, &self.url, *window_bytes, PING_TIMEOUTS * *election_timeout).await?;
        Ok(kept.insert(opened).clone())
    }

    async fn send(
        self: &Arc<Self>,
        lane: Lane,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Body,
    ) -> io::Result<Response<Body>> {
        let scheme = if self.has_tls() { "https" } else { "http" };
        let host = if self.url.scheme().is_unix() { "localhost" } else { self.url.address() };
        let request = Request::builder().method(method).uri(format!("{scheme}://{host}{path}"));
        let mut request = request.header(RELAY_KEY, &self.key).body(body).map_err(io::Error::other)?;
        request.headers_mut().extend(headers);
        let client = timeout(2 * self.options.election_timeout, self.client(&lane)).await??;
        let (head, frames) = client.send(request).await.map_err(io::Error::other)?.into_parts();
        let held = (lane, self.clone());
        let ended = move |frame: Result<_, _>| {
            let _in_flight = &held;
            Ok::<_, Infallible>(frame.unwrap_or_else(|_| Frame::trailers(lost().into_parts().0.headers)))
        };
        Ok(Response::from_parts(
            head,
            frames.map_or_else(Body::empty, |frames| Body::new(StreamBody::new(frames.map(ended)))),
        ))
    }

    fn forward_on(self: Arc<Self>, lane: Lane, request: Request<Body>) -> Answering {
        self.options.relayed.inc();
        let (head, body) = request.into_parts();
        let headers = headers::of_call(&head, token(&head.headers).and_then(&*self.options.tokens));
        Box::pin(async move {
            Ok(match self.send(lane, Method::POST, head.uri.path(), headers, body).await {
                Ok(response) if response.status() == StatusCode::OK => response,
                failed => {
                    tracing::debug!(remote_peer_id = %self.id, ?failed, "failed to relay a request");
                    lost()
                }
            })
        })
    }
}

impl api::StandIn for StandIn {
    fn forward(self: Arc<Self>, connection: &Connection, request: Request<Body>) -> Answering {
        let lane = self.lane(connection.id());
        self.forward_on(lane, request)
    }

    fn forward_urgently(self: Arc<Self>, request: Request<Body>) -> Answering {
        let lane = self.urgent.clone();
        self.forward_on(lane, request)
    }
}

impl Probe for StandIn {
    fn probe(self: Arc<Self>, token: Option<&str>) -> BoxFuture<'static, Option<Probed>> {
        let token =
            token.into_iter().filter_map(|token| Some((AUTHORIZATION, token.parse().ok()?))).collect();
        Box::pin(async move {
            let probe = self.send(self.probes.clone(), Method::GET, PROBE_PATH, token, Body::empty());
            headers::probed(timeout(self.options.election_timeout, probe).await.ok()?.ok()?.headers())
        })
    }
}

/// The response to a call whose outcome is not known.
fn lost() -> Response<Body> {
    Status::from(Refusal::Timeout).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_calls_in_flight_keeps_its_lane_to_itself() {
        let tls = Arc::new(Tls::new(Default::default(), Default::default()));
        let options = Options::new(
            tls,
            Duration::ZERO,
            12,
            MemoryBudget::default(),
            IntCounter::new("n", "n").expect("a name"),
            Arc::new(|_| None),
        );
        let peer = StandIn::new(NodeId(1), ("http://127.0.0.1:1".into(), 0.into()), options).expect("a URL");
        let paused = peer.lane(1);
        assert!((2..99).all(|other| !Arc::ptr_eq(&peer.lane(other), &paused)));
        assert!(Arc::ptr_eq(&peer.lane(1), &paused));
    }
}
