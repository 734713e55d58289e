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
    remote::{Remote, written_ranges},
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

/// The response to a request that may write.
trait WriteResponse {
    fn header(&self) -> Option<pb::ResponseHeader>;
}

impl WriteResponse for pb::PutResponse {
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.header
    }
}

impl WriteResponse for pb::DeleteRangeResponse {
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.header
    }
}

impl WriteResponse for pb::TxnResponse {
    fn header(&self) -> Option<pb::ResponseHeader> {
        self.header
    }
}

impl KvProxy {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        // The cache is consistent after each of its methods, so a poisoned lock is harmless.
        lock(&self.cache)
    }

    /// Runs `request`, a write to `ranges`, and evicts the affected cached responses both before and after it.
    async fn write<R: WriteResponse>(
        &self,
        ranges: &[KeyRange],
        request: impl Future<Output = Result<R, Status>>,
    ) -> Result<Response<R>, Status> {
        self.cache().record_write(ranges, 0);
        let result = request.await;

        // A write that failed may still have been applied, so its ranges are evicted too.
        let write_revision = match &result {
            Ok(response) => revision(response.header()),
            Err(_) => 0,
        };
        let mut cache = self.cache();
        cache.record_write(ranges, write_revision);
        self.remote.runtime.measure(Metric::CacheKeys(cache.len()));
        result.map(Response::new)
    }
}

#[tonic::async_trait]
impl Kv for KvProxy {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let writes_before = self.cache().write_count();
        if request.serializable {
            let cached = self.cache().get(&caller, &request);
            if let Some(response) = cached
                && revision(response.header) >= self.remote.revision_floor()
            {
                self.remote.runtime.measure(Metric::CacheHit);
                return Ok(Response::new(response));
            }
            self.remote.runtime.measure(Metric::CacheMiss);
        }

        let response = match &self.leasing {
            Some(leasing) => leasing.range(&caller, request.clone()).await?,
            None => self.remote.range(&caller, request.clone()).await?,
        };
        let mut cache = self.cache();
        cache.insert_fresh(&caller, &request, &response, writes_before);
        self.remote.runtime.measure(Metric::CacheKeys(cache.len()));
        Ok(Response::new(response))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = [KeyRange::single(request.key.clone())];
        match &self.leasing {
            Some(leasing) => self.write(&ranges, leasing.put(&caller, request)).await,
            None => self.write(&ranges, self.remote.put(&caller, request)).await,
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = [KeyRange::from_wire(request.key.clone(), request.range_end.clone())];
        match &self.leasing {
            Some(leasing) => self.write(&ranges, leasing.delete(&caller, request)).await,
            None => self.write(&ranges, self.remote.delete(&caller, request)).await,
        }
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let ranges = written_ranges(request.success.iter().chain(&request.failure));
        match &self.leasing {
            Some(leasing) => self.write(&ranges, leasing.txn(&caller, request)).await,
            None => self.write(&ranges, self.remote.txn(&caller, request)).await,
        }
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let request = request.into_inner();
        let revision = request.revision;
        let response = self.remote.compact(&caller, request).await?;
        self.cache().record_compaction(revision);
        Ok(Response::new(response))
    }

    type RangeStreamStream = Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("RangeStream is not supported by the gRPC proxy"))
    }
}
