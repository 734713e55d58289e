//! What the archiver shares with the rest of the member: the applier puts entries in, and the metrics read its state.

use std::sync::Arc;

use tokio::sync::Notify;

use super::backlog::{Backlog, Stamp};
use crate::{
    archive::{Archive, UnixMillis},
    lease::LeaseChange,
    raft::Entry,
    runtime::Clock,
    server::{
        member::{hooks::BackupHooks, stats::Count},
        settings::Settings,
    },
    state::{Applied, Machine},
    storage::{Disk, Paths, wal},
    sync::{Mutex, MutexGuard, lock},
    table::Tables,
    types::{Index, Instant, Revision},
};

/// The share of the memory budget that the backlog may take on top of it.
const BACKLOG_SHARE: u64 = 16;

/// See the module.
pub(crate) struct Feed {
    pub(super) archive: Archive,
    backlog: Mutex<Backlog>,
    /// Wakes the archiver when an upload becomes due sooner.
    pub(super) wake: Notify,
    known: Mutex<Known>,
    pub uploaded_bytes: Count,
    pub failures: Count,
    pub gaps: Count,
}

/// What the archiver has learned of the archive.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Known {
    /// Since when changes are missing that no delta can bring: the chain lacks its snapshot.
    pub unrestorable_since: Option<Instant>,
    /// All changes up to this time can be restored.
    pub complete_at: UnixMillis,
    pub snapshot_at: UnixMillis,
    pub revision: Revision,
    pub uploads: bool,
}

/// What a start reads for the archiver before it locks the WAL.
pub(crate) struct Unopened {
    archive: Archive,
    bytes_max: usize,
    entries: Vec<Entry>,
}

impl Unopened {
    /// None if the member has no archive.
    pub fn read(disk: &impl Disk, settings: &Settings, paths: &Paths) -> Option<Self> {
        let archive = settings.archive.clone()?;
        let share = usize::try_from(settings.memory.bytes() / BACKLOG_SHARE).unwrap_or(usize::MAX);
        let bytes_max = archive.options.backlog_bytes_max.unwrap_or(share);
        // The start itself reports a WAL that can't be read.
        let entries = wal::recent(disk, &paths.wal, bytes_max / 2).unwrap_or_default();
        Some(Self { archive, bytes_max, entries })
    }

    /// The feed of a member that goes on with `machine`.
    pub fn open<T: Tables>(self, machine: &Machine<T>, clock: &impl Clock) -> Arc<Feed> {
        let Self { archive, bytes_max, mut entries } = self;
        entries.retain(|entry| entry.index <= machine.applied());
        if entries.last().is_some_and(|last| (last.index, last.term) != (machine.applied(), machine.term())) {
            entries.clear();
        }
        let floor = entries.first().map_or(machine.applied(), |first| first.index.prev());
        let mut backlog = Backlog::new(floor, clock.now(), bytes_max);
        // When they were applied is not known. A later time keeps them out of restores to times before theirs.
        backlog.push(&entries, stamp(machine.store().revision(), true, clock));
        Arc::new(Feed {
            archive,
            backlog: Mutex::new(backlog),
            wake: Notify::new(),
            known: Mutex::new(Known { unrestorable_since: Some(clock.now()), ..Known::default() }),
            uploaded_bytes: Count::default(),
            failures: Count::default(),
            gaps: Count::default(),
        })
    }
}

fn stamp(revision: Revision, changed: bool, clock: &impl Clock) -> Stamp {
    Stamp { revision, time: UnixMillis(clock.unix_millis()), now: clock.now(), changed }
}

impl<C: Clock> BackupHooks<C> for Feed {
    fn applied(&self, entries: &[Entry], applied: &Applied, clock: &C) {
        let changed = !applied.events.is_empty()
            || applied.leases.iter().any(|change| !matches!(change, LeaseChange::Checkpointed(..)))
            || applied.compacted.is_some()
            || applied.members_changed
            || applied.alarms_changed
            || applied.auth_changed;
        let stamp = stamp(applied.revision, changed, clock);
        let after = |index: Index| entries.partition_point(|entry| entry.index <= index);
        let mut backlog = self.backlog();
        let (before, first) = (backlog.pending(), after(backlog.applied()));
        backlog.push(&entries[first..after(applied.index)], stamp);
        if backlog.pending() != before {
            self.wake.notify_one();
        }
    }

    fn installed(&self, index: Index, clock: &C) {
        let mut backlog = self.backlog();
        let since = backlog.pending().map_or(clock.now(), |pending| pending.since);
        *backlog = Backlog::new(index, since, backlog.bytes_max());
        self.wake.notify_one();
    }
}

impl Feed {
    /// Milliseconds for which a change has been missing from what can be restored.
    pub fn age(&self, now: Instant) -> u64 {
        let pending = self.backlog().pending().map(|pending| pending.since);
        let unrestorable = self.known().unrestorable_since;
        pending.into_iter().chain(unrestorable).min().map_or(0, |since| now.since(since))
    }

    pub fn backlog_bytes(&self) -> usize {
        self.backlog().bytes()
    }

    pub fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    pub(super) fn backlog(&self) -> MutexGuard<'_, Backlog> {
        lock(&self.backlog)
    }
}
