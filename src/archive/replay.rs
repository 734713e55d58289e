//! Applies the entries of deltas to the tables of a snapshot.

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

/// About how many entries or compacted revisions make one batch.
const BATCH_ENTRIES: usize = 1_000;
const BATCH_REVISIONS: usize = 10_000;

/// An entry that a replay has applied.
pub(crate) struct Step<'a> {
    pub entry: &'a Entry,
    /// The moment after the entry.
    pub at: Point,
    /// The entry was not committed before this time.
    pub earliest: UnixMillis,
    pub writes: &'a [Write],
}

/// Is shown each [`Step`]. An error ends the replay.
pub(crate) type Observer<'a> = &'a (dyn Fn(Step<'_>) -> Result<(), Fault> + Sync);

/// The state machine on its way to the target, which is not a time.
pub(super) struct Replay<'a, T: Tables, W> {
    machine: Machine<T>,
    write: W,
    /// What the tables hold.
    pub at: Point,
    target: Target,
    observer: Option<Observer<'a>>,
}

impl<'a, T: Tables, W: Fn(&T, Batch) -> Result<(), Fault>> Replay<'a, T, W> {
    /// `tables` have the rows of `snapshot`, and `write` writes to them.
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
        replay.compact().map(|()| replay)
    }

    /// Applies what the target includes of a delta. Returns whether that is all of it.
    pub fn apply(&mut self, name: &DeltaName, delta: &Delta) -> Result<bool, Fault> {
        let target = self.target;
        let whole = delta.runs_after(self.at.index).take_while(|(end, _)| target.includes(*end)).last();
        if let Some((end, run)) = whole.filter(|_| self.observer.is_none()) {
            for entries in delta.between(self.at.index, end.index).chunks(BATCH_ENTRIES) {
                self.step(Run { entries, ..run }, Target::End)?;
            }
            self.check(end, name)?;
        }
        for (end, run) in delta.runs_after(self.at.index) {
            for entries in run.entries.chunks(1) {
                if !self.step(Run { entries, ..run }, target)? {
                    let revision =
                        if let Target::Revision(wanted) = target { wanted } else { self.at.revision };
                    return self.check(Point { revision, ..self.at }, name).map(|()| false);
                }
            }
            self.check(end, name)?;
        }
        Ok(true)
    }

    /// Applies entries, unless they go beyond `target`. Then it returns false, and the machine can't go on.
    fn step(&mut self, run: Run<'_>, target: Target) -> Result<bool, Fault> {
        let Some(entry) = run.entries.last() else { return Ok(true) };
        let (mut batch, applied) = self.machine.apply(run.entries, &command::decode)?;
        let at = Point { index: entry.index, revision: applied.revision, time: run.time };
        if !target.includes(at) {
            return Ok(false);
        }
        // Like a snapshot file, the result has no rows of Kontiki's own.
        batch.writes.retain(
            |write| !matches!(write, Write::Put(Table::Meta, key, _) if key.starts_with(OWN_META_PREFIX)),
        );
        if let Some(observe) = self.observer {
            observe(Step { entry, at, earliest: run.earliest, writes: &batch.writes })?;
        }
        (self.write)(self.machine.tables(), batch)?;
        self.machine.publish();
        self.at = at;
        self.compact().map(|()| true)
    }

    /// Removes what was compacted, so that the tables are no larger than the cluster's were.
    fn compact(&self) -> Result<(), Fault> {
        while let Some(batch) = self.machine.store().compact_step(BATCH_REVISIONS)? {
            (self.write)(self.machine.tables(), batch)?;
        }
        Ok(())
    }

    /// Checks that the tables have come where the cluster was.
    fn check(&self, expected: Point, object: &impl fmt::Display) -> Result<(), Fault> {
        let (applied, revision) = (self.machine.applied(), self.machine.store().revision());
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
