//! The episode of the backup scenario in which the production cluster's wall clocks are wrong by seconds to weeks, and
//! are then corrected. It tests restores to a point in time and retention, which both depend on those clocks.

use super::{BackupScenario, Checked, SECOND};
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{
        bucket::{OutageKind, WrongClock},
        simulated::End,
    },
};

const WEEK_MS: u64 = 7 * 86_400_000;

impl BackupScenario {
    /// Sets the wall clock of one or all members of production wrong for a while, checks the archive, and corrects the
    /// clocks.
    ///
    /// Only a cluster's first clock error may begin while the members are stopped. A later one could be mistaken for
    /// the correction of an earlier error, and the archive could not tell the difference.
    pub(super) async fn run_clock_step(&self) -> Checked {
        let site = &self.production;
        let members = self.some_members();
        let error_max_ms = *self.rng.pick(&[60_000, 4 * WEEK_MS]);
        let error_ms = self.rng.log_between(1_000, error_max_ms);
        let (behind_ms, ahead_ms) = *self.rng.pick(&[(error_ms, 0), (0, error_ms)]);
        let by_ms = ahead_ms as i64 - behind_ms as i64;
        self.note(if by_ms > 0 { "life: clock set forward" } else { "life: clock set back" });
        site.state().stable_since = None;
        let start_is_seen =
            self.rng.chance(600_000) || site.bucket.record(|record| !record.wrong_clocks.is_empty());
        if !start_is_seen {
            self.note("life: clock wrong since a start");
            for member in &members {
                site.cluster.crash(*member, End::Power);
            }
        }

        let during = self.now()..self.now() + self.rng.log_between(2 * SECOND, 16 * SECOND);
        let until = during.end;
        let clock = WrongClock { behind_ms, ahead_ms, during, start_is_seen, end_is_seen: true };
        site.bucket.record(|record| record.wrong_clocks.push(clock));
        self.step_clocks(&members, by_ms);
        site.start_members();
        self.cluster.until(until).await;
        if self.rng.chance(250_000) {
            self.extend_wrong_clock(Micros::MAX);
            self.restart().await;
            self.pause(2, 4).await;
            self.extend_wrong_clock(self.now());
        }

        if !Exemption::UnrecordedClock.applies(!start_is_seen) {
            self.audit()?;
        }
        self.correct_clocks(&members, -by_ms).await
    }

    async fn correct_clocks(&self, members: &[Address], by_ms: i64) -> Checked {
        self.step_clocks(members, by_ms);
        if self.rng.chance(300_000) {
            self.note("life: clock set in an outage");
            self.bucket.begin_outage(OutageKind::Away, self.now() + 6 * SECOND);
            self.pause(2, 3).await;
            self.restart().await;
        } else {
            self.pause(2, 3).await;
            self.audit()?;
        }
        // Each member needs a new delta to see that the clocks agree again.
        for _ in 0..2 {
            self.production.catch_up().await?;
            self.pause(3, 4).await;
        }
        Ok(())
    }

    fn step_clocks(&self, members: &[Address], by_ms: i64) {
        self.trace(format!("life: the clocks of {members:?} step by {by_ms} ms"));
        for member in members {
            if let Some(clock) = self.production.cluster.clock(*member) {
                clock.jump_wall(by_ms);
            }
        }
    }

    fn extend_wrong_clock(&self, until: Micros) {
        self.production.bucket.record(|record| {
            if let Some(clock) = record.wrong_clocks.last_mut() {
                clock.during.end = until;
            }
        });
    }
}
