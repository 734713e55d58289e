//! The sockets of a build for madsim. The simulator supplies the connections, through [`SimulatedSocket`] and [`Dial`].
//!
//! Each type has the name and the methods of the one that it replaces. There is no TLS: a connection only carries the common name
//! that its client's certificate would prove.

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
    /// The address of the other end.
    fn remote(&self) -> Option<SocketAddr>;

    /// The common name in the certificate of the other end, if that has one.
    fn common_name(&self) -> Option<String>;

    /// Whether the connection stands for one with TLS.
    fn has_tls(&self) -> bool {
        self.common_name().is_some()
    }

    /// Makes closing the socket reset the connection, and discard the bytes that have not arrived.
    fn discard_unsent_on_close(&self) -> io::Result<()>;
}

/// A socket that is accepted or connected.
pub type Socket = Box<dyn SimulatedSocket>;

/// A connection. Without TLS, it is the socket itself.
pub type Stream = Socket;

/// Opens a connection to `host:port`.
pub type Dial = Box<dyn Fn(&str) -> BoxFuture<'static, io::Result<Socket>> + Send + Sync>;

/// Opens the connections of one simulated machine. The default one has no network.
#[derive(Default)]
pub struct Tls(Option<Dial>);

impl Tls {
    /// Opens each connection with `dial`.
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
        self.0.as_ref().ok_or(io::ErrorKind::NetworkDown)?(address).await
    }

    pub(super) async fn dial_proxy(self: &Arc<Self>, proxy: &Proxy) -> io::Result<Stream> {
        match *proxy {}
    }
}

/// Accepts the sockets that the simulator puts into its queue.
#[derive(Debug)]
pub struct Listener(tokio::sync::Mutex<mpsc::UnboundedReceiver<Socket>>);

impl Listener {
    /// Dropping the listener closes `queue`.
    pub fn new(queue: mpsc::UnboundedReceiver<Socket>) -> Self {
        Self(queue.into())
    }

    pub(crate) async fn accept(&self) -> io::Result<Socket> {
        Ok(self.0.lock().await.recv().await.ok_or(io::ErrorKind::NetworkDown)?)
    }
}

/// A TLS handshake that trusts every certificate.
#[derive(Debug)]
pub struct Secure;

impl Secure {
    pub(crate) async fn accept(&self, socket: Socket, _plain_too: bool) -> Option<(Stream, Option<String>)> {
        let name = socket.common_name();
        Some((socket, name))
    }
}

/// A simulated network has no proxies, whatever the environment names.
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
