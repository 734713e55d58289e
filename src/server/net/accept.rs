//! The server side of TLS for the client and peer listeners. It runs the handshake on an accepted socket, identifies
//! the remote end by its certificate, and logs rejected connections.

use std::{fmt, io, sync::Arc};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::AsyncWriteExt;

use super::{
    certificates::{common_name, unix_seconds},
    client_certificates::{InUse, Validity},
    explain::explained,
    held_handshake,
    pki::Certificate,
    refusals::RejectionLog,
    source,
    stream::{Socket, Stream},
    tls::{HANDSHAKE_TIMEOUT, Tls},
};
use crate::server::startup::Startup;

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
    /// The start-up status of a member whose handshakes wait until it serves clients.
    held_until_serving: Option<HeldUntilServing>,
}

struct HeldUntilServing(Startup);

impl fmt::Debug for HeldUntilServing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("HeldUntilServing")
    }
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
        Self { tls, from, check_source, refusals: RejectionLog::new(), held_until_serving: None }
    }

    /// Makes handshakes wait until the member serves clients, except those of `ctl doctor` and `ctl top`.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub(crate) fn holding_handshakes(self, startup: &Startup) -> Self {
        Self { held_until_serving: Some(HeldUntilServing(startup.clone())), ..self }
    }

    /// Records the certificate of the client on `stream`, if it has one, for as long as the result is kept.
    pub(crate) fn track_certificate(&self, stream: &Stream) -> Option<InUse> {
        let chain: Vec<Certificate> =
            presented_certificates(stream).iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let (leaf, others) = chain.split_first()?;
        let now = unix_seconds(UnixTime::now());
        // The handshake has succeeded, so it did not need an expired one.
        let intermediates = others.iter().filter(|other| other.not_after >= now);
        Some(self.tls.clients.note(Validity::of_chain(leaf, intermediates), now))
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
        let is_abandoned = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        );
        let error = error.to_string();
        let from = self.from;
        // The client has only checked whether the port is open, or no longer needs the connection. A client that
        // rejects the server's certificate sends an alert instead.
        if is_abandoned {
            tracing::debug!(remote, error, "connection closed before the TLS handshake was complete");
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
        if let Some(HeldUntilServing(startup)) = &self.held_until_serving {
            held_handshake::hold_until_serving(&socket, startup).await?;
        }
        let source = socket.remote_ip();
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(socket, plain_too));
        let stream = match handshake.await {
            Ok(result) => result?,
            Err(_) => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out after 10 s"));
            }
        };

        let Some(certificate) = presented_certificates(&stream).first() else { return Ok((stream, None)) };
        if self.check_source
            && let Some(source) = source
        {
            source::check(certificate, source).await.map_err(io::Error::other)?;
        }
        let name = common_name(certificate);
        Ok((stream, name))
    }

    async fn handshake(&self, socket: Socket, plain_too: bool) -> io::Result<Stream> {
        if let Socket::Tcp(stream) = &socket {
            let mut first = [0];
            if stream.peek(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if first[0] != HANDSHAKE && plain_too {
                return Ok(Stream::Plain(socket));
            }
            // An HTTP request begins with its method, in capitals.
            if first[0].is_ascii_uppercase() {
                return Err(reject_plaintext(socket).await);
            }
        }
        Ok(Stream::Tls(Box::new(self.tls.accept(socket).await?)))
    }
}

/// Returns the certificates that the remote end of `stream` has presented, its own first.
fn presented_certificates(stream: &Stream) -> &[CertificateDer<'static>] {
    match stream {
        Stream::Tls(stream) => {
            let (_, connection) = stream.get_ref();
            connection.peer_certificates().unwrap_or_default()
        }
        Stream::Plain(_) => &[],
    }
}

/// Sends a 400 response to a client that speaks plain HTTP on a TLS port, so that its user sees what is wrong. Returns
/// the error to log.
async fn reject_plaintext(mut socket: Socket) -> io::Error {
    // It does not matter whether the client reads the response.
    let _ = socket.write_all(PLAIN_HTTP).await;
    socket.see_off().await;
    io::Error::other("tls: first record does not look like a TLS handshake, but like plain HTTP")
}
