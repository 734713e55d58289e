//! Maintains a file at `member/snap/db`, for scripts that copy etcd's database from there or take the file as the sign
//! of a member with data.
//!
//! The file is a backup, or else a placeholder that no restore accepts. A dedicated thread writes a new file beside it
//! and renames that into place, so a reader always gets a complete file, however long it reads. A failure never stops
//! the member.
//!
//! By default, [`pace`] decides when the backup is refreshed. [`space`] decides when the placeholder replaces it. A
//! damaged member does neither, because its backup may be the only good copy.

mod pace;
mod saved;
mod space;

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;

use self::{
    pace::{Backup, Pace, Poll},
    saved::Saved,
    space::SpaceNeeded,
};
use crate::{
    error::Fault,
    go,
    interchange::{self, BackupStream, Checksum, Plan},
    membership::Member,
    node::Condition,
    runtime::{Clock as _, Runtime},
    server::{
        member::{Handle, WeakHandle},
        metrics::{Metrics, SnapDbMetrics},
        settings::Extensions,
    },
    storage::{Backend as _, Disk, OpenMode, Paths, Sha256, SnapDb, StagedFile, snapshot_body},
    table::OneMoment,
    types::{Index, Revision},
};

/// The polling interval while the refresher of `member/snap/db` waits for a starting member to join its cluster.
const POLL: Duration = Duration::from_millis(200);

/// The interval between checks of whether `member/snap/db` needs a refresh, or has to give up its space.
const TICK: Duration = Duration::from_secs(1);

/// The longest delay before a failed refresh of `member/snap/db` is retried. At most one failure is reported in this
/// period, or in `--snap-db-interval` if that is shorter.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How long a shutdown waits for a running refresh of `member/snap/db` to be cancelled.
const CANCEL_MAX: Duration = Duration::from_secs(2);

/// How long a shutdown may spend on writing the final backup to `member/snap/db`.
const LAST_BACKUP_MAX: Duration = Duration::from_secs(5);

/// The largest store, in bytes, whose final backup can be written in [`LAST_BACKUP_MAX`].
const LAST_BACKUP_BYTES_MAX: u64 = 256 << 20;

/// The number of bytes of the backup that are written and synced at a time. A sync of the WAL may have to wait for one
/// such chunk.
const CHUNK_BYTES: usize = 1 << 20;

/// When `member/snap/db` is refreshed, as selected by `--snap-db-interval`: paced by its cost, at a fixed interval, or
/// never.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Paced,
    Every(Duration),
    PlaceholderOnly,
}

/// Keeps one member's `member/snap/db` up to date. A mutex serializes the refresh thread and the final refresh at
/// shutdown.
pub(crate) struct Refresher<R: Runtime> {
    file: Arc<tokio::sync::Mutex<DbFile<R>>>,
    is_stopping: AtomicBool,
}

/// A callback that sleeps for the given duration. It returns `false` if the refresh should be cancelled, as when the
/// member stops.
type Sleep<'a> = &'a mut dyn FnMut(Duration) -> bool;

impl<R: Runtime> Refresher<R> {
    /// Creates the refresher of a member's `member/snap/db`, and writes a placeholder there if the file is missing.
    pub fn new(handle: &Handle<R>, extensions: &Extensions, metrics: &Metrics) -> Arc<Self> {
        let mode = if extensions.disable_snap_db || extensions.on_trial {
            Mode::PlaceholderOnly
        } else if extensions.snap_db_interval.is_zero() {
            Mode::Paced
        } else {
            Mode::Every(extensions.snap_db_interval)
        };
        let paths = handle.paths().clone();
        let clock = handle.runtime().clock();
        let path = paths.snap.join(SnapDb::NAME);
        let file = DbFile {
            member: handle.downgrade(),
            disk: handle.runtime().disk(),
            pace: Pace::new(),
            due_at: 0,
            last_comparison: None,
            is_short_of_space: false,
            reported_at: None,
            metrics: metrics.add_snap_db(),
            is_checked: false,
            has_warned_of_v2: false,
            paths,
            path,
            clock,
            mode,
        };
        // An error is ignored here: the refresh thread tries again, and reports a failure.
        let _ = file.create_if_missing();
        Arc::new(Self { file: Arc::new(file.into()), is_stopping: false.into() })
    }

