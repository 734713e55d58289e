//! The request handler of the v2 proxy's ports. It serves `/metrics` and `/v2/config/local/proxy` itself, and forwards
//! all other HTTP requests to an endpoint that `director` provides.

use std::{
    convert::Infallible,
    net::IpAddr,
    sync::Arc,
    task::{Context, Poll},
};

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Incoming,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};
use serde_json::json;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};
use tonic::Status;
use tower::Service;

use super::{director::Director, endpoint::Failed};
use crate::server::{
    api::{Connection, PerConnection},
    metrics::{self, V2ProxyPage},
    net::responses::{TEXT, not_allowed, response_with},
    ports::http::{Access, Origins, is_grpc},
};

/// The maximum size of one request body in bytes. The proxy buffers each body until a member responds, and
/// `BODIES_BYTES_MAX` limits the total of all buffered bodies.
const BODY_BYTES_MAX: usize = 16 << 20;
const BODIES_BYTES_MAX: usize = 256 << 20;

/// The maximum number of hops in a request's `X-Forwarded-For` header. The limit breaks the forwarding loop of a proxy
/// that finds itself among the endpoints.
const HOPS_MAX: usize = 32;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The hop-by-hop headers, which apply to a single connection and are not forwarded. Any header named in `Connection`
/// is removed as well.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "trailers",
    "transfer-encoding",
    "upgrade",
];

/// The state that all client connections of the v2 proxy share to check and forward their requests.
pub(super) struct Forwarder {
    director: Arc<Director>,
    access: Access,
    origins: Origins,
    read_only: bool,
    page: V2ProxyPage,
    /// Limits the total size of the buffered request bodies, with one permit per byte.
    memory: Semaphore,
}

impl Forwarder {
    pub(super) fn service(
        director: Arc<Director>,
        access: Access,
        origins: Origins,
        read_only: bool,
    ) -> PortService {
        let page = V2ProxyPage::default();
        let memory = Semaphore::new(BODIES_BYTES_MAX);
        PortService {
            forwarder: Arc::new(Self { director, access, origins, read_only, page, memory }),
            client: None,
        }
    }

    async fn serve(&self, request: Request<Body>, client: Option<IpAddr>) -> Response<Body> {
        if is_grpc(&request) {
            let text = "this is a v2 proxy (--proxy), which does not forward gRPC: use a member's client URL";
            return Status::unimplemented(text).into_http();
        }
        if request.uri().path() == "/metrics" {
            return response_with(StatusCode::OK, metrics::CONTENT_TYPE, self.page.render());
        }
        if self.read_only && request.method() != Method::GET {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
            return response;
        }
        self.access.guard(request, self.origins, |request| self.route(request, client)).await
    }

    /// Handles a request that has passed the access checks.
    async fn route(&self, request: Request<Body>, client: Option<IpAddr>) -> Response<Body> {
        match request.uri().path() {
            "/v2/config/local/proxy" if request.method() == Method::GET => self.endpoints(),
            "/v2/config/local/proxy" => not_allowed("GET"),
            _ => self.forward(request, client).await.unwrap_or_else(ProxyError::into_response),
        }
    }

    fn endpoints(&self) -> Response<Body> {
        let urls: Vec<_> =
            self.director.available().iter().map(|endpoint| endpoint.url().to_string()).collect();
        response_with(StatusCode::OK, TEXT, format!("{}\n", json!({ "endpoints": urls })))
    }

    /// Forwards `request` to the available endpoints in turn, until one responds. A write that a member may have
    /// received is not retried.
    async fn forward(
        &self,
        request: Request<Body>,
        client: Option<IpAddr>,
    ) -> Result<Response<Body>, ProxyError> {
        let (mut head, body) = request.into_parts();
        let metrics = &self.page.proxy;
        let method = method_label(&head.method);
        let started = Instant::now();
        let count_dropped = |reason| metrics.dropped.with_label_values(&[method, reason]).inc();
        metrics.requests.with_label_values(&[method]).inc();
        // The body counts against the memory limit until this function returns.
        let (body, _reservation) = self.read(body).await?;
        rewrite_headers(&mut head, client)?;

        let mut tried = 0;
        for endpoint in self.director.available() {
            tried += 1;
            match endpoint.send(&head, body.clone()).await {
                Ok(mut response) => {
                    metrics.handled.with_label_values(&[method, response.status().as_str()]).inc();
                    metrics.duration.with_label_values(&[method]).observe(started.elapsed().as_secs_f64());
                    remove_hop_by_hop(response.headers_mut());
                    return Ok(response);
                }
                Err(failed) => {
                    count_dropped("failed_sending_request");
                    if failed == Failed::MaybeSent && !head.method.is_safe() {
                        break;
                    }
                }
            }
        }

        if tried == 0 {
            count_dropped("zero_endpoints");
            return Err(ProxyError::NoEndpoints);
        }
        count_dropped("failed_getting_response");
        Err(ProxyError::NoResponse(tried))
    }

