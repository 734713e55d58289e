//! The JSON gateway: serves etcd's HTTP paths under `/v3/`, each of which is a POST that maps to one gRPC method.
//!
//! The gateway converts a request's JSON into the method's protobuf message, using the descriptors that the build
//! generates from `proto/`. It calls the gRPC router in process, and converts the response messages back to JSON. So it
//! needs no code for individual messages, and gRPC's limits, permissions and metrics apply here too.
//!
//! ```text
//!   POST /v3/kv/put  {"key":"Zm9v"} ──▶ PutRequest ──▶ router ──▶ PutResponse ──▶ {"header":{"revision":"2"}}
//!   POST /v3/watch   objects in a row ─▶ messages ───▶        ──▶ messages ─────▶ {"result":{…}} line by line
//! ```
//!
//! Error texts, field names and omitted fields match etcd 3.5's gateway, because scripts depend on them. Browsers can
//! also call a method over a WebSocket ([`socket`]).

mod json;
mod messages;
mod methods;
mod operations;
mod responses;
mod socket;
pub(super) mod syntax;
mod transcode;

use std::{convert::Infallible, mem::take, sync::Arc};

use async_stream::try_stream;
use axum::{Router, body::Body};
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};

use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};
use tonic::{Code, Status};

use super::{
    api::{BodyMemory, CommonName, Connection, GrpcRouter, PerConnection, Permit, Upload},
    metrics::{Counted, Metrics},
    net::responses::{go_error, not_found, unbuffered},
};
use messages::{Deadline, RequestReader};
use methods::{Methods, Rpc};
use responses::{ResponseReader, Text};

pub use crate::deprecated::gateway::*;

/// The JSON gateway's state: the gRPC router that it calls, the metrics, and the table of HTTP paths.
struct Gateway {
    grpc: GrpcRouter,
    metrics: Arc<Metrics>,
    methods: Methods,
}

/// Returns the HTTP router that serves the JSON gateway under `/v3/` and `/v3beta/`.
pub(crate) fn routes(grpc: GrpcRouter, metrics: Arc<Metrics>) -> Router {
    let gateway = Arc::new(Gateway { grpc, metrics, methods: Methods::new() });
    Router::new().fallback(move |request| {
        let gateway = Arc::clone(&gateway);
        gateway.serve(request)
    })
}

/// Returns an HTTP router that serves the JSON gateway's methods under `prefix`, for the web console. It has no
/// WebSockets, and a client certificate authenticates the request as it does for gRPC. A browser presents that
/// certificate whichever site made the request, so the caller must block cross-site requests.
#[cfg(not(fuzzing))]
pub(super) fn router_with_certificates(
    prefix: &'static str,
    grpc: GrpcRouter,
    metrics: Arc<Metrics>,
) -> Router {
    let gateway = Arc::new(Gateway { grpc, metrics, methods: Methods::new() });
    Router::new().fallback(async move |request: Request<Body>| {
        let rpc = request.uri().path().strip_prefix(prefix).and_then(|path| gateway.methods.get(path));
        gateway.post(rpc, request).await
    })
}

/// Returns the request's path after `/v3/`, or after `/v3beta/`, which scripts for etcd 3.3 still use.
fn path(request: &Request<Body>) -> Option<&str> {
    let path = request.uri().path();
    path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))
}

impl Gateway {
    async fn serve(self: Arc<Self>, mut request: Request<Body>) -> Response<Body> {
        if path(&request).is_none() {
            return not_found();
        }
        // Always remove the certificate name: it must not authenticate the request even if auth is enabled while the
        // body is read.
        let has_common_name =
            request.extensions_mut().remove::<CommonName>().is_some_and(|name| !name.0.is_empty());
        if has_common_name && self.grpc.services().member.auth_revision().is_some() {
            let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
            // Drain the body, or a client that is still sending would see a broken stream instead of this error.
            drop(axum::body::to_bytes(request.into_body(), self.json_bytes_max()).await);
            return go_error(StatusCode::BAD_REQUEST, text);
        }
        if socket::is_upgrade(request.headers()) {
            let bytes_max = self.json_bytes_max();
            let post = async move |request| self.post(self.rpc(&request), request).await;
            return socket::open(request, bytes_max, post).await;
        }
        self.post(self.rpc(&request), request).await
    }

    fn rpc(&self, request: &Request<Body>) -> Option<&Rpc> {
        self.methods.get(path(request)?)
    }

