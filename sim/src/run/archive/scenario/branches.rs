//! The episodes of the backup scenario in which a new cluster branches from the production cluster's history: by a
//! restore, from old copies of the data directories, or by `--force-new-cluster`. Each branch must get its own timeline
//! in the archive.

use kontiki::archive::Target;

use super::{BackupScenario, Checked, site::Site};
use crate::{
    base::units::Address,
    check::Exemption,
    cluster::{observer::applied_index, simulated::End, truth},
    run::archive::{
        chains::{catalog, intact_timelines},
        restores::Restoration,
    },
};

impl BackupScenario {
    /// Runs the episode in which the production cluster is destroyed with its disks. A cluster restored from the
    /// archive becomes the new production.
    pub(super) async fn run_disaster(&mut self) -> Checked {
        self.note("life: disaster");
        if self.rng.chance(300_000) {
            self.stop_without_loss().await?;
        }
        self.production.cluster.end();
        self.pause(0, 3).await;
        self.production = self.restore_production()?;
        Ok(())
    }

    /// Runs a restore drill: a second cluster is restored from the archive while the production cluster is busy, idle
    /// or stopped.
    pub(super) async fn run_restore_drill(&mut self) -> Checked {
        let kind = self.rng.below(3);
        self.note(match kind {
            0 => "life: drill beside a busy cluster",
            1 => "life: drill beside an idle cluster",
            _ => "life: drill beside a stopped cluster",
        });
        self.production.set_busy(kind == 0);
        if kind == 2 {
            self.stop_without_loss().await?;
        }
        self.pause(0, 3).await;
        self.restore_production()?.catch_up().await?;
        self.pause(0, 5).await;
        self.audit()?;
        self.production.start_members();
        Ok(())
    }

    /// Stops the production cluster's members gracefully, and returns a violation unless the archive then has all
    /// earlier writes.
    pub(super) async fn stop_without_loss(&self) -> Checked {
        let revision = self.production.revision();
        self.production.stop_members().await;
        let archived = self.production.archived();
        let has_lost = self.production.bucket.record(|record| !record.lost.is_empty());
        if archived < revision && !Exemption::ArchiveLogGone.applies(has_lost) {
            return Err(format!(
                "archive/lag: after a clean stop at revision {revision} the archive ends at {archived}"
            ));
        }
        Ok(())
    }

    /// Runs the episode in which production is rolled back: its data directories are copied, it runs on for a while,
    /// and it is then replaced by a cluster that starts from the copies.
    pub(super) async fn put_back(&mut self) -> Checked {
        self.note("life: old data directories put back");
        let copy = self.copy(&self.production.cluster.addresses())?;
        self.pause(0, 5).await;
        self.production.catch_up().await?;
        self.production.cluster.end();
        self.pause(0, 2).await;
        self.start(&copy);
        self.production = copy;
        Ok(())
    }

    /// Runs the episode in which a copy of one member starts with `--force-new-cluster` and becomes production. The old
    /// cluster may keep running.
    pub(super) async fn force_new_cluster(&mut self) -> Checked {
        self.note("life: new cluster forced");
        let member = *self.rng.pick(&self.production.cluster.addresses());
        let copy = self.copy(&[member])?;
        if self.rng.chance(500_000) {
            self.production.cluster.end();
        }
        self.pause(0, 3).await;
        copy.cluster.set_forced(member, true);
        self.start(&copy);
        copy.cluster.set_forced(member, false);
        self.production = copy;
        Ok(())
    }

    /// Returns a new cluster, not yet started, with copies of the current disks of the given `members` of production.
    pub(super) fn copy(&self, members: &[Address]) -> Checked<Site> {
        let old = &self.production;
        let new = self.empty_cluster();
        for member in members {
            old.cluster.copy_member(*member, End::Kill, &new, *member);
        }
        let tables = members
            .iter()
            .filter_map(|member| new.copy_of_tables(*member))
            .max_by_key(applied_index)
            .unwrap_or_default();
        let (shared, _) = truth::hash_kv(&tables)?;
        let truth = old.bucket.record(|record| record.truth.branch(shared, &tables, self.now()));
        Ok(Site::new(new, self.bucket.for_cluster(truth)))
    }

    /// Restores a cluster to a random point in production's history, starts it, and returns it. Sometimes a second
    /// cluster is started from the same restore.
    fn restore_production(&mut self) -> Checked<Site> {
        const TRIES: usize = 100;
        let catalog = catalog(&self.bucket);
        let own_ids: Vec<_> =
            intact_timelines(&self.production.bucket).iter().map(|timeline| timeline.id).collect();
        let own: Vec<_> =
            catalog.timelines.iter().filter(|timeline| own_ids.contains(&timeline.id)).collect();
        for timeline in own.into_iter().rev().cycle().take(TRIES) {
            let goal = self.draw_goal(&catalog, timeline);
            let Some(restored) = self.restore(&catalog, &goal)? else { continue };
            self.note(match goal.target {
                Target::Revision(_) => "life: cluster restored to a revision",
                Target::Time(_) => "life: cluster restored to a time",
                _ => "life: cluster restored to the end",
            });
            let mut bump = 0;
            if self.rng.chance(500_000) {
                self.note("life: revision bumped");
                bump = catalog.safe_bump(restored.report.at.revision);
            }
            if self.rng.chance(250_000) {
                self.note("life: twins restored");
                self.start_restored(&restored, bump)?;
            }
            return self.start_restored(&restored, bump);
        }
        Err(format!("archive/restore: nothing of cluster {} can be restored", self.production.bucket.cluster))
    }

    fn start_restored(&mut self, restored: &Restoration, bump: u64) -> Checked<Site> {
        let new = self.empty_cluster();
        let bucket = restored.install(&new, &self.bucket, self.cluster.knobs.members, bump)?;
        let site = Site::new(new, bucket);
        site.state().source = Some((restored.timeline.id, restored.report.at, bump));
        self.start(&site);
        Ok(site)
    }
}
