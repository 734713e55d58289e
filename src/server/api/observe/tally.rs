//! Computes the counts and the size of a `KV` response, as etcd's "request stats" log line reports them. The handlers
//! record them only if debug logging is enabled.

use crate::wire::etcdserverpb as pb;

/// The counts and the size of a `KV` response, for the "request stats" line in the debug log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tally {
    /// etcd's "request count" log field: 1 for a put, the number of operations in the executed branch for a
    /// transaction, and otherwise 0.
    pub request_count: i64,
    /// etcd's "response count" log field: the number of keys that a range found or a delete removed.
    pub response_count: i64,
    pub response_bytes: i64,
}

/// A `KV` response for which etcd's request log reports a request count and a response count.
pub(crate) trait Counted: prost::Message {
    /// Returns [`Tally::request_count`] for this response.
    fn request_count(&self) -> i64;

    /// Returns [`Tally::response_count`] for this response.
    fn response_count(&self) -> i64;
}

impl Counted for pb::RangeResponse {
    fn request_count(&self) -> i64 {
        0
    }

    fn response_count(&self) -> i64 {
        self.count
    }
}

impl Counted for pb::PutResponse {
    fn request_count(&self) -> i64 {
        1
    }

    fn response_count(&self) -> i64 {
        0
    }
}

impl Counted for pb::DeleteRangeResponse {
    fn request_count(&self) -> i64 {
        0
    }

    fn response_count(&self) -> i64 {
        self.deleted
    }
}

impl Counted for pb::TxnResponse {
    fn request_count(&self) -> i64 {
        self.responses.len() as i64
    }

    fn response_count(&self) -> i64 {
        0
    }
}

impl Tally {
    pub fn of(response: &impl Counted) -> Self {
        Self {
            request_count: response.request_count(),
            response_count: response.response_count(),
            response_bytes: response.encoded_len() as i64,
        }
    }
}
