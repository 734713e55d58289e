//! The archiver's main loop. Each round lists the archive, uploads the deltas that are due, and starts any long job
//! that is due (a full snapshot, retention or a recheck).

mod clocks;
mod keys;
mod upkeep;
mod upload;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot};

use super::{
    cursor::Cursor,
    feed::Feed,
    jobs::{Job, JobResult, Jobs},
    remote::Remote,
    retention::Retention,
    schedule::{Role, Schedule},
    timelines::{Found, Timelines},
};
use crate::{
    archive::{ClockSkew, DeltaName, Ownership, SnapshotName, UnixMillis},
    error::Fault,
    runtime::{Clock, Runtime},
    server::{
        integrity::CheckedMember,
        member::{Handle, hooks::BackendView},
    },
    types::{Index, Instant, Revision},
};

/// The minimum interval, in milliseconds, between repeated warnings about a persistent backup failure or lag.
const WARN_EVERY_MS: u64 = 60_000;

/// Returns whether a warning that is next allowed at `next` may be logged `now`. If so, it postpones `next`.
fn try_claim_warning(next: &mut Instant, now: Instant) -> bool {
    if now < *next {
        return false;
    }
    *next = now.after(WARN_EVERY_MS);
    true
}

/// Runs the archiver's upload loop and its jobs until `finish` fires, and then uploads the remaining changes.
pub(super) async fn run<R: Runtime>(
    handle: CheckedMember<R>,
    remote: Arc<Remote<R::Clock>>,
    finish: oneshot::Receiver<()>,
) {
    let feed = remote.feed.clone();
    let jobs = Jobs {
        member: handle.clone(),
        remote: Remote::new(handle.runtime(), feed.clone(), "archiver-jobs"),
        chunk_bytes_max: handle.settings().tuning.backup_piece_bytes_max,
    };
    let (start_job, mut started) = mpsc::unbounded_channel();
    let (end_job, ended) = mpsc::unbounded_channel();
    let work = async move {
        while let Some(job) = started.recv().await {
            let _ = end_job.send(jobs.run(job).await);
        }
    };
    let uploader = Uploader {
        schedule: remote.schedule,
        timelines: Timelines::new(Handle::clone(&handle), remote.clone()),
        retention: Retention::new(feed.archive.options),
        repaired_index: Index(handle.ledger().index),
        handle,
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

/// The state of the archive's newest chain (a snapshot and the deltas after it), as this member last saw it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Chain {
    #[default]
    Unseen,
    Whole,
    /// The chain has a gap, which has already been logged and counted.
    Broken,
}

/// The retry state for one kind of archiver job: the number of consecutive failures, and the earliest time for the next
/// attempt.
#[derive(Default)]
struct Backoff {
    failures: u32,
    not_before: Instant,
}

#[derive(Default)]
struct State {
    /// Whether this follower has taken over the uploads from the leader. It is cleared when another member uploads or
    /// the leader changes.
    is_substitute: bool,
    /// The timeline's newest delta, as of the previous round or this member's last upload.
    tail: Option<DeltaName>,
    survey_at: Instant,
    /// The number of consecutive rounds that failed or found no timeline to continue. It determines `not_before`, the
    /// earliest time for the next round.
    stalled_rounds: u32,
    not_before: Instant,
    /// Whether the archiver's last round failed. `recovered_at` is when a round last succeeded after a failure.
    is_failing: bool,
    recovered_at: Instant,
    /// The earliest time at which a failed round may be logged again. `lag_warn_at` does the same for the warning that
    /// the backup is behind.
    failure_warn_at: Instant,
    lag_warn_at: Instant,
    /// When this member proposed an entry to prepare a new chain, because it found no timeline to continue. The wait
    /// for the other members counts from then.
    chain_announced_at: Option<Instant>,
    is_job_running: bool,
    job_due_since: Option<Instant>,
    snapshot_backoff: Backoff,
    expiry_backoff: Backoff,
    chain: Chain,
    /// The index up to which the archive's timestamps have been compared with this member's clock. `skews` holds the
    /// differences that are not yet recorded in the archive.
    clocks_compared_through: Index,
    skews: VecDeque<ClockSkew>,
    /// When this member last wrote a delta or a heartbeat.
    last_write_at: Instant,
    /// The index of the last operator request for a snapshot that the upload loop has noticed.
    requested_snapshot_index: Index,
    /// The index of the last full snapshot that this member started.
    last_snapshot_index: Index,
    /// When a recheck job last listed the newest chain.
    relisted_at: Option<Instant>,
    /// When a recheck job last read the objects of the newest chain.
    reread_at: Option<Instant>,
    /// When a recheck job last searched the whole timeline for another cluster's deltas.
    searched_at: Option<Instant>,
    /// The number of consecutive recheck jobs that failed because of a store error.
    failed_rechecks: u32,
    /// The oldest snapshot that the last retention job kept. All older objects have been removed, or are being removed.
    oldest_retained: Option<SnapshotName>,
}

struct Uploader<R: Runtime> {
    handle: CheckedMember<R>,
    feed: Arc<Feed>,
    remote: Arc<Remote<R::Clock>>,
    schedule: Schedule,
    timelines: Timelines<R>,
    retention: Retention,
    /// The log index at which this member was last repaired. A snapshot from before that index may contain damaged
    /// data, and is replaced.
    repaired_index: Index,
    start_job: mpsc::UnboundedSender<Job<BackendView<R>>>,
    state: State,
}

impl<R: Runtime> Uploader<R> {
    async fn run(mut self, mut ended: mpsc::UnboundedReceiver<JobResult>, mut finish: oneshot::Receiver<()>) {
        let feed = self.feed.clone();
        let clock = self.remote.clock.clone();
        let mut leader = self.handle.leaders();
        loop {
            let has_key = !feed.summary().lacks_key;
            feed.summary().uploads = self.role().uploads() && has_key;
            let wanted = feed.summary().wanted;
            if wanted != self.state.requested_snapshot_index {
                // An operator has requested a snapshot, which should not wait for a survey or a backoff.
                self.state.requested_snapshot_index = wanted;
                self.state.survey_at = clock.now();
                self.state.snapshot_backoff = Backoff::default();
            }

            let wait = Duration::from_millis(self.next_round().since(clock.now()));
            tokio::select! {
                biased;
                _ = &mut finish => break,
                Some(result) = ended.recv() => self.handle_job_result(result),
                Ok(()) = leader.changed() => {
                    self.state.is_substitute = false;
                    // A new leader takes over the uploads that its predecessor left undone.
                    if self.role().uploads() {
                        self.state.survey_at = clock.now();
                    }
                }
                () = clock.sleep(wait) => {
                    let result = self.run_round().await;
                    self.handle_round_result(result);
                }
                () = feed.wake.notified() => {}
            }
        }
        if let Err(error) = self.run_last_round(ended).await {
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
        if leader == Some(handle.id()) {
            return Role::Leader;
        }
        if self.state.is_substitute {
            return Role::Substitute;
        }
        let view = handle.view();
        let followers_ahead =
            view.roster.members().filter(|member| member.id < handle.id() && Some(member.id) != leader);
        Role::Standby(followers_ahead.count() as u64)
    }

    fn upload_at(&self) -> Option<Instant> {
        let pending = self.feed.backlog().pending()?;
        Some(self.schedule.upload_at(self.role(), pending, self.state.recovered_at))
    }

    fn is_upload_due(&self) -> bool {
        self.upload_at().is_some_and(|at| at <= self.now())
    }

    fn next_round(&self) -> Instant {
        let mut due_at = self.state.survey_at;
        // A clock step is recorded in the archive at once.
        let timing = self.feed.timing();
        if !timing.steps.is_empty() {
            due_at = due_at.min(self.now());
        }
        drop(timing);

        if let Some(upload_at) = self.upload_at() {
            due_at = due_at.min(upload_at);
        }
        due_at.max(self.state.not_before)
    }

    /// Runs one round of the archiver: lists the archive, and then continues this member's timeline or prepares a new
    /// chain. Returns `false` if the member has no timeline to continue yet or lacks the key, so that the caller backs
    /// off.
    async fn run_round(&mut self) -> Result<bool, Fault> {
        let began = self.now();
        let survey = self.now() >= self.state.survey_at;
        let found = self.timelines.find_own(survey).await;
        if !matches!(found, Ok(Found::Own(_))) {
            self.feed.summary().unrestorable_since.get_or_insert(began);
        }
        if survey {
            self.state.survey_at = self.schedule.survey_after(self.now());
        }

        match found? {
            Found::Own(cursor) if self.lacks_key(&cursor) => {
                self.observe_timeline(&cursor, survey);
                Ok(false)
            }
            Found::Own(cursor) => {
                self.continue_timeline(cursor, survey).await?;
                Ok(true)
            }
            Found::Undecided => {
                self.state.survey_at = self.now();
                Ok(false)
            }
            Found::Nothing { next, in_doubt } => {
                let was_own = self.timelines.own() == Some(next.id);
                {
                    let mut summary = self.feed.summary();
                    if !was_own {
                        summary.owned = None;
                    }
                }
                if was_own && next.is_empty() {
                    self.feed.summary().revision = Revision(0);
                    self.report_gap("this member's timeline is not in the store: it was removed, a mount is missing, or --backup-url has changed");
                }
                self.start_expiry(&next, survey);
                if self.lacks_key(&next) {
                    return Ok(false);
                }
                self.begin(next, in_doubt, survey).await
            }
        }
    }

    /// Does what a member can do without the archive's key: it releases the entries that others have uploaded, and
    /// enforces the retention.
    fn observe_timeline(&mut self, cursor: &Cursor, survey: bool) {
        // Only a survey shows the newest snapshot, without which the chain may seem to have a gap.
        if survey || cursor.is_restorable() {
            self.update_status(cursor);
        } else if self.state.chain == Chain::Whole {
            self.state.survey_at = self.now();
        }
        self.start_expiry(cursor, survey);
    }

    async fn continue_timeline(&mut self, mut cursor: Cursor, survey: bool) -> Result<(), Fault> {
        self.state.chain_announced_at = None;
        if !survey && !cursor.is_restorable() && self.state.chain == Chain::Whole {
            // Survey before reporting a gap: a newer snapshot may have made the missing objects unnecessary.
            self.state.survey_at = self.now();
            return Ok(());
        }

        self.check_revisions(&mut cursor);
        self.update_status(&cursor);
        self.start_expiry(&cursor, survey);

        // If no delta has followed the tail since the last round, its writer may have crashed before reading it back.
        let is_tail_unchanged = self.state.tail == cursor.tail;
        self.state.tail = cursor.tail;
        let wrote_tail = cursor.tail.is_some_and(|tail| tail.writer == self.handle.id());
        if !wrote_tail {
            self.state.is_substitute = false;
        }
        // If another member is working through a burst of writes, a second uploader would not help.
        let is_catching_up =
            !is_tail_unchanged && self.feed.backlog().pending().is_some_and(|pending| pending.fills_delta);
        if self.state.is_failing || is_catching_up {
            self.state.recovered_at = self.now();
        }

        let is_due = self.is_upload_due();
        if is_due && !survey && !self.role().uploads() {
            // Survey first: the other members may have moved to a newer timeline.
            self.state.survey_at = self.now();
            return Ok(());
        }
        if self.role().uploads() {
            // An idle cluster switches its key, too.
            self.upload_key(&cursor).await?;
        }
        self.record_clocks(&mut cursor).await?;
        if is_tail_unchanged || is_due || self.role().uploads() {
            self.timelines.check_tail(&mut cursor).await?;
            self.update_status(&cursor);
        }
        if is_due {
            self.upload_all(&mut cursor).await?;
        }

        self.timelines.lower_branch(&mut cursor).await?;
        self.start_job(&mut cursor, survey).await?;
        if self.role().uploads() {
            self.record(&mut cursor).await?;
            self.end_orphaned_skew(&mut cursor).await?;
            self.write_heartbeat_if_due(&mut cursor).await?;
        }
        Ok(())
    }

    /// Runs the archiver's final round at shutdown. Uploads the remaining changes, and waits for a running snapshot job
    /// if they can't be restored without that snapshot.
    async fn run_last_round(&mut self, mut ended: mpsc::UnboundedReceiver<JobResult>) -> Result<(), Fault> {
        let (mut next, in_doubt) = loop {
            let mut cursor = match self.timelines.find_own(true).await? {
                Found::Own(cursor) => cursor,
                Found::Undecided if self.timelines.leave_if_overtaken().await? => continue,
                Found::Undecided => return Ok(()),
                Found::Nothing { next, in_doubt } => break (next, in_doubt),
            };
            self.update_status(&cursor);
            if self.lacks_key(&cursor) {
                return Ok(());
            }
            if self.feed.backlog().pending().is_some() {
                self.upload_all(&mut cursor).await?;
            }
            self.record(&mut cursor).await?;
            self.record_clocks(&mut cursor).await?;
            if cursor.is_restorable() || !self.state.is_job_running {
                return Ok(());
            }
            if let Some(result) = ended.recv().await {
                self.handle_job_result(result);
            }
        };

        self.feed.summary().unrestorable_since.get_or_insert(self.now());
        // It is too late for a snapshot. But claiming an empty timeline keeps a restore from mistaking an older one for
        // this cluster's.
        let head = self.feed.backlog().head();
        if let Some(head) = head
            && !in_doubt
            && next.id.number > 1
            && !self.lacks_key(&next)
            && self.timelines.claim(&mut next, head).await?
        {
            self.record(&mut next).await?;
        }
        Ok(())
    }

    fn handle_round_result(&mut self, result: Result<bool, Fault>) {
        let now = self.now();
        if matches!(result, Ok(true)) {
            self.state.stalled_rounds = 0;
        } else {
            self.state.not_before = self.schedule.retry_after(now, self.state.stalled_rounds);
            self.state.stalled_rounds = self.state.stalled_rounds.saturating_add(1);
        }

        let was_failing = self.state.is_failing;
        self.state.is_failing = result.is_err();
        let age = Duration::from_millis(self.feed.age(now));
        match result {
            Err(error) => {
                self.feed.record_failure(&error);
                // The store failed, so no other member could have continued the timeline meanwhile. Restart the wait.
                if self.state.chain_announced_at.is_some() {
                    self.state.chain_announced_at = Some(now);
                }
                self.state.survey_at = now;
                if try_claim_warning(&mut self.state.failure_warn_at, now) {
                    tracing::warn!(%error, backup_age = ?age, "continuous backup failed; retrying");
                }
            }
            Ok(_) if was_failing => tracing::info!(backup_age = ?age, "the backup's store works again"),
            Ok(_) => {
                if self.role().uploads()
                    && age > 2 * self.feed.archive.options.lag_max
                    && try_claim_warning(&mut self.state.lag_warn_at, now)
                {
                    let snapshot_missing = self.feed.summary().unrestorable_since.is_some();
                    tracing::warn!(backup_age = ?age, snapshot_missing, "continuous backup is behind");
                }
            }
        }
    }

    /// Updates the backlog and the backup's status from `cursor`, this member's own timeline. Releases the archived
    /// entries, and reports a gap if the newest chain has broken.
    fn update_status(&mut self, cursor: &Cursor) {
        let Some(tail) = cursor.tail else { return };
        self.compare_clocks(cursor);
        let now = self.now();
        let history = self.timelines.history();
        let missing_since = self.feed.pending_since().unwrap_or(now);

        let mut backlog = self.feed.backlog();
        let previous_since = backlog.pending().map_or(now, |pending| pending.waiting_since);
        backlog.record_archived(tail.end.index);
        let has_advanced = backlog.pending().is_none_or(|pending| pending.waiting_since > previous_since);
        let released = backlog.release(cursor.settled_index());
        // The entries are freed outside the lock, which the apply worker needs too.
        drop(backlog);
        drop(released);

        let mut summary = self.feed.summary();
        if self.state.chain == Chain::Whole && summary.owned.is_none_or(|owned| owned.timeline != cursor.id) {
            self.state.chain = Chain::Unseen;
        }
        summary.snapshot = cursor.base();
        summary.owned = Some(Ownership { timeline: cursor.id, history, link: tail.link() });

        if !cursor.is_restorable() {
            let known_since = summary.unrestorable_since.unwrap_or(missing_since);
            summary.unrestorable_since = Some(known_since.min(missing_since));
            // The damage may be old, and known to the process that ran before the restart.
            let may_be_old = summary.revision == Revision(0) || cursor.damaged == cursor.base();
            if let Some(base) = cursor.base()
                && may_be_old
                && summary.age_at_start == 0
            {
                summary.age_at_start = self.time().0.saturating_sub(base.at.time.0);
            }
            drop(summary);
            if self.state.chain == Chain::Whole {
                self.report_gap("objects of its newest chain are missing or damaged");
            }
            return;
        }

        summary.unrestorable_since = None;
        summary.revision = tail.end.revision;
        if has_advanced {
            summary.age_at_start = 0;
        }
        drop(summary);
        self.state.chain = Chain::Whole;
        let complete_at = UnixMillis(self.time().0.saturating_sub(self.feed.age(now)));
        self.feed.summary().complete_at = complete_at;
    }

    /// Logs a gap in the backup and counts it in the metrics. Further gaps are not reported until the archive has been
    /// restorable again.
    fn report_gap(&mut self, cause: &str) {
        if self.state.chain != Chain::Broken {
            self.state.chain = Chain::Broken;
            self.feed.gaps.add(1);
            tracing::warn!(cause, "the backup has a gap, and goes on with a full snapshot");
        }
    }
}
