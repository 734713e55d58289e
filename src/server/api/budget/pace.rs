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

/// A connection that is so quick may take as long as it needs, while the stream advances at all.
const QUICK_BYTES_PER_MS: u64 = 256;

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

/// The time since a count of bytes has last advanced.
#[derive(Debug, Default)]
struct Idle {
    bytes: u64,
    millis: u64,
}

impl Idle {
    /// Returns whether the count has advanced.
    fn tick(&mut self, bytes: u64, millis: u64) -> bool {
        let has_advanced = bytes >= self.bytes + PROGRESS_BYTES_MIN;
        *self = if has_advanced {
            Self { bytes, millis: 0 }
        } else {
            Self { millis: self.millis + millis, ..*self }
        };
        has_advanced
    }
}

/// Judges a [`Pace`]. Many streams may share a link, and each of them is then slow; so the whole connection's progress counts.
#[derive(Debug, Default)]
pub(crate) struct StallTimer {
    stream: Idle,
    connection: Idle,
    /// Like `connection`, but never reset.
    frozen: Idle,
    /// The client's time since its stream has last advanced on a quick connection, and the connection's bytes then.
    slow: Idle,
}

impl StallTimer {
    pub fn tick(&mut self, pace: &Pace, millis: u64) {
        let (millis, bytes) = (if pace.is_busy() { 0 } else { millis }, pace.bytes.load(Relaxed));
        let transferred = bytes.max(pace.connection.transferred().load(Relaxed));
        self.connection.tick(transferred, millis);
        self.frozen.tick(transferred, millis);
        let is_quick = transferred - self.slow.bytes >= self.slow.millis * QUICK_BYTES_PER_MS;
        if self.stream.tick(bytes, millis) && is_quick || self.slow.millis == 0 {
            self.slow = Idle { bytes: transferred, millis: 0 };
        }
        self.slow.millis += millis;
    }

    /// For how long the stream has made no progress.
    pub fn idle_millis(&self) -> u64 {
        self.stream.millis
    }

    /// Whether the whole connection has made no progress for long, whoever has waited meanwhile.
    pub fn is_frozen(&self) -> bool {
        self.frozen.millis >= SLOW_MS
    }

    /// The client keeps nobody waiting.
    pub fn reset(&mut self) {
        (self.connection.millis, self.slow.millis) = (0, 0);
    }

    /// Whether a client that holds so much of `capacity` has kept others waiting for too long. The heaviest go first, which
    /// may spare the rest.
    pub fn is_over(&self, held: usize, capacity: usize) -> bool {
        self.slow.millis >= SLOW_MS
            || self.connection.millis
                >= STALL_MS + LIGHTER_MS * u64::from((capacity / held.max(1)).max(1).ilog2())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds a client is evicted, whose stream and connection take so many kB a second.
    fn evicted_after(stream: usize, connection: u64) -> Option<u64> {
        let (pace, mut timer) = (Pace::new(&Connection::default()), StallTimer::default());
        (1..600).find(|_| {
            pace.advance(stream * 1000);
            pace.connection.transferred().fetch_add(connection * 1000, Relaxed);
            timer.tick(&pace, 1000);
            timer.is_over(1, 1)
        })
    }

    #[test]
    fn a_slow_stream_on_a_full_link_is_no_stall() {
        let seconds = [(0, 0), (0, 1000), (50, 50), (2, 1000), (1000, 0)]
            .map(|(stream, all)| evicted_after(stream, all));
        assert_eq!(seconds, [Some(2), Some(30), Some(30), None, None]);
    }
}