    async fn post(&self, rpc: Option<&Rpc>, request: Request<Body>) -> Response<Body> {
        let Some(rpc) = rpc else {
            return go_error(StatusCode::NOT_FOUND, "Not Found");
        };
        if request.method() != Method::POST {
            return go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        }

        let (head, body) = request.into_parts();
        let upload = Upload::new(
            self.grpc.services().budget.clone(),
            head.extensions.get().cloned().unwrap_or_default(),
        );
        let mut requests = RequestReader::new(body, rpc.input.clone(), self.json_bytes_max(), upload);
        if rpc.input.name() == "TxnRequest" {
            requests.txn_ops_max = Some(self.grpc.services().member.limits().txn_ops_max);
        }
        let first = match requests.next().await {
            Ok(first) => first,
            Err(status) => return error_response(&status),
        };

        // A request that may block on other clients must not hold memory that they are waiting for. A unary KV request
        // holds its permit until this function returns.
        let mut memory = requests.memory.take();
        let is_unary_kv = rpc.uri.path().starts_with("/etcdserverpb.KV/") && !rpc.server_streams;
        if !is_unary_kv {
            memory = None;
        }
        let reserved = if memory.is_some() { BodyMemory::Reserved } else { BodyMemory::Unreserved };

        // An empty body is one empty message. For a stream of requests, it is no message at all.
        let grpc_body = if rpc.client_streams {
            let rest = stream::unfold(requests, async |mut requests| match requests.next().await {
                Ok(Some(message)) => Some((message, requests)),
                Ok(None) | Err(_) => None,
            });
            Body::from_stream(stream::iter(first).chain(rest).map(Ok::<Bytes, Infallible>))
        } else {
            Body::from(first.unwrap_or_else(|| crate::wire::grpc::framed(&[])))
        };
        let responses = match Deadline::of(&head.headers) {
            Ok(deadline) => deadline.enforce(self.call(rpc, &head, grpc_body, reserved, deadline)).await,
            Err(status) => Err(status),
        };
        match responses {
            Ok(responses) if rpc.server_streams => {
                let budget = self.grpc.services().budget.clone();
                let connection = head.extensions.get().cloned().unwrap_or_default();
                streaming_response(responses, move |bytes| budget.spare_of_pool(&connection, bytes)).await
            }
            Ok(responses) => unary_response(responses).await,
            Err(status) => error_response(&status),
        }
    }

    /// Returns the size limit for a JSON request, in bytes. It is twice the gRPC limit, to allow for base64 and field
    /// names.
    fn json_bytes_max(&self) -> usize {
        self.grpc.services().member.limits().message_bytes_max().saturating_mul(2)
    }

    async fn call(
        &self,
        rpc: &Rpc,
        head: &Parts,
        body: Body,
        memory: BodyMemory,
        deadline: Deadline,
    ) -> ResponseReader {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = rpc.uri.clone();
        *request.headers_mut() = grpc_metadata(&head.headers);
        if let Some(name) = head.extensions.get::<CommonName>() {
            request.extensions_mut().insert(name.clone());
        }

        let call = self.metrics.grpc.begin(rpc.uri.path(), request.headers());
        let request = match &call {
            Some(call) => request.map(|body| call.request(body)),
            None => request.map(Counted::plain),
        };
        let connection = head.extensions.get::<Connection>().cloned().unwrap_or_default();
        let Ok(response) =
            self.grpc.over(&connection).serve(request.map(tonic::body::Body::new), memory, None).await;

        let (head, body) = response.into_parts();
        let body = match call {
            Some(call) => Body::new(call.response(&head.headers, body)),
            None => Body::new(body),
        };
        ResponseReader::new(&head.headers, body, rpc.json(), deadline)
    }
}