    /// Refreshes `member/snap/db` repeatedly until the member stops. Blocks the calling thread.
    pub fn run(&self, sleep: Sleep) {
        let mut sleep_unless_stopping = |pause| sleep(pause) && !self.is_stopping.load(Relaxed);
        let mut pause = POLL;
        while sleep_unless_stopping(pause) {
            let Some(next_pause) = self.file.blocking_lock().attempt_refresh(&mut sleep_unless_stopping)
            else {
                return;
            };
            pause = next_pause;
        }
    }

    /// Ends the refreshes after a clean stop of the member. Unless `--snap-db-interval` is set, it leaves in
    /// `member/snap/db` a backup with all data, or else the placeholder.
    pub async fn close(&self) {
        self.is_stopping.store(true, Relaxed);
        let Ok(mut file) = tokio::time::timeout(CANCEL_MAX, self.file.clone().lock_owned()).await else {
            tracing::warn!("member/snap/db may be out of date: its refresh did not end before the stop");
            return;
        };
        if file.mode == Mode::Paced
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || file.refresh_at_stop()).await
        {
            tracing::info!(%error, "member/snap/db was not refreshed at the stop");
        }
    }
}

/// The file `member/snap/db`, and the state of its refreshes. Timestamps are in microseconds of `clock`.
struct DbFile<R: Runtime> {
    member: WeakHandle<R>,
    disk: R::Disk,
    paths: Paths,
    path: PathBuf,
    clock: R::Clock,
    mode: Mode,
    metrics: SnapDbMetrics,
    pace: Pace,
    /// When the next refresh is due, if `--snap-db-interval` is set.
    due_at: u64,
    last_comparison: Option<Comparison>,
    /// Whether the member has logged that the disk is too full for the backup, and has written none since.
    is_short_of_space: bool,
    /// When a failed refresh was last logged, in microseconds of `clock`.
    reported_at: Option<u64>,
    /// Whether the backup in `member/snap/db` is known to match its trailing SHA-256.
    is_checked: bool,
    has_warned_of_v2: bool,
}

/// The last comparison of the backup with the member's data. It is kept so that it need not be repeated each second.
#[derive(Clone, Copy)]
struct Comparison {
    /// The applied index of the backup.
    saved: Index,
    /// The applied index of the member.
    applied: Index,
    is_current: bool,
}

/// The outcome of an attempt to refresh `member/snap/db` that did not fail.
enum Refresh {
    /// The file is a backup with everything that the member has applied.
    Current,
    /// No backup was written, because none is due.
    Skipped,
    /// The file is the placeholder, because the disk has too little free space for a backup.
    NoSpace,
    /// No backup was written, because the member has not joined its cluster yet or is still applying its WAL.
    NotReady,
    /// The refresh was cancelled, because the member is stopping.
    Stopped,
}

impl<R: Runtime> DbFile<R> {
    /// Makes one attempt to refresh `member/snap/db`, and reports the result in the metrics and the log. Returns the
    /// delay before the next attempt, or `None` if the member is stopping.
    fn attempt_refresh(&mut self, sleep: Sleep) -> Option<Duration> {
        let unix_seconds = self.clock.unix_millis() / 1000;
        match self.refresh(false, sleep) {
            Ok(Refresh::Stopped) => return None,
            Ok(Refresh::NotReady) => return Some(POLL),
            Ok(Refresh::Skipped) => {}
            Ok(Refresh::Current) => self.metrics.last_success.set(unix_seconds as i64),
            Ok(Refresh::NoSpace) => {
                // `give_up_space` has logged the shortage.
                self.count_failure();
            }
            Err(error) => {
                if self.count_failure() {
                    tracing::warn!(path = %self.path.display(), %error, "failed to refresh the backup; will retry");
                }
            }
        }
        match self.due_at.saturating_sub(self.clock.micros()) {
            0 => Some(TICK),
            remaining_micros => Some(Duration::from_micros(remaining_micros).min(TICK)),
        }
    }

