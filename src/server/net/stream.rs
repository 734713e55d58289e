//! The socket, connection and listener types that the rest of the server uses. They hide whether a connection runs over
//! TCP or a Unix socket, with or without TLS, and they listen and dial as Go does.

use std::{
    future::ready,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use hyper::Uri;
use hyper_util::client::legacy::connect::{HttpConnector, dns::Name};
use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsStream;
use tower::{Service as _, service_fn};

use super::resolver;
use crate::membership::urls::Url;

/// The idle time before the first TCP keepalive probe, and the interval between probes, as in etcd.
const PROBE_PERIOD: Duration = Duration::from_secs(30);

/// How long `Socket::see_off` waits for the remote end to read a final error and close its side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The listen backlog: how many connections may wait to be accepted. It is large, as with etcd, because all clients
/// reconnect at once after a restart.
const BACKLOG: u32 = 4096;

/// Creates an IPv4 or IPv6 TCP socket, to match the family of `address`.
fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = tcp_socket(address)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(reuse_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Listens on `host:port` as Go does. A host name is bound at its IPv4 address if it has one, and both `0.0.0.0` and
/// `[::]` mean all IPv4 and IPv6 addresses.
pub(crate) async fn listen_at(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    let address = match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    };
    let found = resolver::resolve(&address).await.map_err(io::Error::other)?;
    let address = found.into_iter().min_by_key(SocketAddr::is_ipv6).ok_or(io::ErrorKind::AddrNotAvailable)?;
    if !address.ip().is_unspecified() {
        return listen(address, reuse_port);
    }
    match listen((Ipv6Addr::UNSPECIFIED, address.port()).into(), reuse_port) {
        // This machine has no IPv6.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            listen((Ipv4Addr::UNSPECIFIED, address.port()).into(), reuse_port)
        }
        listener => listener,
    }
}

/// Extracts the operating system's I/O error from an error of hyper's connector, dropping the connector's own message.
fn cause(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) => match source.raw_os_error() {
            Some(number) => io::Error::from_raw_os_error(number),
            None => io::Error::new(source.kind(), source.to_string()),
        },
        None => io::Error::other(error),
    }
}

/// A dial error with a complete message in Go's style, for failures that an operating system error would not explain,
/// such as an unknown host or a failed proxy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DialError(pub(super) String);

impl DialError {
    /// Returns whether `error` wraps a `DialError`.
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }

    /// Returns the dial error for a malformed address or an unknown host.
    pub(super) fn address(why: String) -> io::Error {
        io::Error::other(Self(format!("dial tcp: {why}")))
    }
}

/// An accepted or connected TCP or Unix socket, before any TLS handshake.
#[derive(Debug)]
pub enum Socket {
    /// A TCP connection.
    Tcp(TcpStream),
    /// A connection over a Unix domain socket.
    Unix(UnixStream),
}

impl Socket {
    /// Connects to `address`, which is `host:port`, or the path of a Unix socket if `unix` is set. `from` is the local
    /// IP address to connect from; with `None` the system chooses it.
    pub async fn connect(address: &str, unix: bool, from: Option<IpAddr>) -> io::Result<Self> {
        if unix {
            return UnixStream::connect(address).await.map(Self::Unix);
        }
        let found = resolver::resolve_for_dial(address).await.map_err(DialError::address)?;
        let port = found.first().map_or(0, SocketAddr::port);
        // The connector's resolver ignores the host of this URI, and returns the addresses that were found.
        let uri = Uri::try_from(format!("http://resolved:{port}")).map_err(io::Error::other)?;
        // The connector races IPv4 and IPv6, since a name may have both kinds and one may be unreachable.
        let resolver = service_fn(move |_: Name| ready(io::Result::Ok(found.clone().into_iter())));
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.set_local_address(from.map(|address| address.to_canonical()));
        let stream = connector.call(uri).await.map_err(cause)?;
        Ok(Self::of_tcp(stream.into_inner()))
    }

    /// Wraps a TCP connection and sets its options: `TCP_NODELAY`, so that small writes are sent at once, and
    /// keepalive, so that a dead remote end is noticed within minutes.
    fn of_tcp(stream: TcpStream) -> Self {
        // These fail only if the connection is broken. The next read then reports that.
        let _ = stream.set_nodelay(true);
        let _ = sockopt::set_socket_keepalive(&stream, true);
        let _ = sockopt::set_tcp_keepidle(&stream, PROBE_PERIOD);
        let _ = sockopt::set_tcp_keepintvl(&stream, PROBE_PERIOD);
        Self::Tcp(stream)
    }