    /// Buffers a whole request body, so that it can be sent to more than one endpoint. The returned permit counts it
    /// against the memory limit.
    async fn read(&self, mut body: Body) -> Result<(Bytes, SemaphorePermit<'_>), ProxyError> {
        let mut bytes = Vec::new();
        let mut reservation = self.reserve(0)?;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(ProxyError::Read)?;
            let Ok(data) = frame.into_data() else { continue };
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(ProxyError::TooLarge);
            }
            reservation.merge(self.reserve(data.len())?);
            bytes.extend_from_slice(&data);
        }
        Ok((bytes.into(), reservation))
    }

    fn reserve(&self, bytes: usize) -> Result<SemaphorePermit<'_>, ProxyError> {
        self.memory.try_acquire_many(bytes as u32).map_err(|_| ProxyError::Busy)
    }
}

/// Returns the metric label for an HTTP method. Uncommon methods all become `OTHER`, because clients can invent any
/// number of them.
fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "HEAD", "PUT", "POST", "DELETE"];
    known.into_iter().find(|name| *name == method.as_str()).unwrap_or("OTHER")
}

/// Rewrites the headers of a client's request for forwarding: removes the hop-by-hop headers, and appends `client` to
/// `X-Forwarded-For`. Fails if the request has passed through too many proxies.
fn rewrite_headers(head: &mut Parts, client: Option<IpAddr>) -> Result<(), ProxyError> {
    let headers = &mut head.headers;
    remove_hop_by_hop(headers);
    // The body has been read, and is sent with its true length.
    headers.remove(header::EXPECT);
    headers.remove(header::CONTENT_LENGTH);
    // HTTP/2 has the host in the URI.
    if let Some(host) = head.uri.authority()
        && let Ok(host) = HeaderValue::from_str(host.as_str())
    {
        headers.insert(header::HOST, host);
    }

    let client = client.map(|client| client.to_string());
    let mut hop_lists: Vec<&[u8]> =
        headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
    if let Some(client) = &client {
        hop_lists.push(client.as_bytes());
    }
    let hops = hop_lists.join(&b", "[..]);
    if hops.split(|byte| *byte == b',').count() > HOPS_MAX {
        return Err(ProxyError::Loop);
    }
    if !hops.is_empty()
        && let Ok(hops) = HeaderValue::from_bytes(&hops)
    {
        headers.insert(FORWARDED_FOR, hops);
    }
    Ok(())
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<String> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','))
        .map(|name| name.trim().to_owned())
        .collect();
    for name in named.iter().map(String::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// The reason why the v2 proxy could not get a member's response to a request. The texts of the first three variants
/// match etcd's.
#[derive(Debug, thiserror::Error)]
enum ProxyError {
    #[error("failed to read request body: {0}")]
    Read(axum::Error),
    #[error("zero endpoints currently available")]
    NoEndpoints,
    #[error("unable to get response from {0} endpoint(s)")]
    NoResponse(usize),
    #[error("request body is larger than {BODY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("too many in-flight request bodies")]
    Busy,
    #[error(
        "request has passed {HOPS_MAX} proxies: check that no member advertises a client URL that leads to a proxy"
    )]
    Loop,
}

impl ProxyError {
    fn into_response(self) -> Response<Body> {
        let status = match self {
            Self::Read(_) => StatusCode::INTERNAL_SERVER_ERROR,
            Self::NoEndpoints => StatusCode::SERVICE_UNAVAILABLE,
            Self::NoResponse(_) => StatusCode::BAD_GATEWAY,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Busy => StatusCode::TOO_MANY_REQUESTS,
            Self::Loop => StatusCode::LOOP_DETECTED,
        };
        tracing::debug!(error = %self, "failed to proxy a request");
        response_with(
            status,
            "application/json",
            json!({ "message": format!("httpproxy: {self}") }).to_string(),
        )
    }
}

/// The v2 proxy's request handler for one client connection.
#[derive(Clone)]
pub(super) struct PortService {
    forwarder: Arc<Forwarder>,
    /// The client's IP address, for `X-Forwarded-For`. `None` on a Unix socket.
    client: Option<IpAddr>,
}

impl PerConnection for PortService {
    fn over(&self, connection: &Connection) -> Self {
        Self { client: connection.remote().map(|remote| remote.ip()), ..self.clone() }
    }
}

impl Service<Request<Incoming>> for PortService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let Self { forwarder, client } = self.clone();
        Box::pin(async move { Ok(forwarder.serve(request.map(Body::new), client).await) })
    }
}
