//! Connections to several endpoints, for a client that talks to whichever answers.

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

/// First and longest pause between attempts to connect.
const CONNECT_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// The shortest time between probes. gRPC raises a shorter setting to this.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// How long a probe may go unanswered if its timeout is zero; gRPC's default.
const KEEPALIVE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// How long a server may take to greet; gRPC's limit.
const GREETING_MAX: Duration = Duration::from_secs(20);

/// How long an eager pool waits for the greeting.
const GREETING_EAGER: Duration = Duration::from_millis(500);

/// Where a cluster serves clients, and how it is connected to.
#[derive(Clone, Debug)]
pub struct Reach {
    /// As given: `host:port`, `http://…` or `unix://…`.
    pub endpoints: Vec<String>,
    /// The client's certificate, and which servers are trusted.
    pub security: Security,
    /// How long a connection may take to open.
    pub dial_timeout: Duration,
    /// Idle time after which a connection is probed; zero for never.
    pub keepalive_time: Duration,
    /// How long a probe may go unanswered.
    pub keepalive_timeout: Duration,
    /// Whether a connection is also probed while no request is under way.
    pub keepalive_idle: bool,
}

/// A connection to each endpoint. One that breaks is opened again.
#[derive(Debug)]
pub struct Pool {
    reach: Reach,
    is_eager: bool,
    state: Mutex<State>,
    ready: Notify,
}

#[derive(Debug)]
struct State {
    /// None while it is being connected to.
    channels: Vec<Option<Picked>>,
    /// The index of the endpoint that is next in turn.
    next: usize,
    /// How many connections there have been.
    connections: u64,
    /// Why the last attempt to connect failed.
    error: String,
}

/// The channel that was picked for a call.
#[derive(Clone, Debug)]
pub struct Picked {
    /// The index of its endpoint.
    pub(crate) index: usize,
    /// Tells it from earlier channels to the same endpoint.
    connection: u64,
    /// The channel.
    pub channel: Channel,
}

impl Pool {
    /// Starts to connect to all endpoints. Must run inside a runtime.
    pub fn open(reach: Reach) -> Arc<Self> {
        Self::start(reach, false)
    }

    /// As [`Self::open`], but also uses a server that has not greeted, as a member behind its [gate](super::gate).
    #[cfg(feature = "cli")]
    pub(crate) fn open_eager(reach: Reach) -> Arc<Self> {
        Self::start(reach, true)
    }

    fn start(reach: Reach, is_eager: bool) -> Arc<Self> {
        let count = reach.endpoints.len();
        let state = State { channels: vec![None; count], next: 0, connections: 0, error: String::new() };
        let pool = Arc::new(Self { reach, is_eager, state: Mutex::new(state), ready: Notify::new() });
        (0..count).for_each(|index| pool.connect(index));
        pool
    }

    /// What it connects to.
    pub fn reach(&self) -> &Reach {
        &self.reach
    }

    /// Why the last attempt to connect failed; empty if none has.
    pub fn last_error(&self) -> String {
        self.lock().error.clone()
    }

    /// Waits until an endpoint is connected, and picks the next in turn.
    pub async fn pick(&self) -> Picked {
        self.pick_except(&[]).await
    }

    /// Like [`Self::pick`], but skips the endpoints with these indices.
    pub(crate) async fn pick_except(&self, skipped: &[usize]) -> Picked {
        loop {
            let ready = self.ready.notified();
            if let Some(picked) = self.next(skipped) {
                return picked;
            }
            ready.await;
        }
    }

