//! Request-response calls between members on the simulated network: requests that only the leader serves, queries about
//! membership, and the calls for consistency checks and self-repair. With the madsim driver, the production HTTP
//! clients make these calls instead.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    internals,
    membership::Member,
    runtime::{Absence, PeerAnswer, Question},
    types::{ClusterId, NodeId, Revision},
};
use tokio::sync::oneshot;

use super::{Coming, Net, Served};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros, place_of},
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
        for (address, port) in urls.iter().filter_map(|url| place_of(url)) {
            self.travel(self.delay(self.link(from, address))).await;
            if self.link(from, address).cut || self.link(address, from).cut || !self.listens(address, port) {
                continue;
            }
            let served = self.lock().endpoints.get(&address).and_then(|e| e.served.clone());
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
        let answer =
            self.request(from, to, timeout.as_micros() as Micros, move |served| served.call(request)).await;
        answer.ok_or_else(|| "no response".into())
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
        let answer = self.request(from, to, RESPONSE_TIMEOUT, move |served| {
            let is_ours = served.cluster().0 == cluster;
            let peers = net.lock().endpoints.get(&to).map(|end| Arc::clone(&end.peers));
            Box::pin(std::future::ready(peers.map(|peers| {
                let known = lock(&peers);
                let unknown = (!known.places.contains_key(&id)).then_some(Absence::Unknown);
                known.removed.contains(&id).then_some(Absence::Removed).or(unknown).filter(|_| is_ours)
            })))
        });
        answer.await?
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
        let (to, port) = urls.iter().find_map(|url| place_of(url))?;
        self.listens(to, port).then_some(to)
    }

    pub(super) async fn hash_kv(&self, from: Address, to: Address, at: Revision) -> Option<(u32, Revision)> {
        self.request(from, to, RESPONSE_TIMEOUT, move |served| served.hash_kv(at)).await
    }

    /// Runs `ask` on the member at `to`, with network delays in both directions. Returns `None` if no response arrives
    /// within `timeout`; the request may still be served after that.
    async fn request<T: Send + 'static>(
        &self,
        from: Address,
        to: Address,
        timeout: Micros,
        ask: impl FnOnce(Arc<dyn Served>) -> Coming<T> + Send + 'static,
    ) -> Option<T> {
        let (reply, answered) = oneshot::channel();
        let net = self.clone();
        let exchange = async move {
            // A connection retransmits lost packets, so only a cut link loses a request.
            let there = net.link(from, to);
            net.travel(net.delay(there)).await;
            let found =
                net.lock().endpoints.get(&to).and_then(|end| Some((end.process, end.served.clone()?)));
            let Some((process, served)) = found.filter(|_| !there.cut) else { return };
            let (inside, answering) = oneshot::channel();
            net.host.spawn(process, Box::pin(async move { drop(inside.send(ask(served).await)) }));
            let Ok(Some(answer)) = answering.await else { return };
            let back = net.link(to, from);
            net.travel(net.delay(back)).await;
            if !back.cut {
                drop(reply.send(answer));
            }
        };
        self.host.spawn(Process::WORLD, Box::pin(exchange));
        tokio::select! { biased; answer = answered => answer.ok(), () = self.host.sleep(timeout) => None }
    }

    pub(super) async fn ask(
        &self,
        from: Address,
        to: Address,
        question: Question,
    ) -> Option<Result<PeerAnswer, Refusal>> {
        let there = self.link(from, to);
        self.travel(self.delay(there)).await;
        if there.cut || self.rng.chance(there.loss) {
            return None;
        }
        let (process, served) = {
            let inner = self.lock();
            let endpoint = inner.endpoints.get(&to)?;
            (endpoint.process, endpoint.served.clone()?)
        };
        let (reply, answered) = oneshot::channel();
        let answering = served.answer(question);
        self.host.spawn(process, Box::pin(async move { drop(reply.send(answering.await)) }));
        let answer = tokio::select! {
            biased;
            answer = answered => answer.ok()?,
            () = self.host.sleep(RESPONSE_TIMEOUT) => return None,
        };
        let back = self.link(to, from);
        self.travel(self.delay(back)).await;
        (!back.cut && !self.rng.chance(back.loss)).then_some(answer)
    }
}
