//! Relates revisions to real time, by tracking the newest revision that any client had seen at each moment. The oracles
//! use it as the lower bound for what a later call may see.

use std::{collections::BTreeMap, sync::Arc};

use super::model::Model;
use crate::history::{History, Micros, Op};

/// The key-value changes that the members of a simulated cluster wrote to their backends, as extracted from the ledger.
#[derive(Debug)]
pub(crate) struct Written {
    pub keys: Model,
    /// Each revision, with the time when the first member wrote it.
    pub revisions: Vec<(i64, Micros)>,
    /// The target revision of each compaction, with the time when the first member wrote it.
    pub compactions: Vec<(i64, Micros)>,
    /// Maps each revision that was created by a lease's revocation or expiry to the id of that lease.
    pub lease_ends: BTreeMap<i64, i64>,
}

/// The newest revision that any client had seen at each time. A revision that was seen is committed, so no linearizable
/// call that starts later may see an older one.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Each increase of the newest revision seen, in time order.
    steps: Vec<Sighting>,
    written: Option<Arc<Written>>,
}

/// A response in which a client saw a revision.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    at: Micros,
    revision: i64,
    by: By,
}

/// The call or watch that saw a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// The call with this `Op::id` saw the revision.
    Op(u64),
    /// The watch with this `WatchLog::id` saw the revision.
    Watch(u64),
}

impl Seen {
    /// Collects the revisions in the headers of all call responses and watch responses in `history`.
    pub fn of(history: &History) -> Self {
        let mut all = Vec::with_capacity(history.ops.len());
        for op in &history.ops {
            if let Some(end) = op.end
                && let Some(revision) = revision_of(op)
            {
                all.push(Sighting { at: end, revision, by: By::Op(op.id) });
            }
        }
        for watch in &history.watches {
            for (at, response) in &watch.responses {
                if let Some(header) = &response.header {
                    all.push(Sighting { at: *at, revision: header.revision, by: By::Watch(watch.id) });
                }
            }
        }
        all.sort_by_key(|sighting| (sighting.at, sighting.revision));

        let mut steps: Vec<Sighting> = Vec::new();
        for step in all {
            if steps.last().is_none_or(|last| last.revision < step.revision) {
                steps.push(step);
            }
        }
        Self { steps, written: None }
    }

    /// Attaches the key-value changes that the members wrote to their backends, if they are known.
    pub(super) fn with_written(self, written: Option<Written>) -> Self {
        Self { written: written.map(Arc::new), ..self }
    }

    pub(crate) fn written(&self) -> Option<&Written> {
        self.written.as_deref()
    }

    /// Returns the newest revision that any client saw before the time `at`, and the call or watch that saw it. `None`
    /// if no revision had been seen.
    pub fn before(&self, at: Micros) -> Option<(i64, By)> {
        let end = self.steps.partition_point(|step| step.at < at);
        self.steps[..end].last().map(|step| (step.revision, step.by))
    }

    /// Returns the newest revision that any client saw, or any member is known to have written, before the time `at`; 0
    /// if there is none.
    pub fn floor(&self, at: Micros) -> i64 {
        let revisions = self.written().map_or(&[] as &[_], |written| &written.revisions);
        let earlier = &revisions[..revisions.partition_point(|(_, written_at)| *written_at < at)];
        let written = earlier.last().map_or(0, |(revision, _)| *revision);
        let seen = self.before(at).map_or(0, |(revision, _)| revision);
        seen.max(written)
    }

    /// Returns when a client first saw `revision` or a later one, or `None` if that never happened.
    pub fn first(&self, revision: i64) -> Option<Micros> {
        let at = self.steps.partition_point(|step| step.revision < revision);
        self.steps.get(at).map(|step| step.at)
    }

    /// Returns the newest revision that any client saw in the whole history, or 0 if there is none.
    pub fn last(&self) -> i64 {
        self.steps.last().map_or(0, |step| step.revision)
    }
}

/// Returns the revision in the header of the response to `op`. `None` if there is no response, or it has no revision.
pub fn revision_of(op: &Op) -> Option<i64> {
    let header = op.outcome.reply()?.header()?;
    if header.revision > 0 { Some(header.revision) } else { None }
}
