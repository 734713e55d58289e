//! The links over which a degraded member forwards its clients' calls to a relay target, with the event-loop driver.
//!
//! They behave like connections. Data waits while its link is cut or withholds traffic, and arrives if the link
//! recovers soon enough. Otherwise the connection breaks. A caller that gives up resets its stream, and the reset
//! travels over the same link.

use std::{collections::BTreeMap, io, pin::pin, sync::Arc};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http::{Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use kontiki::{
    internals::{Body, Lane, RelayLink, RelayLinks},
    types::NodeId,
};
use tokio::sync::{mpsc, oneshot};

use super::{Net, RETRANSMIT_EVERY};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    drivers::host::{Host, Process},
};

/// A member's handler for client requests that a degraded peer has forwarded to it.
pub(crate) type ServeRelayed = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The flow-control window of a relayed body: the number of frames that can be buffered for its reader.
const WINDOW_FRAMES: usize = 4;

/// The chance in a million that a reset takes the place of a response, while a member's relay connections are reset.
const RESETS: u32 = 250_000;

/// The relay connections over which the member at `from` forwards its clients' calls to peers.
#[derive(Clone)]
struct Links<H: Host> {
    net: Net<H>,
    from: Address,
    /// A relay connection breaks if no data gets through for this many microseconds.
    breaks_after: Micros,
}

#[derive(Clone)]
struct Link<H: Host> {
    links: Links<H>,
    to: Address,
}

impl<H: Host> Net<H> {
    /// Creates the links over which the member at `from` relays its clients' calls. As in production, a connection
    /// breaks after two election timeouts (`election`) without a reply to its pings.
    pub(crate) fn relay_links(&self, from: Address, election: Micros) -> Box<dyn RelayLinks> {
        self.recording_links(from, Box::new(Links { net: self.clone(), from, breaks_after: 2 * election }))
    }

    /// Wraps `links` so that the network records when the member at `from` has a relay target.
    pub(super) fn recording_links(&self, from: Address, links: Box<dyn RelayLinks>) -> Box<dyn RelayLinks> {
        Box::new(Recording { net: self.clone(), from, links })
    }

    /// Registers `serve` as the handler of relayed client requests for the member at `address`.
    pub(crate) fn accept_relayed(&self, address: Address, serve: ServeRelayed) {
        if let Some(endpoint) = self.lock().endpoints.get_mut(&address) {
            endpoint.serve_relayed = Some(serve);
        }
    }

    /// Until the time `until`, makes some calls that the member at `from` relays fail after the target has served them.
    pub(crate) fn reset_relay_connections(&self, from: Address, until: Micros) {
        self.lock().relay_resets_until.insert(from, until);
    }

    /// Returns the process of the member at `address` and its handler of relayed requests, if it has one.
    fn relay_server_at(&self, address: Address) -> Option<(Process, ServeRelayed)> {
        let inner = self.lock();
        let endpoint = inner.endpoints.get(&address)?;
        Some((endpoint.process, endpoint.serve_relayed.clone()?))
    }

    fn draws_relay_reset(&self, from: Address) -> bool {
        let until = self.lock().relay_resets_until.get(&from).copied().unwrap_or(0);
        self.host.now() < until && self.rng.chance(RESETS)
    }

    /// Returns, for each member that has had a relay target, the last time at which it had one.
    pub(crate) fn relayed_until(&self) -> BTreeMap<Address, Micros> {
        self.lock().relayed_until.clone()
    }

    /// Returns whether the member at `address` has had a relay target at any time since `since`.
    pub(crate) fn has_relayed(&self, address: Address, since: Micros) -> bool {
        self.lock().relayed_until.get(&address).is_some_and(|until| *until >= since)
    }

    /// Returns whether the member at `address` has given up a relay target at any time since `since`.
    pub(crate) fn has_left_target(&self, address: Address, since: Micros) -> bool {
        self.lock().left_target_at.get(&address).is_some_and(|at| *at >= since)
    }
}

impl<H: Host> RelayLinks for Links<H> {
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>> {
        let peers = self.net.peers_of(self.from)?;
        let (to, _) = *lock(&peers).locations.get(&peer)?;
        // A relay key identifies one process, so a different member at that address would reject every request.
        let is_other = self.net.lock().endpoints.get(&to).is_some_and(|endpoint| endpoint.id != peer);
        if is_other {
            return None;
        }
        Some(Arc::new(Link { links: self.clone(), to }))
    }

    fn set_active(&self, _: bool) {}
}

struct Recording<H: Host> {
    net: Net<H>,
    from: Address,
    links: Box<dyn RelayLinks>,
}

impl<H: Host> RelayLinks for Recording<H> {
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>> {
        self.links.to(peer)
    }

    fn set_active(&self, is_active: bool) {
        self.links.set_active(is_active);
        self.net.probe.count(if is_active { "relay: target found" } else { "relay: target given up" });
        let until = if is_active { Micros::MAX } else { self.net.host.now() };
        self.net.lock().relayed_until.insert(self.from, until);
        if !is_active {
            self.net.lock().left_target_at.insert(self.from, until);
        }
    }
}

