//! The second phase of a restore: applies the entries of deltas, with the member's own state machine, to a backend that
//! was loaded from a snapshot. It checks the resulting revisions against those that the archive records.

use std::fmt;

use super::{
    delta::{Delta, Run},
    names::{DeltaName, SnapshotName},
    point::{Point, Target, UnixMillis},
};
use crate::{
    error::Fault,
    interchange::OWN_META_PREFIX,
    raft::Entry,
    state::{Machine, MachineOptions},
    table::{Batch, Table, Tables, Write},
    wire::command,
};

/// The maximum number of entries that a replay applies in one write batch.
const BATCH_ENTRIES: usize = 1_000;
const BATCH_REVISIONS: usize = 10_000;

/// One entry that a replay has applied, with the backend writes that it caused. It is passed to the replay's observer.
pub(crate) struct Step<'a> {
    pub entry: &'a Entry,
    /// The index, revision and time after the entry was applied.
    pub at: Point,
    /// The earliest time at which the entry may have been committed.
    pub earliest: UnixMillis,
    pub writes: &'a [Write],
}

/// A callback that receives a [`Step`] for each entry that a replay applies. Returning an error aborts the replay.
pub(crate) type Observer<'a> = &'a (dyn Fn(Step<'_>) -> Result<(), Fault> + Sync);

/// A state machine that applies archived entries to a restored snapshot until it reaches the target. A time target must
/// have been resolved to an index beforehand.
pub(super) struct Replay<'a, T: Tables, W> {
    machine: Machine<T>,
    write: W,
    /// The point in the cluster's history that the backend has reached so far.
    pub at: Point,
    target: Target,
    observer: Option<Observer<'a>>,
}

impl<'a, T: Tables, W: Fn(&T, Batch) -> Result<(), Fault>> Replay<'a, T, W> {
    /// Starts a replay on `tables`, which must hold the contents of `snapshot`. The function `write` commits a batch to
    /// `tables`.
    pub fn new(
        tables: T,
        write: W,
        snapshot: &SnapshotName,
        target: Target,
        observer: Option<Observer<'a>>,
    ) -> Result<Self, Fault> {
        let machine = Machine::open(tables, MachineOptions::default())?;
        let replay = Self { machine, write, at: snapshot.at, target, observer };
        replay.check(snapshot.at, snapshot)?;
        replay.compact()?;
        Ok(replay)
    }

    /// Applies the entries of `delta` up to the replay's target. Returns `true` if it applied them all, and `false` if
    /// it stopped at the target.
    pub fn apply(&mut self, name: &DeltaName, delta: &Delta) -> Result<bool, Fault> {
        let target = self.target;

        // The runs that end within the target are applied in batches, unless an observer has to see each entry.
        let last_included =
            delta.runs_after(self.at.index).take_while(|(end, _)| target.includes(*end)).last();
        if let Some((end, run)) = last_included
            && self.observer.is_none()
        {
            for entries in delta.between(self.at.index, end.index).chunks(BATCH_ENTRIES) {
                self.step(Run { entries, ..run }, Target::End)?;
            }
            self.check(end, name)?;
        }

        // The other entries are applied one at a time, because the target may lie within a run.
        for (end, run) in delta.runs_after(self.at.index) {
            for entries in run.entries.chunks(1) {
                if !self.step(Run { entries, ..run }, target)? {
                    let revision =
                        if let Target::Revision(wanted) = target { wanted } else { self.at.revision };
                    self.check(Point { revision, ..self.at }, name)?;
                    return Ok(false);
                }
            }
            self.check(end, name)?;
        }
        Ok(true)
    }

    /// Applies the entries of `run` and returns `true`. If they go beyond `target`, it writes nothing and returns
    /// `false`, and the state machine must not apply further entries.
    fn step(&mut self, run: Run<'_>, target: Target) -> Result<bool, Fault> {
        let Some(entry) = run.entries.last() else { return Ok(true) };
        let (mut batch, applied) = self.machine.apply(run.entries, &command::decode)?;
        let at = Point { index: entry.index, revision: applied.revision, time: run.time };
        if !target.includes(at) {
            return Ok(false);
        }

        // Like a snapshot file, the restored backend has none of Kontiki's own metadata rows.
        batch.writes.retain(
            |write| !matches!(write, Write::Put(Table::Meta, key, _) if key.starts_with(OWN_META_PREFIX)),
        );
        if let Some(observe) = self.observer {
            observe(Step { entry, at, earliest: run.earliest, writes: &batch.writes })?;
        }
        (self.write)(self.machine.tables(), batch)?;
        self.machine.publish();
        self.at = at;
        self.compact()?;
        Ok(true)
    }

    /// Deletes the revisions that have been compacted, so that the restored backend grows no larger than the cluster's
    /// was.
    fn compact(&self) -> Result<(), Fault> {
        while let Some(batch) = self.machine.store().compact_step(BATCH_REVISIONS)? {
            (self.write)(self.machine.tables(), batch)?;
        }
        Ok(())
    }

    /// Checks that the replay has reached the index and revision `expected`, which the archive's `object` records. A
    /// mismatch is reported as corruption.
    fn check(&self, expected: Point, object: &impl fmt::Display) -> Result<(), Fault> {
        let applied = self.machine.applied();
        let revision = self.machine.store().revision();
        if applied >= expected.index && revision == expected.revision {
            return Ok(());
        }
        Err(Fault::corrupt(format!(
            "{object} says that entry {} has revision {}, but the restore is at entry {applied} and revision \
             {revision}: its writer's data differed from the cluster's, or the objects of this timeline are not \
             from one cluster, or were renamed. Restore an earlier moment, or one after the next snapshot",
            expected.index, expected.revision
        )))
    }
}
