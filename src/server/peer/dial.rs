//! Outgoing HTTP/1.1 connections to peer URLs. They implement the transport's `Connection` trait on real sockets, and
//! also carry the requests of `client.rs`.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::{Request, Response, body::Incoming};

use crate::{
    membership::urls::Url,
    server::{
        net::{HttpConnection, Route, Tls},
        transport,
    },
};

/// An HTTP/1.1 connection to a peer, which carries one request at a time. Dropping it closes the connection.
pub(super) struct Connection(HttpConnection);

impl Connection {
    /// Opens a connection to a peer URL. Later writes on it fail if they block for longer than `write_timeout`.
    pub(super) async fn open(tls: &Arc<Tls>, url: &str, write_timeout: Duration) -> io::Result<Self> {
        let url = Url::parse(url).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let route = Route::new(tls, url.scheme(), url.address())?;
        HttpConnection::open(route, Some(write_timeout)).await.map(Self)
    }

    /// Sends a request to the peer and waits at most `timeout` for the response headers.
    pub(super) async fn send(
        &mut self,
        request: Request<Body>,
        timeout: Duration,
    ) -> io::Result<Response<Incoming>> {
        tokio::time::timeout(timeout, self.0.send(request)).await?
    }
}

impl transport::Connection for Connection {
    async fn send(&mut self, request: Request<transport::Body>) -> io::Result<Response<transport::Body>> {
        Ok(self.0.send(request.map(to_hyper_body)).await?.map(from_hyper_body))
    }

    async fn open_stream(
        &mut self,
        request: Request<transport::Body>,
    ) -> io::Result<Response<transport::Body>> {
        Ok(self.0.open_stream(request.map(to_hyper_body)).await?.map(transport::Body::Chunks))
    }
}

/// Converts a `transport::Body` into a body that hyper can send.
pub(super) fn to_hyper_body(body: transport::Body) -> Body {
    match body {
        transport::Body::Whole(bytes) => bytes.into(),
        transport::Body::Chunks(chunks) => Body::from_stream(chunks),
    }
}

/// Wraps a body that hyper is receiving as a streaming `transport::Body`.
pub(super) fn from_hyper_body<B>(body: B) -> transport::Body
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    transport::Body::Chunks(body.into_data_stream().map_err(io::Error::other).boxed())
}
