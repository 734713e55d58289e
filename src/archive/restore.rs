//! Brings tables to a moment in an archive: fetches the newest snapshot before it, and applies the entries since.

use std::{fmt, path::Path};

use super::{
    catalog::Timeline,
    delta::Delta,
    names::{DeltaName, Object, SnapshotName},
    point::{Link, Point, UnixMillis},
    store::ArchiveStore,
    verify::{Checked, Damage, ReadAhead, read_snapshot},
};
use crate::{
    error::Fault,
    interchange::{self, OWN_META_PREFIX, bbolt::Database},
    raft::Entry,
    state::{Machine, MachineOptions, Rows},
    storage::{Backend, Disk, DiskFile as _, OpenMode},
    table::{Batch, Table, Tables, Write},
    types::Revision,
    wire::command,
};

/// About how many entries, rows' bytes or compacted revisions make one batch.
const BATCH_ENTRIES: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;
const BATCH_REVISIONS: usize = 10_000;

/// The moment to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The end of the timeline.
    End,
    /// The last moment at which the store had this revision: just before the write that made the next one.
    Revision(Revision),
    /// All that the uploading member had applied by this time, on its own clock.
    Time(UnixMillis),
}

impl Target {
    fn includes(self, point: Point) -> bool {
        match self {
            Self::End => true,
            Self::Revision(revision) => point.revision <= revision,
            Self::Time(time) => point.time <= time,
        }
    }

    /// Whether `point` will do if what follows it is lost.
    fn is_met_at(self, point: Point) -> bool {
        match self {
            Self::End => false,
            Self::Revision(revision) => point.revision >= revision,
            Self::Time(time) => point.time >= time,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::End => f.write_str("the end"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => time.fmt(f),
        }
    }
}

/// How far a restore is, in bytes of the archive. It begins again if a snapshot turns out to be damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Read so far.
    pub done: u64,
    /// To read in all.
    pub total: u64,
}

/// What a restore has done.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The moment that the tables hold.
    pub at: Point,
    /// The snapshot that it began with.
    pub snapshot: SnapshotName,
    /// The damaged objects that it could do without.
    pub damaged: Vec<Damage>,
}

/// A restore: [`Restore::fetch`] and then [`Restore::replay`], or [`Restore::into_backend`] for both.
pub struct Restore<'a> {
    store: &'a dyn ArchiveStore,
    /// Without what was found damaged.
    timeline: Timeline,
    target: Target,
    snapshot: SnapshotName,
    damaged: Vec<Damage>,
    report: &'a (dyn Fn(Progress) + Sync),
    progress: Progress,
}