    /// Counts a failed refresh in the metrics, unless one was counted recently. Returns whether it did.
    fn count_failure(&mut self) -> bool {
        let period = match self.mode {
            Mode::Every(interval) => interval.min(RETRY_MAX),
            Mode::Paced | Mode::PlaceholderOnly => RETRY_MAX,
        };
        if self.reported_at.is_some_and(|at| self.since(at) < period) {
            return false;
        }
        self.reported_at = Some(self.clock.micros());
        self.metrics.failures.inc();
        true
    }

    /// Writes a final backup at shutdown, or the placeholder if that would take too long. Scripts rely on the file of a
    /// stopped etcd having all writes, so an older backup must not remain.
    fn refresh_at_stop(&mut self) -> Result<Refresh, Fault> {
        let clock = self.clock.clone();
        let deadline = self.clock.micros() + LAST_BACKUP_MAX.as_micros() as u64;
        match self.refresh(true, &mut |_| clock.micros() < deadline)? {
            Refresh::Stopped if clock.micros() >= deadline => {
                self.discard("a last backup would have delayed the stop")
            }
            refresh => Ok(refresh),
        }
    }

    fn refresh(&mut self, is_last: bool, sleep: Sleep) -> Result<Refresh, Fault> {
        let Some(handle) = self.member.upgrade() else { return Ok(Refresh::Stopped) };
        let found = self.create_if_missing().map_err(|error| self.fault(error))?;
        if self.mode == Mode::PlaceholderOnly && found == SnapDb::Placeholder {
            return Ok(Refresh::Skipped);
        }
        // The commit index is 0 until the node has run.
        if handle.committed() == Index(0)
            || !handle.view().roster.member(handle.id()).is_some_and(Member::has_published)
        {
            return Ok(Refresh::NotReady);
        }
        if handle.has_corrupt_alarm() {
            return Err(Fault::Refused("the alarm CORRUPT is raised for this member".into()));
        }
        let is_fixed = matches!(self.mode, Mode::Every(_));
        if !is_fixed && handle.condition() != Condition::Sound {
            return Err(Fault::Refused("the member has found damage in its files".into()));
        }
        if is_fixed && !self.has_warned_of_v2 {
            self.has_warned_of_v2 = handle.warn_of_v2_keys("member/snap/db");
        }

        let state = handle.state();
        let me = handle.id();
        let last_index = handle.last_index();
        let logged_bytes = handle.stats().wal_bytes.get();
        let is_sound = handle.condition() == Condition::Sound;
        drop(handle);

        let revision = state.store().revision();
        let view = state.tables().snapshot()?;
        let applied = snapshot_body::applied_index(&view)?;
        let saved = self.open_saved(applied).filter(|saved| is_fixed || saved.has_member(me));
        let saved_index = saved.as_ref().map_or(Index(0), |saved| saved.index);
        if saved_index > last_index.max(applied) {
            return Err(Fault::Refused(format!(
                "it is of index {saved_index}, and this member has only applied {applied} so far. If it is from another \
                 cluster, move it away"
            )));
        }
        let data_bytes = state.tables().size_in_use()?;
        let needed = SpaceNeeded::for_data(data_bytes);
        if self.mode != Mode::PlaceholderOnly && is_sound && self.free_bytes()? < needed.to_keep {
            // An open backup would keep its space.
            drop(saved);
            return self.give_up_space(needed);
        }
        if saved_index > applied {
            // The member is still applying its WAL.
            return Ok(Refresh::NotReady);
        }

        let backup = self.compare(saved, &view, applied, revision)?;
        match self.mode {
            Mode::PlaceholderOnly => self.discard("--snap-db-interval is 0"),
            Mode::Every(interval) => self.refresh_at_interval(interval, backup, |file| {
                file.check_space(needed)?;
                file.write(Plan::of_store(view, state.store())?, needed.to_keep, sleep)
            }),
            Mode::Paced => {
                let now = Duration::from_micros(self.clock.micros());
                self.refresh_paced(Poll { now, logged_bytes, data_bytes, backup }, is_last, view, sleep)
            }
        }
    }

