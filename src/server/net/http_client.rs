//! A client's HTTP/1.1 connections, direct or through a proxy.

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
use tokio::task::AbortHandle;

use super::{Proxy, Stream, Tls, request_error, timed_io::TimedIo, turn::Turns};
use crate::membership::urls::Scheme;

/// The way to an HTTP server. As in Go, an HTTP proxy gets requests without TLS to forward, and is asked for a tunnel
/// for those with TLS.
#[derive(Clone)]
pub(crate) struct Route {
    tls: Arc<Tls>,
    scheme: Scheme,
    address: String,
    proxy: Option<Proxy>,
}

impl Route {
    /// To `host:port` or to a unix socket's path, through the proxy that the environment names.
    pub(crate) fn new(tls: &Arc<Tls>, scheme: Scheme, address: &str) -> io::Result<Self> {
        Ok(Self::through(Proxy::for_http(scheme, address)?, tls, scheme, address))
    }

    /// The same through this proxy, or through none.
    pub(crate) fn through(proxy: Option<Proxy>, tls: &Arc<Tls>, scheme: Scheme, address: &str) -> Self {
        Self { tls: Arc::clone(tls), scheme, address: address.into(), proxy }
    }

    /// The proxy that reads the requests and forwards them. It needs their whole URLs.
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

    /// Completes a request whose URI is a path and a query, with its host and with what a proxy needs.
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

    /// Adds the login for a proxy that forwards the request.
    pub(crate) fn authorize(&self, headers: &mut HeaderMap) {
        if let Some(value) = self.forwarder().and_then(Proxy::authorization) {
            headers.insert(header::PROXY_AUTHORIZATION, value);
        }
    }
}

/// Does a connection's I/O.
type Driver = BoxFuture<'static, ()>;

/// Begins HTTP/1.1 on a stream.
async fn handshake(
    stream: Stream,
    write_timeout: Option<Duration>,
) -> hyper::Result<(http1::SendRequest<Body>, Driver)> {
    let io = TimedIo::new(stream, write_timeout);
    let (sender, connection) = http1::Builder::new().title_case_headers(true).handshake(io).await?;
    // Errors of the connection are returned by the request that it carries.
    Ok((sender, connection.map(drop).boxed()))
}

/// Sends the only request of a connection, which ends when the response has been read or dropped.
pub(crate) async fn send_once(stream: Stream, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
    let (mut sender, driver) = handshake(stream, None).await?;
    tokio::spawn(driver);
    sender.send_request(request).await
}

/// Waits for `work`, and does the connection's I/O meanwhile.
async fn driving<T>(
    driver: &mut Option<Driver>,
    work: impl Future<Output = hyper::Result<T>>,
) -> hyper::Result<T> {
    let mut work = pin!(work);
    let round = |context: &mut std::task::Context<'_>| {
        driver.take_if(|driver| driver.poll_unpin(context).is_ready());
        work.as_mut().poll(context)
    };
    Turns::run(round, |_| Poll::Pending).await
}

/// A connection for one request at a time. Dropping it closes it, so it must outlive the response's body.
pub(crate) struct HttpConnection {
    sender: http1::SendRequest<Body>,
    route: Route,
    /// Taken by the first request.
    driver: Option<Driver>,
    task: Option<AbortHandle>,
}

impl Drop for HttpConnection {
    fn drop(&mut self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}

impl HttpConnection {
    /// Opens it. After that, a write fails if it waits for longer than `write_timeout`.
    pub(crate) async fn open(route: Route, write_timeout: Option<Duration>) -> io::Result<Self> {
        let (sender, driver) =
            handshake(route.dial().await?, write_timeout).await.map_err(io::Error::other)?;
        Ok(Self { sender, route, driver: Some(driver), task: None })
    }

    /// Sends a request whose URI is a path and a query, and waits for the head of its response.
    pub(crate) async fn send(&mut self, mut request: Request<Body>) -> io::Result<Response<Incoming>> {
        if let Some(driver) = self.driver.take() {
            self.task = Some(tokio::spawn(driver).abort_handle());
        }
        self.route.prepare(&mut request)?;
        self.exchange(request).await.map_err(request_error)
    }

    /// Like [`Self::send`], for the connection's only request. The task that reads the response's body does the I/O, too. With two
    /// tasks, each chunk would wake a second thread.
    pub(crate) async fn open_stream(
        &mut self,
        mut request: Request<Body>,
    ) -> io::Result<Response<BoxStream<'static, io::Result<Bytes>>>> {
        self.route.prepare(&mut request)?;
        let mut driver = self.driver.take();
        let response = driving(&mut driver, self.exchange(request)).await.map_err(request_error)?;
        Ok(response.map(|body| {
            let chunks =
                stream::try_unfold((driver, body.into_data_stream()), |(mut driver, mut body)| async move {
                    let chunk = driving(&mut driver, body.try_next()).await.map_err(io::Error::other)?;
                    Ok(chunk.map(|chunk| (chunk, (driver, body))))
                });
            chunks.boxed()
        }))
    }

    async fn exchange(&mut self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}
