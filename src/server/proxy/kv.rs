//! The gRPC proxy's KV service. A request goes through the response cache, then through leasing if that is enabled, and
//! then to the cluster.

use std::sync::Arc;

use futures_util::stream::Empty;
use tonic::{Request, Response, Status};

use super::{
    cache::Cache,
    caller::Caller,
    leasing::Leasing,
    ordering::revision,
    remote::{Remote, written},
    runtime::Metric,
};
use crate::{
    sync::{Mutex, MutexGuard, lock},
    types::KeyRange,
    wire::etcdserverpb::{self as pb, kv_server::Kv},
};

/// The gRPC proxy's implementation of etcd's KV service, which caches range responses.
#[derive(Clone)]
pub struct KvProxy {
    pub(super) remote: Remote,
    pub(super) leasing: Option<Arc<Leasing>>,
    pub(super) cache: Arc<Mutex<Cache>>,
}

impl KvProxy {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        // The cache is consistent after each of its methods, so a poisoned lock is harmless.
        lock(&self.cache)
    }

    /// Runs `request`, a write to `ranges`, and evicts the affected cached responses both before and after it. `header`
    /// extracts the header from the response.
    async fn write<R>(
        &self,
        ranges: &[KeyRange],
        header: fn(&R) -> Option<pb::ResponseHeader>,
        request: impl Future<Output = Result<R, Status>>,
    ) -> Result<Response<R>, Status> {
        self.cache().written(ranges, 0);
        let answer = request.await;
        let mut cache = self.cache();
        cache.written(ranges, revision(answer.as_ref().ok().and_then(header)));
        self.remote.runtime.measure(Metric::CacheKeys(cache.len()));
        answer.map(Response::new)
    }
}

#[tonic::async_trait]
impl Kv for KvProxy {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let since = self.cache().write_count();
        if request.serializable {
            let cached = self.cache().get(&caller, &request);
            if let Some(answer) = cached.filter(|cached| revision(cached.header) >= self.remote.floor()) {
                self.remote.runtime.measure(Metric::CacheHit);
                return Ok(Response::new(answer));
            }
            self.remote.runtime.measure(Metric::CacheMiss);
        }
        let answer = match &self.leasing {
            Some(leasing) => leasing.range(&caller, request.clone()).await?,
            None => self.remote.range(&caller, request.clone()).await?,
        };
        let mut cache = self.cache();
        cache.insert_fresh(&caller, &request, &answer, since);
        self.remote.runtime.measure(Metric::CacheKeys(cache.len()));
        Ok(Response::new(answer))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = [KeyRange::single(request.key.clone())];
        let header = |response: &pb::PutResponse| response.header;
        match &self.leasing {
            Some(leasing) => self.write(&ranges, header, leasing.put(&caller, request)).await,
            None => self.write(&ranges, header, self.remote.put(&caller, request)).await,
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = [KeyRange::from_wire(request.key.clone(), request.range_end.clone())];
        let header = |response: &pb::DeleteRangeResponse| response.header;
        match &self.leasing {
            Some(leasing) => self.write(&ranges, header, leasing.delete(&caller, request)).await,
            None => self.write(&ranges, header, self.remote.delete(&caller, request)).await,
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = written(request.success.iter().chain(&request.failure));
        let header = |response: &pb::TxnResponse| response.header;
        match &self.leasing {
            Some(leasing) => self.write(&ranges, header, leasing.txn(&caller, request)).await,
            None => self.write(&ranges, header, self.remote.txn(&caller, request)).await,
        }
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let revision = request.revision;
        let answer = self.remote.compact(&caller, request).await?;
        self.cache().compacted(revision);
        Ok(Response::new(answer))
    }

    type RangeStreamStream = Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("RangeStream is not supported by the gRPC proxy"))
    }
}