    /// Calls `write` if `--snap-db-interval` has passed and the backup is not current.
    fn refresh_at_interval(
        &mut self,
        interval: Duration,
        backup: Backup,
        write: impl FnOnce(&mut Self) -> Result<Refresh, Fault>,
    ) -> Result<Refresh, Fault> {
        let began = self.clock.micros();
        if began < self.due_at {
            return Ok(if backup == Backup::Current { Refresh::Current } else { Refresh::Skipped });
        }

        let refreshed = if backup == Backup::Current { Ok(Refresh::Current) } else { write(self) };
        let period = if refreshed.is_ok() { interval } else { interval.min(RETRY_MAX) };
        // At most half of the time goes into backups.
        let period = period.max(2 * self.since(began));
        self.due_at = began.saturating_add(u64::try_from(period.as_micros()).unwrap_or(u64::MAX));
        refreshed
    }

    /// Writes a backup of `view` if [`Pace`] says that one is due, or if this `is_last` chance before the member stops.
    fn refresh_paced(
        &mut self,
        poll: Poll,
        is_last: bool,
        view: impl OneMoment,
        sleep: Sleep,
    ) -> Result<Refresh, Fault> {
        // The pace is polled in any case, because it keeps account of the writes.
        let is_due = self.pace.poll(poll) || is_last;
        match poll.backup {
            Backup::Current => return Ok(Refresh::Current),
            Backup::Outdated { .. } if !is_due => return Ok(Refresh::Skipped),
            Backup::None if !is_due => return self.discard("the file was no backup of this member's data"),
            Backup::Outdated { .. } | Backup::None => {}
        }
        if is_last && poll.data_bytes > LAST_BACKUP_BYTES_MAX {
            return self.discard("a last backup would have delayed the stop");
        }
        let needed = SpaceNeeded::for_data(poll.data_bytes);
        if self.free_bytes()? < needed.to_write {
            return self.give_up_space(needed);
        }

        // `Plan::of_store` is faster, but takes memory for each revision.
        let written = Plan::new(view).and_then(|plan| self.write(plan, needed.to_keep, sleep));
        self.pace.note_rewrite(poll.data_bytes, written.is_err());
        // If the backend is damaged, the older backup may be the only good copy.
        if is_last && matches!(written, Err(Fault::Io { .. } | Fault::Refused(_))) {
            self.discard("the last backup has failed")?;
        }
        written
    }

    /// Opens the backup in `member/snap/db`. Returns `None` if there is none, or if it is damaged and claims to have
    /// all entries up to `applied`.
    fn open_saved(&mut self, applied: Index) -> Option<Saved<<R::Disk as Disk>::File>> {
        let file = self.disk.open(&self.path, OpenMode::Read).ok()?;
        let saved = Saved::open(file)?;
        if saved.index >= applied && !self.is_intact() { None } else { Some(saved) }
    }

    /// Returns whether the backup matches its trailing SHA-256. An intact backup is read only once.
    fn is_intact(&mut self) -> bool {
        if !self.is_checked
            && let Ok(file) = self.disk.open(&self.path, OpenMode::Read)
        {
            self.is_checked = matches!(interchange::checksum(&file, SnapDb::NAME), Ok(Checksum::Right));
        }
        self.is_checked
    }

