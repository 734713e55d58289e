//! Runs walks over the key index, and keeps their results, so that asking often costs a bounded share of a core.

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

/// A result is good for this many times as long as its walk took: for a request, and for the metrics.
pub(super) const ON_REQUEST: u32 = 20;
pub(super) const FOR_METRICS: u32 = 200;

/// While no request waits, a walk pauses this many times as long as a step took, up to a limit. Without that, the members of
/// a small machine would take all its cores at once.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// For how many prefixes results are kept.
const KEPT_MAX: usize = 8;

/// What a walk works out.
pub(super) trait Survey: Send + 'static {
    type Result: Send + Sync;

    fn begin(prefix: &[u8]) -> Self;
    /// Gets the keys in order.
    fn visit(&mut self, key: KeyFacts<'_>);
    fn finish(self) -> Self::Result;
}

pub(super) struct Found<T> {
    pub result: T,
    prefix: Vec<u8>,
    /// The store's revision and its last finished compaction, before the walk.
    state: (Revision, Revision),
    ended: Instant,
    /// The time of the walk's steps, without the waits between them.
    took: Duration,
}

impl<T> Found<T> {
    pub fn age(&self) -> Duration {
        self.ended.elapsed()
    }
}

pub(super) struct Surveys<S: Survey> {
    /// The last results, the newest first. Its lock is held during a walk, so there is one at a time.
    kept: Mutex<VecDeque<Arc<Found<S::Result>>>>,
    /// Each waiting request holds a clone.
    requests: Arc<()>,
}

impl<S: Survey> Default for Surveys<S> {
    fn default() -> Self {
        Self { kept: Mutex::default(), requests: Arc::default() }
    }
}

impl<S: Survey> Surveys<S> {
    /// The result for the keys with `prefix`: the last one if nothing has changed, or while it is good by `factor`.
    pub async fn get<R: Runtime>(
        &self,
        handle: &Handle<R>,
        prefix: &Bytes,
        factor: u32,
        connection: Connection,
    ) -> Result<Arc<Found<S::Result>>, Refusal> {
        let _waiting = (factor != FOR_METRICS).then(|| Arc::clone(&self.requests));
        let mut kept = self.kept.lock().await;
        let store = handle.state().store().clone();
        let state = (store.revision(), handle.compacted());
        let last = kept.iter().find(|found| found.prefix == *prefix);
        if let Some(last) = last.filter(|last| last.state == state || last.age() < last.took * factor) {
            return Ok(Arc::clone(last));
        }
        let (mut progress, mut took) = ((Walk::under(prefix), S::begin(prefix)), Duration::ZERO);
        let survey = loop {
            let (mut job, store) = (Some(progress), store.clone());
            let step = move || {
                let (start, (mut walk, mut survey)) = (Instant::now(), job.take()?);
                let more = walk.step(&store, |key| survey.visit(key));
                Some((walk, survey, more, start.elapsed()))
            };
            let (walk, survey, more, step) =
                handle.readers().pieces.run(connection.clone().into(), step).await?;
            took += step;
            if !more {
                break survey;
            }
            progress = (walk, survey);
            if Arc::strong_count(&self.requests) == 1 {
                tokio::time::sleep((step * PAUSE_FACTOR).min(PAUSE_MAX)).await;
            }
        };
        let found =
            Found { result: survey.finish(), prefix: prefix.to_vec(), state, ended: Instant::now(), took };
        kept.retain(|other| other.prefix != found.prefix);
        kept.truncate(KEPT_MAX - 1);
        kept.push_front(Arc::new(found));
        Ok(Arc::clone(&kept[0]))
    }
}
