//! Counts RPCs by method and status code. The metrics have the names that Go's gRPC interceptors use, because etcd's
//! dashboards depend on those.
//!
//! [`GrpcMetrics::begin`] looks up a request's counters by its path, once. [`Counted`] wraps the request and response
//! bodies, counts the messages in them, and reads the status code from the trailers.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::{
    HeaderMap,
    body::{Body, Frame, SizeHint},
    header::HeaderName,
};
use prometheus::{Histogram, IntCounter, IntCounterVec};
use tokio::time::Instant;

use super::Builder;
use crate::{
    server::api::{self, METHODS},
    sync::{Mutex, lock},
    wire::grpc::{Framing, split_path},
};

/// The names of gRPC's status codes, indexed by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const CANCELED: usize = 1;
const UNKNOWN: usize = 2;

/// The streaming RPCs that `etcd_network_server_stream_failures_total` covers, as pairs of the method's path and its
/// value of the label `API`.
const STREAM_APIS: [(&str, &str); 2] =
    [("/etcdserverpb.Watch/Watch", "watch"), ("/etcdserverpb.Lease/LeaseKeepAlive", "lease-keepalive")];

/// The maximum number of distinct values of the label `client_api_version`, besides the usual versions. Clients choose
/// these values, so their number must be bounded.
const CLIENT_VERSIONS_MAX: usize = 16;

/// The most common values of the label `client_api_version`, whose counters are cached. `unknown` is for clients that
/// send no version.
const USUAL_VERSIONS: [&str; 4] = ["unknown", "3.4", "3.5", "3.6"];

static CLIENT_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// The metric handles for one gRPC method. Some of them, such as the byte counters, are shared with other methods.
struct Method {
    started: IntCounter,
    handled: [IntCounter; 17],
    received: Volume,
    sent: Volume,
    seconds: Option<Histogram>,
    /// The method's value of the label `type` in `etcd_server_client_requests_total`: `unary` or `stream`.
    kind: &'static str,
    /// The method's counters in `etcd_server_client_requests_total`, one for each client version in [`USUAL_VERSIONS`].
    /// Each is created on first use.
    requests: [OnceLock<IntCounter>; USUAL_VERSIONS.len()],
    /// Counts the method's streams that failed because a client's message was too large or malformed. It is `None` for
    /// methods other than watch and lease keep-alive, and in a proxy.
    receive_failures: Option<IntCounter>,
}

/// Counts the messages and bytes of a gRPC method in one direction, either received or sent.
struct Volume {
    messages: IntCounter,
    /// The total bytes received from clients, or sent to them. All gRPC methods share this counter.
    bytes: IntCounter,
}

impl Volume {
    fn new(messages: &IntCounterVec, bytes: &IntCounter, labels: &[&str]) -> Self {
        Self { messages: messages.with_label_values(labels), bytes: bytes.clone() }
    }
}

/// The Prometheus metrics of all gRPC methods: calls by status code, messages, bytes and, optionally, latency.
pub struct GrpcMetrics {
    methods: BTreeMap<&'static str, Arc<Method>>,
    client_requests: IntCounterVec,
    client_versions: Mutex<BTreeSet<String>>,
}

impl GrpcMetrics {
    pub(super) fn new(
        builder: &Builder<'_>,
        extensive: bool,
        stream_failures: Option<&IntCounterVec>,
    ) -> Self {
        const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];
        let started = builder.counters("grpc_server_started_total", "RPCs started.", &LABELS);
        let received =
            builder.counters("grpc_server_msg_received_total", "Messages received from clients.", &LABELS);
        let sent = builder.counters("grpc_server_msg_sent_total", "Messages sent to clients.", &LABELS);
        let handled = builder.counters(
            "grpc_server_handled_total",
            "RPCs completed, by status code.",
            &["grpc_type", "grpc_service", "grpc_method", "grpc_code"],
        );
        let seconds = if extensive {
            let buckets = vec![0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
            Some(builder.histograms("grpc_server_handling_seconds", "Latency of RPCs.", &LABELS, buckets))
        } else {
            None
        };
        let client_requests = builder.counters(
            "etcd_server_client_requests_total",
            "Client requests, by type and client API version.",
            &["type", "client_api_version"],
        );
        let received_bytes = builder.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes of messages received from clients.",
        );
        let sent_bytes = builder
            .counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages sent to clients.");

