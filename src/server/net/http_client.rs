//! Outgoing HTTP/1.1 connections, direct or through a proxy, built on hyper. The peer protocol, v2 discovery and other
//! HTTP clients in the crate use them.

use std::{io, pin::pin, sync::Arc, task::Poll, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Request, Response,
    body::Incoming,
    client::conn::http1,
    header::{self, HeaderValue},
};
use sync_wrapper::SyncFuture;
use tokio::task::AbortHandle;

use super::{Proxy, Stream, Tls, request_error, timed_io::TimedIo, turn::Turns};
use crate::membership::urls::Scheme;

/// How to reach an HTTP server: its address, the TLS settings and an optional proxy. As in Go, an HTTP proxy forwards
/// plaintext requests itself, and opens a tunnel for TLS.
#[derive(Clone)]
pub(crate) struct Route {
    tls: Arc<Tls>,
    scheme: Scheme,
    address: String,
    proxy: Option<Proxy>,
}

impl Route {
    /// Creates a route to `address`, which is `host:port` or the path of a Unix socket, through the proxy from the
    /// environment variables if one applies.
    pub(crate) fn new(tls: &Arc<Tls>, scheme: Scheme, address: &str) -> io::Result<Self> {
        Ok(Self::through(Proxy::for_http(scheme, address)?, tls, scheme, address))
    }

    /// Creates a route to `address` through `proxy`, or a direct one for `None`. The proxy environment variables are
    /// ignored.
    pub(crate) fn through(proxy: Option<Proxy>, tls: &Arc<Tls>, scheme: Scheme, address: &str) -> Self {
        Self { tls: Arc::clone(tls), scheme, address: address.into(), proxy }
    }

    /// Returns the proxy if it forwards the requests itself instead of tunnelling them. Such a proxy needs absolute
    /// URLs in the requests.
    pub(crate) fn forwarder(&self) -> Option<&Proxy> {
        self.proxy.as_ref().filter(|proxy| !self.scheme.is_tls() && proxy.speaks_http())
    }

    /// Opens a connection that carries requests to the server.
    pub(crate) async fn dial(&self) -> io::Result<Stream> {
        match self.forwarder() {
            Some(proxy) => self.tls.dial_proxy(proxy).await,
            None => self.tls.dial_through(self.proxy.as_ref(), self.scheme, &self.address, None).await,
        }
    }

    /// Prepares a request whose URI has only a path and a query: sets `Host`, and adds the absolute URL and the
    /// credentials if a forwarding proxy needs them.
    pub(crate) fn prepare<B>(&self, request: &mut Request<B>) -> io::Result<()> {
        // The path of a unix socket can't be used as a host name.
        let host = if self.scheme.is_unix() { "localhost" } else { &self.address };
        request.headers_mut().insert(header::HOST, HeaderValue::from_str(host).map_err(io::Error::other)?);
        if self.forwarder().is_some() {
            let url = format!("http://{host}{}", request.uri());
            *request.uri_mut() = url.parse().map_err(io::Error::other)?;
        }
        self.authorize(request.headers_mut());
        Ok(())
    }

    /// Adds the `Proxy-Authorization` header if the route uses a forwarding proxy that has credentials.
    pub(crate) fn authorize(&self, headers: &mut HeaderMap) {
        if let Some(value) = self.forwarder().and_then(Proxy::authorization) {
            headers.insert(header::PROXY_AUTHORIZATION, value);
        }
    }
}

/// The future that performs the I/O of an HTTP/1.1 connection. Requests make progress only while it is polled. It is
/// `Sync` because the released type `Renewer`, which holds a connection, must be.
type Driver = SyncFuture<BoxFuture<'static, ()>>;

/// Sets up an HTTP/1.1 client on `stream`. Returns the handle for sending requests and the future that drives the
/// connection.
async fn handshake(
    stream: Stream,
    write_timeout: Option<Duration>,
) -> hyper::Result<(http1::SendRequest<Body>, Driver)> {
    let io = TimedIo::new(stream, write_timeout);
    let (sender, connection) = http1::Builder::new().title_case_headers(true).handshake(io).await?;
    // Errors of the connection are returned by the request that it carries.
    Ok((sender, SyncFuture::new(connection.map(drop).boxed())))
}

/// Sends a single HTTP/1.1 request on `stream`. The connection closes when the response has been read or dropped.
pub(crate) async fn send_once(stream: Stream, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
    let (mut sender, driver) = handshake(stream, None).await?;
    tokio::spawn(driver);
    sender.send_request(request).await
}

/// Awaits `work` while polling the connection's I/O future, `driver`, in the same task.
async fn drive_until<T>(
    driver: &mut Option<Driver>,
    work: impl Future<Output = hyper::Result<T>>,
) -> hyper::Result<T> {
    let mut work = pin!(work);
    let round = |context: &mut std::task::Context<'_>| {
        // A future that has completed must not be polled again.
        if let Some(running) = driver.as_mut()
            && running.poll_unpin(context).is_ready()
        {
            *driver = None;
        }
        work.as_mut().poll(context)
    };
    Turns::run(round, |_| Poll::Pending).await
}

/// Returns the chunks of `body` as a stream that also polls the connection's I/O future, `driver`.
fn driven_chunks(driver: Option<Driver>, body: Incoming) -> BoxStream<'static, io::Result<Bytes>> {
    let state = (driver, body.into_data_stream());
    let chunks = stream::try_unfold(state, |(mut driver, mut body)| async move {
        let chunk = drive_until(&mut driver, body.try_next()).await.map_err(io::Error::other)?;
        Ok(chunk.map(|chunk| (chunk, (driver, body))))
    });
    chunks.boxed()
}

/// An HTTP/1.1 client connection that carries one request at a time. Dropping it closes the connection, so it must
/// outlive the response body.
pub(crate) struct HttpConnection {
    sender: http1::SendRequest<Body>,
    route: Route,
    /// The future that performs the connection's I/O. The first request takes it out, to spawn or poll it.
    driver: Option<Driver>,
    task: Option<AbortHandle>,
}

impl Drop for HttpConnection {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl HttpConnection {
    /// Opens an HTTP/1.1 connection along `route`. Later writes on it fail if they block for longer than
    /// `write_timeout`.
    pub(crate) async fn open(route: Route, write_timeout: Option<Duration>) -> io::Result<Self> {
        let stream = route.dial().await?;
        let (sender, driver) = handshake(stream, write_timeout).await.map_err(io::Error::other)?;
        Ok(Self { sender, route, driver: Some(driver), task: None })
    }

    /// Sends a request whose URI has only a path and a query, and waits for the response headers.
    pub(crate) async fn send(&mut self, mut request: Request<Body>) -> io::Result<Response<Incoming>> {
        if let Some(driver) = self.driver.take() {
            self.task = Some(tokio::spawn(driver).abort_handle());
        }
        self.route.prepare(&mut request)?;
        self.exchange(request).await.map_err(request_error)
    }

    /// Sends the connection's only request, and returns a response whose body is a stream of chunks. Unlike with
    /// [`Self::send`], the task that reads the body also performs the I/O; with two tasks, each chunk would wake a
    /// second thread.
    pub(crate) async fn open_stream(
        &mut self,
        mut request: Request<Body>,
    ) -> io::Result<Response<BoxStream<'static, io::Result<Bytes>>>> {
        self.route.prepare(&mut request)?;
        let mut driver = self.driver.take();
        let response = drive_until(&mut driver, self.exchange(request)).await.map_err(request_error)?;
        Ok(response.map(|body| driven_chunks(driver, body)))
    }

    async fn exchange(&mut self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}