/// Converts HTTP request headers to gRPC metadata. It keeps `Authorization`, `User-Agent` and `traceparent`, and
/// headers with the prefix `Grpc-Metadata-`, which is stripped.
fn grpc_metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::from_iter([
        (header::CONTENT_TYPE, HeaderValue::from_static("application/grpc")),
        (header::TE, HeaderValue::from_static("trailers")),
    ]);
    for (name, value) in headers {
        if let Some(name) = metadata_name(name) {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// Returns the name under which the HTTP header `name` is passed on as gRPC metadata, or `None` if it is dropped.
fn metadata_name(name: &HeaderName) -> Option<HeaderName> {
    if name == header::AUTHORIZATION || name == header::USER_AGENT || name == "traceparent" {
        return Some(name.clone());
    }
    let stripped = name.as_str().strip_prefix("grpc-metadata-")?;
    let name = HeaderName::from_bytes(stripped.as_bytes()).ok()?;
    // The gateway sets these two itself.
    if name == header::CONTENT_TYPE || name == header::TE { None } else { Some(name) }
}

/// Builds the HTTP response for a unary call: its one message as JSON, or its error.
async fn unary_response(mut responses: ResponseReader) -> Response<Body> {
    let text = match responses.next().await {
        Ok(Some(Text::Whole(text))) => text,
        Ok(Some(Text::Chunked)) => return success_response(Body::from_stream(chunks(responses))),
        Ok(None) => "{}".into(),
        Err(status) => return error_response(&status),
    };
    // The status follows the message.
    match responses.next().await {
        Ok(_) => success_response(Body::from(text)),
        Err(status) => error_response(&status),
    }
}

/// Streams the JSON of one large response message in chunks. An error aborts the body, so that the client can't mistake
/// a partial message for a complete one.
fn chunks(mut responses: ResponseReader) -> impl Stream<Item = Result<Bytes, Status>> {
    try_stream! {
        while let Some(chunk) = responses.chunk().await? {
            yield chunk;
        }
        responses.next().await?;
    }
}

/// Builds the HTTP response for a server-streaming call, with one line of JSON per message. As in etcd, the HTTP
/// headers are not sent until the first line is ready.
async fn streaming_response(
    mut responses: ResponseReader,
    spare: impl Fn(usize) -> Option<Permit> + Send + Sync + 'static,
) -> Response<Body> {
    let first = match responses.next().await {
        Ok(Some(message)) => message,
        Ok(None) => return success_response(Body::empty()),
        Err(status) => {
            let mut response = Response::new(Body::from(error_line(&status)));
            *response.status_mut() = http_status(status.code());
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
            return response;
        }
    };
    let body = Body::from_stream(lines_from(first, responses, spare));
    unbuffered(success_response(body))
}

fn lines_from(
    first: Text,
    mut responses: ResponseReader,
    spare: impl Fn(usize) -> Option<Permit>,
) -> impl Stream<Item = Result<Bytes, Status>> {
    try_stream! {
        let mut next = Ok(Some(first));
        loop {
            match next {
                Ok(Some(Text::Whole(text))) => yield format!("{{\"result\":{text}}}\n").into(),
                Ok(Some(Text::Chunked)) => {
                    // Some clients, such as etcd3gw, treat each HTTP chunk as a message. So join the chunks if there is
                    // spare memory.
                    let mut line = Vec::from("{\"result\":");
                    let mut permits = Vec::new();
                    while let Some(chunk) = responses.chunk().await? {
                        // An empty `line` means that its start has been sent, so joining the rest would gain nothing.
                        let may_join = !line.is_empty() && line.len() < LINE_BYTES_MAX;
                        if may_join && let Some(permit) = spare(chunk.len()) {
                            permits.push(permit);
                            line.extend_from_slice(&chunk);
                            continue;
                        }
                        if !line.is_empty() {
                            yield Permit::tie(take(&mut permits), take(&mut line).into_boxed_slice());
                        }
                        yield chunk;
                    }
                    line.extend_from_slice(b"}\n");
                    yield Permit::tie(permits, line.into_boxed_slice());
                }
                Ok(None) => return,
                Err(status) => {
                    yield error_line(&status).into();
                    return;
                }
            }
            next = responses.next().await;
        }
    }
}

/// The size up to which one JSON line of a streaming response is buffered, so that it can be sent as a single HTTP
/// chunk.
const LINE_BYTES_MAX: usize = 8 << 20;

const JSON: &str = "application/json";

fn success_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    let kind = HeaderName::from_static("grpc-metadata-content-type");
    response.headers_mut().insert(kind, HeaderValue::from_static("application/grpc"));
    response
}

fn error_response(status: &Status) -> Response<Body> {
    let text = json::text(status.message());
    let code = i32::from(status.code());
    let body = format!("{{\"error\":{text},\"code\":{code},\"message\":{text}}}");
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = http_status(status.code());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

/// Formats `status` as the final JSON line of a streaming response that has failed.
fn error_line(status: &Status) -> String {
    let http = http_status(status.code());
    format!(
        "{{\"error\":{{\"grpc_code\":{},\"http_code\":{},\"message\":{},\"http_status\":{}}}}}\n",
        i32::from(status.code()),
        http.as_u16(),
        json::text(status.message()),
        json::text(http.canonical_reason().unwrap_or_default()),
    )
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
