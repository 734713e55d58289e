//! What a namespace makes of requests and responses. It shares no code with the proxy's.

use bytes::Bytes;
use kontiki::wire::{
    RawKeyValue,
    etcdserverpb::{self as pb, request_op::Request, response_op::Response},
};

use crate::{
    check::kv::types::{Kv, Span},
    history::{Call, Outcome, Reply},
};

/// Calls `visit` with the key and the range end of everything that a call names.
pub(super) fn each_range(call: &mut Call, visit: &mut impl FnMut(&mut Bytes, &mut Bytes)) {
    match call {
        Call::Range(range) => visit(&mut range.key, &mut range.range_end),
        Call::Put(put) => visit(&mut put.key, &mut Bytes::new()),
        Call::DeleteRange(delete) => visit(&mut delete.key, &mut delete.range_end),
        Call::Txn(txn) => each_of_txn(txn, visit),
        _ => {}
    }
}

fn each_of_txn(txn: &mut pb::TxnRequest, visit: &mut impl FnMut(&mut Bytes, &mut Bytes)) {
    txn.compare.iter_mut().for_each(|compare| visit(&mut compare.key, &mut compare.range_end));
    for op in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut()) {
        match op {
            Request::RequestRange(range) => visit(&mut range.key, &mut range.range_end),
            Request::RequestPut(put) => visit(&mut put.key, &mut Bytes::new()),
            Request::RequestDeleteRange(delete) => visit(&mut delete.key, &mut delete.range_end),
            Request::RequestTxn(nested) => each_of_txn(nested, visit),
        }
    }
}

/// All that a call names.
pub(super) fn spans(call: &Call) -> Vec<Span> {
    let mut spans = Vec::new();
    each_range(&mut call.clone(), &mut |key, end| spans.push(Span::new(key, end)));
    spans
}

fn key_values(txn: &mut pb::TxnResponse) -> Vec<&mut RawKeyValue> {
    let ops = txn.responses.iter_mut().filter_map(|op| op.response.as_mut());
    ops.flat_map(|op| match op {
        Response::ResponseRange(range) => range.kvs.iter_mut().collect(),
        Response::ResponsePut(put) => put.prev_kv.iter_mut().collect(),
        Response::ResponseDeleteRange(delete) => delete.prev_kvs.iter_mut().collect(),
        Response::ResponseTxn(nested) => key_values(nested),
    })
    .collect()
}

/// A prefix of text; empty for all keys.
#[derive(Clone, Copy)]
pub(super) struct Prefix<'a>(pub &'a str);

impl Prefix<'_> {
    pub fn key(self, key: &[u8]) -> Bytes {
        [self.0.as_bytes(), key].concat().into()
    }

    /// The end of a range of all its keys.
    fn end(self) -> Bytes {
        match self.0.as_bytes() {
            [] => Bytes::from_static(&[0]),
            [head @ .., last] => [head, &[last + 1]].concat().into(),
        }
    }

    /// The cluster's range for a client's.
    pub fn span(self, span: &Span) -> Span {
        let end = match span {
            span if span.is_one() => Bytes::new(),
            span if span.is_open() => self.end(),
            span => self.key(&span.end),
        };
        Span { key: self.key(&span.key), end }
    }

    pub fn covers(self, span: &Span) -> bool {
        let inside = |key: &Bytes| key.starts_with(self.0.as_bytes());
        inside(&span.key) && (span.is_one() || inside(&span.end) || span.end == self.end())
    }

    /// The cluster's call for a client's.
    pub fn call(self, mut call: Call) -> Call {
        each_range(&mut call, &mut |key, end| {
            let span = self.span(&Span::new(key, end));
            (*key, *end) = (span.key, span.end);
        });
        call
    }

    /// Makes a key-value that a client got the cluster's again.
    pub fn restore(self, raw: &mut RawKeyValue) {
        if let Some(kv) = Kv::from_raw(raw).filter(|_| !self.0.is_empty()) {
            *raw = Kv { key: self.key(&kv.key), ..kv }.to_raw();
        }
    }

    /// The same for all that a call has given.
    pub fn outcome(self, mut outcome: Outcome) -> Outcome {
        let Outcome::Ok(reply) = &mut outcome else { return outcome };
        match reply {
            Reply::Range(range) => range.kvs.iter_mut().for_each(|kv| self.restore(kv)),
            Reply::Put(put) => put.prev_kv.iter_mut().for_each(|kv| self.restore(kv)),
            Reply::DeleteRange(delete) => delete.prev_kvs.iter_mut().for_each(|kv| self.restore(kv)),
            Reply::Txn(txn) => key_values(txn).into_iter().for_each(|kv| self.restore(kv)),
            Reply::LeaseTimeToLive(lease) => lease.keys.iter_mut().for_each(|key| *key = self.key(key)),
            _ => {}
        }
        outcome
    }

    /// What a client may see of the cluster's response.
    pub fn visible(self, mut outcome: Outcome) -> Outcome {
        if let Outcome::Ok(Reply::LeaseTimeToLive(lease)) = &mut outcome {
            lease.keys.retain(|key| key.starts_with(self.0.as_bytes()));
        }
        outcome
    }
}