        let mut methods = BTreeMap::new();
        for &api::Method { path, streaming: kind, .. } in METHODS {
            let (service, method) = split_path(path);
            let labels = [kind, service, method];
            let receive_failures = if let Some(family) = stream_failures
                && let Some((_, api)) = STREAM_APIS.iter().find(|(stream, _)| *stream == path)
            {
                Some(family.with_label_values(&["receive", *api]))
            } else {
                None
            };
            let counters = Method {
                started: started.with_label_values(&labels),
                handled: CODES.map(|code| handled.with_label_values(&[kind, service, method, code])),
                received: Volume::new(&received, &received_bytes, &labels),
                sent: Volume::new(&sent, &sent_bytes, &labels),
                seconds: seconds.as_ref().map(|family| family.with_label_values(&labels)),
                kind: if kind == "unary" { kind } else { "stream" },
                requests: Default::default(),
                receive_failures,
            };
            methods.insert(path, Arc::new(counters));
        }
        Self { methods, client_requests, client_versions: Mutex::new(BTreeSet::new()) }
    }

    /// Counts an RPC as started, and returns a handle that tracks it to its end. Returns `None` if `path` is not a
    /// known gRPC method.
    pub fn begin(&self, path: &str, headers: &HeaderMap) -> Option<Call> {
        let method = Arc::clone(self.methods.get(path)?);
        method.started.inc();
        let version = headers.get(&CLIENT_VERSION).and_then(|value| value.to_str().ok());
        let label = self.version_label(version);
        let look_up_counter = || self.client_requests.with_label_values(&[method.kind, label]);
        match USUAL_VERSIONS.iter().position(|usual| *usual == label) {
            Some(position) => method.requests[position].get_or_init(look_up_counter).inc(),
            None => look_up_counter().inc(),
        }
        Some(Call(CallGuard { method, started: Instant::now(), code: None }))
    }

    /// Returns the value of the label `client_api_version` for the version (`MAJOR.MINOR`) that a client reports. It is
    /// `unknown` if the version is missing or malformed, or if [`CLIENT_VERSIONS_MAX`] unusual versions already have a
    /// label.
    fn version_label<'a>(&self, version: Option<&'a str>) -> &'a str {
        let Some(version) = version else { return "unknown" };
        if USUAL_VERSIONS.contains(&version) {
            return version;
        }
        if version.len() > 8 || !version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
            return "unknown";
        }
        let mut seen = lock(&self.client_versions);
        if seen.contains(version) {
            return version;
        }
        if seen.len() >= CLIENT_VERSIONS_MAX {
            return "unknown";
        }
        seen.insert(version.to_owned());
        version
    }
}

/// Tracks one in-flight RPC for the gRPC metrics. If it is dropped before there is a response, the RPC counts as
/// canceled.
pub struct Call(CallGuard);

impl Call {
    /// Wraps the request body so that its messages and bytes are counted as received.
    pub fn request<B>(&self, body: B) -> Counted<B> {
        Counted { body, framing: Framing::default(), part: Part::Request(Arc::clone(&self.0.method)) }
    }

    /// Wraps the response body so that its messages, bytes and final status code are counted. `headers` are the
    /// response headers, which carry the status code if there is no body.
    pub fn response<B>(mut self, headers: &HeaderMap, body: B) -> Counted<B> {
        self.0.code = code_of(headers);
        Counted { body, framing: Framing::default(), part: Part::Response(self.0) }
    }
}

/// Returns the `grpc-status` code in headers or trailers, if present. A number that is not a gRPC code is mapped to
/// `Unknown`.
fn code_of(headers: &HeaderMap) -> Option<usize> {
    let code = headers.get(tonic::Status::GRPC_STATUS)?.to_str().ok()?.parse::<usize>().ok()?;
    Some(if code < CODES.len() { code } else { UNKNOWN })
}

/// Returns whether the trailers report a message that was too large or malformed. Only those errors have a text that
/// begins with `grpc:`.
fn is_transport_error(trailers: &HeaderMap) -> bool {
    trailers.get("grpc-message").is_some_and(|text| text.as_bytes().starts_with(b"grpc:"))
}

/// A guard that records an RPC's status code and duration in the metrics when it is dropped. If no code has been set by
/// then, the RPC counts as canceled by the client.
struct CallGuard {
    method: Arc<Method>,
    started: Instant,
    code: Option<usize>,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.method.handled[self.code.unwrap_or(CANCELED)].inc();
        if let Some(seconds) = &self.method.seconds {
            seconds.observe(self.started.elapsed().as_secs_f64());
        }
    }
}

/// Wraps an HTTP request or response body, and counts its gRPC messages and bytes in the metrics. A body wrapped with
/// [`Counted::plain`] is not counted.
pub struct Counted<B> {
    body: B,
    framing: Framing,
    part: Part,
}

/// Whether a [`Counted`] body is an RPC's request, its response, or not counted, with the counters to update.
enum Part {
    Uncounted,
    Request(Arc<Method>),
    Response(CallGuard),
}

impl<B> Counted<B> {
    /// Wraps `body` without counting it in any metric.
    pub fn plain(body: B) -> Self {
        Self { body, framing: Framing::default(), part: Part::Uncounted }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Counted<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body, framing, part } = &mut *self;
        let next = ready!(Pin::new(body).poll_frame(context));
        let Some(Ok(frame)) = &next else { return Poll::Ready(next) };
        let volume = match part {
            Part::Uncounted => return Poll::Ready(next),
            Part::Request(method) => &method.received,
            Part::Response(call) => {
                if let Some(trailers) = frame.trailers_ref() {
                    call.code = Some(code_of(trailers).unwrap_or(UNKNOWN));
                    if let Some(failures) = &call.method.receive_failures
                        && is_transport_error(trailers)
                    {
                        failures.inc();
                    }
                }
                &call.method.sent
            }
        };
        if let Some(data) = frame.data_ref() {
            volume.bytes.inc_by(data.len() as u64);
            volume.messages.inc_by(framing.pass(data).messages);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
