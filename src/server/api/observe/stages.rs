//! The stages of a request: what it waited for, and how long. Whoever works on a request records each stage in its
//! [usage](super::usage). The apply worker has no request at hand, so it records its stages here, by request id.
//!
//! ```text
//!   write:  receive ─ authorize ─ propose ─ commit ─ apply ─ answer
//!   read:   receive ─ confirm ─ authorize ─ read ─ answer
//! ```
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::Instant;

pub use super::stage::{Stage, Trace};
use crate::sync::{Mutex, lock};

/// The traced requests that are in the log, by their ids, for the worker that applies them.
#[derive(Debug, Default)]
pub struct Logged {
    count: AtomicUsize,
    by_id: Mutex<BTreeMap<u64, Arc<Trace>>>,
    /// The last long runs of entries, with the ids of their requests.
    long_runs: Mutex<VecDeque<(Duration, Vec<u64>)>>,
}

/// An apply batch faster than this is reported under the stage `commit`, not `apply`.
const LONG_RUN: Duration = Duration::from_millis(5);
const LONG_RUNS_MAX: usize = 8;

impl Logged {
    /// Notes how long it took to apply some requests.
    pub(crate) fn ran(&self, took: Duration, ids: impl Iterator<Item = u64>) {
        if took >= LONG_RUN {
            let mut ids: Vec<u64> = ids.collect();
            ids.sort_unstable();
            let mut runs = lock(&self.long_runs);
            runs.truncate(LONG_RUNS_MAX - 1);
            runs.push_front((took, ids));
        }
    }

    /// How long the apply batch with request `id` took, if that was long. The request has `waited` so long since its proposal.
    pub(crate) fn apply_time(&self, id: u64, waited: Duration) -> Duration {
        let find = || {
            lock(&self.long_runs)
                .iter()
                .find(|(_, ids)| ids.binary_search(&id).is_ok())
                .map(|(took, _)| *took)
        };
        (waited >= LONG_RUN).then(find).flatten().unwrap_or_default()
    }

    /// Has the commit and the apply of request `id` recorded in `trace`, until the result is dropped.
    pub(crate) fn trace(&self, id: u64, trace: Arc<Trace>) -> Noted<'_> {
        lock(&self.by_id).insert(id, trace);
        self.count.fetch_add(1, Relaxed);
        Noted { logged: self, id }
    }

    /// The time, if any request waits to be applied that is traced.
    pub fn now(&self) -> Option<Instant> {
        (self.count.load(Relaxed) > 0).then(Instant::now)
    }

    /// Notes that requests were committed before `begun`, and are applied now.
    pub fn applied(&self, begun: Instant, ids: impl Iterator<Item = u64>) {
        let by_id = lock(&self.by_id);
        let now = Instant::now();
        for trace in ids.filter_map(|id| by_id.get(&id)) {
            trace.passed(Stage::Commit, begun);
            trace.passed(Stage::Apply, now);
        }
    }
}

/// A traced request in the log.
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
