//! Says who sent a request, so that what all clients share is divided fairly between them.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::sync::{Notify, Semaphore};

/// How many requests of a connection are served at the same time. Requests that wait for other clients, as for a
/// lock, do not count.
pub const REQUESTS_MAX: usize = 2_048;

/// How many bytes of requests and answers a connection may have under way. Above that, its next range waits until
/// some are sent.
pub const CONNECTION_BYTES_MAX: usize = 64 << 20;

/// One connection of a client. Clones are the same one.
#[derive(Clone, Debug, Default)]
pub struct Connection(Arc<Holding>);

/// What a connection holds of the shared memory and places.
#[derive(Debug)]
struct Holding {
    /// Where the client is; None on a unix socket.
    remote: Option<SocketAddr>,
    bytes: AtomicUsize,
    places: Arc<Semaphore>,
    /// The first request that waits for room holds this lock. The others wait for the lock.
    first: tokio::sync::Mutex<()>,
    room: Notify,
}

impl Default for Holding {
    fn default() -> Self {
        Self {
            remote: None,
            bytes: AtomicUsize::new(0),
            places: Arc::new(Semaphore::new(REQUESTS_MAX)),
            first: tokio::sync::Mutex::default(),
            room: Notify::new(),
        }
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
        Self(Arc::new(Holding { remote, ..Holding::default() }))
    }

    /// Where the client is; None on a unix socket.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.0.remote
    }

    /// Counts more bytes for this connection. Returns how many it had before.
    pub(super) fn hold(&self, bytes: usize) -> usize {
        self.0.bytes.fetch_add(bytes, Relaxed)
    }

    /// Counts fewer bytes for this connection. Returns how many are left.
    pub(super) fn give_back(&self, bytes: usize) -> usize {
        let before = self.0.bytes.fetch_sub(bytes, Relaxed);
        let left = before - bytes;
        if before >= CONNECTION_BYTES_MAX && left < CONNECTION_BYTES_MAX {
            self.0.room.notify_one();
        }
        left
    }

    /// Waits until the connection holds less than [`CONNECTION_BYTES_MAX`]. So a client that asks faster than it
    /// reads the answers delays only itself.
    pub async fn room(&self) {
        let full = || self.0.bytes.load(Relaxed) >= CONNECTION_BYTES_MAX;
        if full() {
            let _first = self.0.first.lock().await;
            while full() {
                self.0.room.notified().await;
            }
        }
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
    async fn a_connection_with_much_under_way_waits_for_room() {
        let connection = Connection::default();
        connection.hold(CONNECTION_BYTES_MAX - 1);
        connection.room().now_or_never().expect("there is room");
        connection.hold(2);
        let mut waits = Box::pin(connection.room());
        assert!(waits.as_mut().now_or_never().is_none());
        connection.give_back(1);
        assert!(waits.as_mut().now_or_never().is_none(), "it holds as much as it may");
        connection.give_back(1);
        waits.now_or_never().expect("there is room again");
    }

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
