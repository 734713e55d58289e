//! Maintains a file at `member/snap/db`, for scripts that copy etcd's database from there or take the file as the sign
//! of a member with data.
//!
//! The file is a backup, or else a placeholder that no restore accepts. A dedicated thread writes a new file beside it
//! and renames that into place, so a reader always gets a complete file, however long it reads. A failure never stops
//! the member.
//!
//! By default, [`pace`] decides when the backup is refreshed and when the placeholder replaces it. A damaged member
//! does neither, because its backup may be the only good copy.

mod pace;

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};

use self::pace::{PaceInputs, Step};
use crate::{
    error::Fault,
    go,
    interchange::{self, Checksum, Plan, Sweep, bbolt::Database},
    membership::{Member, Roster},
    node::Condition,
    runtime::{Clock as _, Runtime},
    server::{
        member::{Handle, WeakHandle},
        metrics::{Metrics, SnapDbMetrics},
        settings::Extensions,
    },
    storage::{
        Backend as _, Disk as _, OpenMode, Paths, Sha256, SnapDb, StagedFile,
        snapshot_body::{self, FREE_BYTES_MIN},
    },
    table::OneMoment,
    types::{Index, NodeId},
};

/// The polling interval while the refresher of `member/snap/db` waits for a starting member to join its cluster.
const POLL: Duration = Duration::from_millis(200);

/// The interval between checks of whether `member/snap/db` needs a refresh, unless `--snap-db-interval` sets one.
const TICK: Duration = Duration::from_secs(1);

/// The longest delay before a failed refresh of `member/snap/db` is retried. Without `--snap-db-interval`, at most one
/// failure is reported in this period.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How long a shutdown waits for a running refresh of `member/snap/db` to be cancelled.
const CANCEL_MAX: Duration = Duration::from_secs(2);

