//! Decodes deeply nested transactions level by level, for the gRPC codec and for log entries.
//!
//! prost's generated code stops at 100 nested messages. That allows 49 levels of transactions in a client's request,
//! and one less in the log, where another message wraps them. etcd allows more. Here each level is decoded separately,
//! so clients' requests and the log have the same limit, [`TXN_LEVELS_MAX`].

use bytes::Bytes;
use prost::{DecodeError, Message as _};
use thiserror::Error;

use super::{
    etcdserverpb::{self as pb, request_op::Request},
    internalpb::{TxnLevel, TxnLevelOp, txn_level_op::Request as Part},
};

/// The maximum nesting depth of a transaction, counting the outermost one. This is etcd's limit with the default
/// `--max-txn-ops` of 128, since each level but the innermost uses one operation. A higher `--max-txn-ops` does not
/// raise the limit in Kontiki.
pub const TXN_LEVELS_MAX: usize = 129;

/// The error from decoding a protobuf transaction request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TxnError {
    /// The bytes are not a valid protobuf `TxnRequest`.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The transaction is nested more than [`TXN_LEVELS_MAX`] levels deep.
    #[error("transaction is nested more than {} levels deep", TXN_LEVELS_MAX)]
    TooDeep,
}

/// Decodes a protobuf `TxnRequest` that is nested up to [`TXN_LEVELS_MAX`] levels deep, which is beyond prost's own
/// recursion limit.
pub fn decode_txn(bytes: Bytes) -> Result<pb::TxnRequest, TxnError> {
    // Nearly all transactions are within prost's recursion limit.
    pb::TxnRequest::decode(bytes.clone()).or_else(|_| decode_level(bytes, TXN_LEVELS_MAX))
}

/// Decodes one transaction, and recursively those in it, which may have `levels_left` levels in all.
fn decode_level(bytes: Bytes, levels_left: usize) -> Result<pb::TxnRequest, TxnError> {
    let levels_left = levels_left.checked_sub(1).ok_or(TxnError::TooDeep)?;
    let TxnLevel { compare, success, failure } = TxnLevel::decode(bytes)?;
    let success = decode_ops(success, levels_left)?;
    let failure = decode_ops(failure, levels_left)?;
    Ok(pb::TxnRequest { compare, success, failure })
}

fn decode_ops(parts: Vec<TxnLevelOp>, levels_left: usize) -> Result<Vec<pb::RequestOp>, TxnError> {
    parts.into_iter().map(|part| decode_op(part, levels_left)).collect()
}

fn decode_op(part: TxnLevelOp, levels_left: usize) -> Result<pb::RequestOp, TxnError> {
    let request = match part.request {
        Some(Part::RequestRange(range)) => Some(Request::RequestRange(range)),
        Some(Part::RequestPut(put)) => Some(Request::RequestPut(put)),
        Some(Part::RequestDeleteRange(delete)) => Some(Request::RequestDeleteRange(delete)),
        Some(Part::RequestTxn(bytes)) => Some(Request::RequestTxn(decode_level(bytes, levels_left)?)),
        None => None,
    };
    Ok(pb::RequestOp { request })
}
