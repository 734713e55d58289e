//! The last episode of some backup scenarios: a cluster starts from copies of production's data directories while the
//! original keeps running. Each of the two must end up with a timeline of its own.
//!
//! Both clusters may write to the same timeline before either notices the other. So the rules that assume one owner per
//! timeline no longer apply from this episode on.

use kontiki::{
    archive::{Catalog, Target, Timeline},
    types::Revision,
};

use super::{BackupScenario, Checked, SECOND, health, site::Site};
use crate::{
    check::Exemption,
    cluster::bucket::OutageKind,
    run::archive::{
        chains::catalog,
        restores::{Restoration, RestoreError},
    },
};

impl BackupScenario {
    pub(super) async fn run_a_copy(&mut self) -> Checked {
        self.note("life: copy runs beside the original");
        for other in self.other_clusters() {
            other.cluster.end();
        }
        self.bucket.notes().has_copies = true;
        Exemption::ArchiveCopies.count();

        let shared = self.production.revision();
        let copy = self.copy(&self.production.cluster.addresses())?;
        let slow_until = self.now() + self.rng.pick(&[0, 10, 30]) * SECOND;
        self.bucket.begin_outage(OutageKind::Slow, slow_until);
        self.start(&copy);
        let both = [self.production.clone(), copy];
        self.pause(0, 10).await;
        for site in &both {
            site.write().await?;
        }

        let ending = self.rng.pick(&both);
        match self.rng.below(3) {
            0 => ending.cluster.end(),
            1 => {
                self.cluster.until(slow_until).await;
                self.stop_copies(&both).await?;
            }
            _ => {}
        }
        self.cluster.until(slow_until).await;
        self.pause(1, 5).await;
        for site in self.running_clusters() {
            self.judge_copy(site, shared).await?;
        }
        Ok(())
    }

    /// Stops `both` the original cluster and its copy gracefully, and checks that the archive does not present either
    /// one as the only history. Then restarts them.
    async fn stop_copies(&self, both: &[Site]) -> Checked {
        for site in both {
            site.stop_members().await;
        }
        judge::judged!("archive/copies");
        if let [only] = catalog(&self.bucket).candidates(Target::End)[..]
            && Restoration::new(&self.bucket, only, Target::End).is_ok()
        {
            return Err(format!("archive/copies: {} passes for the only history", only.id));
        }
        for site in both {
            site.start_members();
        }
        Ok(())
    }

    /// Checks that the running cluster `site` gets a restorable timeline of its own, and that no restore of it from the
    /// revision `shared` on contains data of the other cluster.
    async fn judge_copy(&self, site: &Site, shared: Revision) -> Checked {
        site.write().await?;
        let last = site.revision();
        judge::judged!("archive/copies");
        site.wait_for("archive/copies: a cluster has no timeline of its own", || {
            let end = self.restore_own(site, &catalog(&self.bucket), Target::End);
            end.is_some_and(|end| end.report.at.revision >= last && self.judge_own(site, &end).is_ok())
        })
        .await?;

        let catalog = catalog(&self.bucket);
        for target in (shared.0..=last.0).map(Revision).map(Target::Revision) {
            if let Some(restored) = self.restore_own(site, &catalog, target) {
                self.judge_own(site, &restored).map_err(|wrong| {
                    format!("archive/copies: {target} of {}: {wrong}", restored.timeline.id)
                })?;
            } else {
                Exemption::RestoreRefused.count();
            }
        }

        let has_mixed_timeline = catalog.timelines.iter().any(|timeline| {
            let restored = Restoration::new(&self.bucket, timeline, Target::End);
            matches!(restored, Err(RestoreError::TwoHistories(_)))
        });
        if has_mixed_timeline {
            self.note("life: copies have written to one timeline");
        }
        Ok(())
    }

    /// Restores `target` from the history of the newest timeline that a member of `site` takes for its own. Returns
    /// `None` if there is no such timeline, or if the restore is rejected.
    fn restore_own(&self, site: &Site, catalog: &Catalog, target: Target) -> Option<Restoration> {
        let newest = health::undo_timelines(site).into_iter().max()?;
        let own: &Timeline = catalog.timelines.iter().find(|timeline| timeline.id == newest)?;
        let (timeline, target) = catalog.trace(own, target);
        Restoration::new(&self.bucket, timeline, target).ok()
    }

    /// Checks `restored` against the states that `site` has had, whichever cluster owns its timeline.
    fn judge_own(&self, site: &Site, restored: &Restoration) -> Checked<u32> {
        site.bucket.record(|record| restored.judge_by(&self.cluster, record))
    }
}
