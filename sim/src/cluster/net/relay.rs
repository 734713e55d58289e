//! The links over which members relay their clients' calls on the event loop.
//!
//! They behave as connections do. What is sent waits while its link is cut or held, and arrives if that ends soon enough. Otherwise
//! the connection breaks. A caller that leaves resets its stream, which the other side learns over the same link.

use std::{io, pin::pin, sync::Arc};

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use http::{Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use kontiki::{
    internals::{Body, Lane, RelayLink, RelayLinks},
    types::NodeId,
};
use tokio::sync::{mpsc, oneshot};

use super::Net;
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    drivers::host::{Host, Process},
};

/// Serves a request that another member has relayed.
pub(crate) type ServeRelayed = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// How often a connection sends again what has not got through.
const RETRANSMIT_EVERY: Micros = 200_000;

/// How many frames of a body wait for their reader.
const WINDOW_FRAMES: usize = 4;

/// The links of the member at `from`.
#[derive(Clone)]
struct Links<H: Host> {
    net: Net<H>,
    from: Address,
    /// A connection breaks if nothing gets through for so long.
    breaks_after: Micros,
}

#[derive(Clone)]
struct Link<H: Host> {
    links: Links<H>,
    to: Address,
}

impl<H: Host> Net<H> {
    /// The links over which the member at `from` relays. As in production, a connection lasts two election timeouts without a pong.
    pub(crate) fn relay_links(&self, from: Address, election: Micros) -> Box<dyn RelayLinks> {
        self.recording(from, Box::new(Links { net: self.clone(), from, breaks_after: 2 * election }))
    }

    /// The same links, which also record when the member at `from` relays.
    pub(super) fn recording(&self, from: Address, links: Box<dyn RelayLinks>) -> Box<dyn RelayLinks> {
        Box::new(Recording { net: self.clone(), from, links })
    }

    /// The member at an address accepts relayed requests.
    pub(crate) fn accept_relayed(&self, address: Address, serve: ServeRelayed) {
        if let Some(endpoint) = self.lock().endpoints.get_mut(&address) {
            endpoint.serve_relayed = Some(serve);
        }
    }

    /// Whether the member at an address has had a relay target at any time from `since` on.
    pub(crate) fn has_relayed(&self, address: Address, since: Micros) -> bool {
        self.lock().relayed_until.get(&address).is_some_and(|until| *until >= since)
    }
}

impl<H: Host> RelayLinks for Links<H> {
    fn to(&self, peer: NodeId) -> Option<Arc<dyn RelayLink>> {
        let peers = self.net.lock().endpoints.get(&self.from)?.peers.clone();
        let (to, _) = *lock(&peers).places.get(&peer)?;
        // A relay key names one process, so another member at that address accepts nothing.
        let is_other = self.net.lock().endpoints.get(&to).is_some_and(|endpoint| endpoint.id != peer);
        (!is_other).then(|| Arc::new(Link { links: self.clone(), to }) as _)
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
        let ((reply, replied), request) =
            (oneshot::channel(), request.map(|body| self.pipe(*from, self.to, body)));
        net.host.spawn(Process::WORLD, Box::pin(Self::clone(&self).exchange(request, reply)));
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
    /// Carries so many bytes. None if the connection breaks.
    async fn cross(&self, from: Address, to: Address, bytes: usize) -> Option<()> {
        let (net, began) = (&self.links.net, self.links.net.host.now());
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

    async fn exchange(self, request: Request<Body>, mut reply: oneshot::Sender<io::Result<Response<Body>>>) {
        let (net, from, to) = (&self.links.net, self.links.from, self.to);
        // Without the way back, no connection is opened and none stays open.
        let (Some(()), Some(())) = (self.cross(to, from, 0).await, self.cross(from, to, 0).await) else {
            return;
        };
        let found =
            net.lock().endpoints.get(&to).and_then(|end| Some((end.process, end.serve_relayed.clone()?)));
        let Some((process, serve)) = found.filter(|_| !reply.is_closed()) else {
            return drop(reply.send(Err(io::ErrorKind::NotConnected.into())));
        };
        let ((mut respond, responded), link) = (oneshot::channel(), self.clone());
        let serving = async move {
            let response = tokio::select! { biased; () = respond.closed() => return, response = serve(request) => response };
            drop(respond.send(response.map(|body| link.pipe(to, from, body))));
        };
        net.host.spawn(process, Box::pin(serving));
        let mut responded = pin!(responded);
        let response = tokio::select! {
            biased;
            response = &mut responded => response,
            () = reply.closed() => return self.cross(from, to, 0).await.unwrap_or_default(),
            () = self.breaks() => return,
        };
        if let (Ok(response), Some(())) = (response, self.cross(to, from, 0).await) {
            drop(reply.send(Ok(response)));
        }
    }

    /// Ends when a ping finds the connection broken.
    async fn breaks(&self) {
        let (from, to) = (self.links.from, self.to);
        loop {
            self.links.net.host.sleep(self.links.breaks_after).await;
            if self.cross(from, to, 0).await.and(self.cross(to, from, 0).await).is_none() {
                return;
            }
        }
    }

    /// The body as it arrives at `to`. It is read in the process at `from`, and fails if that ends first.
    fn pipe(&self, from: Address, to: Address, mut body: Body) -> Body {
        let (link, (sender, receiver)) = (self.clone(), mpsc::channel(WINDOW_FRAMES));
        let pump = async move {
            loop {
                let frame = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    frame = body.frame() => frame,
                    () = link.breaks() => return,
                };
                let Ok(frame) = frame.transpose() else { return };
                let (bytes, is_last) = (
                    frame.as_ref().and_then(|frame| frame.data_ref()).map_or(0, |data| data.len()),
                    frame.is_none(),
                );
                if link.cross(from, to, bytes).await.is_none() || sender.send(frame).await.is_err() || is_last
                {
                    return;
                }
            }
        };
        let process = self.links.net.lock().endpoints.get(&from).map(|endpoint| endpoint.process);
        process
            .into_iter()
            .zip([pump])
            .for_each(|(process, pump)| self.links.net.host.spawn(process, Box::pin(pump)));
        let frames = stream::unfold(Some(receiver), async |receiver| {
            let mut receiver = receiver?;
            match receiver.recv().await {
                Some(frame) => Some((Ok(frame?), Some(receiver))),
                None => Some((Err(io::Error::from(io::ErrorKind::ConnectionReset)), None)),
            }
        });
        Body::new(StreamBody::new(frames.fuse()))
    }
}
