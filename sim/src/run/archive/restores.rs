//! Restores from a simulated archive with the production restore code, and compares the result with the state that the
//! cluster really had at that point. Ordinary runs and backup scenarios use this for the rule `archive/restore`.

use std::{fmt, path::Path};

use futures_util::FutureExt as _;
use kontiki::{
    archive::{Caveat, Chain, Restore, Restored, Target, Timeline, UnixMillis},
    error::Fault,
    internals,
    storage::{MemBackend, MemDisk, Paths},
    types::{Index, Revision},
};

use super::{chains::intact_chains, times};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Exemption,
    cluster::{
        bucket::{Bucket, Record, keys},
        clock::true_time,
        simulated::{DATA, SimCluster},
        truth::{self, MetaState},
    },
    drivers::host::Host,
    plan::Plan,
};

/// How many of a timeline's deltas [`restore_despite_damage`] damages.
const DAMAGED_DELTAS: usize = 2;

/// Checks restores from each of the last three chains of `timeline`: to the chain's end, to a random revision, and to
/// three random times. `stable_since` is the time from which the cluster had no faults.
pub(super) fn restore_some<H: Host>(
    cluster: &SimCluster<H>,
    plan: &Plan,
    bucket: &Bucket<H>,
    timeline: &Timeline,
    stable_since: Micros,
) {
    let rng = Rng::of(plan.seed, "restores");
    let dated_since = stable_since.max(uploaded_by_lost_until(cluster, bucket, timeline));
    for chain in intact_chains(bucket, timeline).iter().rev().take(3) {
        let revision = Revision(rng.between(chain.from.revision.0 as u64, chain.to.revision.0 as u64) as i64);
        let times = [
            UnixMillis(rng.between(chain.from.time.0, chain.to.time.0)),
            true_time(rng.below(plan.calm_from)),
            true_time(rng.between(stable_since, cluster.host.now())),
        ];
        let revisions = [revision, chain.to.revision].map(Target::Revision);
        for target in revisions.into_iter().chain(times.map(Target::Time)) {
            let wrong = match Restoration::new(bucket, timeline, target) {
                Ok(restored) => restored.judge(cluster, bucket).err(),
                Err(refusal) if must_succeed(bucket, timeline, target, dated_since) => {
                    Some(refusal.to_string())
                }
                Err(_) => None,
            };
            cluster.fail_if(wrong.map(|wrong| format!("archive/restore: to {target}: {wrong}")));
        }
    }
}

/// Damages the newest snapshot of `timeline` and its newest deltas, one at a time, and restores to the end. No member
/// has a chance to notice and repair that. The restore may refuse, but must not succeed with anything wrong or missing.
pub(super) fn restore_despite_damage<H: Host>(
    cluster: &SimCluster<H>,
    bucket: &Bucket<H>,
    timeline: &Timeline,
) -> Result<(), String> {
    let snapshot = timeline.snapshots.last().map(ToString::to_string);
    let deltas = timeline.deltas.iter().rev().take(DAMAGED_DELTAS).map(ToString::to_string);
    for name in deltas.chain(snapshot) {
        let restored = bucket.while_damaged(&name, || Restoration::new(bucket, timeline, Target::End));
        if let Some(Ok(restored)) = restored {
            let judged = restored.judge(cluster, bucket);
            judged.map_err(|wrong| format!("archive/restore: to the end, with damage in {name}: {wrong}"))?;
        }
    }
    Ok(())
}

/// Returns the time of the last delta of `timeline` that a permanently lost member uploaded, or 0 if there is none.
/// Such a member may still receive entries and reach the store, but it can't confirm the times in its deltas.
fn uploaded_by_lost_until<H: Host>(
    cluster: &SimCluster<H>,
    bucket: &Bucket<H>,
    timeline: &Timeline,
) -> Micros {
    let living = cluster.living();
    let notes = bucket.notes();
    let last = timeline.deltas.iter().rfind(|name| {
        notes.writers.get(&name.to_string()).is_some_and(|(member, _)| !living.contains(member))
    });
    last.map_or(0, |name| name.end.time.0.saturating_sub(true_time(0).0) * 1000)
}

