//! The part of the archiver's loop that starts long jobs when they are due, and handles their results: full snapshots,
//! retention, and rechecks of the newest chain.

use std::time::Duration;

use super::Uploader;
use crate::{
    archive::{DeltaName, SnapshotName},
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
            self.state.snapshot_taken = name.at.index;
        }
        self.state.job_runs = self.start_job.send(job).is_ok();
    }

    /// Starts a retention job if snapshots have expired. A round calls this before it uploads, because retention frees
    /// space in a full store.
    pub(super) fn start_expiry(&mut self, cursor: &Cursor, surveyed: bool) {
        let reading = read_clocks(&self.remote.clock);
        let Some(expiry) = self.retention.expiry(&cursor.snapshots, reading) else { return };
        let state = &self.state;
        // A failing follower may run retention too: while the store is full, it can't take over the uploads.
        let is_in_charge = (self.role().uploads() || state.failing) && !self.handle.has_corrupt_alarm();
        if !is_in_charge
            || state.job_runs
            || state.expired == Some(expiry.kept)
            || reading.now < state.expiry.not_before
        {
            return;
        }
        if surveyed {
            self.state.expired = Some(expiry.kept);
            self.send(Job::Expire(expiry));
        } else {
            self.state.survey_at = reading.now;
        }
    }

    /// Marks the newest chain as damaged if a recent delta has a revision that contradicts this member's, or if this
    /// member wrote the chain's snapshot and its data differs from another member's. A diverged member may upload
    /// deltas with wrong revisions, which stop any restore, or a snapshot that too few other members could check.
    pub(super) fn check_revisions(&mut self, cursor: &mut Cursor) {
        let Some(base) = cursor.base().filter(|_| cursor.is_restorable()) else { return };
        let is_wrong =
            |name: &&DeltaName| name.end.index > base.at.index && self.feed.backlog().contradicts(name.end);
        if let Some(delta) = cursor.recent.iter().find(is_wrong) {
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
        let options = self.feed.archive.options;
        let now = self.now();
        let bytes_min = OUTGROWN_BACKLOGS.saturating_mul(self.feed.backlog().bytes_max() as u64);
        let suspect = cursor.base().filter(|base| base.at.index < self.repaired);
        let is_wanted = cursor.base().is_some_and(|base| base.at.index < self.state.wanted);
        let due = cursor.snapshot_due(self.time(), options.snapshot_interval, bytes_min);
        let has_old_key = cursor.base().is_some_and(|base| base.key != self.current_key(cursor));
        let due = due.or(has_old_key.then_some(Reason::NewKey));
        let reason = is_wanted.then_some(Reason::Requested).or(due).or(suspect.map(|_| Reason::Suspect));
        // A member named by a CORRUPT alarm must not replace good snapshots with its own data.
        let Some(reason) = reason.filter(|_| !self.state.job_runs && !self.handle.has_corrupt_alarm()) else {
            self.state.job_due_since = None;
            self.start_recheck(cursor, surveyed);
            return Ok(());
        };
        let since = *self.state.job_due_since.get_or_insert(now);
        let handle = &self.handle;
        let writer_connected = |tail: DeltaName| {
            tail.writer != handle.id() && handle.links().active_since(tail.writer).is_some()
        };
        let at = match reason {
            Reason::Requested => since,
            // The other members may not know of these reasons, so don't leave the snapshot to them.
            Reason::Suspect | Reason::Damaged => self.schedule.job_at(self.role(), since, false),
            Reason::Missing | Reason::Old | Reason::Outgrown | Reason::NewKey => {
                self.schedule.job_at(self.role(), since, cursor.tail.is_some_and(writer_connected))
            }
        };
        let at = at.max(self.state.snapshots.not_before);
        let may_do = |name: &SnapshotName| {
            let is_hopeless = self.state.snapshots.failures >= VERIFICATIONS_MAX
                && name.at.index != self.state.snapshot_taken;
            name.at.index >= self.state.wanted && !is_hopeless && name.key == self.current_key(cursor)
        };
        if at > now || !surveyed {
            // While nothing can be restored, survey more often, so that the metrics soon show the recovery.
            let soon = (!cursor.is_restorable()).then(|| now.after(self.schedule.lag()));
            self.state.survey_at = soon.into_iter().fold(self.state.survey_at.min(at), Ord::min);
            self.start_recheck(cursor, surveyed);
        } else if let Some(name) = cursor.unverified().filter(may_do) {
            self.send(Job::Verify(name));
        } else {
            self.snapshot(cursor, false).await?;
            tracing::info!(timeline = %cursor.id, ?reason, "taking a full snapshot for the backup");
        }
        Ok(())
    }

    /// Starts a job that rechecks the newest chain in the archive, if one is due. Every member runs its own rechecks,
    /// so that the backup age that it reports rests on what it has seen itself.
    fn start_recheck(&mut self, cursor: &Cursor, surveyed: bool) {
        let Some(base) = cursor.tail.and(cursor.base()) else { return };
        let now = self.now();
        let (deltas, bytes) = cursor.chain_size();
        // The findings from before a restart are unknown, so the first recheck reads everything.
        let (listed, read) = self.state.rechecked.unzip();
        let recent = read.filter(|read| {
            now < self.schedule.reread_after(*read, deltas, bytes) && self.state.unreadable == 0
        });
        let is_due = listed.is_none_or(|listed| now >= self.schedule.relist_after(listed, deltas));
        if is_due && surveyed && cursor.is_restorable() && !self.state.job_runs {
            self.state.rechecked = Some((now, recent.unwrap_or(now)));
            let searched =
                self.state.searched.filter(|last| now < self.schedule.relist_after(*last, cursor.deltas()));
            self.state.searched = searched.or(Some(now));
            let until = cursor.settled();
            let reads = recent.is_none();
            self.send(Job::Recheck(Recheck { base, until, reads, searches_all: searched.is_none() }));
        }
    }

    pub(super) fn job_ended(&mut self, done: JobResult) {
        let now = self.now();
        self.state.job_runs = false;
        self.state.survey_at = now;
        let (result, backoff, message) = match done {
            JobResult::Snapshot(result) => {
                (result, &mut self.state.snapshots, "failed to back up a full snapshot; retrying")
            }
            JobResult::Expiry(result) => {
                self.state.expired.take_if(|_| result.is_err());
                (
                    result,
                    &mut self.state.expiry,
                    "failed to remove what is older than the backup's retention; retrying",
                )
            }
            JobResult::Recheck(base, result) => return self.rechecked(base, result),
        };
        let Err(error) = result else { return backoff.failures = 0 };
        backoff.not_before = self.schedule.job_retry_after(now, backoff.failures);
        backoff.failures = backoff.failures.saturating_add(1);
        self.feed.failed(&error);
        tracing::warn!(%error, backup_age = ?Duration::from_millis(self.feed.age(now)), "{message}");
    }

    fn rechecked(&mut self, base: SnapshotName, result: Result<Histories, Fault>) {
        let before = std::mem::take(&mut self.state.unreadable);
        let error = match result {
            Ok(Histories::One) => return,
            Ok(Histories::Two) => return self.timelines.leave(base.timeline),
            Err(error) => error,
        };
        self.state.searched = None;
        self.feed.failed(&error);
        tracing::warn!(%error, "the recheck of the backup has failed");
        if matches!(error, Fault::Corrupt(_)) || before + 1 >= UNREADABLE_RECHECKS {
            self.timelines.mark_damaged(base);
        } else {
            self.state.unreadable = before + 1;
        }
    }
}
