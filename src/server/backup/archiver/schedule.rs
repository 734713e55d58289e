//! Decides when each member uploads to the archive, lists it and retries, so that normally only one member uploads.
//! This module does no I/O. All delays are multiples of the *lag*, the value of `--backup-max-lag`.
//!
//! | who | uploads a change after |
//! |---|---|
//! | the leader | 2/5 |
//! | a follower that has had to upload, until another member does | 1/2 |
//! | the other followers, in the order of their ids | 4/5, 4/5 + 1/2, … |

use std::time::Duration;

use super::backlog::Pending;
use crate::{archive::PAGE_MAX, types::Instant};

/// The interval between surveys (full listings of the timelines and their snapshots), in multiples of the maximum
/// backup lag. Surveys run even when nothing changes.
const SURVEY_LAGS: u64 = 12;

/// How long a follower leaves a due snapshot to another connected member, which may be uploading it, in multiples of
/// the maximum backup lag.
const OTHERS_JOB_LAGS: u64 = 720;

/// The longest delay before a failed snapshot or retention job is retried, in multiples of the maximum backup lag.
const JOB_RETRY_LAGS: u64 = 120;

/// Each `REREAD_DELTAS` deltas and each `REREAD_BYTES` bytes in the newest chain add one survey interval to the time
/// between two full reads of that chain, up to `REREAD_SURVEYS_MAX` intervals.
const REREAD_DELTAS: u64 = 20;
const REREAD_BYTES: u64 = 1 << 20;
const REREAD_SURVEYS_MAX: u64 = 360;

/// A member's role in uploading the continuous backup, which determines how long it waits before it uploads a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Substitute,
    /// A follower that uploads only if the members ahead of it fail to. The value is the number of followers whose turn
    /// comes first.
    Standby(u64),
}

impl Role {
    pub fn uploads(self) -> bool {
        !matches!(self, Self::Standby(_))
    }
}

/// Computes when the archiver uploads, lists and retries. All delays are derived from `lag`, the maximum backup lag in
/// milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    lag: u64,
}

impl Schedule {
    pub fn new(lag_max: Duration) -> Self {
        Self { lag: lag_max.as_millis().clamp(10, u128::from(u32::MAX)) as u64 }
    }

    pub fn lag(self) -> u64 {
        self.lag
    }

    fn delay(self, role: Role) -> u64 {
        match role {
            Role::Leader => self.lag * 2 / 5,
            Role::Substitute => self.lag / 2,
            Role::Standby(rank) => self.lag * 4 / 5 + rank * self.lag / 2,
        }
    }

    /// Returns when a member in `role` should upload the `pending` changes. A standby counts its delay from `recovered`
    /// at the earliest, because the other members could not upload before the store came back.
    pub fn upload_at(self, role: Role, pending: Pending, recovered: Instant) -> Instant {
        match role {
            Role::Leader | Role::Substitute if pending.fills_delta => pending.waiting_since,
            Role::Leader | Role::Substitute => pending.waiting_since.after(self.delay(role)),
            Role::Standby(_) => pending.waiting_since.max(recovered).after(self.delay(role)),
        }
    }

    /// Returns when to begin a new chain with a full snapshot, for a member that at `since` found no chain to continue.
    /// The delay gives each of the `others`, the members that may be able to continue a timeline, a turn. Unless the
    /// member `resumes` an existing timeline, it also waits until members that could resume one have noticed and waited
    /// in turn, because nothing ever removes an abandoned timeline.
    pub fn begin_at(self, role: Role, since: Instant, others: u64, resumes: bool) -> Instant {
        let round = if others == 0 { 0 } else { self.delay(Role::Standby(others)) + self.lag };
        let turns = if resumes { round } else { 3 * round };
        let own_delay = if role.uploads() { 0 } else { self.delay(role) };
        since.after(turns + own_delay)
    }