    /// Compares the `saved` backup with the member's data in `view`, whose applied index is `applied`.
    fn compare(
        &mut self,
        saved: Option<Saved<<R::Disk as Disk>::File>>,
        view: &impl OneMoment,
        applied: Index,
        revision: Revision,
    ) -> Result<Backup, Fault> {
        let Some(saved) = saved else { return Ok(Backup::None) };
        let is_current = match self.last_comparison {
            _ if saved.index == applied => true,
            // An outdated backup stays outdated.
            Some(last) if last.saved == saved.index && (last.applied == applied || !last.is_current) => {
                last.is_current
            }
            _ => saved.has_data_of(view, revision)?,
        };
        self.last_comparison = Some(Comparison { saved: saved.index, applied, is_current });
        if is_current {
            // Only a backup that is going to stay is worth verifying.
            return Ok(if self.is_intact() { Backup::Current } else { Backup::None });
        }
        // A backup without a time, or from before the clock was set back, counts as old.
        let now = self.clock.unix_millis() / 1000;
        let age = saved.written_at.and_then(|written_at| now.checked_sub(written_at));
        Ok(Backup::Outdated { age: age.map_or(Duration::MAX, Duration::from_secs) })
    }

    fn free_bytes(&self) -> Result<u64, Fault> {
        self.disk.room(&self.paths.snap).map_err(|error| self.fault(error))
    }

    /// Returns an error if the disk has too little free space to begin a backup.
    fn check_space(&self, needed: SpaceNeeded) -> Result<(), Fault> {
        let free_bytes = self.free_bytes()?;
        if free_bytes >= needed.to_write {
            return Ok(());
        }
        let free = go::human_size(free_bytes);
        let needed = go::human_size(needed.to_write);
        Err(Fault::Refused(format!(
            "not enough disk space: {free} are free, and a new backup needs {needed}"
        )))
    }

    /// Replaces the backup with the placeholder, because the disk is short of space. Logs that once for each shortage.
    fn give_up_space(&mut self, needed: SpaceNeeded) -> Result<Refresh, Fault> {
        self.replace_with_placeholder()?;
        if !self.is_short_of_space {
            self.is_short_of_space = true;
            tracing::warn!(
                free = go::human_size(self.free_bytes()?),
                needed = go::human_size(needed.to_write),
                "not enough disk space for a backup at member/snap/db, so the file is a placeholder without data. \
                 Free disk space, or set --snap-db-interval=0 if nothing copies this file"
            );
        }
        Ok(Refresh::NoSpace)
    }

    /// Writes a backup and renames it to `member/snap/db`. Fails as soon as completing it would leave less than
    /// `reserve` bytes free on the disk.
    fn write(&mut self, plan: Plan<impl OneMoment>, reserve: u64, sleep: Sleep) -> Result<Refresh, Fault> {
        let dir = &self.paths.snap;
        let fault = |error| self.fault(error);
        let mut stream = BackupStream::new(Arc::new(plan));
        let bytes = stream.bytes();
        let writer = rand::random::<u32>().into();
        let mut file = StagedFile::create(self.disk.clone(), dir, SnapDb::NAME, writer).map_err(fault)?;
        let mut hash = Sha256::new();

        let mut opening = Vec::from(stream.next_chunk(CHUNK_BYTES)?.unwrap_or_default());
        SnapDb::mark(&mut opening, self.clock.unix_millis() / 1000);
        let mut next = Some(Bytes::from(opening));
        let mut remaining_bytes = bytes;
        while let Some(chunk) = next {
            if !sleep(Duration::ZERO) || self.member.upgrade().is_none() {
                return Ok(Refresh::Stopped);
            }
            let mut free_bytes = self.free_bytes()?;
            if free_bytes < remaining_bytes + reserve {
                file.trim().map_err(fault)?;
                free_bytes = self.free_bytes()?;
            }
            if free_bytes < remaining_bytes + reserve {
                let [free, remaining, reserve] = [free_bytes, remaining_bytes, reserve].map(go::human_size);
                return Err(Fault::Refused(format!(
                    "not enough disk space: {free} are free, the backup takes {remaining} more, and {reserve} are kept for the member"
                )));
            }
            hash.update(&chunk);
            file.write(&chunk).map_err(fault)?;
            if chunk.len() >= CHUNK_BYTES {
                file.sync().map_err(fault)?;
            }
            remaining_bytes = remaining_bytes.saturating_sub(chunk.len() as u64);
            next = stream.next_chunk(CHUNK_BYTES)?;
        }

        file.write(&hash.finalize()).map_err(fault)?;
        file.sync().map_err(fault)?;
        self.move_etcd_database_aside().map_err(fault)?;
        file.keep().map_err(fault)?;
        self.is_checked = true;
        self.is_short_of_space = false;
        self.metrics.placeholder.set(0);
        tracing::debug!(bytes, "refreshed the backup at member/snap/db");
        Ok(Refresh::Current)
    }

