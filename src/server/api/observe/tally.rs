//! The counts and the size of a response of the KV service, for the debug log.

use tonic::Response;

use crate::wire::etcdserverpb as pb;

/// Among the extensions of a response, at the log level `debug` only.
#[derive(Clone, Copy, Debug)]
pub(in crate::server::api) struct Tally {
    /// The puts that were requested, or the operations in the branch of a transaction that ran.
    pub request_count: i64,
    /// The keys that were found or deleted.
    pub response_count: i64,
    pub response_bytes: i64,
}

/// A response that etcd counts something of.
pub(in crate::server::api) trait Counted: prost::Message {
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

/// Adds its [`Tally`] to a response, if that would be logged.
pub(in crate::server::api) fn tallied<T: Counted>(mut response: Response<T>) -> Response<T> {
    if tracing::enabled!(tracing::Level::DEBUG) {
        let (request_count, response_count) = response.get_ref().counts();
        let response_bytes = response.get_ref().encoded_len() as i64;
        response.extensions_mut().insert(Tally { request_count, response_count, response_bytes });
    }
    response
}
