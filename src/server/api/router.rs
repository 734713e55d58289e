//! The entry point for all gRPC requests, from the listeners, the JSON gateway and the simulator. The router creates
//! the request's context, looks up its method, dispatches it, and records the outcome.

use std::{
    convert::Infallible,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Body as HttpBody, Service, StdError},
};

use super::{
    Connection, LocalMember, PerConnection, RequestContext, Services,
    call::{self, Call, OwnServices, Responding},
    client::Client,
    error,
    meter::{AdmissionMode, Counting, Metered},
    methods::Method,
    observe::{
        accounts::{ConnectionUsage, UsageRecorder, UsageStats},
        spans::{self, Spans},
        stopwatch::Stopwatch,
        usage::RequestUsage,
    },
    receive::RequestBody,
    redirect::{self, Redirect},
    upload::Upload,
};
use crate::wire::grpc::COMPRESSION;

/// A hook in the router that decides whether a call is served locally or by another member. The relay implements it,
/// and this is the only place where the relay intercepts calls to the handlers.
pub(crate) trait Interceptor: Send + Sync {
    /// Serves `call` locally with `method.serve`, or forwards it to another member.
    fn serve(self: Arc<Self>, method: &'static Method, call: Call) -> Responding;
}

/// Whether memory for a request's body has already been reserved when the request reaches the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyMemory {
    /// No memory is reserved yet. The router reserves it before it reads the request body.
    Unreserved,
    /// The router's caller has reserved the memory for the request body, and holds it until the response is ready.
    Reserved,
}

/// All gRPC services of a member, as one HTTP service that any listener can serve. A request message larger than
/// [`crate::server::settings::Limits::message_bytes_max`] is rejected. Responses have no size limit.
#[derive(Clone)]
pub(crate) struct GrpcRouter {
    services: Arc<Services>,
    connection: Connection,
    connection_usage: Arc<ConnectionUsage>,
    spans: Option<Arc<Spans>>,
    own: Option<Arc<dyn OwnServices>>,
    interceptor: Option<Arc<dyn Interceptor>>,
}

impl GrpcRouter {
    /// Creates a router for the gRPC services of `member`. If `spans` is given, requests are traced through it.
    pub fn new(member: Arc<dyn LocalMember>, spans: Option<Arc<Spans>>) -> Self {
        Self {
            services: Arc::new(Services::new(member)),
            connection: Connection::default(),
            connection_usage: ConnectionUsage::new(Arc::new(UsageStats::new()), None),
            spans,
            own: None,
            interceptor: None,
        }
    }

    /// Adds Kontiki's own `kontikipb` services to the router.
    pub fn with_own(self, own: Arc<dyn OwnServices>) -> Self {
        Self { own: Some(own), ..self }
    }

    /// Routes every call through `interceptor`, which may forward it to another member.
    pub fn with_interceptor(self, interceptor: Arc<dyn Interceptor>) -> Self {
        Self { interceptor: Some(interceptor), ..self }
    }

    /// Returns the state that all handlers share, including the member and the memory budget, so that the member's
    /// other APIs can use it too.
    pub fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns the usage statistics of the requests that this router has served.
    pub fn usage_stats(&self) -> Arc<UsageStats> {
        self.connection_usage.usage_stats()
    }

    /// Returns a future that completes once no call is waiting for a lock or an election, and all cancelled calls have
    /// removed their queued keys.
    pub fn claims_ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let claims = self.services.claims.clone();
        async move { claims.closed().await }
    }

    /// Serves one gRPC request. Its stages are recorded in `trace`, unless the request is sampled for an OpenTelemetry
    /// span of its own.
    pub fn serve(
        &self,
        request: http::Request<Body>,
        memory: BodyMemory,
        trace: Option<Arc<super::Trace>>,
    ) -> ResponseFuture {
        let (head, body) = request.into_parts();
        let micros = self.services.member.micros();
        let uri = head.uri.clone();
        let method = Method::find(head.uri.path());
        let traced = self.spans.as_ref().and_then(|spans| spans.begin(&uri, &head.headers)).map(Box::new);
        let trace = match &traced {
            Some(traced) => Some(traced.trace()),
            None => trace,
        };

        let usage = RequestUsage::new(micros, trace);
        let mut context = RequestContext::of(&head, self.connection.clone(), usage);
        // A relayed call may look up a write that another member has proposed.
        if let Some(method) = method
            && method.streaming == "unary"
            && !context.wants_leader
            && context.relayed.is_none()
        {
            context.redirect = Redirect::of(method.path, &head.headers);
        }

        let client = Client::new(self.services.clone(), context);
        let recorder = Some(self.connection_usage.open(&head.headers, client.clone()));
        let inner = match method {
            Some(method) => {
                self.dispatch(method, client.clone(), (head, body), memory).unwrap_or_else(call::refuse)
            }
            None => call::refuse(Method::unknown(uri.path())),
        };

        // Other methods wait for an event, or last as long as the client likes. Kontiki's own services may wait for
        // hung members, and would crowd the interesting requests out of the list of slow ones.
        let is_timed =
            method.is_some_and(|method| method.admission_mode == AdmissionMode::Queued && !method.is_own());
        let slow_threshold =
            if is_timed { self.services.member.limits().slow_request } else { Duration::MAX };
        let stopwatch = Stopwatch { uri, started: self.services.instant(micros), slow_threshold };
        ResponseFuture { inner, client, recorder, traced, stopwatch }
    }

    fn dispatch(
        &self,
        method: &'static Method,
        client: Client,
        (head, body): (http::request::Parts, Body),
        memory: BodyMemory,
    ) -> Result<Responding, Status> {
        let is_compressed = match head.headers.get(&COMPRESSION).map(http::HeaderValue::as_bytes) {
            None | Some(b"identity") => false,
            Some(b"gzip") => true,
            Some(name) => return Err(error::unknown_compression(&String::from_utf8_lossy(name))),
        };

        let Services { member, budget, .. } = &*self.services;
        // The adapters in `call` reserve a compressed message's real size themselves. tonic's servers do not.
        let counting =
            Counting { message_bytes_max: member.limits().message_bytes_max(), unzips: method.is_own() };
        let upload = match memory {
            BodyMemory::Unreserved => Some(Upload::new(budget.clone(), self.connection.clone())),
            BodyMemory::Reserved => None,
        };
        let metered = Box::new(Metered::new(body, client.clone(), method.admission_mode, upload, counting));

        // Only Kontiki's own services run behind tonic's generated servers.
        let own = if method.is_own() { self.own.clone() } else { None };
        let call = Call { client, head, body: RequestBody { metered, is_compressed }, own };
        Ok(match &self.interceptor {
            Some(interceptor) => Arc::clone(interceptor).serve(method, call),
            None => (method.serve)(call),
        })
    }
}

