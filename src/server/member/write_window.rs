//! Limits the bytes of this member's writes between their proposal and their application.
//!
//! The log is one queue for all clients, so whatever is in it delays a light client's write. Heavy clients wait here instead,
//! in a fair order. The window grows as long as that adds no latency, so that a slow disk or a distant leader is still kept busy.

use std::sync::Arc;

use crate::{
    server::api::{Pool, Resource},
    sync::{Mutex, lock},
    types::Instant,
};

const BYTES_MIN: usize = 512 << 10;

/// A write may take so much longer than one and a half times the quickest.
const SLACK_MS: u64 = 2;

/// After this time the window begins anew, because a full one hides how quick a write can be.
const PERIOD_MS: u64 = 30_000;

pub(super) struct WriteWindow {
    pub pool: Arc<Pool>,
    bytes_max: usize,
    /// When the period ends, and the milliseconds of its quickest write.
    quickest: Mutex<(Instant, u64)>,
}

impl WriteWindow {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            pool: Pool::new(Resource::Writes, BYTES_MIN),
            bytes_max: bytes_max.max(BYTES_MIN),
            quickest: Mutex::default(),
        }
    }

    /// A write of this `cost` that was `proposed` has been applied `now`.
    pub fn observe(&self, cost: usize, proposed: Instant, now: Instant) {
        let (took, (ends, quickest)) = (now.since(proposed), &mut *lock(&self.quickest));
        let begins = now >= *ends;
        (*ends, *quickest) = if begins { (now.after(PERIOD_MS), took) } else { (*ends, took.min(*quickest)) };
        self.pool.resize(|bytes, is_full| match took <= *quickest * 3 / 2 + SLACK_MS {
            _ if begins => BYTES_MIN,
            true if is_full => (bytes + cost).min(self.bytes_max),
            true => bytes,
            false => bytes.saturating_sub(cost / 2).max(BYTES_MIN),
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::server::api::Connection;

    /// The window in MiB after many writes, where latency depends on it.
    fn settled(latency: impl Fn(u64) -> u64) -> usize {
        let (window, client) = (WriteWindow::new(32 << 20), Connection::default());
        let _full = window.pool.force(&client, 1 << 30);
        let mut waiting = Box::pin(window.pool.acquire("", &client, 1 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        for _ in 0..500 {
            window.observe(256 << 10, Instant(0), Instant(latency(window.pool.capacity() as u64 >> 19)));
        }
        window.pool.capacity() >> 20
    }

    #[test]
    fn the_window_grows_with_distance_and_not_with_a_queue() {
        assert_eq!(settled(|halves| 100 + halves / 2), 32);
        assert!(settled(|halves| 10 * halves) <= 1);
    }
}
