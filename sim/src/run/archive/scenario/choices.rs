//! Restores from the archive in the backup scenario, choosing the timeline with the same functions as the restore
//! command. It checks that the chosen timeline and point are those that the operator meant, and that timelines name the
//! right parents.

use kontiki::{
    archive::{Catalog, Target, Timeline},
    types::Revision,
};

use super::{BackupScenario, Checked, SECOND, site::Site};
use crate::{
    base::units::Micros,
    check::Exemption,
    cluster::clock::true_time,
    plan::ScenarioOption,
    run::archive::{
        chains::{catalog, intact_chains},
        restores::{Restoration, must_succeed, restore_despite_damage},
        times::is_recorded,
    },
};

/// How many random restores each audit of the archive tries.
const AUDIT_RESTORES: usize = 6;

/// The point that a simulated operator wants to restore: `target`, in the history of the timeline `named`.
pub(super) struct Goal<'a> {
    named: &'a Timeline,
    /// The timeline whose cluster actually passed through `target`: `named` itself, or one of its ancestors.
    home: &'a Timeline,
    pub target: Target,
}

impl BackupScenario {
    /// Checks the archive: each timeline's recorded parent, the safe revision bump, `AUDIT_RESTORES` random restores,
    /// and restores to the end. Returns the first violation.
    pub(super) fn audit(&self) -> Checked {
        let catalog = catalog(&self.bucket);
        for timeline in &catalog.timelines {
            self.judge_parent(&catalog, timeline)?;
            let restored = self.rng.pick(&catalog.timelines).end().revision;
            let bump = catalog.safe_bump(restored);
            let seen = self.owner(timeline).revision();
            judge::judged!("archive/bump");
            if restored.0 + bump as i64 <= seen.0 {
                return Err(format!(
                    "archive/bump: {bump} is added to {restored}, and clients have seen {seen}"
                ));
            }
        }
        for timeline in catalog.timelines.iter().rev().cycle().take(AUDIT_RESTORES) {
            self.restore(&catalog, &self.draw_goal(&catalog, timeline))?;
        }
        // This is the restore that an operator needs after a disaster.
        if let Some(newest) = catalog.timelines.last() {
            self.restore(&catalog, &Goal { named: newest, home: newest, target: Target::End })?;
            if self.cluster.has(ScenarioOption::VariedFaults) {
                restore_despite_damage(&self.cluster, &self.bucket, newest)?;
            }
        }
        Ok(())
    }

    fn owner(&self, timeline: &Timeline) -> &Site {
        let owner = self.bucket.notes().owners[&timeline.id];
        self.sites
            .iter()
            .find(|site| site.bucket.cluster == owner)
            .expect("a cluster that writes was started")
    }

    fn share_history(&self, one: &Timeline, other: &Timeline, until: Revision) -> bool {
        let notes = self.bucket.notes();
        notes.owner(one.id).truth.shares(&notes.owner(other.id).truth, until)
    }

    /// Whether the cluster of `timeline` has had a wrong clock that the archive need not record.
    fn has_unrecorded_clock_error(&self, timeline: &Timeline) -> bool {
        !self.bucket.notes().owner(timeline.id).wrong_clocks.iter().all(is_recorded)
    }

    fn judge_parent(&self, catalog: &Catalog, timeline: &Timeline) -> Checked {
        let site = self.owner(timeline);
        let id = timeline.id;
        let recorded = timeline.parent().map(|parent| (parent.timeline, parent.at, parent.bump));
        let first =
            catalog.timelines.iter().find(|one| self.owner(one).bucket.cluster == site.bucket.cluster);
        let is_first = first.is_some_and(|first| first.id == id);
        let source = site.state().source;
        if is_first && source.is_some() && source != recorded {
            return Err(format!("archive/parent: {id} is restored from {source:?}, and names {recorded:?}"));
        }

        let Some((parent, at, _)) = recorded else { return Ok(()) };
        judge::judged!("archive/parent");
        let mut parents = catalog.timelines.iter().filter(|one| one.id == parent);
        if parents.any(|parent| !self.share_history(timeline, parent, at.revision)) {
            return Err(format!("archive/parent: {id} has left {parent} before {at}"));
        }
        Ok(())
    }

