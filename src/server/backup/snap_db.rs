//! Keeps a backup at `member/snap/db` (`--snap-db-interval`), for scripts that back up etcd by copying that file.
//!
//! A thread of its own writes a new file beside it, and renames that. So a reader gets a whole backup, whenever it opens
//! the file and however long it reads. A failure leaves the previous backup, and never stops the member.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    error::Fault,
    go,
    interchange::{self, Checksum, Plan, Sweep, bbolt::Database},
    membership::Member,
    runtime::{Clock as _, Runtime},
    server::{
        member::{Handle, WeakHandle},
        metrics::{Metrics, SnapDbMetrics},
    },
    storage::{
        Backend as _, Disk as _, OpenMode, OsDisk, Paths, Sha256, SnapDb, StagedFile,
        snapshot_body::{self, ROOM_MIN},
    },
    table::OneMoment,
    types::Index,
};

/// How often a member that has just started is looked at, until it has joined its cluster.
const POLL: Duration = Duration::from_millis(200);

/// After a failure, the next attempt comes no later than this.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How much is written and synced at a time. A sync of the WAL may have to wait for one of these.
const PIECE_BYTES: usize = 4 << 20;

/// Keeps one member's backup.
pub(crate) struct Refresher<R: Runtime> {
    member: WeakHandle<R>,
    paths: Paths,
    clock: R::Clock,
    interval: Duration,
    metrics: SnapDbMetrics,
    /// Whether a backup that the start found has been compared with its hash.
    is_checked: bool,
    has_warned_of_v2: bool,
}

/// Waits for a duration, and returns false if the thread is to end.
type Sleep<'a> = &'a mut dyn FnMut(Duration) -> bool;

/// How an attempt ended, unless it failed.
enum Refresh {
    /// The file has the member's state.
    Current,
    /// The member has not joined its cluster yet.
    NotReady,
    /// The member stops.
    Stopped,
}

impl<R: Runtime> Refresher<R> {
    /// None for an `interval` of zero, which turns the backup off.
    pub fn new(handle: &Handle<R>, interval: Duration, metrics: &Metrics) -> Option<Self> {
        let (paths, clock, metrics) =
            (handle.paths().clone(), handle.runtime().clock(), metrics.add_snap_db());
        if interval.is_zero() && matches!(SnapDb::of(&OsDisk, &paths), Ok(SnapDb::Backup)) {
            let path = paths.snap.join(SnapDb::NAME).display().to_string();
            tracing::warn!(path, "this backup is no longer refreshed: set --snap-db-interval, or delete it");
        }
        let member = handle.downgrade();
        (!interval.is_zero()).then_some(Self {
            member,
            paths,
            clock,
            interval,
            metrics,
            is_checked: false,
            has_warned_of_v2: false,
        })
    }

    /// Refreshes the backup for as long as the member lives. It blocks the thread.
    pub fn run(mut self, sleep: Sleep) {
        let path = self.paths.snap.join(SnapDb::NAME).display().to_string();
        let mut pause = POLL;
        while sleep(pause) {
            let (began, unix_millis) = (self.clock.micros(), self.clock.unix_millis());
            let period = match self.refresh(sleep) {
                Ok(Refresh::Stopped) => return,
                Ok(Refresh::NotReady) => POLL,
                Ok(Refresh::Current) => {
                    self.metrics.last_success.set((unix_millis / 1000) as i64);
                    self.interval
                }
                Err(error) => {
                    self.metrics.failures.inc();
                    tracing::warn!(path, %error, "failed to refresh the backup; will retry");
                    self.interval.min(RETRY_MAX)
                }
            };
            // At most half of the time goes into backups.
            let took = Duration::from_micros(self.clock.micros() - began);
            pause = period.saturating_sub(took).max(took);
        }
    }

