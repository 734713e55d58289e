//! The counts and the size of a response of the KV service, for the debug log.

use crate::wire::etcdserverpb as pb;

/// What the debug log shows of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tally {
    /// The puts that were requested, or the operations in the branch of a transaction that ran.
    pub request_count: i64,
    /// The keys that were found or deleted.
    pub response_count: i64,
    pub response_bytes: i64,
}

/// A response that etcd counts something of.
pub(crate) trait Counted: prost::Message {
    /// [`Tally::request_count`] and [`Tally::response_count`].
    fn counts(&self) -> (i64, i64);
}

impl Counted for pb::RangeResponse {
    fn counts(&self) -> (i64, i64) {
        (0, self.count)
    }
}

impl Counted for pb::PutResponse {
    fn counts(&self) -> (i64, i64) {
        (1, 0)
    }
}

impl Counted for pb::DeleteRangeResponse {
    fn counts(&self) -> (i64, i64) {
        (0, self.deleted)
    }
}

impl Counted for pb::TxnResponse {
    fn counts(&self) -> (i64, i64) {
        (self.responses.len() as i64, 0)
    }
}

impl Tally {
    pub fn of(response: &impl Counted) -> Self {
        let (request_count, response_count) = response.counts();
        Self { request_count, response_count, response_bytes: response.encoded_len() as i64 }
    }
}