    pub(super) fn draw_goal<'a>(&self, catalog: &'a Catalog, named: &'a Timeline) -> Goal<'a> {
        let rng = &self.rng;
        let mut home = named;
        let mut last_revision = named.end().revision;
        let mut last_time = self.now() + SECOND;
        while let Some(parent) = home.parent()
            && rng.chance(400_000)
            && let Some(ancestor) = catalog.timelines.iter().find(|one| one.id == parent.timeline)
            && intact_chains(&self.bucket, ancestor)
                .iter()
                .any(|chain| (chain.from.index..=chain.to.index).contains(&parent.at.index))
        {
            let branched =
                self.owner(ancestor).bucket.record(|record| record.truth.applied_at(parent.at.index.0));
            home = ancestor;
            last_revision = parent.at.revision.min(last_revision);
            last_time = branched.unwrap_or_default().saturating_sub(1_000).min(last_time);
        }

        let first_revision =
            home.snapshots.first().map_or(last_revision, |first| first.at.revision).min(last_revision);
        let started = self.owner(home).state().started;
        // A member that starts must date the entries that it had not uploaded, and knows little about them.
        let mut restarts: Vec<Micros> =
            self.owner(home).cluster.record(|history| history.ups.iter().map(|up| up.at.0).collect());
        restarts.retain(|at| (started + SECOND..last_time).contains(at));

        let target = match rng.below(6) {
            1 if self.cluster.has(ScenarioOption::VariedFaults) && !restarts.is_empty() => {
                Target::Time(true_time(rng.pick(&restarts) - rng.below(SECOND)))
            }
            0 => return Goal { named, home: named, target: Target::End },
            1..=3 if started < last_time => {
                let recent: Micros = last_time.saturating_sub(20 * SECOND).max(started);
                let earliest = *rng.pick(&[started, recent]);
                Target::Time(true_time(rng.between(earliest, last_time)))
            }
            4 => Target::Revision(*rng.pick(&[first_revision, last_revision])),
            _ => Target::Revision(Revision(
                rng.between(first_revision.0 as u64, last_revision.0 as u64) as i64
            )),
        };
        Goal { named, home, target }
    }

    /// Restores the point in `goal`, first as without `--timeline` and then as with it, and checks both results.
    /// Returns the second restore, or `Ok(None)` if the command legitimately rejected it.
    pub(super) fn restore(&self, catalog: &Catalog, goal: &Goal<'_>) -> Checked<Option<Restoration>> {
        let (traced, target) = catalog.trace(goal.named, goal.target);
        match catalog.candidates(goal.target)[..] {
            [only] => {
                self.cluster.probe.count("life: timeline chosen by the command");
                if (only.id, goal.target) != (traced.id, target)
                    && let Ok(restored) = Restoration::new(&self.bucket, only, goal.target)
                {
                    self.judge(goal, &restored).map_err(|wrong| format!("{wrong}, without --timeline"))?;
                }
            }
            [] => return Err(format!("archive/choice: no timeline is offered for {}", goal.target)),
            _ => self.cluster.probe.count("life: choice left to the operator"),
        }

        let stable_since = self.owner(goal.home).state().stable_since.unwrap_or(Micros::MAX);
        let mut restored = Restoration::new(&self.bucket, traced, target);
        if restored.is_err()
            && let Some((parent, target)) = catalog.fallback(traced, target)
        {
            restored = Restoration::new(&self.bucket, parent, target);
        }
        match restored {
            Ok(restored) => {
                self.judge(goal, &restored)?;
                Ok(Some(restored))
            }
            Err(refusal) if must_succeed(&self.bucket, goal.home, goal.target, stable_since) => Err(format!(
                "archive/restore: {} has {} in {}: {refusal}",
                goal.named.id, goal.target, goal.home.id
            )),
            Err(_) => {
                self.cluster.probe.count("life: restore refused");
                Ok(None)
            }
        }
    }

    fn judge(&self, &Goal { named, home, target }: &Goal<'_>, restored: &Restoration) -> Checked {
        let chosen = &restored.timeline;
        let at = restored.report.at;
        let judged = restored.judge(&self.cluster, &self.bucket);
        judged.map_err(|wrong| format!("archive/restore: {} to {target}: {wrong}", chosen.id))?;

        let is_home = self.owner(chosen).bucket.cluster == self.owner(home).bucket.cluster;
        let is_the_point = match target {
            Target::Revision(revision) => at.revision == revision,
            Target::Time(_) => {
                is_home || Exemption::UnrecordedClock.applies(self.has_unrecorded_clock_error(chosen))
            }
            _ => is_home,
        };
        judge::judged!("archive/choice");
        if !is_the_point || !self.share_history(named, chosen, at.revision) {
            return Err(format!(
                "archive/choice: {target} of {} is taken to be {at} of {}",
                named.id, chosen.id
            ));
        }
        if chosen.id != named.id {
            self.cluster.probe.count("life: restored from an ancestor");
        }
        Ok(())
    }
}
