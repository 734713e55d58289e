//! Measures the progress of a request or response, to distinguish a client that has stopped reading or sending from one
//! that is merely slow. `stall` uses this to decide which clients to disconnect.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use crate::server::api::requester::Connection;

/// The minimum number of bytes that a client must transfer for that to count as progress.
const PROGRESS_BYTES_MIN: u64 = 16 << 10;

/// How long, in milliseconds, a client that holds a whole memory pool may block others without making progress. Each
/// halving of its share of the pool adds `STALL_STEP_MS`.
const STALL_MS: u64 = 2_000;
const STALL_STEP_MS: u64 = 250;

/// How long, in milliseconds, a client that makes only slow progress may keep other clients waiting for memory.
const SLOW_MS: u64 = 30_000;

/// The throughput at which a connection counts as fast. A stream on a fast connection is not evicted for being slow, as
/// long as the stream makes some progress.
const QUICK_BYTES_PER_MS: u64 = 256;

/// The progress of one request or response, in bytes transferred. Stall detection samples it.
#[derive(Debug)]
pub(crate) struct Pace {
    pub connection: Connection,
    bytes: AtomicU64,
    /// Whether the transfer is waiting for the server, such as for a backend read, rather than for the client.
    is_busy: AtomicBool,
}

impl Pace {
    pub fn new(connection: &Connection) -> Arc<Self> {
        Arc::new(Self {
            connection: connection.clone(),
            bytes: AtomicU64::new(0),
            is_busy: AtomicBool::new(false),
        })
    }

    pub fn advance(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn is_busy(&self) -> bool {
        self.is_busy.load(Relaxed)
    }

    /// Awaits the server-side `work`, without counting that time as a stall by the client.
    pub async fn server_work<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_busy.store(true, Relaxed);
        let result = work.await;
        self.is_busy.store(false, Relaxed);
        result
    }
}

/// A byte counter's value when it last made progress, and the milliseconds since then.
#[derive(Debug, Default)]
struct Idle {
    bytes: u64,
    millis: u64,
}

impl Idle {
    /// Records that `millis` have passed and that the counter is at `bytes`. Returns whether the counter has made
    /// progress, which resets the idle time.
    fn tick(&mut self, bytes: u64, millis: u64) -> bool {
        let has_advanced = bytes >= self.bytes + PROGRESS_BYTES_MIN;
        if has_advanced {
            *self = Self { bytes, millis: 0 };
        } else {
            self.millis += millis;
        }
        has_advanced
    }
}

/// Decides from samples of a [`Pace`] whether a client has stalled. The whole connection's progress counts, because
/// each stream is slow when many streams share one link.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    stream: Idle,
    connection: Idle,
    /// The time since the connection last made progress. Unlike the `connection` timer, `reset` does not clear it.
    frozen: Idle,
    /// The time spent waiting for the client since the stream last made progress while its connection was fast, and the
    /// connection's byte count at that point.
    slow: Idle,
}

impl StallTimer {
    pub fn tick(&mut self, pace: &Pace, millis: u64) {
        let millis = if pace.is_busy() { 0 } else { millis };
        let bytes = pace.bytes.load(Relaxed);
        let transferred = bytes.max(pace.connection.transferred().load(Relaxed));
        self.connection.tick(transferred, millis);
        self.frozen.tick(transferred, millis);
        let stream_has_advanced = self.stream.tick(bytes, millis);

        let is_quick = transferred - self.slow.bytes >= self.slow.millis * QUICK_BYTES_PER_MS;
        if (stream_has_advanced && is_quick) || self.slow.millis == 0 {
            self.slow = Idle { bytes: transferred, millis: 0 };
        }
        self.slow.millis += millis;
    }

    /// Returns the milliseconds since the stream last made progress.
    pub fn idle_millis(&self) -> u64 {
        self.stream.millis
    }

    /// Returns whether the whole connection has made no progress for `SLOW_MS`, whether or not it blocked other clients
    /// during that time.
    pub fn is_frozen(&self) -> bool {
        self.frozen.millis >= SLOW_MS
    }

    /// Clears the time for which the client has blocked others. Called whenever no other client is waiting for its
    /// memory.
    pub fn reset(&mut self) {
        self.connection.millis = 0;
        self.slow.millis = 0;
    }

    /// Returns whether a client that holds `held` bytes of a pool's `capacity` has blocked other clients for too long.
    /// Clients that hold more time out sooner, since evicting them may spare the rest.
    pub fn has_timed_out(&self, held: usize, capacity: usize) -> bool {
        // How often the capacity must be halved to reach what the client holds.
        let halvings = (capacity / held.max(1)).max(1).ilog2();
        let stall_timeout_ms = STALL_MS + STALL_STEP_MS * u64::from(halvings);
        self.slow.millis >= SLOW_MS || self.connection.millis >= stall_timeout_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds a client is evicted if its stream and its connection transfer the given kB per
    /// second, or `None` if it survives ten minutes.
    fn evicted_after(stream: usize, connection: u64) -> Option<u64> {
        let pace = Pace::new(&Connection::default());
        let mut timer = StallTimer::default();
        (1..600).find(|_| {
            pace.advance(stream * 1000);
            pace.connection.transferred().fetch_add(connection * 1000, Relaxed);
            timer.tick(&pace, 1000);
            timer.has_timed_out(1, 1)
        })
    }

    #[test]
    fn slow_stream_on_a_busy_connection_is_not_evicted() {
        let seconds = [(0, 0), (0, 1000), (50, 50), (2, 1000), (1000, 0)]
            .map(|(stream, all)| evicted_after(stream, all));
        assert_eq!(seconds, [Some(2), Some(30), Some(30), None, None]);
    }
}
