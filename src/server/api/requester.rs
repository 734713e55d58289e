//! Identifies the sender of a request by user and connection, and tracks what each connection holds. The memory budget,
//! the write window and the blocking pool use this to divide shared resources fairly between clients.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize},
    },
};

use tokio::sync::{Semaphore, watch};

use crate::{knob::Knob, server::limits::Limit};

/// The maximum number of requests that one connection has served concurrently. Requests that wait for other clients,
/// such as `Lock`, do not count.
pub const REQUESTS_MAX: usize = 2_048;

/// Has no effect. In earlier releases, this limited the bytes of one connection's requests and responses.
#[deprecated = "a connection's share of the memory budget depends on the other connections"]
pub const CONNECTION_BYTES_MAX: usize = 64 << 20;

/// The per-connection allowance: how many bytes of each [`Resource`] a connection may use without drawing on the shared
/// pools.
pub(crate) const ALLOWANCE_BYTES: usize = 64 << 10;

/// The maximum number of bytes that one request may take from its connection's private allowance.
const REQUEST_ALLOWANCE_MAX: Knob<usize> = Knob::new("asker.allowed_bytes_max", ALLOWANCE_BYTES, 1..=256);

/// A kind of resource, measured in bytes, that all client connections compete for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    /// Memory for the bodies of incoming requests.
    Uploads,
    /// The extra memory that a request needs once it is decompressed and decoded.
    Operations,
    /// Memory that a response holds until it is fully sent, such as the cursor state of a range.
    Plans,
    /// Memory for values that have been read and are waiting to be sent to a client.
    Buffers,
    /// Bytes of proposed writes that have not been applied yet.
    Writes,
    /// Memory for lease renewals that are being forwarded to the leader.
    Renewals,
}

impl Resource {
    /// Returns how many bytes of this resource one request may take from its connection's private allowance. The limit
    /// is lower for writes, so that many connections together can't fill the Raft log.
    pub(super) fn request_allowance(self) -> usize {
        match self {
            Self::Renewals => ALLOWANCE_BYTES,
            Self::Writes => REQUEST_ALLOWANCE_MAX.get() / 8,
            Self::Uploads | Self::Operations | Self::Plans | Self::Buffers => REQUEST_ALLOWANCE_MAX.get(),
        }
    }
}

/// One connection's usage of one [`Resource`].
#[derive(Debug)]
pub(super) struct Holding {
    pub allowance: Semaphore,
    /// The bytes that the connection holds from shared pools, on top of its private allowance.
    pub pooled: AtomicUsize,
    /// The bytes that the connection may still take from a pool with a per-connection cap. Initialized on first use.
    pub cap: OnceLock<Arc<Semaphore>>,
}

/// The server's state for one client connection: its address, request slots and memory usage. Clones share the state.
#[derive(Clone, Debug)]
pub struct Connection(Arc<State>);

#[derive(Debug)]
struct State {
    /// The client's address, or `None` on a Unix socket.
    remote: Option<SocketAddr>,
    slots: Arc<Semaphore>,
    holdings: [Holding; 6],
    transferred: Arc<AtomicU64>,
    /// Signals eviction: this semaphore has no permits, and is closed when the server decides to disconnect the client.
    evicted: Semaphore,
    /// The HTTP/2 stream window, in bytes, that suits the memory budget. `stream_window` is the one in effect, and is
    /// set only if the connection-level window can grow.
    preferred_window: OnceLock<u32>,
    stream_window: OnceLock<u32>,
    /// The total bytes that the connection's streams may have received but leave unread while they wait for memory.
    parked: OnceLock<watch::Sender<usize>>,
}

impl Default for Connection {
    fn default() -> Self {
        Self::of(None)
    }
}

impl PartialEq for Connection {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Connection {
    /// Creates the state for a connection from a client at `remote`, which is `None` on a Unix socket.
    pub fn of(remote: Option<SocketAddr>) -> Self {
        let holdings = std::array::from_fn(|_| Holding {
            allowance: Semaphore::new(ALLOWANCE_BYTES),
            pooled: AtomicUsize::new(0),
            cap: OnceLock::new(),
        });
        Self(Arc::new(State {
            remote,
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
            holdings,
            transferred: Arc::default(),
            evicted: Semaphore::new(0),
            preferred_window: OnceLock::new(),
            stream_window: OnceLock::new(),
            parked: OnceLock::new(),
        }))
    }

    /// Returns the client's address, or `None` on a Unix socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.0.remote
    }

