//! Restores a backend to a point in an archive: fetches the newest snapshot before the target, and applies the entries
//! of the deltas since. Damaged objects are bypassed if others cover the same entries. The commands that restore,
//! verify or inspect an archive build on it.

use std::{fmt, path::Path};

use super::{
    catalog::Timeline,
    clocks::SKEW_MS,
    dating::{Dates, Doubt, Placement},
    fork::find_fork,
    keys::BackupKeys,
    names::{DeltaName, Object, SnapshotName},
    point::{Link, Point, Target, UnixMillis},
    replay::{Observer, Replay},
    store::ArchiveStore,
    verify::{Checked, Damage, ReadAhead, SnapshotReader, read_delta},
};
use crate::{
    error::Fault,
    interchange::bbolt::Database,
    state::Rows,
    storage::{Backend, Disk},
    table::{Batch, Tables},
    types::Index,
};

/// The approximate size, in bytes, of each write batch when a snapshot's rows are copied into the backend.
const BATCH_BYTES: usize = 1 << 20;

const CHOOSE_A_REVISION: &str = "Choose a revision instead; `utl log` lists the changes in an archive";

/// A warning that the result of a restore may differ from what the operator intended. `Display` gives a sentence
/// without a final full stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Caveat {
    /// The requested time is after the end of the timeline. The fields are the timeline's last point, and the time at
    /// which its cluster was last seen.
    AfterEnd(Point, UnixMillis),
    /// The requested time lies somewhere between these two points, which are too close in time to tell apart. The first
    /// point is restored.
    Between(Point, Point),
    /// A clock was set back between these two points, so the timestamps on one side are wrong.
    SetBack(Point, Point),
    /// Two clusters have written to the timeline, starting at the entry with this index.
    TwoHistories(Index),
    /// The cluster had keys of the v2 API, which an archive does not include.
    V2Keys,
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AfterEnd(end, seen) => write!(
                f,
                "that time is after the end of the archive, which is {end}. Its cluster was last seen at {seen}; \
                 any later writes are missing"
            ),
            Self::Between(before, until) => write!(
                f,
                "that time lies between revision {} and revision {}; the earlier one is taken",
                before.revision, until.revision
            ),
            Self::SetBack(before, after) => write!(
                f,
                "the archive's times go back from {before} to {after}, so those on one side are wrong"
            ),
            Self::TwoHistories(index) => write!(
                f,
                "two clusters have written to this timeline, from entry {index} on; a restore has the data \
                 of either one"
            ),
            Self::V2Keys => f.write_str("the cluster had keys of the v2 API, which an archive leaves out"),
        }
    }
}

/// The progress of a restore, in bytes read from the archive. It starts over if a snapshot turns out to be damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of bytes read from the archive so far.
    pub done: u64,
    /// The total number of bytes to read from the archive.
    pub total: u64,
}

/// The outcome of a successful restore from an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The index, revision and time that the restored backend has reached.
    pub at: Point,
    /// The snapshot that the restore started from.
    pub snapshot: SnapshotName,
    /// The damaged objects that the restore encountered and was able to bypass.
    pub damaged: Vec<Damage>,
    /// The warnings about the restore that should be shown to the operator.
    pub caveats: Vec<Caveat>,
}

/// A planned restore from an archive. Call [`Restore::fetch`] and then [`Restore::replay`], or
/// [`Restore::into_backend`] to do both.
pub struct Restore<'a> {
    store: &'a dyn ArchiveStore,
    keys: BackupKeys,
    /// The timeline to restore from, without the objects that were found to be damaged.
    timeline: Timeline,
    target: Target,
    snapshot: SnapshotName,
    damaged: Vec<Damage>,
    report: &'a (dyn Fn(Progress) + Sync),
    progress: Progress,
    caveats: Vec<Caveat>,
    observer: Option<Observer<'a>>,
}

