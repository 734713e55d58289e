//! The v2 proxy's HTTP client for one client URL of a member. It pools connections, applies the proxy's timeouts, and
//! remembers a recent failure so that `director` can skip the endpoint.

use std::{
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{future::BoxFuture, stream};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response, Uri,
    body::Incoming,
    http::request::Parts,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioTimer},
};
use tokio::time::{Instant, timeout};
use tower::Service;

use crate::{
    membership::urls::Url,
    server::{
        net::{Route, Tls, explanation, timed_io::TimedIo},
        settings::V2ProxyOptions,
    },
    sync::{Mutex, MutexGuard, lock},
};

/// The maximum number of idle connections kept open to one endpoint, as in etcd.
const IDLE_MAX: usize = 128;

pub(super) struct Endpoint {
    url: Url,
    /// How to connect to the endpoint: directly or through an HTTP proxy. It is an error if a proxy environment
    /// variable is malformed, and then every connection attempt fails with that error.
    route: Result<Route, String>,
    client: Client<Connector, Full<Bytes>>,
    read_timeout: Duration,
    failure_wait: Duration,
    failed_at: Mutex<Option<Instant>>,
}

impl Endpoint {
    pub(super) fn new(url: Url, tls: Arc<Tls>, options: &V2ProxyOptions) -> Self {
        let route = Route::new(&tls, url.scheme(), url.address()).map_err(|error| error.to_string());
        let connector = Connector {
            route: route.clone(),
            dial_timeout: options.dial_timeout,
            write_timeout: options.write_timeout,
        };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_MAX)
            .http1_title_case_headers(true)
            .build(connector);
        let read_timeout = options.read_timeout;
        let failure_wait = options.failure_wait;
        Self { url, route, client, read_timeout, failure_wait, failed_at: Mutex::default() }
    }

    pub(super) fn url(&self) -> &Url {
        &self.url
    }

    pub(super) fn is_available(&self) -> bool {
        self.failed_at().is_none_or(|at| at.elapsed() >= self.failure_wait)
    }

    /// Clears the endpoint's last failure, so that it is available again immediately.
    pub(super) fn reset(&self) {
        *self.failed_at() = None;
    }

    /// Sends a request to this endpoint, and returns the response as soon as its headers have arrived. A failure makes
    /// the endpoint unavailable for `failure_wait`.
    pub(super) async fn send(&self, head: &Parts, body: Bytes) -> Result<Response<Body>, Failed> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = self.target(&head.uri);
        *request.headers_mut() = head.headers.clone();
        if let Ok(route) = &self.route {
            route.authorize(request.headers_mut());
        }

        let (failed, error) = match with_timeout(self.read_timeout, self.client.request(request)).await {
            Ok(Ok(response)) => return Ok(response.map(|body| relay(body, self.read_timeout))),
            Ok(Err(error)) if error.is_connect() => (Failed::Unsent, describe_cause(&error)),
            Ok(Err(error)) => (Failed::MaybeSent, describe_cause(&error)),
            Err(error) => (Failed::MaybeSent, error.to_string()),
        };
        tracing::info!(url = %self.url, error, "failed to direct request");
        if self.is_available() {
            *self.failed_at() = Some(Instant::now());
            tracing::info!(endpoint = %self.url, "marked endpoint unavailable");
        }
        Err(failed)
    }

    /// Returns `uri` as an absolute URI on this endpoint, because hyper's client requires that form. The connector
    /// already knows where to connect, and the request keeps its original `Host` header.
    fn target(&self, uri: &Uri) -> Uri {
        let host = if self.url.scheme().is_unix() { "localhost" } else { self.url.host_port() };
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        Uri::builder().scheme("http").authority(host).path_and_query(path).build().unwrap_or_default()
    }

    fn failed_at(&self) -> MutexGuard<'_, Option<Instant>> {
        // The value is consistent even if a thread panicked while it held the lock.
        lock(&self.failed_at)
    }
}

/// How a request to an endpoint failed. It determines whether a write may safely be retried on another endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    /// No connection could be established, so the member cannot have received the request.
    Unsent,
    /// The request failed after a connection was established, so the member may have received it.
    MaybeSent,
}

/// Streams a member's response body to the client as it arrives. As in etcd, a read error or timeout ends the body
/// without an error: v2 clients repeat a watch whose response is empty, and so move on to another member.
fn relay(body: Incoming, read_timeout: Duration) -> Body {
    Body::from_stream(stream::unfold(body, move |mut body| async move {
        let Ok(Some(Ok(frame))) = with_timeout(read_timeout, body.frame()).await else { return None };
        let data = frame.into_data().ok()?;
        Some((io::Result::Ok(data), body))
    }))
}

/// Runs `future` with the timeout `limit`. A zero `limit` means no timeout.
async fn with_timeout<T>(limit: Duration, future: impl Future<Output = T>) -> io::Result<T> {
    if limit.is_zero() { Ok(future.await) } else { Ok(timeout(limit, future).await?) }
}

/// Describes the root cause of a failed request: a TLS error if there is one, and otherwise the innermost error. The
/// outer errors only name the step that failed.
fn describe_cause(error: &(dyn Error + 'static)) -> String {
    let innermost = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    explanation(error).unwrap_or_else(|| innermost.to_string())
}

#[derive(Clone)]
struct Connector {
    route: Result<Route, String>,
    dial_timeout: Duration,
    write_timeout: Duration,
}

impl Service<Uri> for Connector {
    type Response = Link;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Link>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { route, dial_timeout, write_timeout } = self.clone();
        Box::pin(async move {
            let route = route.map_err(io::Error::other)?;
            let stream = with_timeout(dial_timeout, route.dial()).await??;
            let write_timeout = if write_timeout.is_zero() { None } else { Some(write_timeout) };
            let io = TimedIo::new(stream, write_timeout);
            Ok(Link { io, is_forwarded: route.forwarder().is_some() })
        })
    }
}

/// A connection toward a member, which reports to hyper's client whether an HTTP proxy forwards its requests.
struct Link {
    io: TimedIo,
    is_forwarded: bool,
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl Write for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