    /// Closes the connection gracefully: shuts down writing, then discards input until the remote end closes or a short
    /// timeout passes. Closing with unread input would reset the connection, and the remote end could lose the last
    /// bytes sent to it.
    pub async fn see_off(mut self) {
        let read = async {
            self.shutdown().await?;
            let mut rest = [0; 4096];
            while self.read(&mut rest).await? > 0 {}
            io::Result::Ok(())
        };
        // Errors are ignored: the remote end may already have closed.
        let _ = timeout(LINGER_TIMEOUT, read).await;
    }

    /// Returns the address of the remote end, or `None` for a Unix socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(stream) => {
                let address = stream.peer_addr().ok()?;
                Some((address.ip().to_canonical(), address.port()).into())
            }
            Self::Unix(_) => None,
        }
    }

    /// Returns the IP address of the remote end, or `None` for a Unix socket.
    pub fn remote_ip(&self) -> Option<IpAddr> {
        self.remote().map(|address| address.ip())
    }
}

/// A connection with or without TLS. The TLS state is boxed, so a plaintext connection needs no more memory than its
/// socket.
#[derive(Debug)]
pub enum Stream {
    /// A plaintext connection.
    Plain(Socket),
    /// A TLS connection whose handshake is complete.
    Tls(Box<TlsStream<Socket>>),
}

impl Stream {
    pub(crate) fn has_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Makes closing a TCP connection reset it and discard unsent data. Otherwise the kernel would keep trying to
    /// deliver that data after the close.
    #[cfg(not(fuzzing))]
    pub(crate) fn discard_unsent_on_close(&self) -> io::Result<()> {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        };
        match socket {
            Socket::Tcp(stream) => Ok(sockopt::set_socket_linger(stream, Some(Duration::ZERO))?),
            Socket::Unix(_) => Ok(()),
        }
    }
}

pub(crate) fn without_tls(socket: Socket) -> Stream {
    Stream::Plain(socket)
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self::Plain(Socket::Tcp(stream))
    }
}

/// Implements `AsyncRead` and `AsyncWrite` for an enum by delegating to the stream in each variant.
macro_rules! delegate_io {
    ($kind:ident: $($variant:ident)+) => {
        impl AsyncRead for $kind {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() { $(Self::$variant(io) => Pin::new(io).poll_read(context, buffer),)+ }
            }
        }

        impl AsyncWrite for $kind {
            fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                match self.get_mut() { $(Self::$variant(io) => Pin::new(io).poll_write(context, bytes),)+ }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[io::IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() { $(Self::$variant(io) => Pin::new(io).poll_write_vectored(context, slices),)+ }
            }

            fn is_write_vectored(&self) -> bool {
                match self { $(Self::$variant(io) => io.is_write_vectored(),)+ }
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() { $(Self::$variant(io) => Pin::new(io).poll_flush(context),)+ }
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() { $(Self::$variant(io) => Pin::new(io).poll_shutdown(context),)+ }
            }
        }
    };
}

delegate_io!(Socket: Tcp Unix);
delegate_io!(Stream: Plain Tls);

/// A listening TCP or Unix socket.
#[derive(Debug)]
pub enum Listener {
    /// A listener on a TCP port.
    Tcp(TcpListener),
    /// A listener on a Unix domain socket, with the guard that removes the socket's file.
    Unix(UnixListener, SocketFile),
}

/// The path of a listening Unix socket. Dropping this guard removes the file.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    #[allow(clippy::disallowed_methods, reason = "a socket, and no member's file")]
    fn drop(&mut self) {
        // It does not matter if the file has been removed already.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// Starts listening on `url`. As in etcd, `localhost` means 127.0.0.1, and a Unix socket file left by a crash is
    /// replaced. Several processes can listen on the same TCP port if all of them set `reuse_port`.
    #[allow(clippy::disallowed_methods, reason = "a socket, and no member's file")]
    pub async fn bind(url: &Url, reuse_port: bool) -> io::Result<Self> {
        if !url.scheme().is_unix() {
            return listen_at(url.address(), reuse_port).await.map(Self::Tcp);
        }
        let path = PathBuf::from(url.address());
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let listener = UnixListener::bind(&path)?;
        Ok(Self::Unix(listener, SocketFile(path)))
    }

    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Tcp(listener) => listener.accept().await.map(|(stream, _)| Socket::of_tcp(stream)),
            Self::Unix(listener, _) => listener.accept().await.map(|(stream, _)| Socket::Unix(stream)),
        }
    }
}
