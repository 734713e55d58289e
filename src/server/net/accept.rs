//! Accepts connections over TLS: finds out who they are from, and rejects bad ones.

use std::{collections::BTreeSet, io, net::IpAddr, sync::Arc};

use tokio::{io::AsyncWriteExt, time::Instant};

use super::{
    certificates::common_name,
    explain::explained,
    source,
    stream::{Socket, Stream},
    tls::{HANDSHAKE_MAX, Tls},
};
use crate::sync::{Mutex, lock};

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

/// Limits the log's lines about rejected connections.
#[derive(Debug)]
pub(crate) struct Refusals {
    start: Instant,
    window: Mutex<LogWindow>,
}

impl Refusals {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), window: Mutex::default() }
    }

    /// Returns None if this rejection must not be logged. Otherwise returns how many were not logged since the last
    /// line.
    pub(crate) fn should_log(&self, source: Option<IpAddr>, error: &str) -> Option<u64> {
        let second = self.start.elapsed().as_secs();
        lock(&self.window).should_log(second, source, error)
    }
}

/// What was logged in a second: one line for the same source with the same error, and [`LogWindow::LINES_MAX`] in all.
#[derive(Debug, Default)]
struct LogWindow {
    second: u64,
    lines: BTreeSet<(Option<IpAddr>, String)>,
    /// How many rejections were not logged since the last line.
    suppressed: u64,
}

impl LogWindow {
    const LINES_MAX: usize = 10;

    fn should_log(&mut self, second: u64, source: Option<IpAddr>, error: &str) -> Option<u64> {
        if self.second != second {
            (self.second, self.lines) = (second, BTreeSet::new());
        }
        if self.lines.len() >= Self::LINES_MAX || !self.lines.insert((source, error.to_owned())) {
            self.suppressed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::LogWindow;

    #[test]
    fn a_noisy_client_hides_no_other() {
        let mut window = LogWindow::default();
        let mut should_log =
            |second, last, error| window.should_log(second, Some([127, 0, 0, last].into()), error);
        assert_eq!(should_log(0, 1, "EOF"), Some(0));
        assert_eq!(should_log(0, 1, "EOF"), None);
        assert_eq!(should_log(0, 2, "EOF"), Some(1));
        assert_eq!(should_log(0, 1, "expired"), Some(0));
        assert_eq!(
            (3..100).filter(|last| should_log(0, *last, "EOF").is_some()).count(),
            LogWindow::LINES_MAX - 3
        );
        assert_eq!(should_log(1, 1, "EOF"), Some(90));
    }
}