    /// Writes the placeholder if `member/snap/db` is missing, and returns which kind of file is there afterwards.
    fn create_if_missing(&self) -> io::Result<SnapDb> {
        let mut found = SnapDb::of(&self.disk, &self.paths)?;
        if found == SnapDb::Missing {
            SnapDb::write_placeholder(&self.disk, &self.paths)?;
            found = SnapDb::Placeholder;
        }
        self.metrics.placeholder.set((found == SnapDb::Placeholder).into());
        Ok(found)
    }

    /// Replaces `member/snap/db` with the placeholder and logs `why`, unless the file already is the placeholder.
    fn discard(&self, why: &str) -> Result<Refresh, Fault> {
        if self.replace_with_placeholder()? {
            tracing::info!(why, "member/snap/db is now a placeholder without data");
        }
        Ok(Refresh::Skipped)
    }

    /// Replaces `member/snap/db` with the placeholder. Returns `false` if the file already is the placeholder.
    fn replace_with_placeholder(&self) -> Result<bool, Fault> {
        let found = SnapDb::of(&self.disk, &self.paths).map_err(|error| self.fault(error))?;
        if found == SnapDb::Placeholder {
            return Ok(false);
        }
        self.write_placeholder().map_err(|error| self.fault(error))?;
        self.metrics.placeholder.set(1);
        Ok(true)
    }

    /// Writes the placeholder over `member/snap/db`. If the disk is too full even for that, removes the old file first.
    fn write_placeholder(&self) -> io::Result<()> {
        self.move_etcd_database_aside()?;
        match SnapDb::write_placeholder(&self.disk, &self.paths) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                self.disk.remove_file(&self.path)?;
                SnapDb::write_placeholder(&self.disk, &self.paths)
            }
            written => written,
        }
    }

    fn since(&self, moment: u64) -> Duration {
        Duration::from_micros(self.clock.micros() - moment)
    }

    fn fault(&self, error: io::Error) -> Fault {
        Fault::io(format!("write to {}", self.paths.snap.display()), error)
    }

    /// If `member/snap/db` is an etcd database that etcd's tools or an operator have put there, renames it to an unused
    /// name so that it is not overwritten.
    fn move_etcd_database_aside(&self) -> io::Result<()> {
        // Unlike `SnapDb::of`, this fails if the process is out of file descriptors.
        if SnapDb::of_file(&self.disk.open(&self.path, OpenMode::Read)?) != SnapDb::Etcd {
            return Ok(());
        }
        let mut aside = self.paths.snap.join(SnapDb::ASIDE);
        let mut number = 1;
        while self.disk.exists(&aside)? {
            number += 1;
            aside.set_file_name(format!("{}.{number}", SnapDb::ASIDE));
        }
        self.disk.rename(&self.path, &aside)?;
        tracing::warn!(
            from = %self.path.display(), to = %aside.display(),
            "moved a database of etcd aside, to make room for the backup; this member does not use it"
        );
        self.disk.sync_dir(&self.paths.snap)
    }
}