impl<H: Host> RelayLink for Link<H> {
    fn send(
        self: Arc<Self>,
        lane: Lane,
        request: Request<Body>,
    ) -> BoxFuture<'static, io::Result<Response<Body>>> {
        let Links { net, from, .. } = &self.links;
        if lane != Lane::Probes {
            net.probe.count("relay: call relayed");
        }
        let (reply, replied) = oneshot::channel();
        let request = request.map(|body| self.pipe(*from, self.to, body));
        net.host.spawn(Process::SIMULATOR, Box::pin(Self::clone(&self).exchange(lane, request, reply)));
        Box::pin(async move { replied.await.unwrap_or_else(|_| Err(io::ErrorKind::ConnectionReset.into())) })
    }

    fn lane(&self, client: usize) -> Lane {
        Lane::Client(client)
    }

    fn has_tls(&self) -> bool {
        false
    }
}

impl<H: Host> Link<H> {
    /// Waits until `bytes` bytes have travelled from `from` to `to`. Returns `None` if the link stays down for so long
    /// that the connection breaks.
    async fn transmit_bytes(&self, from: Address, to: Address, bytes: usize) -> Option<()> {
        let net = &self.links.net;
        let began = net.host.now();
        while net.link(from, to).cut || net.link(from, to).held {
            net.host.sleep(RETRANSMIT_EVERY).await;
            if net.host.now() - began >= self.links.breaks_after {
                net.probe.count("relay: connection broke");
                return None;
            }
        }
        net.transmit(to, bytes).await;
        net.travel(net.delay(net.link(from, to))).await;
        Some(())
    }

    /// Sends an empty packet in each direction, first from `from` to `to`. Returns whether both have arrived.
    async fn round_trip(&self, from: Address, to: Address) -> bool {
        let there = self.transmit_bytes(from, to, 0).await;
        let back = self.transmit_bytes(to, from, 0).await;
        there.is_some() && back.is_some()
    }

    async fn exchange(
        self,
        lane: Lane,
        request: Request<Body>,
        mut reply: oneshot::Sender<io::Result<Response<Body>>>,
    ) {
        let net = &self.links.net;
        let from = self.links.from;
        let to = self.to;
        // A connection can't be opened or kept open unless the reverse link works too.
        if !self.round_trip(to, from).await {
            return;
        }
        let (process, serve) = match net.relay_server_at(to) {
            Some(server) if !reply.is_closed() => server,
            _ => {
                drop(reply.send(Err(io::ErrorKind::NotConnected.into())));
                return;
            }
        };

        let (mut respond, responded) = oneshot::channel();
        let link = self.clone();
        let serving = async move {
            let response = tokio::select! {
                biased;
                () = respond.closed() => return,
                response = serve(request) => response,
            };
            drop(respond.send(response.map(|body| link.pipe(to, from, body))));
        };
        net.host.spawn(process, Box::pin(serving));
        let mut responded = pin!(responded);
        let response = tokio::select! {
            biased;
            response = &mut responded => response,
            () = reply.closed() => {
                // The handler keeps running until the caller's reset has crossed the link.
                self.transmit_bytes(from, to, 0).await;
                return;
            }
            () = self.wait_until_broken() => return,
        };
        // A member whose probes fail would give the target up, and relay nothing.
        if lane != Lane::Probes && net.draws_relay_reset(from) {
            net.probe.count("relay: connection reset");
            return;
        }
        let has_crossed = self.transmit_bytes(to, from, 0).await.is_some();
        if has_crossed && let Ok(response) = response {
            drop(reply.send(Ok(response)));
        }
    }

    /// Pings the peer periodically, and returns when a ping finds that the connection is broken.
    async fn wait_until_broken(&self) {
        let from = self.links.from;
        let to = self.to;
        loop {
            self.links.net.host.sleep(self.links.breaks_after).await;
            if !self.round_trip(from, to).await {
                return;
            }
        }
    }

    /// Streams `body` over the link, and returns the body that the receiver at `to` reads. The source is read in the
    /// process at `from`, so the returned body fails if that process exits first.
    fn pipe(&self, from: Address, to: Address, mut body: Body) -> Body {
        let link = self.clone();
        let (sender, receiver) = mpsc::channel(WINDOW_FRAMES);
        let pump = async move {
            loop {
                let frame = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    frame = body.frame() => frame,
                    () = link.wait_until_broken() => return,
                };
                let Ok(frame) = frame.transpose() else { return };
                let bytes = frame.as_ref().and_then(|frame| frame.data_ref()).map_or(0, |data| data.len());
                let is_last = frame.is_none();
                if link.transmit_bytes(from, to, bytes).await.is_none() {
                    return;
                }
                if sender.send(frame).await.is_err() || is_last {
                    return;
                }
            }
        };
        let process = self.links.net.lock().endpoints.get(&from).map(|endpoint| endpoint.process);
        match process {
            Some(process) => self.links.net.host.spawn(process, Box::pin(pump)),
            None => drop(pump),
        }

        let frames = stream::unfold(Some(receiver), async |receiver| {
            let mut receiver = receiver?;
            match receiver.recv().await {
                Some(Some(frame)) => Some((Ok(frame), Some(receiver))),
                // The pump marks the regular end of the body with `None`.
                Some(None) => None,
                None => Some((Err(io::Error::from(io::ErrorKind::ConnectionReset)), None)),
            }
        });
        Body::new(StreamBody::new(frames.fuse()))
    }
}
