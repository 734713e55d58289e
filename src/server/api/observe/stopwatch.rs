//! Times each request for the router. A slow request is logged, and added to the list of slow requests in the usage
//! statistics.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Code, Status, body::Body};
use tracing::Level;

use super::{
    accounts::{Slow, UsageRecorder},
    request_log::log_stats,
    request_summary,
    stage::Stage,
    tap::{Polled, Tap},
};
use crate::{server::api::methods::Method, wire::grpc::split_path};

/// If a response is larger than this many bytes, the request's measured duration includes sending it.
const LONG_RESPONSE_BYTES: u64 = 1 << 20;

/// Times one request from its arrival, and reports the request if it turns out to be slow.
#[derive(Clone)]
pub(in crate::server::api) struct Stopwatch {
    pub uri: http::Uri,
    pub started: Instant,
    /// The slow-request threshold: a request that takes longer is logged as slow. `Duration::MAX` disables the check.
    pub slow_threshold: Duration,
}

impl Stopwatch {
    /// Stops timing the request, now that its handler has finished. For a large or streamed `response`, wraps the body
    /// instead, so that timing stops once the body has been sent.
    pub fn record_response(
        &self,
        recorder: &UsageRecorder,
        now: Instant,
        code: Code,
        response: Option<&mut Body>,
    ) {
        let context = recorder.client.context();
        match response {
            Some(body) if code == Code::Ok && self.has_long_response(recorder) => {
                recorder.client.usage().record_waiting_for(Stage::Answer);
                // A copy, so that the request's buffer is freed.
                let first_bytes = Bytes::copy_from_slice(&context.first_bytes());
                let long = LongResponse {
                    stopwatch: self.clone(),
                    recorder: recorder.clone(),
                    first_bytes,
                    code: None,
                };
                *body = long.wrap(std::mem::take(body));
            }
            Some(_) | None => self.stop(recorder, now, code, || context.first_bytes()),
        }
    }

    /// Returns whether timing should include sending the response, because the response is large or streamed, and its
    /// key-values may be read only as it is sent.
    fn has_long_response(&self, recorder: &UsageRecorder) -> bool {
        let usage = recorder.client.usage();
        if self.slow_threshold == Duration::MAX || usage.subject.is_none() {
            return false;
        }
        // Only a unary response records its size before it is sent.
        if usage.sent_bytes > 0 {
            return usage.sent_bytes > LONG_RESPONSE_BYTES;
        }
        Method::find(self.uri.path()).is_some_and(|method| method.streaming != "unary")
    }

    fn stop(&self, recorder: &UsageRecorder, now: Instant, code: Code, first_bytes: impl FnOnce() -> Bytes) {
        let took = now - self.started;
        if took <= self.slow_threshold && !tracing::enabled!(Level::DEBUG) {
            return;
        }

        let path = self.uri.path();
        let first_bytes = first_bytes();
        log_stats(path, recorder.client.context(), &first_bytes, took, self.slow_threshold, code);
        if took > self.slow_threshold {
            let (service, method) = split_path(path);
            let content = request_summary::format_request(service, method, &first_bytes).unwrap_or_default();
            recorder.record_slow(Slow::new(method, &content, code));
        }
    }
}

/// A wrapper for a large or streamed response body that stops the request's `Stopwatch` once the body has been sent or
/// aborted.
struct LongResponse {
    stopwatch: Stopwatch,
    recorder: UsageRecorder,
    first_bytes: Bytes,
    /// The final gRPC status code of the response, or `None` while it is still being sent.
    code: Option<Code>,
}

impl Tap for LongResponse {
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled {
        let client = &self.recorder.client;
        client.usage().begin(Stage::Read, client.member().micros());
        let frame = ready!(poll());
        client.usage().begin(Stage::Answer, client.member().micros());

        let final_code = match &frame {
            Some(Ok(frame)) => {
                frame.trailers_ref().and_then(Status::from_header_map).map(|status| status.code())
            }
            Some(Err(status)) => Some(status.code()),
            None => Some(Code::Ok),
        };
        if self.code.is_none() {
            self.code = final_code;
        }
        Poll::Ready(frame)
    }
}

impl Drop for LongResponse {
    fn drop(&mut self) {
        let now = self.recorder.client.services().now();
        let code = self.code.unwrap_or(Code::Cancelled);
        self.stopwatch.stop(&self.recorder, now, code, || self.first_bytes.clone());
    }
}
