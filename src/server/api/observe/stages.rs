//! Times the stages of a request: what it waited for, and for how long. Code that works on a request records each stage
//! in the request's [usage](super::usage). The apply worker has no access to the request, so it records its stages
//! here, by request id.
//!
//! ```text
//!   write:  receive ─ authorize ─ propose ─ commit ─ apply ─ answer
//!   read:   receive ─ confirm ─ authorize ─ read ─ answer
//! ```
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

pub use super::stage::{Stage, Trace};
use crate::sync::{Mutex, lock};

/// The registry through which the apply worker reports stage timings: the traces of proposed requests by request id,
/// and the times of recent slow apply batches.
#[derive(Debug, Default)]
pub struct Logged {
    count: AtomicUsize,
    by_id: Mutex<BTreeMap<u64, Arc<Trace>>>,
    /// The start and end times of the most recent slow apply batches, newest first, in microseconds of the member's
    /// clock.
    slow_batches: Mutex<VecDeque<Range<u64>>>,
}

/// An apply batch that takes fewer microseconds than this is reported under the request stage `commit`, not `apply`.
const SLOW_BATCH_MICROS: u64 = 5_000;
const SLOW_BATCHES_MAX: usize = 8;

impl Logged {
    /// Records the start and end time, in microseconds, of applying a batch of entries. Only slow batches are kept.
    pub(crate) fn ran(&self, micros: Range<u64>) {
        if micros.end >= micros.start + SLOW_BATCH_MICROS {
            let mut batches = lock(&self.slow_batches);
            batches.truncate(SLOW_BATCHES_MAX - 1);
            batches.push_front(micros);
        }
    }

    /// Returns how much of a request's `wait`, an interval in microseconds, overlapped with slow apply batches: the
    /// request's own batch, or earlier ones.
    pub(crate) fn apply_time(&self, wait: Range<u64>) -> Duration {
        if wait.end < wait.start + SLOW_BATCH_MICROS {
            return Duration::ZERO;
        }

        let mut overlap_micros = 0;
        for batch in lock(&self.slow_batches).iter() {
            let start = batch.start.max(wait.start);
            let end = batch.end.min(wait.end);
            overlap_micros += end.saturating_sub(start);
        }
        Duration::from_micros(overlap_micros)
    }

    /// Registers `trace` to receive the commit and apply times of the request `id`, until the returned guard is
    /// dropped.
    pub(crate) fn trace(&self, id: u64, trace: Arc<Trace>) -> Noted<'_> {
        lock(&self.by_id).insert(id, trace);
        self.count.fetch_add(1, Relaxed);
        Noted { logged: self, id }
    }

    /// Returns the current time if a traced request is waiting to be applied, and otherwise `None`, without reading the
    /// clock.
    pub fn now(&self) -> Option<Instant> {
        if self.count.load(Relaxed) > 0 { Some(Instant::now()) } else { None }
    }

    /// Records in the traces of the requests `ids` that their commit stage ended at `begun`, and that their apply stage
    /// ends now.
    pub fn applied(&self, begun: Instant, ids: impl Iterator<Item = u64>) {
        let by_id = lock(&self.by_id);
        let now = Instant::now();
        for trace in ids.filter_map(|id| by_id.get(&id)) {
            trace.passed(Stage::Commit, begun);
            trace.passed(Stage::Apply, now);
        }
    }
}

/// A guard that keeps a proposed request's trace registered with the apply worker. Dropping it unregisters the trace.
#[derive(Debug)]
pub struct Noted<'l> {
    logged: &'l Logged,
    id: u64,
}

impl Drop for Noted<'_> {
    fn drop(&mut self) {
        lock(&self.logged.by_id).remove(&self.id);
        self.logged.count.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_behind_a_long_batch_counts_as_apply_time() {
        let logged = Logged::default();
        [0..100_000, 200_000..800_000, 800_000..800_100].into_iter().for_each(|run| logged.ran(run));
        assert_eq!(logged.apply_time(300_000..800_200), Duration::from_millis(500));
        assert_eq!(logged.apply_time(800_000..900_000), Duration::ZERO);
    }
}
