//! Says who sent a request, so that what all clients share is divided fairly between them.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize},
    },
};

use tokio::sync::{Semaphore, watch};

use crate::{knob::Knob, server::limits::Limit};

/// How many requests of a connection are served at the same time. Requests that wait for other clients, as for a
/// lock, do not count.
pub const REQUESTS_MAX: usize = 2_048;

/// Was the limit of a connection's requests and responses.
#[deprecated = "a connection's share of the memory budget depends on the other connections"]
pub const CONNECTION_BYTES_MAX: usize = 64 << 20;

/// How many bytes of each [`Resource`] a connection has for itself.
pub(crate) const ALLOWANCE_BYTES: usize = 64 << 10;

/// How much of its connection's allowance one request may take.
const ALLOWED_BYTES_MAX: Knob<usize> = Knob::new("asker.allowed_bytes_max", ALLOWANCE_BYTES, 1..=256);

/// What connections share.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    /// The memory of requests.
    Uploads,
    /// The memory that decompression and decoding add to requests.
    Operations,
    /// The memory that a response needs from its beginning to its end.
    Plans,
    /// The memory of values on their way to a client.
    Buffers,
    /// Bytes in the log that are not applied yet.
    Writes,
    /// The memory of lease renewals on their way to the leader.
    Renewals,
}

impl Resource {
    /// How much one request may take from the allowance. Many connections' writes must not fill the log.
    pub(super) fn allowed_at_once(self) -> usize {
        match self {
            Self::Renewals => ALLOWANCE_BYTES,
            Self::Writes => ALLOWED_BYTES_MAX.get() / 8,
            Self::Uploads | Self::Operations | Self::Plans | Self::Buffers => ALLOWED_BYTES_MAX.get(),
        }
    }
}

/// What a connection has of one [`Resource`].
#[derive(Debug)]
pub(super) struct Holding {
    pub allowance: Semaphore,
    /// The bytes beyond the allowance.
    pub pooled: AtomicUsize,
    /// What the connection may still take of a pool that caps each connection.
    pub cap: OnceLock<Arc<Semaphore>>,
}

/// One connection of a client. Clones share its state.
#[derive(Clone, Debug)]
pub struct Connection(Arc<State>);

#[derive(Debug)]
struct State {
    /// Where the client is; None on a unix socket.
    remote: Option<SocketAddr>,
    places: Arc<Semaphore>,
    holdings: [Holding; 6],
    write_debt: AtomicUsize,
    transferred: Arc<AtomicU64>,
    /// Closed when the connection is to be closed.
    evicted: Semaphore,
    /// The window that suits the memory budget, and the window of the streams if the connection's own can grow.
    preferred_window: OnceLock<u32>,
    stream_window: OnceLock<u32>,
    /// The bytes that streams may have received and not read, because they wait for memory.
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
    /// A connection with a client at `remote`.
    pub fn of(remote: Option<SocketAddr>) -> Self {
        let holding = |_| Holding {
            allowance: Semaphore::new(ALLOWANCE_BYTES),
            pooled: AtomicUsize::new(0),
            cap: OnceLock::new(),
        };
        Self(Arc::new(State {
            remote,
            places: Arc::new(Semaphore::new(REQUESTS_MAX)),
            holdings: std::array::from_fn(holding),
            write_debt: AtomicUsize::new(0),
            transferred: Arc::default(),
            evicted: Semaphore::new(0),
            preferred_window: OnceLock::new(),
            stream_window: OnceLock::new(),
            parked: OnceLock::new(),
        }))
    }

