//! One type for connections over TCP or a unix socket, plain or with TLS.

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

/// How often the system probes the other end of a silent TCP connection; etcd's value.
const PROBE_PERIOD: Duration = Duration::from_secs(30);

/// How long the other end may take to read why its connection closes.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// How many connections may wait to be accepted, as with etcd: after a restart all clients come at once.
const BACKLOG: u32 = 4096;

/// A socket that can have the address `address`, or reach it.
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

/// Listens at `host:port` as Go does: at a name's IPv4 address if it has one, and for `0.0.0.0` and `[::]` alike at all
/// addresses of both kinds.
pub(crate) async fn listen_at(address: &str, reuse_port: bool) -> io::Result<TcpListener> {
    let address =
        address.strip_prefix("localhost:").map_or(address.into(), |port| format!("127.0.0.1:{port}"));
    let found = resolver::addresses(&address).await.map_err(io::Error::other)?;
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

/// What the system said, without what the connector says of it.
fn cause(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) => match source.raw_os_error() {
            Some(number) => io::Error::from_raw_os_error(number),
            None => io::Error::new(source.kind(), source.to_string()),
        },
        None => io::Error::other(error),
    }
}

/// Why no connection was opened, if the system's error would not say it: a whole sentence in Go's style.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DialError(pub(super) String);

impl DialError {
    /// Whether an error is one of these.
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }

    /// An address is malformed, or its host is not known.
    pub(super) fn address(why: String) -> io::Error {
        io::Error::other(Self(format!("dial tcp: {why}")))
    }
}

/// A socket that the system has accepted or connected.
#[derive(Debug)]
pub enum Socket {
    /// Over a network.
    Tcp(TcpStream),
    /// On this machine.
    Unix(UnixStream),
}

impl Socket {
    /// Connects to `host:port`, or to a unix socket's path. `from` is the own address that the other end is to see; None
    /// leaves it to the system.
    pub async fn connect(address: &str, unix: bool, from: Option<IpAddr>) -> io::Result<Self> {
        if unix {
            return UnixStream::connect(address).await.map(Self::Unix);
        }
        let found = resolver::addresses(address).await.map_err(DialError::address)?;
        let port = found.first().map_or(0, SocketAddr::port);
        let to = Uri::try_from(format!("http://resolved:{port}"));
        // It tries IPv4 and IPv6 beside each other: a name may have addresses of both, and one kind lead nowhere.
        let resolver = service_fn(move |_: Name| ready(io::Result::Ok(found.clone().into_iter())));
        let mut connector = HttpConnector::new_with_resolver(resolver);
        connector.set_local_address(from.map(|address| address.to_canonical()));
        let connected = connector.call(to.map_err(io::Error::other)?).await;
        connected.map(|stream| Self::of_tcp(stream.into_inner())).map_err(cause)
    }

    /// Sets the options of a TCP connection. Small writes are sent at once, and the loss of the other end is
    /// noticed within minutes.
    fn of_tcp(stream: TcpStream) -> Self {
        // These fail only if the connection is broken. The next read then reports that.
        let _ = stream.set_nodelay(true);
        let _ = sockopt::set_socket_keepalive(&stream, true);
        let _ = sockopt::set_tcp_keepidle(&stream, PROBE_PERIOD);
        let _ = sockopt::set_tcp_keepintvl(&stream, PROBE_PERIOD);
        Self::Tcp(stream)
    }

    /// Closes the connection after the other end has read what it was told last. It would lose that if the connection
    /// closed while bytes that it sent are not read.
    pub async fn see_off(mut self) {
        let read = async {
            self.shutdown().await?;
            let mut rest = [0; 4096];
            while self.read(&mut rest).await? > 0 {}
            io::Result::Ok(())
        };
        // It does not matter if the other end has gone before.
        let _ = timeout(FAREWELL_MAX, read).await;
    }

    /// The address of the other end; None on a unix socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(stream) => {
                let address = stream.peer_addr().ok()?;
                Some((address.ip().to_canonical(), address.port()).into())
            }
            Self::Unix(_) => None,
        }
    }

    /// The IP address of the other end.
    pub fn remote_ip(&self) -> Option<IpAddr> {
        self.remote().map(|address| address.ip())
    }
}

/// A connection. The plain ones cost no more than their sockets.
#[derive(Debug)]
pub enum Stream {
    /// Without TLS.
    Plain(Socket),
    /// With TLS.
    Tls(Box<TlsStream<Socket>>),
}

impl Stream {
    pub(crate) fn has_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Makes closing a TCP connection reset it. The system would otherwise go on trying to send what it holds.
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

/// Passes each call on to the variant that carries the bytes.
macro_rules! passed_on {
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

passed_on!(Socket: Tcp Unix);
passed_on!(Stream: Plain Tls);

/// Accepts connections.
#[derive(Debug)]
pub enum Listener {
    /// Over a network.
    Tcp(TcpListener),
    /// On this machine.
    Unix(UnixListener, SocketFile),
}

/// The file of a unix socket. It is removed together with its listener.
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
    /// Listens at a URL. As with etcd, `localhost` means 127.0.0.1, and a unix socket's file that a crash has left
    /// is replaced. Several processes can listen at the same TCP port if all of them set `reuse_port`.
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
