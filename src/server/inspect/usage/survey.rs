//! Runs scans of the key index (surveys) for the `Usage` service and its metrics. Results are cached, so that even
//! frequent requests cost only a bounded share of one CPU core.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{sync::Mutex, time::Instant};

use crate::{
    error::Refusal,
    mvcc::{KeyFacts, Walk},
    runtime::Runtime,
    server::{api::Connection, member::Handle},
    types::Revision,
};

/// For a client's request, a cached scan result stays valid for this multiple of the time that the scan took.
/// `FOR_METRICS` is the corresponding factor for the metrics task.
pub(super) const ON_REQUEST: u32 = 20;
pub(super) const FOR_METRICS: u32 = 200;

/// While no request is waiting, a scan of the key index pauses after each step for this multiple of the step's
/// duration, up to `PAUSE_MAX`. Otherwise the members on a small machine would occupy all its cores at once.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The maximum number of key prefixes for which a scan result is cached.
const CACHED_MAX: usize = 8;

/// A computation over all keys under a prefix, fed by one scan of the key index.
pub(super) trait Survey: Send + 'static {
    type Result: Send + Sync;

    fn begin(prefix: &[u8]) -> Self;
    /// Processes the next key of the scan. Keys arrive in ascending order.
    fn visit(&mut self, key: KeyFacts<'_>);
    fn finish(self) -> Self::Result;
}

pub(super) struct Found<T> {
    pub result: T,
    prefix: Vec<u8>,
    /// The store's revision and the revision of its last finished compaction when the scan began. While both are
    /// unchanged, the result is current.
    state: (Revision, Revision),
    ended_at: Instant,
    /// The total duration of the scan's steps, excluding the pauses between them.
    took: Duration,
}

impl<T> Found<T> {
    pub fn age(&self) -> Duration {
        self.ended_at.elapsed()
    }
}

pub(super) struct Surveys<S: Survey> {
    /// The cached scan results, newest first. The lock is held during a scan, so only one scan runs at a time.
    cache: Mutex<VecDeque<Arc<Found<S::Result>>>>,
    /// Counts the client requests that are waiting for a scan: each holds a clone of this `Arc`. A scan pauses between
    /// steps only if there are none.
    requests: Arc<()>,
}

impl<S: Survey> Default for Surveys<S> {
    fn default() -> Self {
        Self { cache: Mutex::default(), requests: Arc::default() }
    }
}

impl<S: Survey> Surveys<S> {
    /// Returns the survey's result for the keys under `prefix`. A cached result is reused if the store has not changed,
    /// or if its age is less than `factor` times the duration of its scan. Otherwise the key index is scanned again.
    pub async fn get<R: Runtime>(
        &self,
        handle: &Handle<R>,
        prefix: &Bytes,
        factor: u32,
        connection: Connection,
    ) -> Result<Arc<Found<S::Result>>, Refusal> {
        // A client counts as waiting before it takes the lock, so that a metrics scan ahead of it stops pausing.
        let _waiting = if factor == FOR_METRICS { None } else { Some(Arc::clone(&self.requests)) };
        let mut cache = self.cache.lock().await;
        let mut store = handle.readable_state().await?.store().clone();
        let mut state = (store.revision(), handle.compacted());
        if let Some(cached) = cache.iter().find(|found| found.prefix == *prefix)
            && (cached.state == state || cached.age() < cached.took * factor)
        {
            return Ok(Arc::clone(cached));
        }

        let mut progress = (Walk::under(prefix), S::begin(prefix));
        let mut took = Duration::ZERO;
        let survey = loop {
            let mut job = Some(progress);
            let scanned = store.clone();
            let step = move || {
                let start = Instant::now();
                let (mut walk, mut survey) = job.take()?;
                let more = walk.step(&scanned, |key| survey.visit(key));
                Some((walk, survey, more, start.elapsed()))
            };
            let (walk, survey, more, step_took) =
                handle.readers().chunked.run(connection.clone().into(), step).await?;
            took += step_took;
            if store.is_retired() {
                // A snapshot replaces the key index, so begin again with the new one.
                store = handle.readable_state().await?.store().clone();
                state = (store.revision(), handle.compacted());
                progress = (Walk::under(prefix), S::begin(prefix));
                continue;
            }
            if !more {
                break survey;
            }
            progress = (walk, survey);
            let is_client_waiting = Arc::strong_count(&self.requests) > 1;
            if !is_client_waiting {
                tokio::time::sleep((step_took * PAUSE_FACTOR).min(PAUSE_MAX)).await;
            }
        };

        let found =
            Found { result: survey.finish(), prefix: prefix.to_vec(), state, ended_at: Instant::now(), took };
        cache.retain(|other| other.prefix != found.prefix);
        cache.truncate(CACHED_MAX - 1);
        cache.push_front(Arc::new(found));
        Ok(Arc::clone(&cache[0]))
    }
}
