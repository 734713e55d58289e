//! Tells a client that has stopped reading or sending from one that is slow.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use crate::server::api::asker::Connection;

/// Fewer bytes don't count as progress.
const PROGRESS_BYTES_MIN: u64 = 16 << 10;

/// How long the heaviest client may keep others waiting without progress, and how much longer one with half as much.
const STALL_MS: u64 = 2_000;
const LIGHTER_MS: u64 = 250;

/// How long a client may keep others waiting while it makes some progress.
const SLOW_MS: u64 = 30_000;

/// How far one request or response has come.
#[derive(Debug)]
pub(crate) struct Pace {
    pub connection: Connection,
    bytes: AtomicU64,
    /// Whether it waits for the member, and not for its client.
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

    /// Waits for `work`, and does not hold that time against the client.
    pub async fn excused<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_busy.store(true, Relaxed);
        let result = work.await;
        self.is_busy.store(false, Relaxed);
        result
    }
}

/// Measures the time since a [`Pace`] has last advanced.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    bytes: u64,
    pub millis: u64,
    /// All the time since the last reset that was the client's.
    slow_millis: u64,
}

impl StallTimer {
    pub fn tick(&mut self, pace: &Pace, millis: u64) {
        let bytes = pace.bytes.load(Relaxed);
        self.millis += millis;
        if bytes >= self.bytes + PROGRESS_BYTES_MIN || pace.is_busy() {
            (self.bytes, self.millis) = (bytes, 0);
        }
        self.slow_millis += if pace.is_busy() { 0 } else { millis };
    }

    pub fn reset(&mut self) {
        (self.millis, self.slow_millis) = (0, 0);
    }

    /// Whether a client that holds so much of `capacity` has kept others waiting for too long. The heaviest go first, which
    /// may spare the rest.
    pub fn is_over(&self, held: usize, capacity: usize) -> bool {
        self.slow_millis >= SLOW_MS
            || self.millis >= STALL_MS + LIGHTER_MS * u64::from((capacity / held.max(1)).max(1).ilog2())
    }
}
