//! The state that the archiver shares with the rest of the member. The apply worker adds applied entries to it, the
//! archiver takes them for upload, and the metrics read the backup's status from it.

use std::sync::Arc;

use tokio::sync::Notify;

use super::{
    backlog::{Backlog, Stamp},
    marks_file, steps_file,
    timing::{Reading, Timing},
};
use crate::{
    archive::{Archive, KeyId, Ownership, SnapshotName, UnixMillis},
    error::Fault,
    lease::LeaseChange,
    raft::{Entry, LogId},
    runtime::{Clock, Runtime},
    server::{
        member::{hooks::BackupHooks, stats::Count},
        settings::Settings,
    },
    state::{Applied, Machine},
    storage::Paths,
    sync::{Mutex, MutexGuard, lock},
    types::{Index, Instant, NodeId, Revision},
};

/// The divisor of the memory budget that gives the default size of the backlog's entry cache. The cache is in addition
/// to the budget.
const BACKLOG_SHARE: u64 = 16;

/// The size, in bytes, of entries awaiting their upload at which their unsaved marks (revisions and times) are written
/// to disk.
pub(super) const UNSAVED_BYTES_MAX: usize = 32 << 20;

/// The state that a member shares with its archiver: the backlog of applied entries to upload, their timing, and the
/// backup's status for the metrics.
pub(crate) struct Feed {
    pub(super) archive: Archive,
    backlog: Mutex<Backlog>,
    timing: Mutex<Timing>,
    /// Wakes the archiver when an upload becomes due sooner.
    pub(super) wake: Notify,
    /// Wakes the task that saves the backlog's marks (revisions and times) and the clock steps to disk.
    pub(super) save: Notify,
    summary: Mutex<BackupSummary>,
    /// The number of operations on the archive store that have succeeded. A shutdown watches it to detect progress.
    pub(super) successful_calls: Count,
    pub uploaded_bytes: Count,
    pub failures: Count,
    last_failure: Mutex<String>,
    pub gaps: Count,
}

/// The status of the continuous backup, as this member's archiver last saw it. The metrics and the backup's age are
/// derived from it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupSummary {
    /// Since when this member has not seen a snapshot and deltas that lead to the newest delta. `None` while the
    /// archive is restorable.
    pub unrestorable_since: Option<Instant>,
    /// How long changes had already been missing from the archive when the member started, in milliseconds. Reset to 0
    /// once the archive has them.
    pub age_at_start: u64,
    /// The period in which this member was last cut off from the quorum. Changes that it applied by the second instant
    /// may have been committed as early as the first.
    cut_off_period: (Instant, Instant),
    /// The wall-clock time up to which all changes can be restored from the archive.
    pub complete_at: UnixMillis,
    /// The newest snapshot in the archive that was verified by reading it back.
    pub snapshot: Option<SnapshotName>,
    pub revision: Revision,
    pub uploads: bool,
    /// The archive's current key, once it is encrypted.
    pub key: Option<KeyId>,
    /// Whether this member lacks that key, and so uploads nothing.
    pub lacks_key: bool,
    pub owned: Option<Ownership>,
    /// The index that the snapshot most recently requested by an operator must include.
    pub wanted: Index,
}

impl BackupSummary {
    pub fn snapshot_at(&self) -> UnixMillis {
        self.snapshot.map_or(UnixMillis(0), |snapshot| snapshot.at.time)
    }
}

pub(super) fn read_clocks(clock: &impl Clock) -> Reading {
    Reading { now: clock.now(), time: UnixMillis(clock.unix_millis()) }
}

impl<C: Clock> BackupHooks<C> for Feed {
    fn applied(&self, entries: &[Entry], applied: &Applied, clock: &C) {
        let changed = !applied.events.is_empty()
            || applied.leases.iter().any(|change| !matches!(change, LeaseChange::Checkpointed(..)))
            || applied.compacted.is_some()
            || applied.members_changed
            || applied.alarms_changed
            || applied.auth_changed;
        let previously_applied = self.backlog().applied();
        let start = entries.partition_point(|entry| entry.index <= previously_applied);
        let end = entries.partition_point(|entry| entry.index <= applied.index);
        let entries = &entries[start..end];
        let Some(first) = entries.first() else { return };
        let last = &entries[entries.len() - 1];

        let mut timing = self.timing();
        let reading = self.observe(&mut timing, clock);
        let earliest = timing.earliest(reading, [first.term, last.term]);
        let cut_off = timing.cut_off_since(reading.now);
        let since = reading.now;
        timing.applied = last.index;
        drop(timing);

        // Entries that are applied while the member is cut off may be as old as the cut. That increases the backup's
        // age but makes no upload due sooner, because the leader has better times for them.
        if let Some(cut_off) = cut_off {
            let oldest = self.pending_since().map_or(cut_off, |pending| pending.min(cut_off));
            self.summary().cut_off_period = (oldest, since);
        }

        let stamp = Stamp {
            revision: applied.revision,
            earliest_time: earliest,
            latest_time: reading.time,
            waiting_since: since,
            changed,
        };
        let mut backlog = self.backlog();
        let pending_before = backlog.pending();
        backlog.push(entries, stamp);
        if backlog.pending() != pending_before {
            self.wake.notify_one();
        }
        if backlog.unsaved_bytes() >= UNSAVED_BYTES_MAX {
            self.save.notify_one();
        }
    }

