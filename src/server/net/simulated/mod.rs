//! Replaces the sockets, TLS and proxies of `net` in a build for madsim. The simulator supplies the connections,
//! through [`SimulatedSocket`] and [`Dial`].
//!
//! Each type has the name and the methods of the production type that it replaces. There is no TLS: a connection only
//! carries the common name that its client's certificate would prove.

use std::{fmt::Debug, io, net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use hyper::header::HeaderValue;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};

use crate::membership::urls::Scheme;

/// One end of a simulated TCP connection.
pub trait SimulatedSocket: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Returns the address of the remote end of the connection.
    fn remote(&self) -> Option<SocketAddr>;

    /// Returns the common name in the remote end's simulated certificate, if any.
    fn common_name(&self) -> Option<String>;

    /// Returns whether the server should treat this simulated connection as a TLS connection.
    fn has_tls(&self) -> bool {
        self.common_name().is_some()
    }

    /// Makes closing the socket reset the connection, and discard the bytes that have not arrived.
    fn discard_unsent_on_close(&self) -> io::Result<()>;
}

/// An accepted or dialled connection in a madsim build.
pub type Socket = Box<dyn SimulatedSocket>;

/// The madsim version of a connection that may use TLS. TLS is not simulated, so it is just the socket.
pub type Stream = Socket;

/// A function from the simulator that opens a simulated connection to `host:port`.
pub type Dial = Box<dyn Fn(&str) -> BoxFuture<'static, io::Result<Socket>> + Send + Sync>;

/// The madsim replacement for the TLS dialer: opens the outgoing connections of one simulated machine. The default
/// value has no network, so every dial fails.
#[derive(Default)]
pub struct Tls(Option<Dial>);

impl Tls {
    /// Creates a dialer that opens each connection by calling `dial`.
    pub fn dialling_with(dial: Dial) -> Self {
        Self(Some(dial))
    }

    pub(crate) async fn dial_through(
        self: &Arc<Self>,
        _proxy: Option<&Proxy>,
        _scheme: Scheme,
        address: &str,
        _protocol: Option<&str>,
    ) -> io::Result<Stream> {
        let dial = self.0.as_ref().ok_or(io::ErrorKind::NetworkDown)?;
        dial(address).await
    }

    pub(super) async fn dial_proxy(self: &Arc<Self>, proxy: &Proxy) -> io::Result<Stream> {
        match *proxy {}
    }
}

/// The madsim replacement for a listening socket. It accepts the connections that the simulator puts into its queue.
#[derive(Debug)]
pub struct Listener(tokio::sync::Mutex<mpsc::UnboundedReceiver<Socket>>);

impl Listener {
    /// Creates a listener that accepts the sockets from `queue`. Dropping the listener closes the queue.
    pub fn new(queue: mpsc::UnboundedReceiver<Socket>) -> Self {
        Self(queue.into())
    }

    pub(crate) async fn accept(&self) -> io::Result<Socket> {
        Ok(self.0.lock().await.recv().await.ok_or(io::ErrorKind::NetworkDown)?)
    }
}

/// The madsim replacement for the TLS acceptor. It performs no handshake, and trusts the common name that each
/// simulated socket carries.
#[derive(Debug)]
pub struct Secure;

impl Secure {
    pub(crate) async fn accept(&self, socket: Socket, _plain_too: bool) -> Option<(Stream, Option<String>)> {
        let name = socket.common_name();
        Some((socket, name))
    }

    pub(crate) fn track_certificate(&self, _stream: &Stream) -> Option<InUse> {
        None
    }
}

/// The madsim replacement for a client's certificate that is in use. Simulated certificates never expire.
pub(crate) enum InUse {}

/// The madsim replacement for a proxy server. It has no values, because a simulated network ignores the proxy
/// environment variables.
#[derive(Clone)]
pub(crate) enum Proxy {}

impl Proxy {
    pub fn for_http(_scheme: Scheme, _address: &str) -> io::Result<Option<Self>> {
        Ok(None)
    }

    pub fn speaks_http(&self) -> bool {
        match *self {}
    }

    pub fn authorization(&self) -> Option<HeaderValue> {
        match *self {}
    }
}

pub(crate) fn request_error(error: hyper::Error) -> io::Error {
    io::Error::other(error)
}

pub(crate) fn without_tls(socket: Socket) -> Stream {
    socket
}