    /// Returns an id that is unique among live connections. The order of ids has no meaning.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub(super) fn holding(&self, resource: Resource) -> &Holding {
        &self.0.holdings[resource as usize]
    }

    /// Returns the counter of bytes read from and written to this connection. Only HTTP/2 connections update it.
    pub(crate) fn transferred(&self) -> &Arc<AtomicU64> {
        &self.0.transferred
    }

    /// Does nothing, and returns immediately.
    #[deprecated = "a read waits for its memory by itself"]
    pub async fn room(&self) {}

    /// Signals the listener to close this connection because the client has stalled while holding `held_bytes` of
    /// memory. Logs a warning the first time.
    pub(crate) fn evict(&self, held_bytes: usize) {
        if !self.0.evicted.is_closed() {
            self.0.evicted.close();
            Limit::StalledClient.record_reached();
            let remote = self.remote().map(|remote| remote.to_string());
            tracing::warn!(
                "remote-addr" = remote,
                held_bytes,
                "disconnecting a client that holds memory, and reads or sends too slowly; if it is healthy, raise --memory-budget-bytes"
            );
        }
    }

    /// Waits until [`Self::evict`] has been called for this connection.
    pub(crate) async fn evicted(&self) {
        drop(self.0.evicted.acquire().await);
    }

    pub(super) fn prefer_window(&self, bytes: u32) {
        self.0.preferred_window.get_or_init(|| bytes);
    }

    /// Chooses the HTTP/2 stream window for this connection, at most `bytes_max`. Returns that window, and a receiver
    /// of the number of bytes that streams leave unread while they wait for memory. The server must enlarge the
    /// connection-level window by that number.
    pub(crate) fn open_windows(&self, bytes_max: u32) -> (u32, watch::Receiver<usize>) {
        let preferred = self.0.preferred_window.get().copied().unwrap_or(bytes_max);
        let window = *self.0.stream_window.get_or_init(|| preferred.min(bytes_max));
        (window, self.parked().subscribe())
    }

    /// Returns the HTTP/2 stream window in bytes, or `None` if [`Self::open_windows`] has not been called for this
    /// connection.
    pub(super) fn stream_window(&self) -> Option<u32> {
        self.0.stream_window.get().copied()
    }

    fn parked(&self) -> &watch::Sender<usize> {
        self.0.parked.get_or_init(watch::Sender::default)
    }

    /// Records that a stream leaves `bytes` unread while it waits for memory. Returns the total unread bytes of all
    /// streams on the connection, and a guard that removes the record when dropped.
    pub(super) fn park(&self, bytes: usize) -> (usize, impl Send) {
        struct Parked<'a> {
            total: &'a watch::Sender<usize>,
            bytes: usize,
        }

        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                self.total.send_modify(|total| *total -= self.bytes);
            }
        }

        let total = self.parked();
        total.send_modify(|total| *total += bytes);
        let unread_bytes = *total.borrow();
        (unread_bytes, Parked { total, bytes })
    }

    /// Waits until no request on this connection holds a request slot. A WebSocket keeps its slot after the HTTP
    /// connection has been upgraded, so this also waits for WebSockets.
    pub async fn ended(&self) {
        // Nobody closes the semaphore.
        drop(self.0.slots.acquire_many(REQUESTS_MAX as u32).await);
    }

    /// Returns the semaphore that limits how many of this connection's requests are served concurrently.
    pub fn slots(&self) -> &Arc<Semaphore> {
        &self.0.slots
    }
}

/// A service that keeps separate state for each client connection.
pub trait PerConnection {
    /// Returns a copy of this service for the requests that arrive on `connection`.
    fn over(&self, connection: &Connection) -> Self;
}

/// The sender of a request: the user, if known, and the connection that the request arrived on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Requester {
    /// The user's name, or an empty string if the user is unknown.
    pub user: String,
    /// The connection that the request arrived on.
    pub connection: Connection,
}

impl From<Connection> for Requester {
    fn from(connection: Connection) -> Self {
        Self { user: String::new(), connection }
    }
}

/// Returns whether one of the `holders` of a shared resource may hold the amount `own`. `total` is what all holders
/// hold together, and `max` is the soft limit on that total.
///
/// Above `max`, only holders with a small share may take more, so one holder can't lock the others out by taking
/// everything. However many small holders there are, together they add less than another `max`.
pub fn fits(total: usize, own: usize, holders: usize, max: usize) -> bool {
    const NEWCOMERS_PART: usize = 16;
    if total <= max {
        return true;
    }
    let if_all_held_as_much = own.saturating_mul(holders.max(1));
    if_all_held_as_much.saturating_mul(NEWCOMERS_PART) <= max
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn connection_ends_when_its_last_request_slot_is_released() {
        let connection = Connection::default();
        let slot = connection.slots().acquire().await;
        assert!(connection.ended().now_or_never().is_none());
        drop(slot);
        connection.ended().now_or_never().expect("nothing is served");
    }

    #[test]
    fn small_holder_is_admitted_when_others_have_reached_the_limit() {
        assert!(fits(100, 100, 1, 100));
        assert!(!fits(101, 101, 1, 100));
        assert!(fits(105, 5, 1, 100));
        assert!(!fits(105, 5, 2, 100));
        // However many newcomers each take their maximum share, together they add less than `max`.
        let newcomers: usize = (1..100_000).map(|holders| (1 << 30) / (16 * holders)).sum();
        assert!(newcomers < 1 << 30);
    }
}