impl<'a> Restore<'a> {
    /// Plans a restore from the names alone.
    ///
    /// # Errors
    /// If the timeline does not have `target`. The text says what is missing, and which moment can be restored.
    pub fn new(
        store: &'a dyn ArchiveStore,
        timeline: &Timeline,
        target: Target,
        report: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self, Fault> {
        let (snapshot, progress) = plan(timeline, target, &[])?;
        Ok(Self {
            store,
            timeline: timeline.clone(),
            target,
            snapshot,
            damaged: Vec::new(),
            report,
            progress,
        })
    }

    /// Writes the snapshot to `path`, and opens it. If it is damaged, an older one is taken. The caller removes the file.
    pub async fn fetch<D: Disk>(&mut self, disk: &D, path: &Path) -> Result<Database<D::File>, Fault> {
        loop {
            match self.fetch_once(disk, path).await? {
                Ok(database) => return Ok(database),
                Err(damage) => self.exclude(damage),
            }
            (self.snapshot, self.progress) = plan(&self.timeline, self.target, &self.damaged)?;
        }
    }

    async fn fetch_once<D: Disk>(&mut self, disk: &D, path: &Path) -> Checked<Database<D::File>> {
        let cannot_write = |error| Fault::io(format!("write {}", path.display()), error);
        let mut file = disk.open(path, OpenMode::Truncate).map_err(cannot_write)?;
        let (store, snapshot) = (self.store, self.snapshot);
        let mut take = |piece: &[u8]| {
            file.write_at(self.progress.done, piece).map_err(cannot_write)?;
            self.advance(piece.len() as u64);
            Ok(())
        };
        if let Err(damage) = read_snapshot(store, &snapshot, &mut take).await? {
            return Ok(Err(damage));
        }
        let name = snapshot.to_string();
        let database = Database::open(file, &name)?;
        interchange::check_version(&database, &name)?;
        Ok(Ok(database))
    }

    /// Applies the entries up to the target. `tables` have the rows of the fetched snapshot, and `write` writes to them.
    ///
    /// # Errors
    /// If a delta is damaged, and no other has its entries. The text says which moment can be restored.
    pub async fn replay<T: Tables>(
        mut self,
        tables: T,
        write: impl Fn(&T, Batch) -> Result<(), Fault> + Send + Sync,
    ) -> Result<Restored, Fault> {
        let machine = Machine::open(tables, MachineOptions::default())?;
        let mut replay = Replay { machine, write, at: self.snapshot.at, target: self.target };
        replay.check(self.snapshot.at, &self.snapshot)?;
        replay.compact()?;
        let mut from = self.snapshot.link();
        while let Err(damage) = self.follow(&mut from, &mut replay).await? {
            self.exclude(damage);
        }
        (self.report)(Progress { done: self.progress.total, ..self.progress });
        Ok(Restored { at: replay.at, snapshot: self.snapshot, damaged: self.damaged })
    }

    /// Fills an empty backend. The snapshot is fetched to `path`, which is removed afterwards.
    pub async fn into_backend<D: Disk, B: Backend>(
        mut self,
        disk: &D,
        path: &Path,
        backend: &B,
    ) -> Result<Restored, Fault> {
        let copy = |database: Database<D::File>| {
            Rows::new(&database, BATCH_BYTES).try_for_each(|batch| backend.write(batch?))
        };
        let copied = self.fetch(disk, path).await.and_then(copy);
        let removed = disk.remove_file(path);
        copied?;
        removed.map_err(|error| Fault::io(format!("remove {}", path.display()), error))?;
        self.replay(backend.clone(), B::write).await
    }

    /// Applies the deltas after `from`, and moves it along.
    async fn follow<T: Tables, W: Fn(&T, Batch) -> Result<(), Fault>>(
        &mut self,
        from: &mut Link,
        replay: &mut Replay<T, W>,
    ) -> Checked<()> {
        let path = needed(self.timeline.path(*from), self.target);
        let mut deltas = ReadAhead::deltas(self.store, &path);
        for name in &path {
            let delta = match deltas.delta(name).await? {
                Ok(delta) => delta,
                Err(damage) => return Ok(Err(damage)),
            };
            if !replay.apply(name, &delta)? {
                return Ok(Ok(()));
            }
            *from = name.link();
            self.advance(name.bytes);
        }
        check_end(&self.timeline, self.target, replay.at, &self.damaged).map(Ok)
    }

    fn exclude(&mut self, damage: Damage) {
        self.timeline = self.timeline.without([damage.object.as_str()]);
        self.damaged.push(damage);
    }

    fn advance(&mut self, bytes: u64) {
        self.progress.done = self.progress.total.min(self.progress.done + bytes);
        (self.report)(self.progress);
    }
}

/// The deltas of a path up to the first one that ends after the target.
fn needed(mut path: Vec<DeltaName>, target: Target) -> Vec<DeltaName> {
    if let Some(last) = path.iter().position(|name| !target.includes(name.end)) {
        path.truncate(last + 1);
    }
    path
}

/// Chooses the snapshot. An older one leads no further than the newest one before the target.
fn plan(timeline: &Timeline, target: Target, damaged: &[Damage]) -> Result<(SnapshotName, Progress), Fault> {
    let Some(snapshot) = timeline.snapshots.iter().rfind(|snapshot| target.includes(snapshot.at)) else {
        let instead = match timeline.snapshots.first() {
            Some(first) => format!("the first moment that can be restored is {}", first.at),
            None => "it has no usable snapshot, so nothing can be restored from it".to_owned(),
        };
        return Err(refusal(timeline, target, damaged, &instead));
    };
    let path = needed(timeline.path(snapshot.link()), target);
    let end = path.last().map_or(snapshot.at, |last| last.end);
    check_end(timeline, target, end, damaged)?;
    let total = snapshot.bytes + path.iter().map(|name| name.bytes).sum::<u64>();
    Ok((*snapshot, Progress { done: 0, total }))
}

/// Checks that a path that ends at `end` has the target.
fn check_end(timeline: &Timeline, target: Target, end: Point, damaged: &[Damage]) -> Result<(), Fault> {
    let gap = timeline.gap_after(end.index);
    let lost = |damage: &Damage| ends_after(damage, end);
    // A cluster writes nothing while it is idle, so the end of the timeline holds for any later time.
    let complete = gap.is_none() && !damaged.iter().any(lost) && !matches!(target, Target::Revision(_));
    if complete || target.is_met_at(end) {
        return Ok(());
    }
    let mut text = match gap {
        Some(gap) if !damaged.iter().any(lost) => {
            format!("the delta with the entries {} to {} is missing; ", gap.first, gap.last)
        }
        Some(_) | None => String::new(),
    };
    text += &format!("the last moment that can be restored is {end}");
    if let Some(next) = timeline.snapshots.iter().find(|snapshot| snapshot.at.index > end.index) {
        text += &format!(", and the next one is {}", next.at);
    }
    Err(refusal(timeline, target, damaged, &text))
}

fn ends_after(damage: &Damage, point: Point) -> bool {
    match Object::parse(&damage.object, 0) {
        Some(Object::Delta(name)) => name.end.index > point.index,
        Some(Object::Snapshot(name)) => name.at.index > point.index,
        Some(Object::Timeline(_) | Object::Verified(_)) | None => false,
    }
}

fn refusal(timeline: &Timeline, target: Target, damaged: &[Damage], instead: &str) -> Fault {
    let causes: String = damaged.iter().map(|damage| format!("{damage}; ")).collect();
    let text = format!("cannot restore timeline {} to {target}: {causes}{instead}", timeline.id);
    if damaged.is_empty() { Fault::Refused(text) } else { Fault::Corrupt(text) }
}

/// The state machine on its way to the target.
struct Replay<T: Tables, W> {
    machine: Machine<T>,
    write: W,
    /// What the tables hold.
    at: Point,
    target: Target,
}

impl<T: Tables, W: Fn(&T, Batch) -> Result<(), Fault>> Replay<T, W> {
    /// Applies what the target includes of a delta. Returns whether that is all of it.
    fn apply(&mut self, name: &DeltaName, delta: &Delta) -> Result<bool, Fault> {
        let marks = &delta.marks[delta.marks.partition_point(|mark| mark.index <= self.at.index)..];
        let included = marks.iter().take_while(|mark| self.target.includes(**mark)).count();
        let entries = |after: Point, until: Point| {
            let offset = |point: Point| (point.index.0 - name.after.index.0) as usize;
            &delta.entries[offset(after)..offset(until)]
        };
        if let Some(last) = marks[..included].last() {
            for run in entries(self.at, *last).chunks(BATCH_ENTRIES) {
                self.step(run, Revision(i64::MAX))?;
            }
            self.check(*last, name)?;
            self.at = *last;
        }
        let Some(next) = marks.get(included) else { return Ok(true) };
        if let Target::Revision(revision) = self.target {
            for entry in entries(self.at, *next) {
                if !self.step(std::slice::from_ref(entry), revision)? {
                    break;
                }
                self.at = Point { index: entry.index, revision: self.machine.store().revision(), ..*next };
            }
            self.check(Point { revision, ..self.at }, name)?;
        }
        Ok(false)
    }

    /// Applies entries, unless they go beyond a revision. Then it returns false, and the machine can't go on.
    fn step(&mut self, entries: &[Entry], revision_max: Revision) -> Result<bool, Fault> {
        let (mut batch, applied) = self.machine.apply(entries, &command::decode)?;
        if applied.revision > revision_max {
            return Ok(false);
        }
        // Like a snapshot file, the result has no rows of Kontiki's own.
        batch.writes.retain(
            |write| !matches!(write, Write::Put(Table::Meta, key, _) if key.starts_with(OWN_META_PREFIX)),
        );
        (self.write)(self.machine.tables(), batch)?;
        self.machine.publish();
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
             {revision}: the objects of this timeline are not from one cluster, or were renamed. Restore an \
             earlier moment",
            expected.index, expected.revision
        )))
    }
}
