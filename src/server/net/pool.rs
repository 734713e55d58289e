//! A pool of gRPC connections to a cluster's endpoints, which picks a connected endpoint round-robin and reconnects in
//! the background. The command-line client, the gRPC proxy and v3 discovery use it.

use std::{
    error::Error,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::sync::Notify;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

use super::{endpoint::Security, stream::DialError};
use crate::{
    go::{quote, url},
    sync::{Mutex, MutexGuard, lock},
};

/// The initial backoff between attempts to connect to an endpoint.
const CONNECT_PAUSE_MIN: Duration = Duration::from_millis(100);

/// The maximum backoff between attempts to connect to an endpoint.
const CONNECT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The minimum interval between keepalive pings. As in grpc-go, a shorter setting is raised to this.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// The timeout for a keepalive ping if the configured one is zero. It is grpc-go's default.
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// How long to wait for a server's HTTP/2 preface before the connection attempt fails, as in grpc-go.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a pool created by `Pool::open_eager` waits for a server's HTTP/2 preface before it uses the connection
/// anyway.
const PREFACE_TIMEOUT_EAGER: Duration = Duration::from_millis(500);

/// The connection settings of a gRPC client: a cluster's endpoints, the TLS configuration, and the dial and keepalive
/// timeouts.
#[derive(Clone, Debug)]
pub struct Reach {
    /// The cluster's client endpoints as the user gave them, such as `host:port`, `http://…` or `unix://…`.
    pub endpoints: Vec<String>,
    /// The client's TLS configuration: its certificate, and which servers it trusts.
    pub security: Security,
    /// The timeout for opening a connection to an endpoint.
    pub dial_timeout: Duration,
    /// The idle time after which a connection is checked with a keepalive ping. Zero disables the pings.
    pub keepalive_time: Duration,
    /// How long to wait for the response to a keepalive ping before the connection is closed.
    pub keepalive_timeout: Duration,
    /// Whether to send keepalive pings even while no request is in flight.
    pub keepalive_idle: bool,
}

/// Keeps one gRPC connection to each of a cluster's endpoints, and hands them out round-robin. A connection that is
/// reported as broken is reopened in the background.
#[derive(Debug)]
pub struct Pool {
    reach: Reach,
    is_eager: bool,
    state: Mutex<State>,
    ready: Notify,
}

#[derive(Debug)]
struct State {
    /// The connection to each endpoint, by the endpoint's index. An entry is `None` while its connection is being
    /// opened.
    channels: Vec<Option<Picked>>,
    /// The index of the endpoint to try first on the next round-robin pick.
    next_index: usize,
    /// The number of connections opened so far, which provides the id of each connection.
    connections_opened: u64,
    /// The error of the last failed connection attempt, or empty if none has failed.
    error: String,
}

/// A gRPC channel that a [`Pool`] has picked for a call. Pass it to [`Pool::broken`] if the connection fails.
#[derive(Clone, Debug)]
pub struct Picked {
    /// The index of the channel's endpoint in the pool's list of endpoints.
    pub(crate) index: usize,
    /// The id of the connection, which distinguishes it from earlier connections to the same endpoint.
    connection: u64,
    /// The gRPC channel on which to make the call.
    pub channel: Channel,
}

impl Pool {
    /// Creates a pool and starts connecting to all endpoints in the background. It must be called within a tokio
    /// runtime.
    pub fn open(reach: Reach) -> Arc<Self> {
        Self::start(reach, false)
    }

    /// Creates a pool like [`Self::open`], which also uses a server that has accepted the connection but not sent its
    /// HTTP/2 preface. A member that is still starting up behaves like that.
    #[cfg(feature = "cli")]
    pub(crate) fn open_eager(reach: Reach) -> Arc<Self> {
        Self::start(Reach { security: reach.security.for_inspection(), ..reach }, true)
    }

    fn start(reach: Reach, is_eager: bool) -> Arc<Self> {
        let count = reach.endpoints.len();
        let state =
            State { channels: vec![None; count], next_index: 0, connections_opened: 0, error: String::new() };
        let pool = Arc::new(Self { reach, is_eager, state: Mutex::new(state), ready: Notify::new() });
        for index in 0..count {
            pool.connect(index);
        }
        pool
    }

    /// Returns the endpoints and connection settings of the pool.
    pub fn reach(&self) -> &Reach {
        &self.reach
    }

    /// Returns the error of the last failed connection attempt, or an empty string if none has failed.
    pub fn last_error(&self) -> String {
        self.lock().error.clone()
    }

    /// Waits until at least one endpoint is connected, and returns the next connected one in round-robin order.
    pub async fn pick(&self) -> Picked {
        self.pick_except(&[]).await
    }

    /// Picks a connected endpoint like [`Self::pick`], but never one whose index is in `skipped`.
    pub(crate) async fn pick_except(&self, skipped: &[usize]) -> Picked {
        loop {
            // Subscribe before the check, so that a connection which opens in between is not missed.
            let ready = self.ready.notified();
            if let Some(picked) = self.try_pick(skipped) {
                return picked;
            }
            ready.await;
        }
    }

    /// Reports that the connection of `picked` has failed, so that the pool drops it and reconnects. Further reports
    /// about the same connection are ignored.
    pub fn broken(self: &Arc<Self>, picked: &Picked) {
        let mut state = self.lock();
        let slot = &mut state.channels[picked.index];
        let is_current = slot.as_ref().is_some_and(|current| current.connection == picked.connection);
        if is_current {
            *slot = None;
            self.connect(picked.index);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The value is consistent even if a thread panicked while it held the lock.
        lock(&self.state)
    }

    fn try_pick(&self, skipped: &[usize]) -> Option<Picked> {
        let mut state = self.lock();
        let count = state.channels.len();
        for step in 0..count {
            let index = (state.next_index + step) % count;
            if !skipped.contains(&index)
                && let Some(picked) = state.channels[index].clone()
            {
                state.next_index = index + 1;
                return Some(picked);
            }
        }
        None
    }

    /// Spawns a task that connects to the endpoint at `index`, retrying with backoff until it succeeds or the pool is
    /// dropped.
    fn connect(self: &Arc<Self>, index: usize) {
        tokio::spawn(connect(Arc::downgrade(self), self.reach.clone(), index, self.is_eager));
    }
}

async fn connect(pool: Weak<Pool>, reach: Reach, index: usize, is_eager: bool) {
    let mut pause = CONNECT_PAUSE_MIN;
    loop {
        let dialled = reach.connect(&reach.endpoints[index], is_eager).await;
        let Some(pool) = pool.upgrade() else { return };
        match dialled {
            Ok(channel) => {
                let mut state = pool.lock();
                state.connections_opened += 1;
                state.channels[index] = Some(Picked { index, connection: state.connections_opened, channel });
                drop(state);
                pool.ready.notify_waiters();
                return;
            }
            Err(text) => pool.lock().error = text,
        }
        // This task must not keep the pool alive while it sleeps.
        drop(pool);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(CONNECT_PAUSE_MAX);
    }
}

/// Returns `endpoint` without a leading `http://` or `https://`.
pub fn without_scheme(endpoint: &str) -> &str {
    endpoint.trim_start_matches("http://").trim_start_matches("https://")
}

/// The largest flow-control window that HTTP/2 allows, in bytes.
const WINDOW_MAX: u32 = (1 << 31) - 1;

impl Reach {
    /// Opens a gRPC channel to `endpoint` with these settings, and waits for the server's HTTP/2 preface. Errors are
    /// worded as in grpc-go.
    pub async fn dial(&self, endpoint: &str) -> Result<Channel, String> {
        self.connect(endpoint, false).await
    }

    async fn connect(&self, endpoint: &str, is_eager: bool) -> Result<Channel, String> {
        if endpoint.starts_with("http://") || endpoint.starts_with("https://") {
            url::parse(endpoint.trim())
                .map_err(|why| format!("parse {}: {why}", quote(endpoint.as_bytes())))?;
        }
        let connected = self.security.connect(endpoint, |target| self.configure(target)).await;
        let (channel, preface) =
            connected.map_err(|error| dial_error_message(&self.security.address(endpoint), &error))?;

        let preface_timeout = if is_eager { PREFACE_TIMEOUT_EAGER } else { PREFACE_TIMEOUT };
        let why = match tokio::time::timeout(preface_timeout, preface).await {
            Ok(Ok(read_result)) => match read_result {
                Ok(()) => return Ok(channel),
                Err(error) => error.to_string(),
            },
            Ok(Err(_sender_dropped)) => "the connection was closed".into(),
            Err(_elapsed) if is_eager => return Ok(channel),
            Err(_elapsed) => "the server did not respond".into(),
        };
        Err(format!("error reading server preface: {why}"))
    }

    /// Applies the dial timeout and the keepalive settings to `target`.
    fn configure(&self, target: Endpoint) -> Endpoint {
        // Use the largest connection window, so that one stream's unread data can't block the others.
        let target = target.connect_timeout(self.dial_timeout).initial_connection_window_size(WINDOW_MAX);
        if self.keepalive_time.is_zero() {
            return target;
        }
        let timeout =
            if self.keepalive_timeout.is_zero() { KEEPALIVE_TIMEOUT_DEFAULT } else { self.keepalive_timeout };
        target
            .http2_keep_alive_interval(self.keepalive_time.max(KEEPALIVE_MIN))
            .keep_alive_timeout(timeout)
            .keep_alive_while_idle(self.keepalive_idle)
    }
}

/// Formats the error of a failed connection attempt to `address` as grpc-go would.
fn dial_error_message(address: &str, error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    let cause = cause.downcast_ref::<io::Error>();
    if cause.is_some_and(DialError::is) {
        return format!("transport: Error while dialing {text}");
    }
    if matches!(cause.map(io::Error::kind), Some(io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)) {
        return format!("transport: authentication handshake failed: {text}");
    }
    let text = text.to_lowercase();
    let text = text.split(" (os error").next().unwrap_or_default();
    format!("transport: Error while dialing dial tcp {address}: connect: {text}")
}

/// Returns `true` if `status` comes from a failed connection, and `false` if it is an error response from the server.
pub fn is_transport(status: &Status) -> bool {
    status.source().is_some()
}

/// Returns `true` if the failed request can't have been processed by the server, so that it is safe to resend: the
/// connection was refused, or was shutting down gracefully.
///
/// This relies on h2 reporting a GOAWAY only to streams above the frame's last stream id, and on hyper cancelling only
/// requests that are still queued.
pub fn is_unsent(status: &Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
            || error.downcast_ref().is_some_and(is_graceful_goaway)
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

fn is_graceful_goaway(error: &h2::Error) -> bool {
    error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Among I/O errors, only a refused connection counts as unsent, because a write that may have reached the server
    /// must not be resent.
    #[test]
    fn refused_connection_is_the_only_io_error_that_counts_as_unsent() {
        let failed = |kind| Status::from_error(Box::new(io::Error::from(kind)));
        assert!(is_unsent(&failed(io::ErrorKind::ConnectionRefused)));
        assert!(!is_unsent(&failed(io::ErrorKind::ConnectionReset)));
        assert!(!is_unsent(&Status::from_error(Box::new(h2::Error::from(h2::Reason::NO_ERROR)))));
        assert!(!is_unsent(&Status::unavailable("connection refused")));
    }

    /// After a GOAWAY, only streams above its last stream id count as unsent, because a write that may have been
    /// applied must not be resent.
    #[tokio::test]
    async fn only_streams_above_the_last_id_of_a_goaway_are_unprocessed() {
        for (last_id, unprocessed) in [(0, true), (1, false)] {
            let (client, mut proxy) = tokio::io::duplex(4096);
            let (mut sender, connection) =
                http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
            tokio::spawn(connection);
            let response = sender
                .send_request(hyper::Request::post("http://proxy/").body("payload".to_owned()).unwrap());
            let mut received = Vec::new();
            while !received.ends_with(b"payload") {
                received.push(proxy.read_u8().await.unwrap());
            }
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_id, 0, 0, 0, 0];
            proxy.write_all(&[&settings[..], &goaway[..]].concat()).await.unwrap();
            proxy.shutdown().await.unwrap();
            let status = Status::from_error(response.await.unwrap_err().into());
            assert_eq!(is_unsent(&status), unprocessed, "{status:?}");
        }
    }
}
