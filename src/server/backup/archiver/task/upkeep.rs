//! The part of the archiver's loop that starts long jobs when they are due, and handles their results: full snapshots,
//! retention, and rechecks of the newest chain.

use std::time::Duration;

use super::Uploader;
use crate::{
    archive::SnapshotName,
    error::Fault,
    runtime::{PeerNet as _, Runtime},
    server::{
        backup::archiver::{
            cursor::{Cursor, Reason},
            feed::read_clocks,
            jobs::{Histories, Job, JobResult, Recheck},
        },
        member::hooks::BackendView,
    },
    types::Instant,
};

/// The minimum total size of the deltas since the last snapshot, in multiples of the backlog's cache limit, before
/// their size can trigger another full snapshot.
const OUTGROWN_BACKLOGS: u64 = 4;

/// The number of consecutive rechecks that may fail with a store error before the listed chain counts as damaged.
const UNREADABLE_RECHECKS: u32 = 3;

/// The number of consecutive failures to verify a snapshot that this process did not write, after which the member
/// takes a new snapshot instead.
const VERIFICATIONS_MAX: u32 = 6;

impl<R: Runtime> Uploader<R> {
    pub(super) fn send(&mut self, job: Job<BackendView<R>>) {
        if let Job::Snapshot(name, ..) = &job {
            self.state.last_snapshot_index = name.at.index;
        }
        self.state.is_job_running = self.start_job.send(job).is_ok();
    }

    /// Starts a retention job if snapshots have expired. A round calls this before it uploads, because retention frees
    /// space in a full store.
    pub(super) fn start_expiry(&mut self, cursor: &Cursor, surveyed: bool) {
        let reading = read_clocks(&self.remote.clock);
        let Some(expiry) = self.retention.expiry(&cursor.snapshots, reading) else { return };
        let state = &self.state;
        // A failing follower may run retention too: while the store is full, it can't take over the uploads.
        let is_in_charge = (self.role().uploads() || state.is_failing) && !self.handle.has_corrupt_alarm();
        if !is_in_charge
            || state.is_job_running
            || state.oldest_retained == Some(expiry.retained)
            || reading.now < state.expiry_backoff.not_before
        {
            return;
        }
        if surveyed {
            self.state.oldest_retained = Some(expiry.retained);
            self.send(Job::Expire(expiry));
        } else {
            self.state.survey_at = reading.now;
        }
    }

    /// Marks the newest chain as damaged if a recent delta has a revision that contradicts this member's, or if this
    /// member wrote the chain's snapshot and its data differs from another member's. A diverged member may upload
    /// deltas with wrong revisions, which stop any restore, or a snapshot that too few other members could check.
    pub(super) fn check_revisions(&mut self, cursor: &mut Cursor) {
        let Some(base) = cursor.base() else { return };
        if !cursor.is_restorable() {
            return;
        }

        let wrong_delta = cursor
            .recent
            .iter()
            .find(|name| name.end.index > base.at.index && self.feed.backlog().contradicts(name.end));
        if let Some(delta) = wrong_delta {
            tracing::warn!(%delta, "a delta of the backup has another revision than this member had at that entry");
        } else if base.writer == self.handle.id() && self.handle.is_disputed() {
            tracing::warn!(snapshot = %base, "this member's snapshot may have the data that differ from another member's");
        } else {
            return;
        }
        cursor.damaged = Some(base);
        self.timelines.mark_damaged(base);
    }

    /// Starts a full snapshot, the verification of one, or a recheck of the newest chain, if such a job is due.
    pub(super) async fn start_job(&mut self, cursor: &mut Cursor, surveyed: bool) -> Result<(), Fault> {
        let now = self.now();
        let reason = match self.snapshot_reason(cursor) {
            // A member named by a CORRUPT alarm must not replace good snapshots with its own data.
            Some(reason) if !self.state.is_job_running && !self.handle.has_corrupt_alarm() => reason,
            Some(_) | None => {
                self.state.job_due_since = None;
                self.start_recheck(cursor, surveyed);
                return Ok(());
            }
        };

        let since = *self.state.job_due_since.get_or_insert(now);
        let start_at = self.snapshot_start(cursor, reason, since);
        if start_at > now || !surveyed {
            self.state.survey_at = self.state.survey_at.min(start_at);
            // While nothing can be restored, survey more often, so that the metrics soon show the recovery.
            if !cursor.is_restorable() {
                self.state.survey_at = self.state.survey_at.min(now.after(self.schedule.lag()));
            }
            self.start_recheck(cursor, surveyed);
        } else if let Some(name) = cursor.unverified()
            && self.is_worth_verifying(cursor, name)
        {
            self.send(Job::Verify(name));
        } else {
            self.snapshot(cursor, false).await?;
            tracing::info!(timeline = %cursor.id, ?reason, "taking a full snapshot for the backup");
        }
        Ok(())
    }