    fn refresh(&mut self, sleep: Sleep) -> Result<Refresh, Fault> {
        let Some(handle) = self.member.upgrade() else { return Ok(Refresh::Stopped) };
        if !handle.view().roster.member(handle.id()).is_some_and(Member::has_published) {
            return Ok(Refresh::NotReady);
        }
        if handle.is_accused() {
            return Err(Fault::Refused("the alarm CORRUPT is raised for this member".into()));
        }
        self.has_warned_of_v2 = self.has_warned_of_v2 || handle.warn_of_v2_keys("member/snap/db");
        let state = handle.state();
        let view = state.tables().snapshot()?;
        drop(handle);
        let index = snapshot_body::applied_index(&view)?;
        let refreshed = match self.saved_index() {
            Some(saved) if saved == index => Ok(Refresh::Current),
            Some(saved) if saved > index => Err(Fault::Refused(format!(
                "it is of index {saved}, and this member has only applied {index} so far. If it is from another cluster, \
                 move it away"
            ))),
            Some(_) | None => self.write(Plan::of_store(view, state.store())?, index, sleep),
        };
        self.is_checked |= refreshed.is_ok();
        refreshed
    }

    /// The last entry that the backup has. None if there is no backup that can be read.
    fn saved_index(&self) -> Option<Index> {
        if SnapDb::of(&OsDisk, &self.paths).ok()? != SnapDb::Backup {
            return None;
        }
        let file = OsDisk.open(&self.paths.snap.join(SnapDb::NAME), OpenMode::Read).ok()?;
        if !self.is_checked && interchange::checksum(&file, SnapDb::NAME).ok()? != Checksum::Right {
            return None;
        }
        snapshot_body::applied_index(&Database::open(file, SnapDb::NAME).ok()?).ok()
    }

    fn write(&self, plan: Plan<impl OneMoment>, index: Index, sleep: Sleep) -> Result<Refresh, Fault> {
        let dir = &self.paths.snap;
        let fault = |error| Fault::io(format!("write to {}", dir.display()), error);
        let mut sweep = Sweep::new(Arc::new(plan));
        let (bytes, room) = (sweep.bytes(), OsDisk.room(dir).map_err(fault)?);
        if room < bytes + ROOM_MIN {
            let [room, bytes, reserve] = [room, bytes, ROOM_MIN].map(go::human_size);
            return Err(Fault::Refused(format!(
                "not enough disk space: {room} are free, the backup takes {bytes}, and {reserve} are kept for the WAL"
            )));
        }
        let writer = rand::random::<u32>().into();
        let mut file = StagedFile::create(OsDisk, dir, SnapDb::NAME, writer).map_err(fault)?;
        let mut hash = Sha256::new();
        let mut opening = Vec::from(sweep.next_piece(PIECE_BYTES)?.unwrap_or_default());
        SnapDb::mark(&mut opening);
        let mut next = Some(Bytes::from(opening));
        while let Some(piece) = next {
            if !sleep(Duration::ZERO) || self.member.upgrade().is_none() {
                return Ok(Refresh::Stopped);
            }
            snapshot_body::check_room(&OsDisk, dir)?;
            hash.update(&piece);
            file.write(&piece).and_then(|()| file.sync()).map_err(fault)?;
            next = sweep.next_piece(PIECE_BYTES)?;
        }
        file.write(&hash.finalize()).and_then(|()| file.sync()).map_err(fault)?;
        self.move_etcds_aside().and_then(|()| file.keep()).map_err(fault)?;
        tracing::debug!(%index, bytes, "refreshed the backup at member/snap/db");
        Ok(Refresh::Current)
    }

    /// Keeps a database that etcd has left under another name.
    fn move_etcds_aside(&self) -> io::Result<()> {
        if SnapDb::of(&OsDisk, &self.paths)? != SnapDb::Etcd {
            return Ok(());
        }
        let [path, aside] = [SnapDb::NAME, SnapDb::ASIDE].map(|name| self.paths.snap.join(name));
        if OsDisk.exists(&aside)? {
            let text =
                format!("both {} and {} are databases of etcd: move one away", SnapDb::NAME, SnapDb::ASIDE);
            return Err(io::Error::other(text));
        }
        OsDisk.rename(&path, &aside)?;
        tracing::warn!(
            from = %path.display(), to = %aside.display(),
            "moved a database of etcd aside, to make room for the backup; this member does not use it"
        );
        OsDisk.sync_dir(&self.paths.snap)
    }
}
