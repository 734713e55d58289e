//! The episodes of the backup scenario in which the object store or the production cluster's machines fail: outages,
//! write bursts, a full store, and destroyed objects. The backup must recover from each without an operator.

use kontiki::archive::Timeline;

use super::{BackupScenario, Checked, SECOND, health, site::Site};
use crate::{
    base::units::Address,
    cluster::{bucket::OutageKind, simulated::End},
    plan::ScenarioOption,
    run::archive::chains::intact_timelines,
};

impl BackupScenario {
    /// Runs the episode in which the object store fails for 4 to 20 s. Meanwhile production's members restart, are
    /// partitioned, or get a burst of writes.
    pub(super) async fn run_outage(&self) -> Checked {
        self.note("life: outage");
        let cluster = &self.production.cluster;
        let until = self.now() + self.rng.between(4 * SECOND, 20 * SECOND);
        let troubles = [
            OutageKind::Away,
            OutageKind::Away,
            OutageKind::Silent,
            OutageKind::Full,
            OutageKind::Flaky,
            OutageKind::Slow,
        ];
        self.bucket.begin_outage(*self.rng.pick(&troubles), until);
        self.production.set_busy(true);
        self.production.state().stable_since = None;
        while self.now() < until {
            self.pause(1, 6).await;
            match self.rng.below(4) {
                0 => self.overflow_backlog().await,
                1 => {
                    self.note("life: member cut off");
                    let member = *self.rng.pick(&cluster.addresses());
                    for other in cluster.addresses() {
                        cluster.net.set_link(member, other, |link| link.cut = true);
                        cluster.net.set_link(other, member, |link| link.cut = true);
                    }
                }
                _ => self.restart().await,
            }
        }
        cluster.net.heal(cluster.knobs.link);
        self.audit()
    }

    /// Returns the addresses of either all members of production, or one random member.
    pub(super) fn some_members(&self) -> Vec<Address> {
        let all = self.production.cluster.addresses();
        if self.rng.chance(600_000) { all } else { vec![*self.rng.pick(&all)] }
    }

    pub(super) async fn restart(&self) {
        let site = &self.production;
        let end = *self.rng.pick(&[None, Some(End::Kill), Some(End::Power)]);
        self.note(if end == Some(End::Power) { "life: power loss" } else { "life: restart" });
        site.state().stable_since = None;
        match end {
            Some(end) => {
                for member in self.some_members() {
                    site.cluster.crash(member, end);
                }
            }
            None => site.stop_members().await,
        }
        let down_seconds_max = if self.cluster.has(ScenarioOption::VariedFaults) { 8 } else { 4 };
        self.pause(0, down_seconds_max).await;
        site.start_members();
    }

    /// Runs the episode in which a burst of writes overflows the backup's backlog. Sometimes a graceful stop follows at
    /// once, which must leave all writes in the archive.
    pub(super) async fn run_write_burst(&self) -> Checked {
        self.overflow_backlog().await;
        if self.rng.chance(500_000) {
            self.stop_without_loss().await?;
            self.production.start_members();
        }
        Ok(())
    }

    async fn overflow_backlog(&self) {
        self.note("life: burst");
        let bytes = self.bucket.options.backlog_bytes_max.unwrap_or_default() / 8;
        for _ in 0..self.rng.between(3, 6) {
            futures_util::future::join_all([(); 8].map(|()| self.production.put(bytes))).await;
        }
        self.production.compact().await;
    }

    /// Runs the episode in which the object store is full, so that the backup can catch up only after retention has
    /// freed space. If the retention period is too long for that, runs an outage instead.
    pub(super) async fn run_full_store(&self) -> Checked {
        let site = &self.production;
        if !(1..60).contains(&self.bucket.options.retention.as_secs()) {
            return self.run_outage().await;
        }

        for other in self.other_clusters() {
            other.cluster.end();
        }
        site.set_busy(false);
        for _ in 0..5 {
            self.overflow_backlog().await;
            site.catch_up().await?;
            self.pause(1, 2).await;
            if intact_timelines(&site.bucket).last().is_some_and(has_enough_to_expire) {
                self.bucket.set_capacity(Some(self.bucket.used_bytes()));
                self.trace("life: the store is full".into());
                site.put(16).await;
                if self.rng.chance(300_000) {
                    self.restart().await;
                }
                site.catch_up().await?;
                self.note("life: full store freed by retention");
                self.bucket.set_capacity(None);
                break;
            }
        }
        Ok(())
    }

    /// Runs the episode in which all objects of the archive disappear, as when a mount is lost.
    pub(super) async fn run_archive_loss(&self) -> Checked {
        self.note("life: archive vanished");
        for site in &self.sites {
            site.state().source = None;
        }
        self.harm(self.running_clusters().collect(), || self.bucket.vanish()).await
    }

    /// Runs the episode in which one delta or snapshot of production's archive is damaged or deleted, usually a recent
    /// one.
    pub(super) async fn harm_an_object(&self) -> Checked {
        let Some(timeline) = intact_timelines(&self.production.bucket).pop() else { return Ok(()) };
        let names: Vec<String> = if self.rng.chance(400_000) {
            timeline.snapshots.iter().map(ToString::to_string).collect()
        } else {
            timeline.deltas.iter().map(ToString::to_string).collect()
        };
        let back = self.rng.log_between(1, names.len() as u64) as usize;
        let Some(name) = names.iter().nth_back(back - 1) else { return Ok(()) };
        let deletes = self.rng.chance(500_000);
        self.note(if deletes { "life: object deleted" } else { "life: object damaged" });
        self.trace(format!("life: the object is {name}"));
        self.harm(vec![&self.production], || self.bucket.harm(name, deletes)).await
    }

    async fn harm(&self, sites: Vec<&Site>, destroy: impl FnOnce()) -> Checked {
        let mut noticed = Vec::new();
        for site in sites {
            site.state().is_harmed = true;
            site.state().stable_since = None;
            noticed.push(health::check_damage_is_reported(site, site.archived(), health::gap_count(site)));
        }
        destroy();
        self.audit()?;
        futures_util::future::try_join_all(noticed).await?;
        Ok(())
    }
}

/// Whether the objects of `timeline` that precede its newest snapshot are together more than twice as large as that
/// snapshot, so that expiring them makes room for two more.
fn has_enough_to_expire(timeline: &Timeline) -> bool {
    let [older @ .., newest] = &timeline.snapshots[..] else { return false };
    let snapshot_bytes: u64 = older.iter().map(|name| name.bytes).sum();
    let delta_bytes: u64 =
        timeline.deltas.iter().filter(|name| name.end.index < newest.at.index).map(|name| name.bytes).sum();
    snapshot_bytes + delta_bytes > 2 * newest.bytes
}