impl PerConnection for GrpcRouter {
    fn over(&self, connection: &Connection) -> Self {
        // A request that waits for memory fills its stream's window.
        let window_bytes = (self.services.budget.bytes_max / 1024).clamp(64 << 10, 1 << 30);
        connection.prefer_window(window_bytes as u32);
        Self {
            services: Arc::new(Services::clone(&self.services)),
            connection: connection.clone(),
            connection_usage: ConnectionUsage::new(self.usage_stats(), connection.remote()),
            ..self.clone()
        }
    }
}

impl<B: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static> Service<http::Request<B>>
    for GrpcRouter
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> ResponseFuture {
        self.serve(request.map(Body::new), BodyMemory::Unreserved, None)
    }
}

/// The future of the response to one gRPC request. It rewords tonic's own errors to match etcd's, and records the
/// request's outcome when it completes or is dropped.
pub struct ResponseFuture {
    inner: Responding,
    client: Client,
    /// The request's handle for usage accounting, or `None` once the request has been added to the usage statistics.
    recorder: Option<UsageRecorder>,
    traced: Option<Box<spans::Request>>,
    stopwatch: Stopwatch,
}

impl Future for ResponseFuture {
    type Output = Result<http::Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(self.inner.as_mut().poll(cx));
        if self.client.context().is_redirected() && response.headers().contains_key(Status::GRPC_STATUS) {
            response = Status::unavailable(redirect::TEXT).into_http();
        }

        // A status in the headers means that there is no message: a handler or tonic rejected the request.
        let mut status = Status::from_header_map(response.headers());
        if let Some(status) = &mut status
            && let Some(expected) = error::for_client(status, self.client.context())
            && Method::find(self.stopwatch.uri.path()).is_some_and(|method| method.streaming == "unary")
        {
            response.headers_mut().insert(Status::GRPC_STATUS, (expected.code() as i32).into());
            *status = expected;
        }

        if let Some(status) = &status
            && let Some(recorder) = &self.recorder
        {
            recorder.note_failure(status);
        }
        if let Some(traced) = self.traced.take() {
            response = traced.end_with(response);
        }
        let code = status.as_ref().map_or(Code::Ok, Status::code);
        let uncounted = self.settle(code, Some(response.body_mut()));

        if let Some(status) = status {
            // tonic's generated servers report an unknown method without naming it.
            if status.code() == Code::Unimplemented && status.message().is_empty() {
                response = error::unknown_method(self.stopwatch.uri.path()).into_http();
            }
            let message_bytes_max = self.client.member().limits().message_bytes_max();
            if let Some((code, text)) =
                error::etcd_wording(status.code(), status.message(), message_bytes_max)
            {
                response = Status::new(code, text).into_http();
            }
        }

        if let Some(recorder) = uncounted {
            response = response.map(|body| recorder.count_body(body));
        }
        Poll::Ready(Ok(response))
    }
}

impl Drop for ResponseFuture {
    fn drop(&mut self) {
        if self.recorder.is_some() {
            // Drop the call first, because the relay's drop guard inspects the context that `settle` releases.
            self.inner = Box::pin(std::future::pending());
            self.settle(Code::Cancelled, None);
        }
    }
}

impl ResponseFuture {
    /// Finishes the request: stops its timer, releases its memory and slot, and adds it to the usage statistics.
    /// Returns the accounting handle if the response's bytes still have to be counted.
    fn settle(&mut self, code: Code, response: Option<&mut Body>) -> Option<UsageRecorder> {
        let recorder = self.recorder.take()?;
        let ended = self.client.services().now();
        self.stopwatch.record_response(&recorder, ended, code, response);
        self.client.context().release();
        recorder.record_response(ended, code)
    }
}