    /// Returns why a full snapshot is due, or `None` if none is.
    fn snapshot_reason(&self, cursor: &Cursor) -> Option<Reason> {
        let interval = self.feed.archive.options.snapshot_interval;
        let bytes_min = OUTGROWN_BACKLOGS.saturating_mul(self.feed.backlog().bytes_max() as u64);
        let due = cursor.snapshot_due(self.time(), interval, bytes_min);
        let Some(base) = cursor.base() else { return due };

        if base.at.index < self.state.requested_snapshot_index {
            Some(Reason::Requested)
        } else if due.is_some() {
            due
        } else if base.key != self.current_key(cursor) {
            Some(Reason::NewKey)
        } else if base.at.index < self.repaired_index {
            Some(Reason::Suspect)
        } else {
            None
        }
    }

    /// Returns when this member should start the full snapshot that has been due for `reason` since `since`.
    fn snapshot_start(&self, cursor: &Cursor, reason: Reason, since: Instant) -> Instant {
        let start_at = match reason {
            Reason::Requested => since,
            // The other members may not know of these reasons, so don't leave the snapshot to them.
            Reason::Suspect | Reason::Damaged => self.schedule.job_at(self.role(), since, false),
            Reason::Missing | Reason::Old | Reason::Outgrown | Reason::NewKey => {
                self.schedule.job_at(self.role(), since, self.is_other_writer_connected(cursor))
            }
        };
        start_at.max(self.state.snapshot_backoff.not_before)
    }

    /// Returns whether another member wrote the timeline's newest delta, and is still connected.
    fn is_other_writer_connected(&self, cursor: &Cursor) -> bool {
        let Some(tail) = cursor.tail else { return false };
        tail.writer != self.handle.id() && self.handle.links().active_since(tail.writer).is_some()
    }

    /// Returns whether verifying the snapshot `name` can take the place of a new snapshot.
    fn is_worth_verifying(&self, cursor: &Cursor, name: SnapshotName) -> bool {
        let is_hopeless = self.state.snapshot_backoff.failures >= VERIFICATIONS_MAX
            && name.at.index != self.state.last_snapshot_index;
        name.at.index >= self.state.requested_snapshot_index
            && !is_hopeless
            && name.key == self.current_key(cursor)
    }

    /// Starts a job that rechecks the newest chain in the archive, if one is due. Every member runs its own rechecks,
    /// so that the backup age that it reports rests on what it has seen itself.
    fn start_recheck(&mut self, cursor: &Cursor, surveyed: bool) {
        if cursor.tail.is_none() {
            return;
        }
        let Some(base) = cursor.base() else { return };
        let now = self.now();
        let size = cursor.chain_size();
        let is_due =
            self.state.relisted_at.is_none_or(|last| now >= self.schedule.relist_after(last, size.deltas));
        if !is_due || !surveyed || !cursor.is_restorable() || self.state.is_job_running {
            return;
        }

        // The findings from before a restart are unknown, so the first recheck reads everything.
        let reads = self.state.failed_rechecks > 0
            || self
                .state
                .reread_at
                .is_none_or(|last| now >= self.schedule.reread_after(last, size.deltas, size.bytes));
        let searches_all = self
            .state
            .searched_at
            .is_none_or(|last| now >= self.schedule.relist_after(last, cursor.deltas()));

        self.state.relisted_at = Some(now);
        if reads {
            self.state.reread_at = Some(now);
        }
        if searches_all {
            self.state.searched_at = Some(now);
        }
        self.send(Job::Recheck(Recheck { base, until: cursor.settled_index(), reads, searches_all }));
    }

    pub(super) fn handle_job_result(&mut self, ended: JobResult) {
        let now = self.now();
        self.state.is_job_running = false;
        self.state.survey_at = now;
        let (result, backoff, message) = match ended {
            JobResult::Snapshot(result) => {
                (result, &mut self.state.snapshot_backoff, "failed to back up a full snapshot; retrying")
            }
            JobResult::Expiry(result) => {
                if result.is_err() {
                    // `start_expiry` skips an expiry that it has already started, so forget this one to retry it.
                    self.state.oldest_retained = None;
                }
                (
                    result,
                    &mut self.state.expiry_backoff,
                    "failed to remove what is older than the backup's retention; retrying",
                )
            }
            JobResult::Recheck(base, result) => {
                self.handle_recheck_result(base, result);
                return;
            }
        };

        let Err(error) = result else {
            backoff.failures = 0;
            return;
        };
        backoff.not_before = self.schedule.job_retry_after(now, backoff.failures);
        backoff.failures = backoff.failures.saturating_add(1);
        self.feed.record_failure(&error);
        tracing::warn!(%error, backup_age = ?Duration::from_millis(self.feed.age(now)), "{message}");
    }

    fn handle_recheck_result(&mut self, base: SnapshotName, result: Result<Histories, Fault>) {
        let earlier_failures = std::mem::take(&mut self.state.failed_rechecks);
        let error = match result {
            Ok(Histories::One) => return,
            Ok(Histories::Two) => {
                self.timelines.leave(base.timeline);
                return;
            }
            Err(error) => error,
        };

        self.state.searched_at = None;
        self.feed.record_failure(&error);
        tracing::warn!(%error, "the recheck of the backup has failed");
        let failures = earlier_failures + 1;
        if matches!(error, Fault::Corrupt(_)) || failures >= UNREADABLE_RECHECKS {
            self.timelines.mark_damaged(base);
        } else {
            self.state.failed_rechecks = failures;
        }
    }
}
