//! Accepts connections over TLS: finds out who they are from, and rejects bad ones.

use std::{io, sync::Arc};

use tokio::io::AsyncWriteExt;

use super::{
    certificates::common_name,
    explain::explained,
    refusals::Refusals,
    source,
    stream::{Socket, Stream},
    tls::{HANDSHAKE_MAX, Tls},
};

/// How a listener speaks TLS.
#[derive(Debug)]
pub struct Secure {
    tls: Arc<Tls>,
    /// `client` or `peer`, for the log.
    from: &'static str,
    /// Whether a connection must come from an address that its certificate is valid for.
    check_source: bool,
    refusals: Refusals,
}

/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;

/// The answer of Go's library to plain HTTP.
const PLAIN_HTTP: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

impl Secure {
    /// Accepts connections with `tls`. The log calls the other end `from`.
    pub fn new(tls: Arc<Tls>, from: &'static str, check_source: bool) -> Self {
        Self { tls, from, check_source, refusals: Refusals::new() }
    }

    /// Turns an accepted socket into a connection: a plain one only if `plain_too` is set. Also returns the common
    /// name that the other end has proved. Returns None if the connection is rejected; the log says why.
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
        let handshake = tokio::time::timeout(HANDSHAKE_MAX, self.handshake(socket, plain_too));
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

/// Answers a client that speaks plain HTTP, so that its user sees what is wrong.
async fn refuse_plain(mut socket: Socket) -> io::Error {
    // It does not matter whether the client reads the answer.
    let _ = socket.write_all(PLAIN_HTTP).await;
    socket.see_off().await;
    io::Error::other("tls: first record does not look like a TLS handshake, but like plain HTTP")
}
