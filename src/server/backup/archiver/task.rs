//! The archiver's task. Each round looks at the archive, uploads the deltas that are due, and starts the long work that is.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::{
    cursor::{Cursor, Reason},
    feed::Feed,
    jobs::{Job, Jobs},
    remote::Remote,
    schedule::{Role, Schedule},
    timelines::{Found, Timelines},
};
use crate::{
    archive::{self, DeltaName, Link, Point, SnapshotName, UnixMillis},
    error::Fault,
    runtime::{Clock, PeerNet as _, Runtime},
    server::{
        integrity::CheckedMember,
        member::{Handle, hooks::BackendView},
    },
    storage::{Backend, snapshot_body},
    types::{Index, Instant, NodeId},
};

/// A trouble that lasts is logged this often.
const WARN_EVERY_MS: u64 = 60_000;

/// Deltas have not outgrown a snapshot until they are so many times the backlog's limit.
const OUTGROWN_BACKLOGS: u64 = 4;

/// Runs until `finish` fires, and then uploads once more.
pub(super) async fn run<R: Runtime>(
    handle: CheckedMember<R>,
    feed: Arc<Feed>,
    finish: oneshot::Receiver<()>,
) {
    let remote = Arc::new(Remote::new(handle.runtime(), feed.clone(), "archiver"));
    let jobs = Jobs {
        remote: Remote::new(handle.runtime(), feed.clone(), "archiver-jobs"),
        piece_bytes_max: handle.settings().tuning.backup_piece_bytes_max,
    };
    let ((start_job, mut started), (end_job, ended)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let work = async move {
        while let Some(job) = started.recv().await {
            let _ = end_job.send(jobs.run(job).await);
        }
    };
    let uploader = Uploader {
        schedule: remote.schedule,
        timelines: Timelines::new(Handle::clone(&handle), remote.clone()),
        repaired: Index(handle.ledger().index),
        handle: Handle::clone(&handle),
        feed,
        remote,
        start_job,
        state: State::default(),
    };
    tokio::select! {
        biased;
        () = uploader.run(ended, finish) => {}
        () = work => {}
    }
}

fn overtaken() -> Fault {
    Fault::Refused("entries left the backlog before the store could take them".into())
}

#[derive(Default)]
struct State {
    /// Whether this member has uploaded as a follower, and no other has since.
    stands_in: bool,
    /// The tail at the last look.
    tail: Option<DeltaName>,
    survey_at: Instant,
    /// Rounds in a row that came to nothing, and when the next may begin.
    stalls: u32,
    not_before: Instant,
    /// Whether the last round failed, and when one last succeeded after that.
    failing: bool,
    recovered: Instant,
    warn_at: Instant,
    /// When this member proposed an entry because it had no timeline to go on with.
    announced: Option<Instant>,
    job_runs: bool,
    job_due_since: Option<Instant>,
    job_failures: u32,
    job_not_before: Instant,
    /// The snapshot before which retention has removed everything.
    expired: Option<SnapshotName>,
}

struct Uploader<R: Runtime> {
    handle: Handle<R>,
    feed: Arc<Feed>,
    remote: Arc<Remote<R::Clock>>,
    schedule: Schedule,
    timelines: Timelines<R>,
    /// The index of this member's last repair.
    repaired: Index,
    start_job: mpsc::UnboundedSender<Job<BackendView<R>>>,
    state: State,
}

impl<R: Runtime> Uploader<R> {
    async fn run(
        mut self,
        mut ended: mpsc::UnboundedReceiver<Result<(), Fault>>,
        mut finish: oneshot::Receiver<()>,
    ) {
        let (feed, clock) = (self.feed.clone(), self.remote.clock.clone());
        let mut leader = self.handle.leaders();
        loop {
            feed.known().uploads = self.role().uploads();
            let wait = Duration::from_millis(self.next_round().since(clock.now()));
            tokio::select! {
                biased;
                _ = &mut finish => break,
                Some(result) = ended.recv() => self.job_ended(result),
                Ok(()) = leader.changed() => {
                    self.state.stands_in = false;
                    // A new leader takes over what the last one left undone.
                    if self.role().uploads() {
                        self.state.survey_at = clock.now();
                    }
                }
                () = clock.sleep(wait) => {
                    let result = self.round().await;
                    self.round_ended(result);
                }
                () = feed.wake.notified() => {}
            }
        }
        if let Err(error) = self.last_round().await {
            tracing::warn!(%error, "failed to back up the last changes before stopping");
        }
    }

    fn now(&self) -> Instant {
        self.remote.clock.now()
    }

    fn time(&self) -> UnixMillis {
        UnixMillis(self.remote.clock.unix_millis())
    }

    fn role(&self) -> Role {
        let handle = &self.handle;
        let leader = handle.known_leader();
        let before = |id: &NodeId| *id < handle.id() && Some(*id) != leader;
        match leader {
            Some(leader) if leader == handle.id() => Role::Leader,
            _ if self.state.stands_in => Role::StandIn,
            _ => Role::Standby(handle.view().roster.members().map(|m| m.id).filter(before).count() as u64),
        }
    }

    fn upload_at(&self) -> Option<Instant> {
        let pending = self.feed.backlog().pending()?;
        Some(self.schedule.upload_at(self.role(), pending, self.state.recovered))
    }

    fn is_upload_due(&self) -> bool {
        self.upload_at().is_some_and(|at| at <= self.now())
    }

    fn next_round(&self) -> Instant {
        self.upload_at().into_iter().fold(self.state.survey_at, Instant::min).max(self.state.not_before)
    }

    /// Returns whether the member has a timeline to go on with.
    async fn round(&mut self) -> Result<bool, Fault> {
        let survey = self.now() >= self.state.survey_at;
        let found = self.timelines.look(survey).await?;
        if survey {
            self.state.survey_at = self.schedule.survey_after(self.now());
        }
        let mut cursor = match found {
            Found::Own(cursor) => cursor,
            Found::Undecided => return Ok(false),
            Found::Nothing { next, in_doubt } => return self.begin(next, in_doubt, survey).await,
        };
        self.state.announced = None;
        self.note(&cursor);
        // A tail that nothing follows may be one whose writer crashed before it could read it back.
        let rests = std::mem::replace(&mut self.state.tail, cursor.tail) == cursor.tail;
        self.state.stands_in &= cursor.tail.is_some_and(|tail| tail.writer == self.handle.id());
        if self.state.failing {
            self.state.recovered = self.now();
        }
        let due = self.is_upload_due();
        if due && !survey && !self.role().uploads() {
            // The others may have gone on in a newer timeline.
            self.state.survey_at = self.now();
            return Ok(true);
        }
        if rests || due || self.role().uploads() {
            self.timelines.check_tail(&mut cursor).await?;
            self.note(&cursor);
        }
        if due {
            self.upload_all(&mut cursor).await?;
        }
        self.start_job(&mut cursor, survey).await?;
        Ok(true)
    }

    async fn last_round(&mut self) -> Result<(), Fault> {
        if self.feed.backlog().pending().is_some()
            && let Found::Own(mut cursor) = self.timelines.look(self.now() >= self.state.survey_at).await?
        {
            self.note(&cursor);
            if self.feed.backlog().pending().is_some() {
                self.upload_all(&mut cursor).await?;
            }
        }
        Ok(())
    }

    fn round_ended(&mut self, result: Result<bool, Fault>) {
        let now = self.now();
        if matches!(result, Ok(true)) {
            self.state.stalls = 0;
        } else {
            self.state.not_before = self.schedule.retry_after(now, self.state.stalls);
            self.state.stalls = self.state.stalls.saturating_add(1);
        }
        let failed = std::mem::replace(&mut self.state.failing, result.is_err());
        let age = Duration::from_millis(self.feed.age(now));
        match result {
            Err(error) => {
                self.feed.failures.add(1);
                // Nobody could have gone on meanwhile.
                self.state.announced = self.state.announced.map(|_| now);
                self.state.survey_at = now;
                if self.may_warn() {
                    tracing::warn!(%error, backup_age = ?age, "continuous backup failed; retrying");
                }
            }
            Ok(_) if failed => tracing::info!(backup_age = ?age, "the backup's store works again"),
            Ok(_) => {
                if self.role().uploads() && age > 2 * self.feed.archive.options.lag_max && self.may_warn() {
                    let snapshot_missing = self.feed.known().unrestorable_since.is_some();
                    tracing::warn!(backup_age = ?age, snapshot_missing, "continuous backup is behind");
                }
            }
        }
    }

    fn may_warn(&mut self) -> bool {
        let now = self.now();
        let may = now >= self.state.warn_at;
        if may {
            self.state.warn_at = now.after(WARN_EVERY_MS);
        }
        may
    }

    /// Tells the backlog and the metrics how far this member's own timeline is.
    fn note(&self, cursor: &Cursor) {
        let Some(tail) = cursor.tail else { return };
        let (now, time) = (self.now(), self.time());
        let mut backlog = self.feed.backlog();
        let before = backlog.pending().map_or(now, |pending| pending.since);
        backlog.archived(tail.end.index);
        let released = backlog.release(if cursor.checked == Some(tail) { tail.link() } else { tail.after });
        let missing = backlog.pending().map_or(0, |pending| now.since(pending.since));
        drop(backlog);
        drop(released);
        let mut known = self.feed.known();
        known.snapshot_at = cursor.base().map_or(UnixMillis(0), |base| base.at.time);
        if cursor.is_restorable() {
            known.unrestorable_since = None;
            (known.complete_at, known.revision) =
                (UnixMillis(time.0.saturating_sub(missing)), tail.end.revision);
        } else {
            known.unrestorable_since.get_or_insert(before);
        }
    }

    async fn upload_all(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let head = self.feed.backlog().head();
        self.upload_until(cursor, head.map_or(Index(0), |(head, _)| head.index)).await
    }

    /// Uploads the entries after the tail, up to the end of a run.
    async fn upload_until(&mut self, cursor: &mut Cursor, until: Index) -> Result<(), Fault> {
        self.timelines.check_tail(cursor).await?;
        while let Some(tail) = cursor.tail.filter(|tail| tail.end.index < until) {
            let runs = self.feed.backlog().delta(tail.end.index, until).unwrap_or_default();
            let (link, end) = runs.last().map(|run| run.end()).ok_or_else(overtaken)?;
            let name = self.name(cursor, tail.link(), link, end);
            let encode = move || {
                let runs: Vec<_> = runs.iter().map(|run| run.run_after(tail.end.index)).collect();
                archive::encode(&name, &runs)
            };
            let bytes = self.remote.blocking(encode).await?;
            self.put(cursor, name, bytes).await?;
        }
        Ok(())
    }

    fn name(&self, cursor: &Cursor, after: Link, last: Link, end: Point) -> DeltaName {
        let (timeline, writer) = (cursor.id, self.handle.id());
        DeltaName {
            timeline,
            number: cursor.next_number(),
            after,
            end,
            digest: last.digest,
            writer,
            bytes: 0,
        }
    }

    /// Writes a delta, and reads it back.
    async fn put(&mut self, cursor: &mut Cursor, name: DeltaName, bytes: Bytes) -> Result<(), Fault> {
        let (name, text) = (DeltaName { bytes: bytes.len() as u64, ..name }, name.to_string());
        self.remote.put(&text, bytes.clone()).await?;
        cursor.take_delta(name);
        let stored = self.remote.call("read", &text, name.bytes, self.remote.store().get(&text)).await?;
        if stored == bytes {
            cursor.checked = Some(name);
        }
        self.timelines.check_tail(cursor).await?;
        self.timelines.keep(cursor);
        self.note(cursor);
        self.state.tail = cursor.tail;
        if !self.role().uploads() {
            tracing::info!("the leader does not upload the backup; this member stands in for it");
            self.state.stands_in = true;
        }
        Ok(())
    }

    /// Begins a chain when its time has come. First the member proposes its own attributes, as at a start. That shows that
    /// it is up to date, and gives all members an entry to know the chain by. A member that can go on with the last chain
    /// uploads that entry, and then none is begun.
    async fn begin(&mut self, mut cursor: Cursor, in_doubt: bool, surveyed: bool) -> Result<bool, Fault> {
        let handle = self.handle.clone();
        self.state.survey_at = self.now();
        if self.state.announced.is_none() || self.feed.backlog().head().is_none() {
            self.state.announced = self.handle.announce().await.then(|| self.now());
            return Ok(self.state.announced.is_some());
        }
        let others = if in_doubt { handle.view().roster.members().count().saturating_sub(1) } else { 0 };
        let (role, last) = (self.role(), cursor.tail);
        let at =
            self.state.announced.map(|at| self.schedule.begin_at(role, at, others as u64, last.is_some()));
        if !surveyed || at > Some(self.now()) {
            return Ok(false);
        }
        self.remote.put(&cursor.id.marker(), Bytes::new()).await?;
        self.timelines.adopt(&cursor).await;
        self.snapshot(&mut cursor, true).await?;
        if let Some(last) = last {
            self.feed.gaps.add(1);
            tracing::warn!(
                restorable_until = last.end.to_string(),
                "entries were gone before they could be backed up; the backup has a gap, and goes on with a full snapshot"
            );
        }
        Ok(true)
    }

    /// Starts a full snapshot. A delta ends where it is, so that the others know the place and who is at work.
    async fn snapshot(&mut self, cursor: &mut Cursor, begins_chain: bool) -> Result<(), Fault> {
        let view = self.handle.state().tables().snapshot()?;
        // The applier writes entries to the backend before it puts them into the backlog.
        self.handle.look(|_| ()).await.map_err(|refusal| Fault::Refused(refusal.to_string()))?;
        let head = self.feed.backlog().head_at(snapshot_body::applied_index(&view)?);
        let (link, revision) = head.ok_or_else(overtaken)?;
        let at = Point { index: link.index, revision, time: self.time() };
        if !begins_chain {
            self.upload_until(cursor, link.index).await?;
        }
        let writer = self.handle.id();
        if cursor.tail.is_none_or(|tail| (tail.link(), tail.writer) != (link, writer)) {
            let name = self.name(cursor, link, link, at);
            self.put(cursor, name, archive::encode(&name, &[])).await?;
        }
        // If a job runs, the snapshot is found missing when it has ended.
        if !self.state.job_runs {
            let number = cursor.tail.map_or(0, |tail| tail.number);
            let name =
                SnapshotName { timeline: cursor.id, number, at, digest: link.digest, writer, bytes: 0 };
            self.send(Job::Snapshot(name, view));
        }
        Ok(())
    }

    fn send(&mut self, job: Job<BackendView<R>>) {
        self.state.job_runs = self.start_job.send(job).is_ok();
    }

    /// Starts the long work that is due. Retention comes first, as it makes room.
    async fn start_job(&mut self, cursor: &mut Cursor, surveyed: bool) -> Result<(), Fault> {
        let (options, now, time) = (self.feed.archive.options, self.now(), self.time());
        let bytes_min = OUTGROWN_BACKLOGS.saturating_mul(self.feed.backlog().bytes_max() as u64);
        let suspect = cursor.suspect(self.handle.id(), self.repaired);
        let due = cursor.snapshot_due(time, options.snapshot_interval, bytes_min);
        let reason = due.or(suspect.map(|_| Reason::Suspect));
        let expiry = cursor.expiry(time, options.retention);
        let expiry = expiry.filter(|expiry| self.role().uploads() && Some(expiry.kept) != self.state.expired);
        // A member whose data differ from the others' must not put them in the place of good snapshots.
        let is_accused = self.handle.is_accused();
        if self.state.job_runs || is_accused || reason.is_none() && expiry.is_none() {
            self.state.job_due_since = None;
            return Ok(());
        }
        let since = *self.state.job_due_since.get_or_insert(now);
        let handle = &self.handle;
        let is_there = |tail: DeltaName| {
            tail.writer != handle.id() && handle.links().active_since(tail.writer).is_some()
        };
        // No other member knows of a suspect snapshot.
        let is_left_to_other = reason != Some(Reason::Suspect) && cursor.tail.is_some_and(is_there);
        let at = self.schedule.job_at(self.role(), since, is_left_to_other);
        let at = at.max(self.state.job_not_before);
        if at > now || !surveyed {
            // While nothing can be restored, the metrics should show soon when that ends.
            let soon = (reason == Some(Reason::Missing)).then(|| now.after(self.schedule.lag()));
            self.state.survey_at = soon.into_iter().fold(self.state.survey_at.min(at), Instant::min);
            return Ok(());
        }
        // A removal that keeps failing must not keep the snapshots from their turn.
        if let Some(expiry) = expiry.filter(|_| reason.is_none() || self.state.job_failures.is_multiple_of(2))
        {
            self.state.expired = Some(expiry.kept);
            self.send(Job::Expire(expiry));
        } else if let Some(name) = cursor.unverified() {
            self.send(Job::Verify(name));
        } else {
            self.snapshot(cursor, false).await?;
            tracing::info!(timeline = %cursor.id, ?reason, "taking a full snapshot for the backup");
            if let Some(suspect) = suspect {
                tracing::warn!(
                    snapshot = %suspect,
                    "this member wrote a full snapshot before its repair, which may have the damage. If the backup has \
                     an older one, delete this object: its moments are then restored from that one"
                );
            }
        }
        Ok(())
    }

    fn job_ended(&mut self, result: Result<(), Fault>) {
        let now = self.now();
        (self.state.job_runs, self.state.survey_at) = (false, now);
        let Err(error) = result else {
            self.state.job_failures = 0;
            return;
        };
        self.feed.failures.add(1);
        self.state.expired = None;
        self.state.job_not_before = self.schedule.job_retry_after(now, self.state.job_failures);
        self.state.job_failures = self.state.job_failures.saturating_add(1);
        let age = Duration::from_millis(self.feed.age(now));
        tracing::warn!(%error, backup_age = ?age, "failed to back up a full snapshot, or to remove an old one; retrying");
    }
}
