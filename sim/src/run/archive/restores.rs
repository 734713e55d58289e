//! Restores from the archive, and compares them with what the cluster had.

use std::path::Path;

use futures_util::FutureExt as _;
use kontiki::{
    archive::{Caveat, Chain, Restore, Restored, Target, Timeline, UnixMillis},
    internals,
    storage::{MemBackend, MemDisk, Paths},
    types::Revision,
};

use super::{chains::intact_chains, times};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Excuse,
    cluster::{
        bucket::{Bucket, Record},
        clock::true_time,
        truth::{self, Rest},
        world::{DATA, World},
    },
    drivers::host::Host,
    plan::Plan,
};

/// Restores the ends of the last chains of a timeline, and a revision and some times in each.
pub(super) fn restore_some<H: Host>(
    world: &World<H>,
    plan: &Plan,
    bucket: &Bucket<H>,
    timeline: &Timeline,
    calm_since: Micros,
) {
    let rng = Rng::of(plan.seed, "restores");
    let dated_since = calm_since.max(uploaded_by_lost_until(world, bucket, timeline));
    for chain in intact_chains(bucket, timeline).iter().rev().take(3) {
        let revision = Revision(rng.between(chain.from.revision.0 as u64, chain.to.revision.0 as u64) as i64);
        let times = [
            UnixMillis(rng.between(chain.from.time.0, chain.to.time.0)),
            true_time(rng.below(plan.calm_from)),
            true_time(rng.between(calm_since, world.host.now())),
        ];
        for target in
            [revision, chain.to.revision].map(Target::Revision).into_iter().chain(times.map(Target::Time))
        {
            let wrong = match Restoration::of(bucket, timeline, target) {
                Ok(restored) => restored.judge(world, bucket).err(),
                Err(refusal) => is_owed(bucket, timeline, target, dated_since).then_some(refusal),
            };
            world.fail_if(wrong.map(|wrong| format!("archive/restore: to {target}: {wrong}")));
        }
    }
}

/// A member that is lost for good may still hear the leader and reach the store. It can't confirm the times of its deltas.
fn uploaded_by_lost_until<H: Host>(world: &World<H>, bucket: &Bucket<H>, timeline: &Timeline) -> Micros {
    let (living, notes) = (world.living(), bucket.notes());
    let last = timeline.deltas.iter().rfind(|name| {
        notes.writers.get(&name.to_string()).is_some_and(|(member, _)| !living.contains(member))
    });
    last.map_or(0, |name| name.end.time.0.saturating_sub(true_time(0).0) * 1000)
}

/// Whether a restore must not refuse `target`. The timeline's cluster has had no fault after `calm_since`.
pub(super) fn is_owed<H: Host>(
    bucket: &Bucket<H>,
    timeline: &Timeline,
    target: Target,
    calm_since: Micros,
) -> bool {
    let has_known_clocks =
        bucket.notes().owner(timeline.id).wrong_clocks.iter().all(|clock| clock.start_is_seen);
    let is_owed = intact_chains(bucket, timeline).iter().any(|Chain { from, to, .. }| match target {
        Target::Revision(revision) => (from.revision..=to.revision).contains(&revision),
        Target::Time(time) => {
            has_known_clocks && (from.time.max(true_time(calm_since))..=to.time).contains(&time)
        }
        _ => to.index == timeline.end().index,
    });
    !Excuse::RestoreRefused.applies(!is_owed)
}

/// A restore that has succeeded.
pub(super) struct Restoration {
    pub timeline: Timeline,
    pub report: Restored,
    target: Target,
    tables: MemBackend,
}

impl Restoration {
    /// Restores `target`, or returns the text of the command's refusal.
    pub fn of<H: Host>(bucket: &Bucket<H>, timeline: &Timeline, target: Target) -> Result<Self, String> {
        let (disk, tables) = (MemDisk::new(), MemBackend::new());
        let report = Restore::new(&bucket.objects, timeline, target, &|_| {}).and_then(|restore| {
            let restored = restore.into_backend(&disk, Path::new("/snapshot"), &tables).now_or_never();
            restored.expect("a store in memory answers at once")
        });
        let report = report.map_err(|fault| fault.to_string())?;
        match report.caveats.iter().find(|caveat| matches!(caveat, Caveat::TwoHistories(_))) {
            Some(mixture) => Err(mixture.to_string()),
            None => Ok(Self { timeline: timeline.clone(), report, target, tables }),
        }
    }

    /// Returns the `HashKV` if the tables are those that the timeline's cluster had at the target.
    pub fn judge<H: Host>(&self, world: &World<H>, bucket: &Bucket<H>) -> Result<u32, String> {
        self.judge_by(world, bucket.notes().owner(self.timeline.id))
    }

    /// The same for the cluster of `record`.
    pub fn judge_by<H: Host>(&self, world: &World<H>, record: &Record) -> Result<u32, String> {
        world.probe.count("archive: restore judged");
        let at = self.report.at;
        let (revision, hash) = truth::hash_kv(&self.tables)?;
        if revision != at.revision || matches!(self.target, Target::Revision(wanted) if wanted != revision) {
            return Err(format!("it says that it has revision {}, and has {revision}", at.revision));
        }
        if self.target == Target::End && revision < self.timeline.end().revision {
            return Err(format!(
                "it has revision {revision}, and the timeline ends at {}",
                self.timeline.end()
            ));
        }
        let rest = Rest::of(&self.tables).map_err(|fault| fault.to_string())?;
        Excuse::RestoreInsideBatch.applies(record.truth.rest(at.index.0).is_none());
        if let Some(had) = record.truth.rest(at.index.0).filter(|had| **had != rest) {
            return Err(format!("at entry {} it has {rest:?}, and the cluster had {had:?}", at.index));
        }
        if let Target::Time(time) = self.target {
            match times::judge(record, time, &self.report, &rest, world.knobs.drift_ppm)? {
                Some(excuse) => excuse.count(),
                None => world.probe.count("archive: time judged"),
            }
        }
        match record.truth.hash_kv(revision, &rest)? {
            had if had == hash => Ok(hash),
            had => Err(format!("its HashKV at revision {revision} is {hash}, and the cluster's was {had}")),
        }
    }

    /// Gives `new` the data directories that `archive restore` writes. Returns the store as that cluster uses it.
    pub fn install<H: Host>(
        &self,
        new: &World<H>,
        bucket: &Bucket<H>,
        members: Address,
        bump: u64,
    ) -> Result<Bucket<H>, String> {
        let (paths, at, now) = (Paths::new(DATA.as_ref(), None), self.report.at, new.host.now());
        for member in 1..=members {
            new.restore_member(member, 1..=members, &self.tables, bump).map_err(|fault| fault.to_string())?;
            let disk = new.disk(member).unwrap_or_default();
            internals::write_parent(&disk, &paths, &self.timeline, (at, bump), true_time(now))
                .map_err(|error| error.to_string())?;
        }
        let tables = new.copy_of_tables(1).unwrap_or_default();
        let truth = bucket.notes().owner(self.timeline.id).truth.branch(at.revision, &tables, now);
        let bucket = bucket.for_cluster(truth);
        new.back_up_to(bucket.clone());
        Ok(bucket)
    }
}