impl<'a> Restore<'a> {
    /// Plans a restore of `timeline` to `target` from the object names alone, without reading from the store.
    ///
    /// # Errors
    /// Fails if the timeline does not contain `target`. The message says what is missing, and which point can be
    /// restored.
    pub fn new(
        store: &'a dyn ArchiveStore,
        timeline: &Timeline,
        target: Target,
        report: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self, Fault> {
        let planned = match target {
            Target::Time(time) => {
                let mut placement = Dates::of(timeline).place(time);
                // Only reading the deltas shows whether the time stays uncertain, and between which revisions.
                if placement.before.is_none() && placement.doubt.is_some() {
                    placement.before = timeline.snapshots.first().map(|first| first.at);
                }
                let before = last_before(timeline, time, placement, &[])?;
                Target::Index(before.index)
            }
            Target::End | Target::Revision(_) | Target::Index(_) => target,
        };
        let (snapshot, progress) = plan(timeline, planned, &[])?;
        let mut caveats = Vec::new();
        if timeline.about.has_v2_keys {
            caveats.push(Caveat::V2Keys);
        }
        Ok(Self {
            store,
            keys: BackupKeys::default(),
            timeline: timeline.clone(),
            target,
            snapshot,
            damaged: Vec::new(),
            report,
            progress,
            caveats,
            observer: None,
        })
    }

    /// Gives the restore the keys of an encrypted archive. It fails if it needs an object whose key is not among them.
    #[must_use]
    pub fn with_keys(self, keys: &BackupKeys) -> Self {
        Self { keys: keys.clone(), ..self }
    }

    /// Makes the replay apply the entries one at a time, and pass each to `observer`.
    pub(crate) fn observed_by(self, observer: Option<Observer<'a>>) -> Self {
        Self { observer, ..self }
    }

    pub(crate) fn caveats(&self) -> &[Caveat] {
        &self.caveats
    }

    /// Resolves `time` to a point in the timeline by reading the deltas around it, and makes that point the target of
    /// the restore. Fails if the timestamps are too uncertain.
    pub(crate) async fn locate(&mut self, time: UnixMillis) -> Result<Point, Fault> {
        let placement = self.place_among_sound(time).await?;
        let before = last_before(&self.timeline, time, placement, &self.damaged)?;
        if self.timeline.about.clocks.is_full() {
            let text = format!(
                "its clocks were set or have differed more often than it can record. If its times are right, that is \
                 revision {}. {CHOOSE_A_REVISION}",
                placement.dated.unwrap_or(before).revision
            );
            return Err(refusal(&self.timeline, self.target, &[], &text));
        }

        if let Some(Doubt { until, longest_ms }) = placement.doubt {
            if longest_ms > SKEW_MS {
                return Err(uncertain_time_error(&self.timeline, time, before, until, placement.dated));
            }
            self.caveats.push(Caveat::Between(before, until));
        } else if placement.ends_chain && before.time < time {
            self.caveats.push(Caveat::AfterEnd(before, self.timeline.end().time));
        }
        if let Some((before_jump, after_jump)) = placement.set_back {
            self.caveats.push(Caveat::SetBack(before_jump, after_jump));
        }

        self.target = Target::Index(before.index);
        (self.snapshot, self.progress) = plan(&self.timeline, self.target, &self.damaged)?;
        Ok(before)
    }

    /// Places `time` in the timeline, and starts over without any delta that turns out to be damaged.
    async fn place_among_sound(&mut self, time: UnixMillis) -> Result<Placement, Fault> {
        loop {
            match self.place(time).await? {
                Ok(placement) => return Ok(placement),
                Err(damage) => self.exclude(damage),
            }
        }
    }

    /// Places `time` in the timeline, reading the deltas on which the placement depends.
    async fn place(&self, time: UnixMillis) -> Checked<Placement> {
        let mut dates = Dates::of(&self.timeline);
        loop {
            let placement = dates.place(time);
            let Some(name) = placement.unread else { return Ok(Ok(placement)) };
            match read_delta(self.store, &self.keys, name).await? {
                Ok(delta) => dates.refine(name, &delta),
                Err(damage) => return Ok(Err(damage)),
            }
        }
    }

    /// Downloads the snapshot to `path`, and opens it. If it is damaged or can't be read, an older snapshot is used.
    /// The caller removes the file.
    ///
    /// # Errors
    /// Fails if no usable snapshot leads to the target, or if the target is a time that can't be mapped to a revision
    /// with certainty. In that case the message says between which revisions the time lies.
    pub async fn fetch<D: Disk>(&mut self, disk: &D, path: &Path) -> Result<Database<D::File>, Fault> {
        if let Target::Time(time) = self.target {
            self.locate(time).await?;
        }
        let mut reader = SnapshotReader::new(self.store, &self.keys);
        loop {
            self.check_keys()?;
            let snapshot = self.snapshot;
            let fetched = match reader.check_history(&self.timeline, &snapshot).await? {
                Ok(()) => reader.fetch(&snapshot, disk, path, &mut |bytes| self.advance(bytes)).await?,
                Err(damage) => Err(damage),
            };
            match fetched {
                Ok(database) => return Ok(database),
                Err(damage) => self.exclude(damage),
            }

            // If no snapshot is left and the store has denied a read, the store's error is the one to report.
            let planned = plan(&self.timeline, self.target, &self.damaged);
            (self.snapshot, self.progress) =
                planned.map_err(|fault| reader.denied.take().unwrap_or(fault))?;
        }
    }

    /// Fails unless the restore has the keys of all objects that it plans to read, so that it fails before a long
    /// download.
    fn check_keys(&self) -> Result<(), Fault> {
        if let Some(key) = self.snapshot.key {
            self.keys.find(&self.snapshot, key)?;
        }
        for name in needed_deltas(&self.timeline, self.snapshot.link(), self.target) {
            if let Some(key) = name.key {
                self.keys.find(&name, key)?;
            }
        }
        Ok(())
    }

    /// Applies the archived entries up to the target. `tables` must hold the contents of the fetched snapshot, and
    /// `write` commits a batch to them.
    ///
    /// # Errors
    /// Fails if a delta is damaged and no other delta has its entries. The message says which point can be restored.
    pub async fn replay<T: Tables>(
        mut self,
        tables: T,
        write: impl Fn(&T, Batch) -> Result<(), Fault> + Send + Sync,
    ) -> Result<Restored, Fault> {
        let mut replay = Replay::new(tables, write, &self.snapshot, self.target, self.observer)?;
        let mut from = self.snapshot.link();
        while let Err(damage) = self.apply_deltas(&mut from, &mut replay).await? {
            self.exclude(damage);
        }
        if let Some(fork) = find_fork(self.store, &self.keys, &self.timeline, replay.at.index).await {
            self.caveats.push(Caveat::TwoHistories(fork));
        }
        (self.report)(Progress { done: self.progress.total, ..self.progress });
        Ok(Restored { at: replay.at, snapshot: self.snapshot, damaged: self.damaged, caveats: self.caveats })
    }

    /// Performs the whole restore into `backend`, which must be empty. The snapshot is downloaded to `path`, which is
    /// removed afterwards.
    pub async fn into_backend<D: Disk, B: Backend>(
        mut self,
        disk: &D,
        path: &Path,
        backend: &B,
    ) -> Result<Restored, Fault> {
        let copied = match self.fetch(disk, path).await {
            Ok(database) => Rows::new(&database, BATCH_BYTES).try_for_each(|batch| backend.write(batch?)),
            Err(fault) => Err(fault),
        };
        // The file is removed after a failure too, and that failure is reported first.
        let removed = disk.remove_file(path);
        copied?;
        removed.map_err(|error| Fault::io(format!("remove {}", path.display()), error))?;
        self.replay(backend.clone(), B::write).await
    }

    /// Applies the deltas after the entry `from` up to the target, and advances `from` past each applied delta. The
    /// inner error names a damaged delta.
    async fn apply_deltas<T: Tables, W: Fn(&T, Batch) -> Result<(), Fault>>(
        &mut self,
        from: &mut Link,
        replay: &mut Replay<'_, T, W>,
    ) -> Checked<()> {
        let path = needed_deltas(&self.timeline, *from, self.target);
        let mut deltas = ReadAhead::deltas(self.store, &path);
        for name in &path {
            let delta = match deltas.delta(name, &self.keys).await? {
                Ok(delta) if delta.contradicts(*from) => return Ok(Err(Damage::foreign(name))),
                Ok(delta) => delta,
                Err(damage) => return Ok(Err(damage)),
            };
            if !replay.apply(name, &delta)? {
                return Ok(Ok(()));
            }
            *from = name.link();
            self.advance(name.bytes);
        }
        check_end(&self.timeline, self.target, replay.at, &self.damaged)?;
        Ok(Ok(()))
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

/// Returns the deltas that a restore needs after the entry `from`: up to and including the first one that ends after
/// `target`.
fn needed_deltas(timeline: &Timeline, from: Link, target: Target) -> Vec<DeltaName> {
    let mut path = timeline.path(from);
    if let Some(last) = path.iter().position(|name| !target.includes(name.end)) {
        let begins_after_target = target == Target::Index(path[last].after.index);
        let count = if begins_after_target { last } else { last + 1 };
        path.truncate(count);
    }
    path
}

/// Chooses the newest snapshot from which the deltas lead to `target`. Returns it with the initial progress, which has
/// the total bytes to read.
fn plan(timeline: &Timeline, target: Target, damaged: &[Damage]) -> Result<(SnapshotName, Progress), Fault> {
    // If no snapshot leads to the target, the error is that of the newest.
    let mut first_fault = None;
    for snapshot in timeline.snapshots.iter().rev() {
        if !target.includes(snapshot.at) {
            continue;
        }
        let path = needed_deltas(timeline, snapshot.link(), target);
        let end = path.last().map_or(snapshot.at, |last| last.end);
        if let Err(fault) = check_end(timeline, target, end, damaged) {
            first_fault.get_or_insert(fault);
            continue;
        }
        let delta_bytes: u64 = path.iter().map(|name| name.bytes).sum();
        return Ok((*snapshot, Progress { done: 0, total: snapshot.bytes + delta_bytes }));
    }
    Err(first_fault.unwrap_or_else(|| too_early_error(timeline, target, damaged)))
}

/// Returns the last point that is certainly not after `time`, according to `placement`. Fails if there is no such
/// point, or if entries are missing right after it.
fn last_before(
    timeline: &Timeline,
    time: UnixMillis,
    placement: Placement,
    damaged: &[Damage],
) -> Result<Point, Fault> {
    let target = Target::Time(time);
    if let Some(before) = placement.before {
        if placement.ends_chain {
            check_end(timeline, target, before, damaged)?;
        }
        return Ok(before);
    }
    if let Some(doubt) = placement.doubt
        && let Some(first) = timeline.snapshots.first()
    {
        return Err(uncertain_time_error(timeline, time, first.at, doubt.until, placement.dated));
    }
    Err(too_early_error(timeline, target, damaged))
}

fn uncertain_time_error(
    timeline: &Timeline,
    time: UnixMillis,
    before: Point,
    until: Point,
    dated: Option<Point>,
) -> Fault {
    let dated = dated.map(|at| format!("; the last one that is dated by then has revision {}", at.revision));
    let text = format!(
        "that time lies between revision {} and revision {} (entries {} to {}). The changes between them have no \
         reliable time, because a clock was set, clocks differ, or a member applied them late{}. {CHOOSE_A_REVISION}",
        before.revision,
        until.revision,
        before.index,
        until.index,
        dated.unwrap_or_default()
    );
    refusal(timeline, Target::Time(time), &[], &text)
}

fn too_early_error(timeline: &Timeline, target: Target, damaged: &[Damage]) -> Fault {
    let mut instead = match timeline.snapshots.first() {
        Some(first) => format!("the first moment that can be restored is {}", first.at),
        None => "it has no usable snapshot, so nothing can be restored from it".to_owned(),
    };
    if let Some(parent) = timeline.parent() {
        instead += &format!(". It branched from timeline {} at {}", parent.timeline, parent.at);
    }
    refusal(timeline, target, damaged, &instead)
}

/// Checks that a sequence of deltas that ends at `end` reaches `target`. The error says what is missing, and which
/// points can be restored.
fn check_end(timeline: &Timeline, target: Target, end: Point, damaged: &[Damage]) -> Result<(), Fault> {
    let gap = timeline.gap_after(end.index);
    let has_later_damage = damaged.iter().any(|damage| ends_after(damage, end));
    // A cluster writes nothing while it is idle, so the end of the timeline holds for any later time.
    let is_complete = gap.is_none() && !has_later_damage && matches!(target, Target::End | Target::Time(_));
    if is_complete || target.is_met_at(end) {
        return Ok(());
    }

    let mut text = match gap {
        Some(gap) if !has_later_damage => {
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
