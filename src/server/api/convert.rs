//! Converts the member's results into protobuf response messages, for the gRPC handlers. The conversion of requests is
//! in `wire`.

use super::Header;
use crate::{
    membership,
    mvcc::{
        DeleteResponse, KvBytes, OpResponse, PutResponse, RangeChunk, RangeResponse, RangeTail, TxnResponse,
    },
    types::Revision,
    wire::{
        RawKeyValue,
        etcdserverpb::{self as pb, ResponseHeader, ResponseOp, response_op::Response},
    },
};

/// Converts `header` to a protobuf `ResponseHeader`, with all fields set.
pub(crate) fn response_header(header: Header) -> ResponseHeader {
    ResponseHeader {
        cluster_id: header.cluster.0,
        member_id: header.member.0,
        revision: header.revision.0,
        raft_term: header.term.0,
    }
}

/// Returns a response header that reports `revision`, the revision at which the request ran, instead of the one in
/// `header`.
pub(crate) fn header_at_revision(header: Header, revision: Revision) -> Option<ResponseHeader> {
    Some(response_header(Header { revision, ..header }))
}

/// Returns a response header with revision 0, as the `Cluster` service sends it.
pub(super) fn header_without_revision(header: Header) -> Option<ResponseHeader> {
    header_at_revision(header, Revision(0))
}

/// Returns the header for one operation's response inside a transaction. Only the revision is set.
fn op_header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..Default::default() })
}

fn raw(kv: KvBytes) -> RawKeyValue {
    RawKeyValue(kv.0)
}

// Collecting into the same layout reuses the vector's memory.
fn raw_kvs(kvs: Vec<KvBytes>) -> Vec<RawKeyValue> {
    kvs.into_iter().map(raw).collect()
}

pub(super) fn range(header: Option<ResponseHeader>, result: RangeResponse) -> pb::RangeResponse {
    pb::RangeResponse { header, kvs: raw_kvs(result.kvs), more: result.more, count: result.count }
}

/// Converts one chunk of a streamed range to a `RangeResponse`. Only the last chunk carries the header, `more` and
/// `count`.
pub(super) fn range_chunk(header: Header, chunk: RangeChunk) -> pb::RangeResponse {
    let kvs = raw_kvs(chunk.kvs);
    match chunk.tail {
        Some(RangeTail { revision, more, count }) => {
            pb::RangeResponse { header: header_at_revision(header, revision), kvs, more, count }
        }
        None => pb::RangeResponse { kvs, ..Default::default() },
    }
}

pub(super) fn put(header: Option<ResponseHeader>, result: PutResponse) -> pb::PutResponse {
    pb::PutResponse { header, prev_kv: result.prev_kv.map(raw) }
}

pub(super) fn delete(header: Option<ResponseHeader>, result: DeleteResponse) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse { header, deleted: result.deleted, prev_kvs: raw_kvs(result.prev_kvs) }
}

/// Converts a transaction's result to a `TxnResponse`. A nested transaction gets a header that is present but empty.
pub(super) fn txn(header: Option<ResponseHeader>, result: TxnResponse) -> pb::TxnResponse {
    let responses = result
        .responses
        .into_iter()
        .map(|response| {
            let response = match response {
                OpResponse::Range(result) => {
                    Response::ResponseRange(range(op_header(result.revision), result))
                }
                OpResponse::Put(result) => Response::ResponsePut(put(op_header(result.revision), result)),
                OpResponse::Delete(result) => {
                    Response::ResponseDeleteRange(delete(op_header(result.revision), result))
                }
                OpResponse::Txn(result) => Response::ResponseTxn(txn(op_header(Revision(0)), result)),
            };
            ResponseOp { response: Some(response) }
        })
        .collect();
    pb::TxnResponse { header, succeeded: result.succeeded, responses }
}

pub(super) fn member(member: membership::Member) -> pb::Member {
    pb::Member {
        id: member.id.0,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.learner,
    }
}

pub(super) fn members(members: Vec<membership::Member>) -> Vec<pb::Member> {
    members.into_iter().map(member).collect()
}
