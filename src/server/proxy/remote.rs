//! Sends the gRPC proxy's KV requests to the cluster, beneath the caches of `kv` and `leasing`. It applies the
//! namespace, and the ordering of serializable reads if that is enabled.

use std::sync::Arc;

use bytes::Bytes;
use tonic::{Response, Status};

use super::{
    caller::Caller,
    namespace::Namespace,
    ordering::{Ordering, revision},
    runtime::Runtime,
};
use crate::{
    types::KeyRange,
    wire::etcdserverpb::{self as pb, RequestOp, request_op},
};

#[derive(Clone)]
pub(super) struct Remote {
    pub(super) runtime: Runtime,
    pub(super) namespace: Namespace,
    pub(super) ordering: Option<Arc<Ordering>>,
}

/// Returns all key ranges that the transaction operations `ops` may write to, including both branches of nested
/// transactions.
pub(super) fn written_ranges<'a>(ops: impl IntoIterator<Item = &'a RequestOp>) -> Vec<KeyRange> {
    let mut ops = Vec::from_iter(ops);
    let mut ranges = Vec::new();
    while let Some(RequestOp { request }) = ops.pop() {
        match request {
            Some(request_op::Request::RequestPut(put)) => ranges.push(KeyRange::single(put.key.clone())),
            Some(request_op::Request::RequestDeleteRange(delete)) => {
                ranges.push(KeyRange::from_wire(delete.key.clone(), delete.range_end.clone()));
            }
            Some(request_op::Request::RequestTxn(txn)) => ops.extend(txn.success.iter().chain(&txn.failure)),
            Some(request_op::Request::RequestRange(_)) | None => {}
        }
    }
    ranges
}

impl Remote {
    /// Sends a read-only request by calling `read`. If serializable ordering is enabled, repeats it until a member that
    /// is not behind responds.
    async fn read<R, F>(
        &self,
        read: impl Fn() -> F,
        header: fn(&R) -> Option<pb::ResponseHeader>,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        match &self.ordering {
            Some(ordering) => ordering.read(self.runtime.cluster.endpoints(), read, header).await,
            None => read().await.map(Response::into_inner),
        }
    }

    pub(super) async fn range(
        &self,
        caller: &Caller,
        mut request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.namespace.prefix_range(&mut request.key, &mut request.range_end)?;
        let send = || self.runtime.cluster.range(caller, request.clone());
        let mut response = self.read(send, |response: &pb::RangeResponse| response.header).await?;
        self.namespace.strip_kvs(&mut response.kvs);
        Ok(response)
    }

    pub(super) async fn put(
        &self,
        caller: &Caller,
        mut request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        self.namespace.prefix_range(&mut request.key, &mut Bytes::new())?;
        let mut response = self.runtime.cluster.put(caller, request).await?.into_inner();
        self.record_write(response.header);
        self.namespace.strip_kvs(&mut response.prev_kv);
        Ok(response)
    }

    pub(super) async fn delete(
        &self,
        caller: &Caller,
        mut request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        self.namespace.prefix_range(&mut request.key, &mut request.range_end)?;
        let mut response = self.runtime.cluster.delete_range(caller, request).await?.into_inner();
        self.record_write(response.header);
        self.namespace.strip_kvs(&mut response.prev_kvs);
        Ok(response)
    }

    pub(super) async fn txn(
        &self,
        caller: &Caller,
        mut request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        self.namespace.prefix_txn(&mut request)?;
        let send = || self.runtime.cluster.txn(caller, request.clone());
        // `read` may send the request several times, which is safe only if it writes nothing.
        let is_read_only = written_ranges(request.success.iter().chain(&request.failure)).is_empty();
        let mut response = if is_read_only {
            self.read(send, |response: &pb::TxnResponse| response.header).await?
        } else {
            send().await?.into_inner()
        };
        self.record_write(response.header);
        self.namespace.strip_txn(&mut response);
        Ok(response)
    }

    pub(super) async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        let response = self.runtime.cluster.compact(caller, request).await?.into_inner();
        self.record_write(response.header);
        Ok(response)
    }

    fn record_write(&self, header: Option<pb::ResponseHeader>) {
        if let Some(ordering) = &self.ordering {
            ordering.observe_revision(revision(header));
        }
    }

    /// Returns the lowest revision that a response may have under serializable ordering, which is the highest seen so
    /// far. Returns 0 if ordering is disabled.
    pub(super) fn revision_floor(&self) -> i64 {
        self.ordering.as_ref().map_or(0, |ordering| ordering.newest())
    }
}
