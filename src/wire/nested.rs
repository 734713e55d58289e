//! Nested transactions, decoded level by level.
//!
//! The generated code stops at 100 nested messages. That allows 49 levels of transactions in a client's request. In the
//! log it allows one level less, because the log has one more message around them. etcd allows more. Here each level is
//! decoded by itself, so clients' requests and the log have the same limit, [`TXN_LEVELS_MAX`].

use bytes::Bytes;
use prost::{DecodeError, Message as _};
use thiserror::Error;

use super::{
    etcdserverpb::{self as pb, request_op::Request},
    internalpb::{TxnLevel, TxnLevelOp, txn_level_op::Request as Part},
};

/// How many levels of transactions may be nested, including the outermost. With its default `--max-txn-ops`, etcd
/// allows no more: each level but the innermost takes one operation of 128. A higher `--max-txn-ops` does not allow
/// more levels here.
pub const TXN_LEVELS_MAX: usize = 129;

/// Why bytes are not a transaction that can be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TxnError {
    /// They are not a transaction.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// It has more than [`TXN_LEVELS_MAX`] levels.
    #[error("transaction is nested more than {} levels deep", TXN_LEVELS_MAX)]
    TooDeep,
}

/// Decodes a transaction.
pub fn decode_txn(bytes: Bytes) -> Result<pb::TxnRequest, TxnError> {
    // Nearly all transactions can be decoded at once.
    pb::TxnRequest::decode(bytes.clone()).or_else(|_| level(bytes, TXN_LEVELS_MAX))
}

fn level(bytes: Bytes, levels_left: usize) -> Result<pb::TxnRequest, TxnError> {
    let levels_left = levels_left.checked_sub(1).ok_or(TxnError::TooDeep)?;
    let TxnLevel { compare, success, failure } = TxnLevel::decode(bytes)?;
    let ops = |parts: Vec<TxnLevelOp>| {
        parts.into_iter().map(|part| op(part, levels_left)).collect::<Result<Vec<_>, _>>()
    };
    Ok(pb::TxnRequest { compare, success: ops(success)?, failure: ops(failure)? })
}

fn op(part: TxnLevelOp, levels_left: usize) -> Result<pb::RequestOp, TxnError> {
    let request = match part.request {
        Some(Part::RequestRange(range)) => Some(Request::RequestRange(range)),
        Some(Part::RequestPut(put)) => Some(Request::RequestPut(put)),
        Some(Part::RequestDeleteRange(delete)) => Some(Request::RequestDeleteRange(delete)),
        Some(Part::RequestTxn(bytes)) => Some(Request::RequestTxn(level(bytes, levels_left)?)),
        None => None,
    };
    Ok(pb::RequestOp { request })
}
