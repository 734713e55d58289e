//! The stages of a request: what it waited for, and how long. Whoever works on a request says here which stage it has
//! passed. That goes into its [notes](super::notes), which have its trace if there is one.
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

use super::notes;
pub use super::stage::{Stage, Trace};
use crate::sync::{Mutex, lock};

/// Notes that the request that this task works on has passed a stage.
pub fn passed(stage: Stage) {
    notes::passed(stage);
}

/// The traced requests that are in the log, by their ids, for the worker that applies them.
#[derive(Debug, Default)]
pub struct Logged {
    count: AtomicUsize,
    by_id: Mutex<BTreeMap<u64, Arc<Trace>>>,
    /// The last long runs of entries, with the ids of their requests.
    long_runs: Mutex<VecDeque<(Duration, Vec<u64>)>>,
}

/// A shorter run of entries counts as a part of the commit in a request's notes.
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

    /// Notes that the request that this task works on, `id`, was applied.
    pub(crate) fn answered(&self, id: u64) {
        let applying = || {
            let runs = lock(&self.long_runs);
            runs.iter().find(|(_, ids)| ids.binary_search(&id).is_ok()).map(|(took, _)| *took)
        };
        notes::applied(|waited| (waited >= LONG_RUN).then(applying).flatten().unwrap_or_default());
    }

    /// Notes the id of the request that this task works on, if it is traced, until the result is dropped.
    pub fn note(&self, id: u64) -> Option<Noted<'_>> {
        notes::trace().map(|trace| {
            lock(&self.by_id).insert(id, trace);
            self.count.fetch_add(1, Relaxed);
            Noted { logged: self, id }
        })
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