    /// Marks a picked channel as broken, so that it is opened again before its next use. All calls on it may say so.
    pub fn broken(self: &Arc<Self>, picked: &Picked) {
        let mut state = self.lock();
        let current = &mut state.channels[picked.index];
        if current.take_if(|current| current.connection == picked.connection).is_some() {
            self.connect(picked.index);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The value is consistent even if a thread panicked while it held the lock.
        lock(&self.state)
    }

    fn next(&self, skipped: &[usize]) -> Option<Picked> {
        let mut state = self.lock();
        let count = state.channels.len();
        for step in 0..count {
            let index = (state.next + step) % count;
            if !skipped.contains(&index)
                && let Some(picked) = state.channels[index].clone()
            {
                state.next = index + 1;
                return Some(picked);
            }
        }
        None
    }

    /// Connects to an endpoint, and tries again until it works or nobody needs the pool.
    fn connect(self: &Arc<Self>, index: usize) {
        tokio::spawn(connect(Arc::downgrade(self), self.reach.clone(), index, self.is_eager));
    }
}

async fn connect(pool: Weak<Pool>, reach: Reach, index: usize, is_eager: bool) {
    let mut pause = CONNECT_PAUSE.0;
    loop {
        let dialled = reach.connect(&reach.endpoints[index], is_eager).await;
        let Some(pool) = pool.upgrade() else { return };
        match dialled {
            Ok(channel) => {
                let mut state = pool.lock();
                state.connections += 1;
                state.channels[index] = Some(Picked { index, connection: state.connections, channel });
                drop(state);
                pool.ready.notify_waiters();
                return;
            }
            Err(text) => pool.lock().error = text,
        }
        drop(pool);
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(CONNECT_PAUSE.1);
    }
}

/// An endpoint without its scheme.
pub fn without_scheme(endpoint: &str) -> &str {
    endpoint.trim_start_matches("http://").trim_start_matches("https://")
}

/// The largest window that HTTP/2 has.
const WINDOW_MAX: u32 = (1 << 31) - 1;

impl Reach {
    /// Connects to one endpoint. An error is the text of Go's gRPC.
    pub async fn dial(&self, endpoint: &str) -> Result<Channel, String> {
        self.connect(endpoint, false).await
    }

    async fn connect(&self, endpoint: &str, is_eager: bool) -> Result<Channel, String> {
        if endpoint.starts_with("http://") || endpoint.starts_with("https://") {
            url::parse(endpoint.trim())
                .map_err(|why| format!("parse {}: {why}", quote(endpoint.as_bytes())))?;
        }
        let limited = |target: Endpoint| {
            // What one stream does not read must not keep others from being answered: each has a window of its own.
            let target = target.connect_timeout(self.dial_timeout).initial_connection_window_size(WINDOW_MAX);
            if self.keepalive_time.is_zero() {
                return target;
            }
            let timeout = Some(self.keepalive_timeout).filter(|timeout| !timeout.is_zero());
            target
                .http2_keep_alive_interval(self.keepalive_time.max(KEEPALIVE_MIN))
                .keep_alive_timeout(timeout.unwrap_or(KEEPALIVE_TIMEOUT_DEFAULT))
                .keep_alive_while_idle(self.keepalive_idle)
        };
        let connected = self.security.connect(endpoint, limited).await;
        let (channel, greeted) =
            connected.map_err(|error| dial_failed(&self.security.address(endpoint), &error))?;
        let greeting =
            tokio::time::timeout(if is_eager { GREETING_EAGER } else { GREETING_MAX }, greeted).await;
        let why = match greeting {
            Ok(Ok(Ok(()))) => return Ok(channel),
            Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(_)) => "the connection was closed".into(),
            Err(_) if is_eager => return Ok(channel),
            Err(_) => "the server did not respond".into(),
        };
        Err(format!("error reading server preface: {why}"))
    }
}

/// Why there is no connection, as Go's gRPC says it.
fn dial_failed(address: &str, error: &(dyn Error + 'static)) -> String {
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

/// Returns true if the connection failed, false if the server refused the call.
pub fn is_transport(status: &Status) -> bool {
    status.source().is_some()
}

/// Returns true if the request can't have reached the server: there was no connection, or it was being retired.
///
/// h2 reports a GOAWAY only to the streams above its last stream id. hyper cancels only requests that are still queued.
pub fn is_unsent(status: &Status) -> bool {
    let is_retired = |error: &h2::Error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    };
    std::iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
            || error.downcast_ref().is_some_and(is_retired)
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A write that may have arrived must not be sent again.
    #[test]
    fn only_a_refused_connection_has_surely_carried_nothing() {
        let failed = |kind| Status::from_error(Box::new(io::Error::from(kind)));
        assert!(is_unsent(&failed(io::ErrorKind::ConnectionRefused)));
        assert!(!is_unsent(&failed(io::ErrorKind::ConnectionReset)));
        assert!(!is_unsent(&Status::from_error(Box::new(h2::Error::from(h2::Reason::NO_ERROR)))));
        assert!(!is_unsent(&Status::unavailable("connection refused")));
    }

    /// A write that may have been applied must not be sent again.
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
