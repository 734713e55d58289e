//! Exports traces to an OpenTelemetry collector. The router starts a span for each sampled request, which gets a child
//! span for each of the request's [stages](super::stage::Stage).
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

/// Creates tracing spans for requests, and exports them to an OpenTelemetry collector from a background thread.
#[derive(Debug)]
pub struct Spans {
    tracer: SdkTracer,
    provider: SdkTracerProvider,
    parents: TraceContextPropagator,
}

impl Spans {
    /// Starts exporting spans to the collector configured in `settings`. It connects lazily, so the collector need not
    /// be up yet. Must be called within a tokio runtime.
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

        let mut resource = Resource::builder_empty().with_service_name(settings.service.clone());
        if !settings.instance.is_empty() {
            resource =
                resource.with_attributes([KeyValue::new("service.instance.id", settings.instance.clone())]);
        }

        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(Collector { exporter, is_failing: AtomicBool::new(false) })
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(settings.ratio()))))
            .with_resource(resource.build())
            .build();
        let tracer = provider.tracer("kontiki");
        Ok(Arc::new(Self { tracer, provider, parents: TraceContextPropagator::new() }))
    }

    /// Flushes the remaining spans and shuts the exporter down. Blocks for a few seconds at most.
    pub fn stop(&self) {
        // The exporter has already logged it if the collector is unreachable.
        let _ = self.provider.shutdown();
    }

    /// Starts the span for a request, or returns `None` if the request is not sampled. Sampling follows the client's
    /// trace context if there is one, and otherwise the configured ratio.
    pub(in crate::server::api) fn begin(self: &Arc<Self>, uri: &Uri, headers: &HeaderMap) -> Option<Request> {
        let name = uri.path().trim_start_matches('/');
        let (service, method) = name.rsplit_once('/').unwrap_or_default();
        let parent = self.parents.extract_with_context(&Parent::new(), &Headers(headers));
        let started = Instant::now();
        let started_wall_time = SystemTime::now();
        let span = SpanBuilder::from_name(name.to_owned())
            .with_kind(SpanKind::Server)
            .with_start_time(started_wall_time)
            .with_attributes([
                KeyValue::new("rpc.system", "grpc"),
                KeyValue::new("rpc.service", service.to_owned()),
                KeyValue::new("rpc.method", method.to_owned()),
            ])
            .start_with_context(&self.tracer, &parent);
        if !span.span_context().is_sampled() {
            return None;
        }

        Some(Request {
            spans: Arc::clone(self),
            span: Parent::new().with_span(span),
            stages: Arc::default(),
            started,
            started_wall_time,
            // A request that ends before it has a response was cancelled by the client.
            code: Code::Cancelled,
        })
    }
}

/// An adapter that lets OpenTelemetry extract the client's trace context (`traceparent`) from request headers.
struct Headers<'h>(&'h HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(hyper::header::HeaderName::as_str).collect()
    }
}

/// The tracing state of one sampled request. Dropping it ends the request's span, and emits a child span for each
/// stage.
pub(in crate::server::api) struct Request {
    spans: Arc<Spans>,
    span: Parent,
    stages: Arc<Trace>,
    started: Instant,
    started_wall_time: SystemTime,
    code: Code,
}

impl Request {
    /// Returns the trace in which the request's stages are recorded.
    pub fn trace(&self) -> Arc<Trace> {
        Arc::clone(&self.stages)
    }

    /// Attaches this span to the body of `response`, so that the span ends when the body is dropped, with the final
    /// gRPC status.
    pub fn end_with(mut self, response: hyper::Response<Body>) -> hyper::Response<Body> {
        // A response without a message carries its status in the headers.
        self.record_status(response.headers());
        response.map(|body| self.wrap(body))
    }

    fn record_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers) {
            self.code = status.code();
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.stages.passed(Stage::Answer, Instant::now());
        let mut begun = self.started_wall_time;
        for (stage, when) in self.stages.take() {
            let ended = self.started_wall_time + when.saturating_duration_since(self.started);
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
            self.record_status(trailers);
        }
        Poll::Ready(frame)
    }
}

/// Wraps the span exporter, to log once when exports to the collector start failing and once when they recover.
#[derive(Debug)]
struct Collector {
    exporter: SpanExporter,
    is_failing: AtomicBool,
}

impl opentelemetry_sdk::trace::SpanExporter for Collector {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Relaxed);
        match (&result, was_failing) {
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
