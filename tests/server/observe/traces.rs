//! Tests `--enable-distributed-tracing` with a real member and a fake OpenTelemetry collector. The collector must
//! receive a span for each traced request, with a child span for each of its stages.

use kontiki::wire::etcdserverpb::{RangeRequest, kv_client::KvClient};
use opentelemetry_proto::tonic::{
    collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
        trace_service_server::{TraceService, TraceServiceServer},
    },
    common::v1::{KeyValue, any_value::Value},
    trace::v1::Span,
};
use tokio::{net::TcpListener, sync::mpsc, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::{HANG_TIMEOUT, Server, put};

/// A fake OpenTelemetry collector that forwards each export request to the test over a channel.
struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        // The test may have ended.
        let _ = self.0.send(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Starts a fake OpenTelemetry collector. Returns its address and a channel of the export requests that it receives.
async fn collector() -> (String, mpsc::UnboundedReceiver<ExportTraceServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (sender, exports) = mpsc::unbounded_channel();
    let service = TraceServiceServer::new(Collector(sender));
    let incoming = TcpListenerStream::new(listener);
    tokio::spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming));
    (address, exports)
}

/// Returns the value of the attribute `key`, or `None` if it is missing or not a string.
fn text<'a>(attributes: &'a [KeyValue], key: &str) -> Option<&'a str> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text),
        _ => None,
    }
}

/// Receives trace exports until there is a span named after each of `requests`, and returns all spans received.
async fn spans(
    exports: &mut mpsc::UnboundedReceiver<ExportTraceServiceRequest>,
    requests: &[&str],
) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    while !requests.iter().all(|request| spans.iter().any(|span| span.name == *request)) {
        let told =
            timeout(HANG_TIMEOUT, exports.recv()).await.expect("it is told in time").expect("it listens");
        for told in told.resource_spans {
            let resource = told.resource.expect("who tells");
            let who = |key| text(&resource.attributes, key);
            assert_eq!((who("service.name"), who("service.instance.id")), (Some("my-etcd"), Some("one")));
            spans.extend(told.scope_spans.into_iter().flat_map(|scope| scope.spans));
        }
    }
    spans
}

/// Returns the names of the child spans of `request` in time order, and asserts that they cover the request's span
/// without gaps.
fn stages<'s>(spans: &'s [Span], request: &str) -> Vec<&'s str> {
    let whole = spans.iter().find(|span| span.name == request).expect("it was told");
    let mut stages: Vec<_> = spans.iter().filter(|span| span.parent_span_id == whole.span_id).collect();
    stages.sort_by_key(|span| (span.start_time_unix_nano, span.end_time_unix_nano));
    let mut now = whole.start_time_unix_nano;
    for stage in &stages {
        assert_eq!(stage.start_time_unix_nano, now, "{} begins where the last one ended", stage.name);
        assert_eq!(stage.trace_id, whole.trace_id);
        now = stage.end_time_unix_nano;
    }
    assert_eq!(now, whole.end_time_unix_nano, "the stages are the whole request");
    stages.iter().map(|span| span.name.as_str()).collect()
}

const PUT: &str = "etcdserverpb.KV/Put";
const RANGE: &str = "etcdserverpb.KV/Range";

#[tokio::test(flavor = "multi_thread")]
async fn collector_receives_a_span_for_each_request_stage() {
    let (address, mut exports) = collector().await;
    let who = ["--distributed-tracing-service-name=my-etcd", "--distributed-tracing-instance-id=one"];
    let where_to = ["--enable-distributed-tracing", "--distributed-tracing-address", &address];
    let all = ["--distributed-tracing-sampling-rate", "1000000"];
    let server = Server::start_with(&[&who[..], &where_to, &all].concat()).await;
    let mut client = KvClient::new(server.channel());
    client.put(put("k")).await.expect("a put");
    client.range(RangeRequest { key: "k".into(), ..Default::default() }).await.expect("a range");
    client.range(RangeRequest::default()).await.expect_err("there is no key");
    let spans = spans(&mut exports, &[PUT, RANGE]).await;
    assert_eq!(stages(&spans, PUT), ["receive", "authorize", "propose", "commit", "apply", "answer"]);
    assert_eq!(stages(&spans, RANGE), ["receive", "confirm", "authorize", "read", "answer"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_traceparent_is_traced_as_part_of_the_callers_trace() {
    let (address, mut exports) = collector().await;
    // Use the flag names of etcd 3.5. Without a sampling rate, only requests that the client traces are traced.
    let flags = [
        "--experimental-enable-distributed-tracing",
        "--experimental-distributed-tracing-address",
        &address,
        "--experimental-distributed-tracing-service-name=my-etcd",
        "--experimental-distributed-tracing-instance-id=one",
    ];
    let server = Server::start_with(&flags).await;
    let mut client = KvClient::new(server.channel());
    client.range(RangeRequest { key: "k".into(), ..Default::default() }).await.expect("a range");
    let mut request = Request::new(put("k"));
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    request.metadata_mut().insert("traceparent", parent.parse().expect("it is text"));
    client.put(request).await.expect("a put");
    let spans = spans(&mut exports, &[PUT]).await;
    let put = spans.iter().find(|span| span.name == PUT).expect("it was told");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(hex(&put.trace_id), "0af7651916cd43dd8448eb211c80319c");
    assert_eq!(hex(&put.parent_span_id), "b7ad6b7169203331");
    assert!(spans.iter().all(|span| span.trace_id == put.trace_id), "the range was not to be traced");
}