    fn installed(&self, index: Index, clock: &C) {
        let since = self.timing().cut_off_since(clock.now()).unwrap_or(clock.now());
        self.timing().applied = index;
        self.backlog().install(index, since);
        self.wake.notify_one();
    }

    fn needs_log(&self) -> (Index, u64) {
        (self.backlog().first_needed_index(), self.archive.options.wal_bytes_max)
    }
}

impl Feed {
    /// Creates the feed for a member that starts from the state of `machine`, and loads the marks and clock steps saved
    /// before the restart. Returns `None` if no archive is configured.
    pub fn open<R: Runtime>(
        runtime: &R,
        settings: &Settings,
        paths: &Paths,
        member: NodeId,
        machine: &Machine<R::Backend>,
    ) -> Option<Arc<Self>> {
        let archive = settings.archive.clone()?;
        let share = usize::try_from(settings.memory.bytes() / BACKLOG_SHARE).unwrap_or(usize::MAX);
        let bytes_max = archive.options.backlog_bytes_max.unwrap_or(share);
        let start @ Reading { now, time } = read_clocks(&runtime.clock());
        let saved = marks_file::read(&runtime.disk(), paths, now).unwrap_or_default();
        let steps = steps_file::read(&runtime.disk(), paths);

        // The first mark is skipped, because it only stands for whatever came before the others.
        let oldest = saved.iter().skip(1).find(|mark| mark.stamp.changed);
        let age_at_start = oldest.map_or(0, |mark| time.0.saturating_sub(mark.stamp.latest_time.0));
        let stamp = Stamp {
            revision: machine.store().revision(),
            earliest_time: UnixMillis(0),
            latest_time: time,
            waiting_since: now,
            changed: true,
        };
        let last = LogId { term: machine.term(), index: machine.applied() };
        Some(Arc::new(Self {
            archive,
            backlog: Mutex::new(Backlog::new(last, stamp, saved, bytes_max)),
            timing: Mutex::new(Timing::new(member, start, last.index, steps)),
            wake: Notify::new(),
            save: Notify::new(),
            summary: Mutex::new(BackupSummary {
                unrestorable_since: Some(now),
                age_at_start,
                ..BackupSummary::default()
            }),
            successful_calls: Count::default(),
            uploaded_bytes: Count::default(),
            failures: Count::default(),
            last_failure: Mutex::new(String::new()),
            gaps: Count::default(),
        }))
    }

    /// Reads the monotonic and the wall clock, and passes the reading to `timing`. If the wall clock was set, wakes the
    /// tasks that save and upload that clock step.
    pub(super) fn observe(&self, timing: &mut Timing, clock: &impl Clock) -> Reading {
        let reading = read_clocks(clock);
        if timing.observe(reading) {
            self.save.notify_one();
            self.wake.notify_one();
        }
        reading
    }

    /// Returns the earliest instant at which the oldest change that awaits its upload may have been committed, or
    /// `None` if no change is waiting.
    pub(super) fn pending_since(&self) -> Option<Instant> {
        let applied = self.backlog().pending()?.waiting_since;
        let (from, until) = self.summary().cut_off_period;
        Some(if applied <= until { applied.min(from) } else { applied })
    }

    /// Returns the backup's age: for how many milliseconds a change may have been missing from what can be restored.
    /// The age also grows while the member can't reach the quorum or the store, because it then can't rule out missing
    /// changes.
    pub fn age(&self, now: Instant) -> u64 {
        let pending = self.pending_since();
        let cut_off = self.timing().cut_off_since(now);
        let summary = *self.summary();
        let since = [pending, cut_off, summary.unrestorable_since].into_iter().flatten().min();
        since.map_or(0, |since| now.since(since) + summary.age_at_start)
    }

    /// Asks the archiver for a full snapshot that includes all requests applied so far. Returns the index of the last
    /// such request.
    pub fn request_snapshot(&self) -> Index {
        let index = self.backlog().head().unwrap_or_default().index;
        self.summary().wanted = index;
        self.wake.notify_one();
        index
    }

    pub(super) fn record_failure(&self, fault: &Fault) {
        *lock(&self.last_failure) = fault.to_string();
        self.failures.add(1);
    }

    pub fn last_failure(&self) -> String {
        lock(&self.last_failure).clone()
    }

    pub fn backlog_bytes(&self) -> usize {
        self.backlog().cached_bytes()
    }

    pub fn summary(&self) -> MutexGuard<'_, BackupSummary> {
        lock(&self.summary)
    }

    pub(super) fn backlog(&self) -> MutexGuard<'_, Backlog> {
        lock(&self.backlog)
    }

    pub(super) fn timing(&self) -> MutexGuard<'_, Timing> {
        lock(&self.timing)
    }
}
