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
    run::archive::{chains::catalog, restores::Restoration},
};

impl BackupScenario {
    pub(super) async fn run_a_copy(&mut self) -> Checked {
        self.note("life: copy runs beside the original");
        self.others().for_each(|other| other.world.end());
        self.bucket.notes().has_copies = true;
        Exemption::ArchiveCopies.count();
        let shared = self.production.revision();
        let copy = self.copy(&self.production.world.addresses())?;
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
            0 => ending.world.end(),
            1 => {
                self.world.until(slow_until).await;
                self.stop_copies(&both).await?;
            }
            _ => {}
        }
        self.world.until(slow_until).await;
        self.pause(1, 5).await;
        for site in self.running() {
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
            && Restoration::of(&self.bucket, only, Target::End).is_ok()
        {
            return Err(format!("archive/copies: {} passes for the only history", only.id));
        }
        both.iter().for_each(Site::start_members);
        Ok(())
    }

    /// Checks that the running cluster `site` gets a restorable timeline of its own, and that no restore of it from the
    /// revision `shared` on contains data of the other cluster.
    async fn judge_copy(&self, site: &Site, shared: Revision) -> Checked {
        site.write().await?;
        let last = site.revision();
        let restore = |catalog: &Catalog, revision| {
            let newest = health::undo_timelines(site).into_iter().max()?;
            let own: &Timeline = catalog.timelines.iter().find(|timeline| timeline.id == newest)?;
            let (timeline, target) = catalog.trace(own, revision);
            Restoration::of(&self.bucket, timeline, target).ok()
        };
        let judge =
            |restored: &Restoration| site.bucket.record(|record| restored.judge_by(&self.world, record));
        let has_caught_up = || {
            let end = restore(&catalog(&self.bucket), Target::End);
            end.is_some_and(|end| end.report.at.revision >= last && judge(&end).is_ok())
        };
        judge::judged!("archive/copies");
        site.wait_for("archive/copies: a cluster has no timeline of its own", has_caught_up).await?;
        let catalog = catalog(&self.bucket);
        for target in (shared.0..=last.0).map(Revision).map(Target::Revision) {
            if let Some(restored) = restore(&catalog, target) {
                judge(&restored).map_err(|wrong| {
                    format!("archive/copies: {target} of {}: {wrong}", restored.timeline.id)
                })?;
            } else {
                Exemption::RestoreRefused.count();
            }
        }
        let is_mixed = |timeline| {
            Restoration::of(&self.bucket, timeline, Target::End)
                .is_err_and(|why| why.starts_with("two clusters"))
        };
        if catalog.timelines.iter().any(is_mixed) {
            self.note("life: copies have written to one timeline");
        }
        Ok(())
    }
}
