//! The production implementation of the gRPC proxy's [`Runtime`], built on tonic's clients, tokio and Prometheus. The
//! simulator supplies its own implementation.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::BoxFuture};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Status, transport::Channel};

use super::{
    caller::Caller,
    runtime::{Cluster, Limits, Metric, Process, Responses, Runtime, UnaryResult},
    upstream::{Upstream, pick},
};
use crate::{
    server::{metrics::ProxyMetrics, net::is_transport},
    sync::{Mutex, lock},
    types::Instant,
    wire::etcdserverpb::{
        self as pb, kv_client::KvClient, lease_client::LeaseClient, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};

pub(super) fn runtime(upstream: Upstream, metrics: ProxyMetrics) -> Runtime {
    let process = Tokio { began: tokio::time::Instant::now(), metrics };
    Runtime { cluster: Arc::new(upstream), process: Arc::new(process), limits: Limits::default() }
}

struct Tokio {
    began: tokio::time::Instant,
    metrics: ProxyMetrics,
}

impl Process for Tokio {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Instant {
        Instant(self.began.elapsed().as_millis() as u64)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn measure(&self, metric: Metric) {
        match metric {
            Metric::CacheHit => self.metrics.cache_hits.inc(),
            Metric::CacheMiss => self.metrics.cache_misses.inc(),
            Metric::CacheKeys(count) => self.metrics.cache_keys.set(count as i64),
            Metric::WatchersCoalescing(count) => self.metrics.watchers_coalescing.set(count as i64),
            Metric::EventsCoalescing(count) => self.metrics.events_coalescing.inc_by(count as u64),
        }
    }
}

impl Upstream {
    fn kv(&self, channel: Channel) -> KvClient<Channel> {
        KvClient::new(channel).max_decoding_message_size(self.response_bytes_max())
    }
}

#[tonic::async_trait]
impl Cluster for Upstream {
    fn endpoints(&self) -> usize {
        self.pool().reach().endpoints.len()
    }

    async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> UnaryResult<pb::RangeResponse> {
        self.call(caller, request, |channel, request| async move { self.kv(channel).range(request).await })
            .await
    }

    async fn put(&self, caller: &Caller, request: pb::PutRequest) -> UnaryResult<pb::PutResponse> {
        self.call(caller, request, |channel, request| async move { self.kv(channel).put(request).await })
            .await
    }

    async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> UnaryResult<pb::DeleteRangeResponse> {
        self.call(
            caller,
            request,
            |channel, request| async move { self.kv(channel).delete_range(request).await },
        )
        .await
    }

    async fn txn(&self, caller: &Caller, request: pb::TxnRequest) -> UnaryResult<pb::TxnResponse> {
        self.call(caller, request, |channel, request| async move { self.kv(channel).txn(request).await })
            .await
    }

    async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> UnaryResult<pb::CompactionResponse> {
        self.call(caller, request, |channel, request| async move { self.kv(channel).compact(request).await })
            .await
    }

    async fn lease_grant(
        &self,
        caller: &Caller,
        request: pb::LeaseGrantRequest,
    ) -> UnaryResult<pb::LeaseGrantResponse> {
        self.call(caller, request, |channel, request| async move {
            LeaseClient::new(channel).lease_grant(request).await
        })
        .await
    }

    async fn lease_revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> UnaryResult<pb::LeaseRevokeResponse> {
        self.call(caller, request, |channel, request| async move {
            LeaseClient::new(channel).lease_revoke(request).await
        })
        .await
    }

    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> UnaryResult<pb::LeaseTimeToLiveResponse> {
        self.call(caller, request, |channel, request| async move {
            LeaseClient::new(channel).lease_time_to_live(request).await
        })
        .await
    }

    async fn lease_leases(
        &self,
        caller: &Caller,
        request: pb::LeaseLeasesRequest,
    ) -> UnaryResult<pb::LeaseLeasesResponse> {
        self.call(caller, request, |channel, request| async move {
            LeaseClient::new(channel).lease_leases(request).await
        })
        .await
    }

    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        requests: mpsc::UnboundedReceiver<pb::LeaseKeepAliveRequest>,
    ) -> Result<Responses<pb::LeaseKeepAliveResponse>, Status> {
        // `call_once` may call the closure again after a failure to send, but the receiver can be used only once.
        let requests = Mutex::new(Some(requests));
        let opened = self.call_once(caller, &(), |channel, request| {
            let requests = lock(&requests).take();
            async move {
                let requests = requests.ok_or_else(|| Status::unavailable("the cluster is unreachable"))?;
                let request = request.map(|()| UnboundedReceiverStream::new(requests));
                LeaseClient::new(channel).lease_keep_alive(request).await
            }
        });
        Ok(opened.await?.into_inner().boxed())
    }

    async fn watches(
        &self,
        caller: &Caller,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
    ) -> Result<Responses<pb::WatchResponse>, Status> {
        let (pool, picked) = pick(self.watch_pool()).await?;
        let mut client =
            WatchClient::new(picked.channel.clone()).max_decoding_message_size(self.response_bytes_max());
        let opened = client.watch(caller.request(UnboundedReceiverStream::new(requests))).await;
        if opened.as_ref().is_err_and(is_transport) {
            pool.broken(&picked);
        }
        Ok(opened?.into_inner().boxed())
    }

    async fn watch(
        &self,
        caller: &Caller,
        create: pb::WatchCreateRequest,
    ) -> Result<Responses<pb::WatchResponse>, Status> {
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let opened = self.call(caller, create, |channel, request| async move {
            let (requests, outgoing) = mpsc::channel(1);
            requests.try_send(request.get_ref().clone()).expect("new channel is full or closed");
            let request = request.map(|_| ReceiverStream::new(outgoing));
            let max = self.response_bytes_max();
            let responses = WatchClient::new(channel).max_decoding_message_size(max).watch(request).await?;
            Ok(responses.map(|responses| (responses, requests)))
        });
        let (responses, requests) = opened.await?.into_inner();
        // Tie the request sender to the response stream. Dropping the sender closes the stream, whereas the cluster
        // would not notice that nobody reads the responses.
        let responses = responses.inspect(move |_| {
            let _keep_open = &requests;
        });
        Ok(responses.boxed())
    }
}
