//! The server side of TLS for the client and peer listeners. It runs the handshake on an accepted socket, identifies
//! the remote end by its certificate, and logs rejected connections.

use std::{io, sync::Arc};

use tokio::io::AsyncWriteExt;

use super::{
    certificates::common_name,
    explain::explained,
    refusals::RejectionLog,
    source,
    stream::{Socket, Stream},
    tls::{HANDSHAKE_TIMEOUT, Tls},
};

/// The TLS acceptor of a listener: runs the server's handshake on incoming connections and checks their client
/// certificates.
#[derive(Debug)]
pub struct Secure {
    tls: Arc<Tls>,
    /// The kind of listener, `client` or `peer`, as shown in the log message about a rejected connection.
    from: &'static str,
    /// Whether a client certificate must be valid for the IP address that its connection comes from.
    check_source: bool,
    refusals: RejectionLog,
}

/// The first byte that a TLS client sends: the content type of a handshake record.
const HANDSHAKE: u8 = 22;

/// The response of Go's `net/http` to a plain HTTP request on a TLS port.
const PLAIN_HTTP: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

impl Secure {
    /// Creates an acceptor that uses `tls`. `from` is `client` or `peer`, and appears in log messages. With
    /// `check_source`, a client certificate must be valid for the address that the connection comes from.
    pub fn new(tls: Arc<Tls>, from: &'static str, check_source: bool) -> Self {
        Self { tls, from, check_source, refusals: RejectionLog::new() }
    }

    /// Runs the TLS handshake on an accepted socket, or lets a plaintext connection through if `plain_too` is set.
    /// Returns the stream and the common name of the verified client certificate, if any. Returns `None` and logs the
    /// reason if the connection is rejected.
    pub async fn accept(&self, socket: Socket, plain_too: bool) -> Option<(Stream, Option<String>)> {
        let remote = socket.remote();
        let error = match self.try_accept(socket, plain_too).await {
            Ok(accepted) => return Some(accepted),
            Err(error) => explained(error),
        };
        let source = remote.map(|address| address.ip().to_canonical());
        let remote = remote.map(|address| address.to_string()).unwrap_or_default();
        let is_silent = error.get_ref().is_some_and(|error| error.is::<Silent>());
        let (error, from) = (error.to_string(), self.from);
        // The client closed the connection at once, or only checked whether the port is open. That needs no
        // warning.
        if is_silent {
            tracing::debug!(remote, "connection closed before the TLS handshake");
        } else if let Some(suppressed) = self.refusals.should_log(source, &error) {
            tracing::warn!(
                "remote-addr" = remote,
                error,
                untold = suppressed,
                "rejected connection on {from} endpoint"
            );
        }
        None
    }

    async fn try_accept(&self, socket: Socket, plain_too: bool) -> io::Result<(Stream, Option<String>)> {
        let source = socket.remote_ip().filter(|_| self.check_source);
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out after 10 s");
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(socket, plain_too));
        let stream = handshake.await.map_err(late)??;
        let shown = match &stream {
            Stream::Tls(stream) => stream.get_ref().1.peer_certificates().and_then(|shown| shown.first()),
            Stream::Plain(_) => None,
        };
        if let Some((shown, source)) = shown.zip(source) {
            source::check(shown, source).await.map_err(io::Error::other)?;
        }
        let name = shown.and_then(common_name);
        Ok((stream, name))
    }

    async fn handshake(&self, socket: Socket, plain_too: bool) -> io::Result<Stream> {
        if let Socket::Tcp(stream) = &socket {
            let mut first = [0];
            if stream.peek(&mut first).await? == 0 {
                return Err(io::Error::other(Silent));
            }
            if first[0] != HANDSHAKE && plain_too {
                return Ok(Stream::Plain(socket));
            }
            if first[0].is_ascii_uppercase() {
                return Err(refuse_plain(socket).await);
            }
        }
        Ok(Stream::Tls(Box::new(self.tls.accept(socket).await?)))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("EOF")]
struct Silent;

/// Sends a 400 response to a client that speaks plain HTTP on a TLS port, so that its user sees what is wrong. Returns
/// the error to log.
async fn refuse_plain(mut socket: Socket) -> io::Error {
    // It does not matter whether the client reads the answer.
    let _ = socket.write_all(PLAIN_HTTP).await;
    socket.see_off().await;
    io::Error::other("tls: first record does not look like a TLS handshake, but like plain HTTP")
}
