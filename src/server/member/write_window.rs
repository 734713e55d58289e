//! Limits the bytes of this member's writes between their proposal and their application.
//!
//! The log is one queue for all clients, so whatever is in it delays a light client's write. Heavy clients wait here instead,
//! in a fair order. The window grows as long as that adds no latency, so that a slow disk or a distant leader is still kept busy.

use std::sync::Arc;

use crate::{
    knob::Knob,
    server::api::{Pool, Resource},
    sync::{Mutex, lock},
    types::Instant,
};

const BYTES_MIN: Knob<usize> = Knob::new("write_window.bytes_min", 512 << 10, 4_096..=65_536);

/// A write may take so much longer than one and a half times the baseline.
const SLACK_MS: u64 = 2;

/// The baseline is at most so many times what any write takes: a hiccup may have fallen into its measurement.
const BASELINE_WRITES_MAX: u64 = 3;

/// After this time the baseline is measured again, because a full window hides how quick a write can be.
const PERIOD_MS: Knob<u64> = Knob::new("write_window.period_ms", 30_000, 100..=5_000);

pub(super) struct WriteWindow {
    pub pool: Arc<Pool>,
    bytes_max: usize,
    baseline: Mutex<Baseline>,
}

/// The mean latency of writes while the smallest window is full. The quickest write would not do: under any load, most also wait
/// for the fsync before their own.
enum Baseline {
    /// From the writes that were proposed `since` the window is the smallest, until one that was proposed after the `first` had ended.
    Measuring {
        since: Instant,
        first: Option<Instant>,
        millis: u64,
        writes: u64,
    },
    Known {
        millis: u64,
        until: Instant,
    },
}

impl Baseline {
    fn since(since: Instant) -> Self {
        Self::Measuring { since, first: None, millis: 0, writes: 0 }
    }
}

impl WriteWindow {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            pool: Pool::new(Resource::Writes, BYTES_MIN.get()),
            bytes_max: bytes_max.max(BYTES_MIN.get()),
            baseline: Mutex::new(Baseline::since(Instant(0))),
        }
    }

    /// A write of this `cost` that was `proposed` has been applied `now`.
    pub fn observe(&self, cost: usize, proposed: Instant, now: Instant) {
        let (took, baseline) = (now.since(proposed), &mut *lock(&self.baseline));
        self.pool.resize(|bytes, is_full| {
            match baseline {
                Baseline::Known { millis, until } if now < *until && took <= *millis * 3 / 2 + SLACK_MS => {
                    *millis = (BASELINE_WRITES_MAX * took).min(*millis);
                    return if is_full { (bytes + cost).min(self.bytes_max) } else { bytes };
                }
                Baseline::Known { until, .. } if now < *until && bytes > BYTES_MIN.get() + cost / 2 => {
                    return bytes - cost / 2;
                }
                Baseline::Known { .. } => *baseline = Baseline::since(now),
                Baseline::Measuring { since, .. } if !is_full || proposed < *since => {
                    *baseline = Baseline::since(*since)
                }
                Baseline::Measuring { first, millis, writes, .. } => {
                    (*millis, *writes) = (*millis + took, *writes + 1);
                    if proposed >= *first.get_or_insert(now) {
                        *baseline =
                            Baseline::Known { millis: *millis / *writes, until: now.after(PERIOD_MS.get()) };
                    }
                }
            }
            BYTES_MIN.get()
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::server::api::Connection;

    /// The window in MiB after twenty rounds of writes, whose latency depends on the round, their number in it, and the window.
    fn settled(latency: impl Fn(u64, u64, u64) -> u64) -> usize {
        let (window, client, mut now) = (WriteWindow::new(32 << 20), Connection::default(), Instant(0));
        let _full = window.pool.force(&client, 1 << 30);
        let mut waiting = Box::pin(window.pool.acquire("", &client, 1 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        for round in 0..20 {
            let (proposed, writes) = (now, window.pool.capacity() as u64 >> 17);
            for write in 0..writes {
                now = proposed.after(latency(round, write, writes));
                window.observe(128 << 10, proposed, now);
            }
        }
        window.pool.capacity() >> 20
    }

    #[test]
    fn the_window_grows_with_distance_and_not_with_a_queue() {
        assert_eq!(settled(|_, _, writes| 100 + writes / 8), 32);
        assert!(settled(|_, _, writes| 3 * writes) <= 1);
    }

    #[test]
    fn the_window_grows_on_a_disk_that_is_slow_or_becomes_so() {
        assert_eq!(settled(|_, write, _| if write == 0 { 100 } else { 200 }), 32);
        assert_eq!(settled(|round, _, _| if round < 3 { 2 } else { 200 }), 32);
    }
}