    /// Returns when to start a full snapshot that became due at `since`. `writer_connected` means that another member
    /// wrote the newest delta and is still connected; a standby then waits much longer, because that member may be
    /// taking the snapshot.
    pub fn job_at(self, role: Role, since: Instant, writer_connected: bool) -> Instant {
        match role {
            Role::Leader | Role::Substitute => since,
            Role::Standby(_) if writer_connected => {
                since.after(OTHERS_JOB_LAGS * self.lag + self.delay(role))
            }
            Role::Standby(_) => since.after(self.delay(role)),
        }
    }

    pub fn survey_after(self, last: Instant) -> Instant {
        last.after(SURVEY_LAGS * self.lag)
    }

    /// Returns the earliest time for a heartbeat in a timeline that was last written at `last`. The delay is half a
    /// survey interval, so the heartbeat is written at the next survey unless that comes very soon.
    pub fn heartbeat_after(self, last: Instant) -> Instant {
        last.after(SURVEY_LAGS * self.lag / 2)
    }

    /// Returns when a recheck that last listed `deltas` deltas at `last` should list them again. The delay grows by one
    /// survey interval for each page of the listing.
    pub fn relist_after(self, last: Instant, deltas: u64) -> Instant {
        let full_pages = deltas / PAGE_MAX as u64;
        self.heartbeat_after(last).after(full_pages * SURVEY_LAGS * self.lag)
    }

    /// Returns when a chain of `deltas` deltas and `bytes` bytes, last read in full at `last`, should be read and
    /// checked again. Larger chains are read less often.
    pub fn reread_after(self, last: Instant, deltas: u64, bytes: u64) -> Instant {
        let surveys = (deltas / REREAD_DELTAS + bytes / REREAD_BYTES).min(REREAD_SURVEYS_MAX);
        last.after(surveys * SURVEY_LAGS * self.lag)
    }

    /// Returns when to run the archiver's next round after `failures` consecutive rounds made no progress. The backoff
    /// is exponential, up to the maximum backup lag.
    pub fn retry_after(self, now: Instant, failures: u32) -> Instant {
        let backoff = (self.lag / 10) << failures.min(4);
        now.after(backoff.min(self.lag))
    }

    /// Returns when to retry a snapshot or retention job after `failures` consecutive failures. The backoff is
    /// exponential and longer than for a round, because a job may read the whole backend.
    pub fn job_retry_after(self, now: Instant, failures: u32) -> Instant {
        let backoff = (self.lag / 4) << failures.min(10);
        now.after(backoff.min(JOB_RETRY_LAGS * self.lag))
    }

    /// Returns the timeout for a store operation that transfers `bytes`. An operation that runs faster than 128 KiB per
    /// second does not time out.
    pub fn timeout(self, bytes: u64) -> Duration {
        Duration::from_millis(4 * self.lag.max(500) + bytes / 128)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 4] = [Role::Leader, Role::Substitute, Role::Standby(0), Role::Standby(1)];

    #[test]
    fn leader_uploads_first_and_then_the_followers_in_turn() {
        let schedule = Schedule::new(Duration::from_secs(5));
        let at = |large, recovered| {
            ROLES.map(|role| {
                schedule
                    .upload_at(
                        role,
                        Pending { waiting_since: Instant(0), fills_delta: large },
                        Instant(recovered),
                    )
                    .0
            })
        };
        assert_eq!(at(false, 0), [2000, 2500, 4000, 6500]);
        assert_eq!(at(true, 0), [0, 0, 4000, 6500]);
        assert_eq!(at(false, 60_000), [2000, 2500, 64_000, 66_500]);
    }

    #[test]
    fn a_chain_is_given_up_only_after_each_other_member_had_its_turn() {
        let schedule = Schedule::new(Duration::from_secs(5));
        let at = |others, resumes| ROLES.map(|role| schedule.begin_at(role, Instant(0), others, resumes).0);
        assert_eq!(at(0, false), [0, 0, 4000, 6500]);
        assert_eq!(at(2, true), [14_000, 14_000, 18_000, 20_500]);
        assert_eq!(at(2, false), [42_000, 42_000, 46_000, 48_500]);
    }
}