/// Whether a restore of `timeline` to `target` has to succeed, so that a rejection is a violation. `stable_since` is
/// the time from which the timeline's cluster had no faults; a restore to an earlier time may be rejected.
pub(super) fn must_succeed<H: Host>(
    bucket: &Bucket<H>,
    timeline: &Timeline,
    target: Target,
    stable_since: Micros,
) -> bool {
    let has_known_clocks =
        bucket.notes().owner(timeline.id).wrong_clocks.iter().all(|clock| clock.start_is_seen);
    let must_succeed = intact_chains(bucket, timeline).iter().any(|Chain { from, to, .. }| match target {
        Target::Revision(revision) => (from.revision..=to.revision).contains(&revision),
        Target::Time(time) => {
            has_known_clocks && (from.time.max(true_time(stable_since))..=to.time).contains(&time)
        }
        _ => to.index == timeline.end().index,
    });
    !Exemption::RestoreRefused.applies(!must_succeed)
}

/// Why the restore command would reject a restore. It is displayed as that command's message.
pub(super) enum RestoreError {
    Failed(Fault),
    /// Two clusters have written to the timeline, from the entry with this index on.
    TwoHistories(Index),
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(fault) => fault.fmt(f),
            Self::TwoHistories(index) => Caveat::TwoHistories(*index).fmt(f),
        }
    }
}

/// The result of a successful restore from the archive: the restored backend, with the timeline and target that it came
/// from.
pub(super) struct Restoration {
    pub timeline: Timeline,
    pub report: Restored,
    target: Target,
    tables: MemBackend,
}

impl Restoration {
    /// Restores `target` from `timeline` into an in-memory backend, unless the restore command would reject it.
    pub fn new<H: Host>(
        bucket: &Bucket<H>,
        timeline: &Timeline,
        target: Target,
    ) -> Result<Self, RestoreError> {
        let disk = MemDisk::new();
        let tables = MemBackend::new();
        let report = Restore::new(&bucket.objects, timeline, target, &|_| {}).and_then(|restore| {
            let restored = restore
                .with_keys(&keys::after_starts(0))
                .into_backend(&disk, Path::new("/snapshot"), &tables)
                .now_or_never();
            restored.expect("a store in memory answers at once")
        });
        let report = report.map_err(RestoreError::Failed)?;

        for caveat in &report.caveats {
            if let Caveat::TwoHistories(index) = caveat {
                return Err(RestoreError::TwoHistories(*index));
            }
        }
        Ok(Self { timeline: timeline.clone(), report, target, tables })
    }

    /// Checks the restored backend against the state that the timeline's cluster had at the target. Returns the
    /// backend's `HashKV`, or a description of the difference.
    pub fn judge<H: Host>(&self, cluster: &SimCluster<H>, bucket: &Bucket<H>) -> Result<u32, String> {
        self.judge_by(cluster, bucket.notes().owner(self.timeline.id))
    }

    /// Checks the restored backend against the state that the cluster described by `record` had at the target. Returns
    /// the backend's `HashKV`, or a description of the difference.
    pub fn judge_by<H: Host>(&self, cluster: &SimCluster<H>, record: &Record) -> Result<u32, String> {
        judge::judged!("archive/restore");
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

        let rest = MetaState::of(&self.tables).map_err(|fault| fault.to_string())?;
        Exemption::RestoreInsideBatch.applies(record.truth.rest(at.index.0).is_none());
        if let Some(had) = record.truth.rest(at.index.0).filter(|had| **had != rest) {
            return Err(format!("at entry {} it has {rest:?}, and the cluster had {had:?}", at.index));
        }
        if let Target::Time(time) = self.target {
            match times::judge(record, time, &self.report, &rest, cluster.knobs.drift_ppm)? {
                Some(exemption) => exemption.count(),
                None => cluster.probe.count("archive: time judged"),
            }
        }

        let had = record.truth.hash_kv(revision, &rest)?;
        if had != hash {
            return Err(format!("its HashKV at revision {revision} is {hash}, and the cluster's was {had}"));
        }
        Ok(hash)
    }

    /// Creates `members` members in the simulated cluster `new`, with the data directories that `archive restore` would
    /// write and the revision raised by `bump`. Returns the new cluster's handle to the object store.
    pub fn install<H: Host>(
        &self,
        new: &SimCluster<H>,
        bucket: &Bucket<H>,
        members: Address,
        bump: u64,
    ) -> Result<Bucket<H>, String> {
        let paths = Paths::new(DATA.as_ref(), None);
        let at = self.report.at;
        let now = new.host.now();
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
