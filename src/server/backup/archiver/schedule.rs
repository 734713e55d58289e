//! Which member uploads when. Pure. All times are shares of the greatest lag.
//!
//! | who | uploads a change after |
//! |---|---|
//! | the leader | 2/5 |
//! | a follower that has had to upload, until another member does | 1/2 |
//! | the other followers, in the order of their ids | 4/5, 4/5 + 1/2, … |

use std::time::Duration;

use super::backlog::Pending;
use crate::{archive::PAGE_MAX, types::Instant};

/// The timelines and snapshots are listed once in so many lags, also when nothing changes.
const SURVEY_LAGS: u64 = 12;

/// A follower leaves a snapshot to a connected member for so many lags, as that may be uploading it.
const OTHERS_JOB_LAGS: u64 = 720;

/// After failures, a snapshot is tried again once in so many lags at least.
const JOB_RETRY_LAGS: u64 = 120;

/// For each so many deltas or bytes of the newest chain, a survey passes between two reads of it; but no more than so many.
const REREAD_DELTAS: u64 = 20;
const REREAD_BYTES: u64 = 1 << 20;
const REREAD_SURVEYS_MAX: u64 = 360;

/// A member's part in the uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    StandIn,
    /// With how many followers come before it.
    Standby(u64),
}

impl Role {
    pub fn uploads(self) -> bool {
        !matches!(self, Self::Standby(_))
    }
}

/// See the module.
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
            Role::StandIn => self.lag / 2,
            Role::Standby(rank) => self.lag * 4 / 5 + rank * self.lag / 2,
        }
    }

    /// When to upload. A standby does not blame the others for the time before the store came back at `recovered`.
    pub fn upload_at(self, role: Role, pending: Pending, recovered: Instant) -> Instant {
        match role {
            Role::Leader | Role::StandIn if pending.large => pending.since,
            Role::Leader | Role::StandIn => pending.since.after(self.delay(role)),
            Role::Standby(_) => pending.since.max(recovered).after(self.delay(role)),
        }
    }

    /// When to begin a chain, for a member that found none to go on with at `since`. If one of the `others` may be able to go
    /// on with a timeline, each of them has had its turn by then. A member that `resumes` none of the timelines also waits
    /// until those that do have noticed, and have waited in their turn: nothing ever removes an abandoned timeline.
    pub fn begin_at(self, role: Role, since: Instant, others: u64, resumes: bool) -> Instant {
        let round = if others == 0 { 0 } else { self.delay(Role::Standby(others)) + self.lag };
        let turns = if resumes { round } else { 3 * round };
        since.after(turns + if role.uploads() { 0 } else { self.delay(role) })
    }

    /// When to take up a snapshot that has been due `since`. Another member that wrote the newest delta and
    /// `is_there` may be at it.
    pub fn job_at(self, role: Role, since: Instant, is_there: bool) -> Instant {
        match role {
            Role::Leader | Role::StandIn => since,
            Role::Standby(_) if is_there => since.after(OTHERS_JOB_LAGS * self.lag + self.delay(role)),
            Role::Standby(_) => since.after(self.delay(role)),
        }
    }

    pub fn survey_after(self, last: Instant) -> Instant {
        last.after(SURVEY_LAGS * self.lag)
    }

    /// When a timeline that was `last` written to gets a heartbeat: at the next survey, unless that is soon.
    pub fn heartbeat_after(self, last: Instant) -> Instant {
        last.after(SURVEY_LAGS * self.lag / 2)
    }

    /// When to list so many deltas again: a page for each survey.
    pub fn relist_after(self, last: Instant, deltas: u64) -> Instant {
        self.heartbeat_after(last).after(deltas / PAGE_MAX as u64 * SURVEY_LAGS * self.lag)
    }

    /// When to read a chain again.
    pub fn reread_after(self, last: Instant, deltas: u64, bytes: u64) -> Instant {
        let surveys = (deltas / REREAD_DELTAS + bytes / REREAD_BYTES).min(REREAD_SURVEYS_MAX);
        last.after(surveys * SURVEY_LAGS * self.lag)
    }

    /// When to look again after so many rounds in a row came to nothing.
    pub fn retry_after(self, now: Instant, failures: u32) -> Instant {
        now.after(((self.lag / 10) << failures.min(4)).min(self.lag))
    }

    /// The same for a job, which may read the whole backend.
    pub fn job_retry_after(self, now: Instant, failures: u32) -> Instant {
        now.after(((self.lag / 4) << failures.min(10)).min(JOB_RETRY_LAGS * self.lag))
    }

    /// For how long a call of the store that moves so many bytes may take: it is not given up above 128 KiB a second.
    pub fn patience(self, bytes: u64) -> Duration {
        Duration::from_millis(4 * self.lag.max(500) + bytes / 128)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLES: [Role; 4] = [Role::Leader, Role::StandIn, Role::Standby(0), Role::Standby(1)];

    #[test]
    fn the_leader_goes_first_and_the_followers_one_by_one() {
        let schedule = Schedule::new(Duration::from_secs(5));
        let at = |large, recovered| {
            ROLES.map(|role| {
                schedule.upload_at(role, Pending { since: Instant(0), large }, Instant(recovered)).0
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