/// How long a shutdown may spend on writing the final backup to `member/snap/db`.
const LAST_BACKUP_MAX: Duration = Duration::from_secs(5);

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
        let mode = match extensions.snap_db_interval {
            _ if extensions.disable_snap_db || extensions.on_trial => Mode::PlaceholderOnly,
            Duration::ZERO => Mode::Paced,
            interval => Mode::Every(interval),
        };
        let (paths, clock) = (handle.paths().clone(), handle.runtime().clock());
        let path = paths.snap.join(SnapDb::NAME);
        let now = clock.unix_millis() / 1000;
        let age = path.metadata().map_or(0, |file| now.saturating_sub(file.mtime().unsigned_abs()));
        let file = DbFile {
            member: handle.downgrade(),
            disk: handle.runtime().disk(),
            written_at: clock.micros(),
            age_at_start: Duration::from_secs(age),
            cpu: Duration::ZERO,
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
        let mut sleep = |pause| sleep(pause) && !self.is_stopping.load(Relaxed);
        let mut pause = Some(POLL);
        while pause.is_some_and(&mut sleep) {
            pause = self.file.blocking_lock().attempt(&mut sleep);
        }
    }

    /// Ends the refreshes after a clean stop of the member. Unless `--snap-db-interval` is set, it leaves in
    /// `member/snap/db` a backup with all data, or else the placeholder.
    pub async fn close(&self) {
        self.is_stopping.store(true, Relaxed);
        let Ok(mut file) = tokio::time::timeout(CANCEL_MAX, self.file.clone().lock_owned()).await else {
            return tracing::warn!(
                "member/snap/db may be out of date: its refresh did not end before the stop"
            );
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
    /// When the last backup was begun, or when the member started if there was none since. In microseconds of `clock`.
    written_at: u64,
    /// The age of the file when the member started; zero once a backup was begun. With it, restarts neither hasten nor
    /// delay a refresh.
    age_at_start: Duration,
    /// The CPU time that the last backup took, even if it failed.
    cpu: Duration,
    /// When a failed refresh was last logged, in microseconds of `clock`.
    reported_at: Option<u64>,
    /// Whether the backup in `member/snap/db` is known to match its trailing SHA-256.
    is_checked: bool,
    has_warned_of_v2: bool,
}

/// The outcome of an attempt to refresh `member/snap/db` that did not fail.
enum Refresh {
    /// The file is a backup with everything that the member has applied.
    Current,
    /// No backup was written, because none is due.
    Skipped,
    /// No backup was written, because the member has not joined its cluster yet or is still applying its WAL.
    NotReady,
    /// The refresh was cancelled, because the member is stopping.
    Stopped,
}

impl<R: Runtime> DbFile<R> {
    /// Makes one attempt to refresh `member/snap/db`, and reports the result in the metrics and the log. Returns the
    /// delay before the next attempt, or `None` if the member is stopping.
    fn attempt(&mut self, sleep: Sleep) -> Option<Duration> {
        let (began, unix_millis) = (self.clock.micros(), self.clock.unix_millis());
        let fixed = if let Mode::Every(interval) = self.mode { Some(interval) } else { None };
        let mut period = fixed.unwrap_or(TICK);
        match self.refresh(false, sleep) {
            Ok(Refresh::Stopped) => return None,
            Ok(Refresh::NotReady) => period = POLL,
            Ok(Refresh::Skipped) => {}
            Ok(Refresh::Current) => self.metrics.last_success.set((unix_millis / 1000) as i64),
            Err(error) => {
                if fixed.is_some() || self.reported_at.is_none_or(|at| self.since(at) >= RETRY_MAX) {
                    self.reported_at = Some(began);
                    self.metrics.failures.inc();
                    tracing::warn!(path = %self.path.display(), %error, "failed to refresh the backup; will retry");
                }
                period = period.min(RETRY_MAX);
            }
        }
        // With a fixed interval, at most half of the time goes into backups.
        let took = self.since(began);
        Some(if fixed.is_some() { period.saturating_sub(took).max(took) } else { period })
    }

    /// Writes a final backup at shutdown, or the placeholder if that would take too long. Scripts rely on the file of a
    /// stopped etcd having all writes, so an older backup must not remain.
    fn refresh_at_stop(&mut self) -> Result<Refresh, Fault> {
        let (clock, deadline) =
            (self.clock.clone(), self.clock.micros() + LAST_BACKUP_MAX.as_micros() as u64);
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
        if (self.mode, found) == (Mode::PlaceholderOnly, SnapDb::Placeholder) {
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
        self.has_warned_of_v2 =
            self.has_warned_of_v2 || (is_fixed && handle.warn_of_v2_keys("member/snap/db"));
        let (state, me, logged) = (handle.state(), handle.id(), handle.last_index());
        drop(handle);
        let view = state.tables().snapshot()?;
        let index = snapshot_body::applied_index(&view)?;
        let saved = self.saved_index(index, (!is_fixed).then_some(me));
        match (saved, self.mode) {
            (Some(saved), _) if saved > index && saved <= logged => Ok(Refresh::NotReady),
            (Some(saved), _) if saved > index => Err(Fault::Refused(format!(
                "it is of index {saved}, and this member has only applied {index} so far. If it is from another cluster, \
                 move it away"
            ))),
            (_, Mode::PlaceholderOnly) => self.discard("--snap-db-interval is 0"),
            (Some(saved), Mode::Every(_)) if saved == index => Ok(Refresh::Current),
            (_, Mode::Every(_)) => self.write(Plan::of_store(view, state.store())?, FREE_BYTES_MIN, sleep),
            (_, Mode::Paced) => {
                let facts = PaceInputs {
                    store_bytes: state.tables().size_in_use()?,
                    backup_bytes: saved.and_then(|_| self.path.metadata().ok()).map(|file| file.len()),
                    free_bytes: self.disk.room(&self.paths.snap).map_err(|error| self.fault(error))?,
                    age: self.age_at_start + self.since(self.written_at),
                    cpu: self.cpu,
                    is_current: saved == Some(index),
                    is_last,
                };
                self.refresh_paced(facts, view, sleep)
            }
        }
    }

    fn refresh_paced(
        &mut self,
        facts: PaceInputs,
        view: impl OneMoment,
        sleep: Sleep,
    ) -> Result<Refresh, Fault> {
        match facts.step() {
            Step::Keep if facts.is_current => Ok(Refresh::Current),
            Step::Keep => Ok(Refresh::Skipped),
            Step::Discard => self.discard(
                "the file no longer stood for this member's data, and the next backup is not due yet",
            ),
            Step::FreeSpace => {
                self.discard("the disk is short of space")?;
                let [free, needed] = [facts.free_bytes, facts.needed_bytes()].map(go::human_size);
                Err(Fault::Refused(format!(
                    "not enough disk space: {free} are free, and the file is a placeholder without data until {needed} are. \
                     Free disk space, or set --snap-db-interval=0 if nothing copies this file"
                )))
            }
            Step::Write => {
                let cpu = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
                let before = cpu();
                (self.written_at, self.age_at_start) = (self.clock.micros(), Duration::ZERO);
                // `Plan::of_store` is faster, but takes memory for each revision.
                let written = Plan::new(view).and_then(|plan| self.write(plan, facts.reserve_bytes(), sleep));
                self.cpu = cpu().saturating_sub(before);
                // If the backend is damaged, the older backup may be the only good copy.
                if facts.is_last && matches!(written, Err(Fault::Io { .. } | Fault::Refused(_))) {
                    self.discard("the last backup has failed")?;
                }
                written
            }
        }
    }

    /// Returns the applied index of the backup in `member/snap/db`. Returns `None` if there is no readable, intact
    /// backup, or if `member` is given and is not in the backup's cluster.
    fn saved_index(&mut self, applied: Index, member: Option<NodeId>) -> Option<Index> {
        let open = || self.disk.open(&self.path, OpenMode::Read).ok();
        let file = open().filter(|file| SnapDb::of_file(file) == SnapDb::Backup)?;
        let backup = Database::open(file, SnapDb::NAME).ok()?;
        if let Some(member) = member {
            Roster::load(&backup).ok()?.member(member)?;
        }
        let saved = snapshot_body::applied_index(&backup).ok()?;
        // The hash of an older backup is not checked, because it is going to be replaced anyway.
        if saved >= applied && !self.is_checked {
            self.is_checked = interchange::checksum(&open()?, SnapDb::NAME).ok()? == Checksum::Right;
            return self.is_checked.then_some(saved);
        }
        Some(saved)
    }

    /// Writes a backup and renames it to `member/snap/db`. Fails as soon as completing it would leave less than
    /// `reserve` bytes free on the disk.
    fn write(&mut self, plan: Plan<impl OneMoment>, reserve: u64, sleep: Sleep) -> Result<Refresh, Fault> {
        let (dir, fault) = (&self.paths.snap, |error| self.fault(error));
        let mut sweep = Sweep::new(Arc::new(plan));
        let (bytes, writer) = (sweep.bytes(), rand::random::<u32>().into());
        let mut file = StagedFile::create(self.disk.clone(), dir, SnapDb::NAME, writer).map_err(fault)?;
        let mut hash = Sha256::new();
        let mut opening = Vec::from(sweep.next_piece(CHUNK_BYTES)?.unwrap_or_default());
        SnapDb::mark(&mut opening);
        let (mut next, mut left) = (Some(Bytes::from(opening)), bytes);
        while let Some(chunk) = next {
            if !sleep(Duration::ZERO) || self.member.upgrade().is_none() {
                return Ok(Refresh::Stopped);
            }
            let room = self.disk.room(dir).map_err(fault)?;
            if room < left + reserve {
                let [room, left, reserve] = [room, left, reserve].map(go::human_size);
                return Err(Fault::Refused(format!(
                    "not enough disk space: {room} are free, the backup takes {left} more, and {reserve} are kept for the member"
                )));
            }
            hash.update(&chunk);
            file.write(&chunk).map_err(fault)?;
            if chunk.len() >= CHUNK_BYTES {
                file.sync().map_err(fault)?;
            }
            left = left.saturating_sub(chunk.len() as u64);
            next = sweep.next_piece(CHUNK_BYTES)?;
        }
        file.write(&hash.finalize()).and_then(|()| file.sync()).map_err(fault)?;
        self.move_etcds_aside().and_then(|()| file.keep()).map_err(fault)?;
        self.is_checked = true;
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
        let fault = |error| self.fault(error);
        if SnapDb::of(&self.disk, &self.paths).map_err(fault)? != SnapDb::Placeholder {
            self.move_etcds_aside().map_err(fault)?;
            let write = || SnapDb::write_placeholder(&self.disk, &self.paths);
            match write() {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    self.disk.remove_file(&self.path).and_then(|()| write())
                }
                written => written,
            }
            .map_err(fault)?;
            self.metrics.placeholder.set(1);
            tracing::info!(why, "member/snap/db is now a placeholder without data");
        }
        Ok(Refresh::Skipped)
    }

    fn since(&self, moment: u64) -> Duration {
        Duration::from_micros(self.clock.micros() - moment)
    }

    fn fault(&self, error: io::Error) -> Fault {
        Fault::io(format!("write to {}", self.paths.snap.display()), error)
    }

    /// If `member/snap/db` is an etcd database that etcd's tools or an operator have put there, renames it to an unused
    /// name so that it is not overwritten.
    fn move_etcds_aside(&self) -> io::Result<()> {
        // Unlike `SnapDb::of`, this fails if the process is out of file descriptors.
        if SnapDb::of_file(&self.disk.open(&self.path, OpenMode::Read)?) != SnapDb::Etcd {
            return Ok(());
        }
        let (mut aside, mut number) = (self.paths.snap.join(SnapDb::ASIDE), 1);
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
