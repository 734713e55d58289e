//! Exports traces to an OpenTelemetry collector: a span for each request, and in it one for each of its
//! [stages](super::stage::Stage).
#![allow(clippy::disallowed_types)] // spans carry the wall clock's time

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Poll, ready},
    time::SystemTime,
};

use futures_util::TryFutureExt as _;
use hyper::{HeaderMap, Uri};
use hyper_util::rt::TokioIo;
use opentelemetry::{
    Context as Parent, KeyValue,
    propagation::{Extractor, TextMapPropagator},
    trace::{Span as _, SpanBuilder, SpanKind, Status as Outcome, TraceContextExt, TracerProvider},
};
use opentelemetry_otlp::{
    ExporterBuildError, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, SpanExporter, WithTonicConfig,
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    propagation::TraceContextPropagator,
    trace::{Sampler, SdkTracer, SdkTracerProvider, SpanData},
};
use tokio::time::Instant;
use tonic::{Code, Status, body::Body, transport::Endpoint};

use super::{
    stages::{Stage, Trace},
    tap::{Polled, Tap},
};
use crate::server::{net::Security, settings::Tracing};

/// Makes spans of requests, and sends them to the collector from a thread of its own.
#[derive(Debug)]
pub struct Spans {
    tracer: SdkTracer,
    provider: SdkTracerProvider,
    parents: TraceContextPropagator,
}

impl Spans {
    /// Begins to send spans where `settings` say. The collector may come later. Needs the runtime.
    pub fn start(settings: &Tracing) -> Result<Arc<Self>, ExporterBuildError> {
        let url = format!("http://{}", settings.address);
        let endpoint = Endpoint::from_shared(url.clone()).map_err(|error| {
            ExporterBuildError::InvalidConfiguration(format!("invalid URL {url}: {error}"))
        })?;
        let dial = move |_: Uri| Security::default().dial_grpc(url.clone()).map_ok(TokioIo::new);
        let channel = endpoint
            .timeout(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT)
            .connect_with_connector_lazy(tower::service_fn(dial));
        let exporter = SpanExporter::builder().with_tonic().with_channel(channel).build()?;
        let instance = Some(settings.instance.clone()).filter(|instance| !instance.is_empty());
        let resource = Resource::builder_empty()
            .with_service_name(settings.service.clone())
            .with_attributes(instance.map(|instance| KeyValue::new("service.instance.id", instance)));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(Collector { exporter, lost: AtomicBool::new(false) })
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(settings.ratio()))))
            .with_resource(resource.build())
            .build();
        let tracer = provider.tracer("kontiki");
        Ok(Arc::new(Self { tracer, provider, parents: TraceContextPropagator::new() }))
    }

    /// Sends what is left. Blocks for some seconds at most.
    pub fn stop(&self) {
        // It has told the log itself if the collector is gone.
        let _ = self.provider.shutdown();
    }

    /// Begins the span of a request, if it is to be traced: because its client traces it, or by chance.
    pub(in crate::server::api) fn begin(self: &Arc<Self>, uri: &Uri, headers: &HeaderMap) -> Option<Request> {
        let name = uri.path().trim_start_matches('/');
        let (service, method) = name.rsplit_once('/').unwrap_or_default();
        let parent = self.parents.extract_with_context(&Parent::new(), &Headers(headers));
        let (started, since) = (Instant::now(), SystemTime::now());
        let span = SpanBuilder::from_name(name.to_owned())
            .with_kind(SpanKind::Server)
            .with_start_time(since)
            .with_attributes([
                KeyValue::new("rpc.system", "grpc"),
                KeyValue::new("rpc.service", service.to_owned()),
                KeyValue::new("rpc.method", method.to_owned()),
            ])
            .start_with_context(&self.tracer, &parent);
        let sampled = span.span_context().is_sampled();
        let request = || Request {
            spans: Arc::clone(self),
            span: Parent::new().with_span(span),
            stages: Arc::default(),
            started,
            since,
            // Until there is an answer, only the client can end it.
            code: Code::Cancelled,
        };
        sampled.then(request)
    }
}

/// A client's headers, of which `traceparent` names its own span.
struct Headers<'h>(&'h HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(hyper::header::HeaderName::as_str).collect()
    }
}

/// A request that is traced. Its spans are sent when this is dropped.
pub(in crate::server::api) struct Request {
    spans: Arc<Spans>,
    span: Parent,
    stages: Arc<Trace>,
    started: Instant,
    since: SystemTime,
    code: Code,
}

impl Request {
    /// Where the request's stages are noted.
    pub fn trace(&self) -> Arc<Trace> {
        Arc::clone(&self.stages)
    }

    /// Has the request end with the body of its response.
    pub fn end_with(mut self, response: hyper::Response<Body>) -> hyper::Response<Body> {
        // Without a message, the status is among the headers.
        self.note(response.headers());
        response.map(|body| self.wrap(body))
    }

    fn note(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers) {
            self.code = status.code();
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.stages.passed(Stage::Answer, Instant::now());
        let mut begun = self.since;
        for (stage, when) in self.stages.take() {
            let ended = self.since + when.saturating_duration_since(self.started);
            let span = SpanBuilder::from_name(stage.name()).with_start_time(begun);
            span.start_with_context(&self.spans.tracer, &self.span).end_with_timestamp(ended);
            begun = ended;
        }
        let span = self.span.span();
        span.set_attribute(KeyValue::new("rpc.grpc.status_code", i64::from(i32::from(self.code))));
        if self.code != Code::Ok {
            span.set_status(Outcome::error(self.code.description()));
        }
        span.end_with_timestamp(begun);
    }
}

impl Tap for Request {
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled {
        let frame = ready!(poll());
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            self.note(trailers);
        }
        Poll::Ready(frame)
    }
}

/// The collector, and whether the log knows that it is lost.
#[derive(Debug)]
struct Collector {
    exporter: SpanExporter,
    lost: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for Collector {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        match (&result, self.lost.swap(result.is_err(), Relaxed)) {
            (Err(error), false) => {
                tracing::warn!(%error, "failed to export traces to --distributed-tracing-address; they are dropped");
            }
            (Ok(()), true) => {
                tracing::info!("resumed exporting traces to --distributed-tracing-address")
            }
            (Err(_), true) | (Ok(()), false) => {}
        }
        result
    }

    fn shutdown(&self) -> OTelSdkResult {
        self.exporter.shutdown()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
