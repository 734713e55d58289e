//! Writes etcd's "request stats" log line for a finished request. `stopwatch` calls it for slow requests, and for all
//! requests at the debug level.

use std::time::Duration;

use bytes::Bytes;
use tonic::Code;
use tracing::Level;

use super::request_summary;
use crate::{go, server::api::RequestContext, wire::grpc::split_path};

/// Logs a finished request with etcd's fields: as a warning if it took longer than `expected`, and otherwise at the
/// debug level. Unknown numbers are logged as -1. `first` is the start of the request's body.
pub(in crate::server::api) fn log_stats(
    path: &str,
    context: &RequestContext,
    first: &Bytes,
    took: Duration,
    expected: Duration,
    code: Code,
) {
    let (service, method) = split_path(path);
    let tally = context.usage().tally;
    let is_slow = took > expected;
    #[allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]
    let start = prost_types::Timestamp::from(std::time::SystemTime::now() - took);
    // The level of an event has to be a constant.
    macro_rules! log {
            ($level:expr) => {
                tracing::event!(
                    $level,
                    "start time" = %start,
                    "time spent" = go::format_duration(took),
                    remote = context.connection.remote().map_or_else(|| "unix".to_owned(), |remote| remote.to_string()),
                    "response type" = path,
                    "request count" = tally.map_or(-1, |tally| tally.request_count),
                    "request size" = request_summary::message_bytes(first).map_or(-1, i64::from),
                    "response count" = tally.map_or(-1, |tally| tally.response_count),
                    "response size" = tally.map_or(-1, |tally| tally.response_bytes),
                    "request content" = request_summary::format_request(service, method, first).unwrap_or_default(),
                    ?code,
                    "expected-duration" = is_slow.then(|| go::format_duration(expected)),
                    "request stats"
                )
            };
        }
    if is_slow { log!(Level::WARN) } else { log!(Level::DEBUG) }
}
