//! Request-response calls between members on the simulated network: requests that only the leader serves, queries about
//! membership, and the calls for consistency checks and self-repair. With the madsim driver, the production HTTP
//! clients make these calls instead.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    internals,
    membership::Member,
    runtime::{Absence, LeaderRequest, LeaderResponse},
    types::{ClusterId, NodeId, Revision},
};
use tokio::sync::oneshot;

use super::{Coming, Net, Served};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros, parse_peer_url},
    },
    drivers::host::{Host, Process},
};

/// How long a member waits for the response to a peer request. It equals the timeout in production.
const RESPONSE_TIMEOUT: Micros = 5_000_000;

impl<H: Host> Net<H> {
    /// Requests the cluster id and the member list from each of the peer URLs in turn, and returns the first response.
    pub async fn fetch_cluster(&self, from: Address, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        if let Some(dialer) = self.dialer(from) {
            return internals::fetch_cluster(&dialer, &urls).await;
        }
        for (address, port) in urls.iter().filter_map(|url| parse_peer_url(url)) {
            self.travel(self.delay(self.link(from, address))).await;
            if self.link(from, address).cut
                || self.link(address, from).cut
                || !self.is_listening(address, port)
            {
                continue;
            }
            let served = self.lock().endpoints.get(&address).and_then(|endpoint| endpoint.served.clone());
            if let Some(served) = served {
                return Some(served.cluster());
            }
        }
        None
    }

    /// Implements `Runtime::call_member`: sends an encoded request about consistency checks or self-repair to the
    /// member at `urls`, and returns its response.
    pub(crate) async fn call_member(
        &self,
        from: Address,
        urls: &[String],
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, String> {
        if let Some(dialer) = self.dialer(from) {
            return internals::call_member(&dialer, urls, request, timeout).await;
        }
        let to = self.listener(urls).ok_or("connection refused")?;
        let timeout = timeout.as_micros() as Micros;
        let response = self.request(from, to, timeout, move |served| served.call(request)).await;
        response.ok_or_else(|| "no response".into())
    }

    /// Implements `Runtime::fetch_absence`: asks the member at `urls` whether `id` was removed from `cluster` or is
    /// unknown there. As in production, the response comes from that member's transport state.
    pub(crate) async fn fetch_absence(
        &self,
        from: Address,
        urls: &[String],
        cluster: ClusterId,
        id: NodeId,
    ) -> Option<Absence> {
        if let Some(dialer) = self.dialer(from) {
            return internals::fetch_absence(&dialer, urls, cluster, id).await;
        }
        let net = self.clone();
        let to = self.listener(urls)?;
        let response = self.request(from, to, RESPONSE_TIMEOUT, move |served| {
            let (served_cluster, _) = served.cluster();
            // The outer `Option` is whether the member responds, and the inner one is its response.
            let absence = net
                .peers_of(to)
                .map(|peers| if served_cluster == cluster { lock(&peers).absence(id) } else { None });
            Box::pin(std::future::ready(absence))
        });
        response.await?
    }

    /// Implements `Runtime::has_leader`: returns whether the member at `urls` serves a linearizable read.
    pub(crate) async fn has_leader(&self, from: Address, urls: &[String]) -> bool {
        if let Some(dialer) = self.dialer(from) {
            return internals::has_leader(&dialer, urls).await;
        }
        let Some(to) = self.listener(urls) else { return false };
        self.request(from, to, RESPONSE_TIMEOUT, |served| served.read()).await.is_some()
    }

    fn listener(&self, urls: &[String]) -> Option<Address> {
        let (to, port) = urls.iter().find_map(|url| parse_peer_url(url))?;
        if self.is_listening(to, port) { Some(to) } else { None }
    }

    /// Returns the process of the member at `address` and its handler of peer requests, if that member is serving.
    fn server_at(&self, address: Address) -> Option<(Process, Arc<dyn Served>)> {
        let inner = self.lock();
        let endpoint = inner.endpoints.get(&address)?;
        Some((endpoint.process, endpoint.served.clone()?))
    }

    pub(super) async fn hash_kv(&self, from: Address, to: Address, at: Revision) -> Option<(u32, Revision)> {
        self.request(from, to, RESPONSE_TIMEOUT, move |served| served.hash_kv(at)).await
    }

    /// Runs `call` on the member at `to`, with network delays in both directions. Returns `None` if no response arrives
    /// within `timeout`; the request may still be served after that.
    async fn request<T: Send + 'static>(
        &self,
        from: Address,
        to: Address,
        timeout: Micros,
        call: impl FnOnce(Arc<dyn Served>) -> Coming<T> + Send + 'static,
    ) -> Option<T> {
        let (reply, replied) = oneshot::channel();
        let net = self.clone();
        let exchange = async move {
            // A connection retransmits lost packets, so only a cut link loses a request.
            let there = net.link(from, to);
            net.travel(net.delay(there)).await;
            let Some((process, served)) = net.server_at(to) else { return };
            if there.cut {
                return;
            }

            // The handler runs in the member's process, so that it is paused and killed with the member.
            let (respond, responded) = oneshot::channel();
            net.host.spawn(process, Box::pin(async move { drop(respond.send(call(served).await)) }));
            let Ok(Some(response)) = responded.await else { return };

            let back = net.link(to, from);
            net.travel(net.delay(back)).await;
            if !back.cut {
                drop(reply.send(response));
            }
        };
        self.host.spawn(Process::SIMULATOR, Box::pin(exchange));
        tokio::select! {
            biased;
            response = replied => response.ok(),
            () = self.host.sleep(timeout) => None,
        }
    }

    pub(super) async fn forward(
        &self,
        from: Address,
        to: Address,
        request: LeaderRequest,
    ) -> Option<Result<LeaderResponse, Refusal>> {
        let there = self.link(from, to);
        self.travel(self.delay(there)).await;
        if there.cut || self.rng.chance(there.loss) {
            return None;
        }

        let (process, served) = self.server_at(to)?;
        let (reply, replied) = oneshot::channel();
        let handler = served.answer(request);
        self.host.spawn(process, Box::pin(async move { drop(reply.send(handler.await)) }));
        let response = tokio::select! {
            biased;
            response = replied => response.ok()?,
            () = self.host.sleep(RESPONSE_TIMEOUT) => return None,
        };

        let back = self.link(to, from);
        self.travel(self.delay(back)).await;
        if back.cut || self.rng.chance(back.loss) {
            return None;
        }
        Some(response)
    }
}
