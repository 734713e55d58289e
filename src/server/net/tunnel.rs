//! Opens outgoing connections through a [`Proxy`], with HTTP `CONNECT` or SOCKS5. It adds the dial methods to `Tls`
//! that the HTTP and gRPC clients use.

use std::{future::ready, io, sync::Arc};

use hyper::{Uri, http::uri::Authority};
use hyper_util::{client::legacy::connect::proxy::SocksV5, rt::TokioIo};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::UnixStream,
};
use tower::{ServiceExt as _, service_fn};

use super::{
    proxy::{Protocol, Proxy},
    stream::{DialError, Socket, Stream},
    tls::Tls,
};
use crate::membership::urls::Scheme;

/// The maximum size of the status line and headers in a proxy's response to `CONNECT`.
const HEAD_BYTES_MAX: usize = 64 << 10;

impl Tls {
    /// Connects to `address` like [`Tls::dial`], but through a tunnel if `proxy` is given. The proxy then resolves the
    /// host name.
    pub(crate) async fn dial_through(
        self: &Arc<Self>,
        proxy: Option<&Proxy>,
        scheme: Scheme,
        address: &str,
        protocol: Option<&str>,
    ) -> io::Result<Stream> {
        let Some(proxy) = proxy else { return self.dial(scheme, address, protocol).await };
        let stream = self.open_tunnel(proxy, address).await?;
        if !scheme.is_tls() {
            return Ok(stream);
        }
        self.greet(into_socket(stream)?, address, protocol).await
    }

    /// Connects to the proxy server itself, without requesting a tunnel.
    pub(super) async fn dial_proxy(self: &Arc<Self>, proxy: &Proxy) -> io::Result<Stream> {
        let scheme = if proxy.protocol == Protocol::Https { Scheme::Https } else { Scheme::Http };
        self.dial(scheme, &proxy.address(), None).await.map_err(|error| proxy_error(proxy, &error))
    }

    async fn open_tunnel(self: &Arc<Self>, proxy: &Proxy, address: &str) -> io::Result<Stream> {
        // The address goes into the `CONNECT` request verbatim. Parsing it as an authority rejects line breaks, which
        // would inject headers.
        let target = match Authority::try_from(address) {
            Ok(target) if target.port().is_some() => target,
            _ => return Err(DialError::address(format!("address {address}: invalid host or port"))),
        };
        let stream = self.dial_proxy(proxy).await?;
        let opened = match proxy.protocol {
            Protocol::Http | Protocol::Https => open_connect_tunnel(stream, proxy, &target).await,
            Protocol::Socks5 => open_socks_tunnel(stream, proxy, target).await,
        };
        opened.map_err(|error| proxy_error(proxy, &error))
    }
}

fn proxy_error(proxy: &Proxy, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), DialError(format!("proxyconnect tcp {}: {error}", proxy.address())))
}

/// Requests a tunnel to `target` from an HTTP proxy with `CONNECT`. hyper's `Tunnel` is not used because it drops bytes
/// that arrive right after the response, and a gRPC server sends data without waiting for the client.
async fn open_connect_tunnel(mut stream: Stream, proxy: &Proxy, target: &Authority) -> io::Result<Stream> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
    if let Some(value) = proxy.authorization() {
        request.extend([b"Proxy-Authorization: ", value.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    stream.flush().await?;

    // Read one byte at a time, so that nothing after the response is consumed.
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(io::Error::other("the proxy's response to CONNECT is too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head.lines().next().unwrap_or_default();
    match status.split(' ').nth(1) {
        Some("200") => Ok(stream),
        _ => Err(io::Error::other(format!("the proxy refused CONNECT {target}: {status:?}"))),
    }
}

async fn open_socks_tunnel(stream: Stream, proxy: &Proxy, target: Authority) -> io::Result<Stream> {
    // hyper's SOCKS client dials through a connector. This one returns the open connection, and ignores the URI.
    let mut stream = Some(TokioIo::new(stream));
    let connected = service_fn(move |_: Uri| ready(stream.take().ok_or(io::ErrorKind::NotConnected)));
    let mut client = SocksV5::new(Uri::default(), connected);
    if let Some((name, password)) = proxy.login.clone() {
        client = client.with_auth(name, password);
    }
    let opened = client.oneshot(Uri::from(target)).await;
    opened.map(TokioIo::into_inner).map_err(|error| io::Error::other(error.to_string()))
}

/// Converts a proxy tunnel into a `Socket` on which a TLS handshake can run. If the connection to the proxy itself uses
/// TLS, the bytes are relayed through a pair of Unix sockets.
fn into_socket(mut stream: Stream) -> io::Result<Socket> {
    if let Stream::Plain(socket) = stream {
        return Ok(socket);
    }
    let (near, mut far) = UnixStream::pair()?;
    // If the proxy's connection fails, the near end reads the end of the stream.
    tokio::spawn(async move { drop(copy_bidirectional(&mut far, &mut stream).await) });
    Ok(Socket::Unix(near))
}
