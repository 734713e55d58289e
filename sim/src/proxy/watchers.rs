//! Simulated clients that watch through the gRPC proxies. They create and cancel watches, read fast or slowly, and
//! close their streams, while the proxy's observer checks every response. The proxy workload starts a few of them.

use futures_util::{FutureExt as _, StreamExt as _, stream};
use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;
use tonic::{Status, metadata::MetadataMap};

use super::{
    instance::{Instance, Proxies, request},
    site::SECOND,
    upstream::Upstream,
};
use crate::{
    check::proxy::Who,
    drivers::{event_loop::run_in, host::Host, reach::Rpc},
    plan::ScenarioOption,
};

/// The number of open watches at which a client creates no more on its stream.
const WATCHES_MAX: usize = 5;

/// Runs one watching client, which opens one stream after another on random proxies. The stream that is open when the
/// faults end stays open for the liveness checks.
pub(super) async fn run_client<H: Host>(proxies: &Proxies<H>) {
    let site = &proxies.site;
    while !site.is_liveness_phase() {
        let instance = proxies.next().await;
        let identity = site.logins.any(&site.rng);
        let process = instance.upstream.process;
        let metadata = site.logins.metadata(identity);
        // The client runs in the proxy's process, so that it can read all queued responses at one instant.
        drop(run_in(&site.cluster.host, process, watch(instance, metadata).map(Ok)).await);
    }
}

async fn watch<H: Host>(instance: Instance<H>, metadata: MetadataMap) {
    let site = instance.upstream.site.clone();
    let (requests, sent) = mpsc::unbounded_channel();
    let sent = stream::unfold(sent, |mut sent| async { Some((sent.recv().await?, sent)) });
    let rpc = Rpc::of("Watch");
    let sent = rpc.sending_to_proxy(sent).map(Ok);
    // When the client has gone, the proxy may not see the end of its request stream.
    let sent = if site.rng.chance(500_000) { sent.chain(stream::pending()).boxed() } else { sent.boxed() };
    let mut responses = instance.services.watch.watch_over(request(&metadata, sent));
    let number = instance.upstream.observer().open(Who::of(&metadata));
    let stream = Stream { upstream: instance.upstream, number, requests };
    let slow = *site.rng.pick(&[0, 0, 50_000, 500_000]);
    let mut next_step = site.cluster.host.now();
    loop {
        let first = tokio::select! {
            biased;
            () = site.cluster.until(next_step), if next_step < site.calm_from => {
                if site.rng.chance(40_000) {
                    return;
                }
                stream.step();
                next_step = site.next_step();
                continue;
            }
            first = responses.next() => first,
        };

        // Take all responses that are ready.
        let mut next = first;
        let mut ready = Vec::new();
        loop {
            match next {
                Some(Ok(response)) => ready.push(response),
                Some(Err(status)) => {
                    stream.on_stream_end(Some(status));
                    return;
                }
                None => {
                    stream.on_stream_end(None);
                    return;
                }
            }
            let Some(item) = responses.next().now_or_never() else { break };
            next = item;
        }
        rpc.ended(true);
        stream.read(ready);
        if site.draws_fault(slow) {
            site.hold(3 * SECOND).await;
        }
    }
}

/// A client's end of a watch stream to a proxy. It reports all requests and responses to the proxy's observer.
struct Stream<H: Host> {
    upstream: Upstream<H>,
    /// The number by which the proxy's observer identifies this stream.
    number: u64,
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
}

impl<H: Host> Stream<H> {
    fn step(&self) {
        let site = &self.upstream.site;
        let mut observer = self.upstream.observer();
        let ids = observer.ids(self.number);
        let now = site.cluster.time();
        let request = if site.rng.chance(150_000) {
            observer.request_progress(self.number);
            RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
        } else if site.rng.below(WATCHES_MAX as u64) < ids.len() as u64 {
            let watch_id = *site.rng.pick(&ids);
            observer.cancel(self.number, watch_id, now);
            RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
        } else {
            let fragment = site.cluster.has(ScenarioOption::EveryOption) && site.rng.chance(300_000);
            let create = pb::WatchCreateRequest { fragment, ..site.requests.watch() };
            observer.create(self.number, self.upstream.client.number, &create, now);
            RequestUnion::CreateRequest(create)
        };
        self.upstream.trace(|| format!("stream {} sends {request:?}", self.number));
        drop(self.requests.send(pb::WatchRequest { request_union: Some(request) }));
    }

    fn read(&self, responses: Vec<pb::WatchResponse>) {
        let cluster = &self.upstream.site.cluster;
        for response in &responses {
            cluster.probe.fold(&prost::Message::encode_to_vec(response));
            self.upstream.trace(|| format!("stream {} gets {response:?}", self.number));
        }
        let wrong = self.upstream.observer().read(self.number, responses, cluster.time());
        cluster.fail_if(wrong);
    }

    fn on_stream_end(&self, status: Option<Status>) {
        let cluster = &self.upstream.site.cluster;
        cluster.probe.count("proxy: stream ended");
        self.upstream.trace(|| format!("stream {} ends with {status:?}", self.number));
        let wrong = self.upstream.observer().cut(self.number, status.as_ref());
        cluster.fail_if(wrong);
    }
}

impl<H: Host> Drop for Stream<H> {
    fn drop(&mut self) {
        self.upstream.observer().close(self.number);
    }
}
