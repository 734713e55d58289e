//! The oracle's own implementation of the proxy's `--namespace`, which translates requests and responses between a
//! client's keys and the cluster's prefixed keys. It shares no code with the proxy.

use bytes::Bytes;
use kontiki::wire::{
    RawKeyValue,
    etcdserverpb::{self as pb, request_op::Request, response_op::Response},
};

use crate::{
    check::kv::types::{Kv, Span},
    history::{Call, Outcome, Reply},
};

/// Calls `visit` with the key and range end of each operation and compare in a key-value call, including nested
/// transactions.
pub(super) fn visit_ranges(call: &mut Call, visit: &mut impl FnMut(&mut Bytes, &mut Bytes)) {
    match call {
        Call::Range(range) => visit(&mut range.key, &mut range.range_end),
        Call::Put(put) => visit(&mut put.key, &mut Bytes::new()),
        Call::DeleteRange(delete) => visit(&mut delete.key, &mut delete.range_end),
        Call::Txn(txn) => visit_txn_ranges(txn, visit),
        _ => {}
    }
}

fn visit_txn_ranges(txn: &mut pb::TxnRequest, visit: &mut impl FnMut(&mut Bytes, &mut Bytes)) {
    txn.compare.iter_mut().for_each(|compare| visit(&mut compare.key, &mut compare.range_end));
    for op in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut()) {
        match op {
            Request::RequestRange(range) => visit(&mut range.key, &mut range.range_end),
            Request::RequestPut(put) => visit(&mut put.key, &mut Bytes::new()),
            Request::RequestDeleteRange(delete) => visit(&mut delete.key, &mut delete.range_end),
            Request::RequestTxn(nested) => visit_txn_ranges(nested, visit),
        }
    }
}

/// Returns the key range of each operation and compare in a key-value call.
pub(super) fn spans(call: &Call) -> Vec<Span> {
    let mut spans = Vec::new();
    visit_ranges(&mut call.clone(), &mut |key, end| spans.push(Span::new(key, end)));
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

/// A namespace prefix that the proxy puts before its clients' keys. An empty prefix covers all keys.
#[derive(Clone, Copy)]
pub(super) struct Prefix<'a>(pub &'a str);

impl Prefix<'_> {
    pub fn key(self, key: &[u8]) -> Bytes {
        [self.0.as_bytes(), key].concat().into()
    }

    /// Returns the `range_end` of the range of all keys with this prefix.
    fn end(self) -> Bytes {
        match self.0.as_bytes() {
            [] => Bytes::from_static(&[0]),
            [head @ .., last] => [head, &[last + 1]].concat().into(),
        }
    }

    /// Translates a key range in a client's request to the prefixed range in the cluster.
    pub fn span(self, span: &Span) -> Span {
        let end = match span {
            span if span.is_one() => Bytes::new(),
            span if span.is_open() => self.end(),
            span => self.key(&span.end),
        };
        Span { key: self.key(&span.key), end }
    }

    pub fn covers(self, span: &Span) -> bool {
        let prefix = self.0.as_bytes();
        span.key.starts_with(prefix)
            && (span.is_one() || span.end.starts_with(prefix) || span.end == self.end())
    }

    /// Translates a client's call to the call that the cluster should receive, by prefixing all its keys.
    pub fn call(self, mut call: Call) -> Call {
        visit_ranges(&mut call, &mut |key, end| {
            let span = self.span(&Span::new(key, end));
            *key = span.key;
            *end = span.end;
        });
        call
    }

    /// Adds the prefix back to a key-value that a client received, so that it can be compared with the cluster's.
    pub fn restore(self, raw: &mut RawKeyValue) {
        if let Some(kv) = Kv::from_raw(raw)
            && !self.0.is_empty()
        {
            *raw = Kv { key: self.key(&kv.key), ..kv }.to_raw();
        }
    }

    /// Adds the prefix back to all keys in a response that a client received, so that it can be compared with the
    /// cluster's response.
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

    /// Removes the keys outside the namespace from the cluster's `LeaseTimeToLive` response, as the proxy must. Other
    /// responses are unchanged.
    pub fn visible(self, mut outcome: Outcome) -> Outcome {
        if let Outcome::Ok(Reply::LeaseTimeToLive(lease)) = &mut outcome {
            lease.keys.retain(|key| key.starts_with(self.0.as_bytes()));
        }
        outcome
    }
}