    /// Where the client is; None on a unix socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.0.remote
    }

    /// Tells connections apart while they exist. The order of ids means nothing.
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub(super) fn holding(&self, resource: Resource) -> &Holding {
        &self.0.holdings[resource as usize]
    }

    /// What the connection's writes have cost beyond their price in the write window, and its later writes have not paid yet.
    pub(crate) fn write_debt(&self) -> &AtomicUsize {
        &self.0.write_debt
    }

    /// The bytes that an HTTP/2 connection has read and written.
    pub(crate) fn transferred(&self) -> &Arc<AtomicU64> {
        &self.0.transferred
    }

    /// Returns at once.
    #[deprecated = "a read waits for its memory by itself"]
    pub async fn room(&self) {}

    /// Has the connection closed, because its client holds memory and does not go on.
    pub(crate) fn evict(&self, held_bytes: usize) {
        if !self.0.evicted.is_closed() {
            self.0.evicted.close();
            Limit::StalledClient.reached();
            let remote = self.remote().map(|remote| remote.to_string());
            tracing::warn!(
                "remote-addr" = remote,
                held_bytes,
                "disconnecting a client that holds memory, and reads or sends too slowly; if it is healthy, raise --memory-budget-bytes"
            );
        }
    }

    /// Waits for [`Self::evict`].
    pub(crate) async fn evicted(&self) {
        drop(self.0.evicted.acquire().await);
    }

    pub(super) fn prefer_window(&self, bytes: u32) {
        self.0.preferred_window.get_or_init(|| bytes);
    }

    /// For a server whose connection window grows by the bytes in the receiver. Returns the window for its streams.
    pub(crate) fn open_windows(&self, bytes_max: u32) -> (u32, watch::Receiver<usize>) {
        let bytes = self.0.preferred_window.get().map_or(bytes_max, |bytes| bytes_max.min(*bytes));
        (*self.0.stream_window.get_or_init(|| bytes), self.parked().subscribe())
    }

    /// None without [`Self::open_windows`].
    pub(super) fn stream_window(&self) -> Option<u32> {
        self.0.stream_window.get().copied()
    }

    fn parked(&self) -> &watch::Sender<usize> {
        self.0.parked.get_or_init(watch::Sender::default)
    }

    /// A stream leaves so many bytes unread, until the guard is dropped. Also returns those of all streams.
    pub(super) fn park(&self, bytes: usize) -> (usize, impl Send) {
        struct Parked<'a>(&'a watch::Sender<usize>, usize);
        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                self.0.send_modify(|all| *all -= self.1);
            }
        }
        self.parked().send_modify(|all| *all += bytes);
        (*self.parked().borrow(), Parked(self.parked(), bytes))
    }

    /// Waits until none of its requests is served any more. A websocket is one that goes on when HTTP has ended.
    pub async fn ended(&self) {
        // Nobody closes the semaphore.
        drop(self.0.places.acquire_many(REQUESTS_MAX as u32).await);
    }

    /// The places for requests that are served at the same time.
    pub fn places(&self) -> &Arc<Semaphore> {
        &self.0.places
    }
}

/// A service that treats each connection apart.
pub trait PerConnection {
    /// The same service, for the requests that come over `connection`.
    fn over(&self, connection: &Connection) -> Self;
}

/// A user, if it is known, and the connection that its request came over.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Asker {
    /// The user's name; empty if it is not known.
    pub user: String,
    /// The connection.
    pub connection: Connection,
}

impl From<Connection> for Asker {
    fn from(connection: Connection) -> Self {
        Self { user: String::new(), connection }
    }
}

/// Whether one of the `holders` of a shared resource may hold `own` of it. Together they hold `total`, which should
/// stay below `max`.
///
/// Above `max`, only holders with a small part may take more. So nobody can lock the others out by taking all there
/// is. What these add is again less than `max`, however many there are.
pub fn fits(total: usize, own: usize, holders: usize, max: usize) -> bool {
    const NEWCOMERS_PART: usize = 16;
    total <= max || own.saturating_mul(holders.max(1)).saturating_mul(NEWCOMERS_PART) <= max
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_connection_ends_with_its_last_request() {
        let connection = Connection::default();
        let place = connection.places().acquire().await;
        assert!(connection.ended().now_or_never().is_none());
        drop(place);
        connection.ended().now_or_never().expect("nothing is served");
    }

    #[test]
    fn who_has_little_goes_on_where_others_have_taken_all() {
        assert!(fits(100, 100, 1, 100));
        assert!(!fits(101, 101, 1, 100));
        assert!(fits(105, 5, 1, 100));
        assert!(!fits(105, 5, 2, 100));
        // However many holders take all that they may, together they never take `max` a second time.
        let newcomers: usize = (1..100_000).map(|holders| (1 << 30) / (16 * holders)).sum();
        assert!(newcomers < 1 << 30);
    }
}
