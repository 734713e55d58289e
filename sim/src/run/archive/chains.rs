//! Checks the structure of a simulated archive from the names of its objects: retention must not remove what is still
//! needed, and each gap in the archived entries must have a legitimate cause. Ordinary runs and backup scenarios both
//! use these checks.

use std::{collections::BTreeSet, ops::RangeInclusive};

use kontiki::archive::{Catalog, Chain, DeltaName, Listed, SnapshotName, Timeline};

use super::times::note_clocks;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{bucket::Bucket, simulated::SimCluster},
    drivers::host::Host,
};

/// How often the archive is listed to check which objects retention has removed.
const REMOVALS_EVERY: Micros = 500_000;

/// Returns the archive's catalog as the restore commands see it, which includes damaged objects.
pub(super) fn catalog<H: Host>(bucket: &Bucket<H>) -> Catalog {
    Catalog::of(&list(bucket))
}

fn list<H: Host>(bucket: &Bucket<H>) -> Vec<Listed> {
    let objects = bucket.objects.objects();
    objects.iter().map(|(name, bytes)| Listed { name: name.clone(), bytes: bytes.len() as u64 }).collect()
}

/// Lists the objects in the store, except those that an injected fault has damaged.
fn list_intact<H: Host>(bucket: &Bucket<H>) -> Vec<Listed> {
    let mut listing = list(bucket);
    let notes = bucket.notes();
    listing.retain(|listed| !notes.damaged.contains(&listed.name));
    listing
}

/// Returns the timelines written by the cluster that `bucket` belongs to, without the objects that an injected fault
/// has damaged.
pub(super) fn intact_timelines<H: Host>(bucket: &Bucket<H>) -> Vec<Timeline> {
    let mut listing = list_intact(bucket);
    let notes = bucket.notes();
    let own: Vec<String> = notes
        .owners
        .iter()
        .filter(|(_, owner)| **owner == bucket.cluster)
        .map(|(id, _)| id.to_string())
        .collect();
    listing.retain(|listed| own.iter().any(|id| listed.name.starts_with(id)));
    Catalog::of(&listing).timelines
}

/// Returns the chains (contiguous restorable ranges) of `timeline` that remain when its damaged objects are left out.
pub(super) fn intact_chains<H: Host>(bucket: &Bucket<H>, timeline: &Timeline) -> Vec<Chain> {
    timeline.without(bucket.notes().damaged.iter().map(String::as_str)).chains()
}

/// Periodically compares the archive with its previous listing, and fails the run if retention has removed a restorable
/// point too early. Also reports the violations that the simulated store has noticed. Never returns.
pub(super) async fn watch_removals<H: Host>(cluster: SimCluster<H>, bucket: Bucket<H>) {
    let mut listing = Vec::new();
    let mut removals = 0;
    let mut harms = 0;
    loop {
        cluster.host.sleep(REMOVALS_EVERY).await;
        let violations = std::mem::take(&mut bucket.notes().violations);
        for violation in violations {
            cluster.fail(violation);
        }

        let earlier = std::mem::replace(&mut listing, list_intact(&bucket));
        let removals_before = removals;
        let harms_before = harms;
        removals = bucket.notes().removals;
        harms = bucket.notes().harmed.len();
        if removals == removals_before
            || Exemption::ArchiveHarmed.applies(harms != harms_before)
            || bucket.notes().has_copies
        {
            continue;
        }

        note_clocks(&cluster);
        let timelines = Catalog::of(&listing).timelines;
        for earlier in Catalog::of(&earlier).timelines {
            let current = timelines.iter().find(|timeline| timeline.id == earlier.id);
            let needed_from = current.and_then(|current| last_expired(&bucket, current, cluster.host.now()));
            cluster.fail_if(lost_by_removal(&earlier, current, needed_from));
            // Retention may remove a gap before the run ends.
            judge_gaps(&cluster, &bucket, &earlier, false);
        }
    }
}

/// Returns the newest snapshot of `timeline` whose state is older than the retention period at `now`, by true time. A
/// wall clock's error is allowed for only if it lasted at least half of the retention period.
fn last_expired<H: Host>(bucket: &Bucket<H>, timeline: &Timeline, now: Micros) -> Option<SnapshotName> {
    let notes = bucket.notes();
    let retention = bucket.options.retention.as_micros() as Micros;
    let record = notes.owner(timeline.id);
    let mut error_ms = 0;
    for clock in &record.wrong_clocks {
        if clock.during.end - clock.during.start >= retention / 2 {
            error_ms += clock.behind_ms + clock.ahead_ms;
        }
    }

    for snapshot in timeline.snapshots.iter().rev() {
        let Some(applied_at) = record.truth.applied_at(snapshot.at.index.0) else { continue };
        if retention > 0 && applied_at + retention <= now + error_ms * 1000 {
            return Some(*snapshot);
        }
    }
    None
}

/// Returns a violation if entries that could be restored from `earlier` can't be restored from the `current` listing of
/// that timeline. Entries before the `expired` snapshot may be gone.
fn lost_by_removal(
    earlier: &Timeline,
    current: Option<&Timeline>,
    expired: Option<SnapshotName>,
) -> Option<String> {
    judge::judged!("archive/retention");
    let needed_from = expired.map(|name| name.at.index).unwrap_or_default();
    let chains = current.map(Timeline::chains).unwrap_or_default();
    for Chain { from, to, .. } in earlier.chains() {
        let first_needed = from.index.max(needed_from);
        if first_needed > to.index {
            continue;
        }
        let is_restorable =
            chains.iter().any(|chain| chain.from.index <= first_needed && chain.to.index >= to.index);
        if !is_restorable {
            return Some(format!(
                "archive/retention: the entries {} to {} could be restored, and are now {chains:?}",
                from.index, to.index
            ));
        }
    }
    None
}

/// Fails the run if a timeline of `bucket`'s cluster has a gap without a legitimate cause, or if the cluster began a
/// further timeline without one.
pub(super) fn judge_continuity<H: Host>(cluster: &SimCluster<H>, bucket: &Bucket<H>) {
    for (nth, timeline) in intact_timelines(bucket).iter().enumerate() {
        judge_gaps(cluster, bucket, timeline, nth > 0);
    }
}

fn judge_gaps<H: Host>(
    cluster: &SimCluster<H>,
    bucket: &Bucket<H>,
    timeline: &Timeline,
    follows_another: bool,
) {
    for finding in explain_gaps(bucket, timeline, follows_another) {
        match finding {
            Ok(exemption) => exemption.count(),
            Err(violation) => cluster.fail(violation),
        }
    }
}

/// The member that uploaded a delta.
struct Uploader {
    member: Address,
    /// Whether the member had listed or written a delta of the same timeline before.
    is_informed: bool,
    /// The index up to which the member's WAL may legitimately lack entries, or 0 if there is none.
    lost_until: u64,
}

/// Returns an exemption or a violation for each gap in `timeline`, and for its start if it `follows_another` timeline
/// of the same cluster. In general, entries may be missing between deltas only if the member that resumed uploading no
/// longer had them.
fn explain_gaps<H: Host>(
    bucket: &Bucket<H>,
    timeline: &Timeline,
    follows_another: bool,
) -> Vec<Result<Exemption, String>> {
    let notes = bucket.notes();
    let uploader_of = |name: &DeltaName| {
        let (member, is_informed) = notes.writers[&name.to_string()];
        let lost_until = notes.owner(timeline.id).lost.get(&member).copied().unwrap_or(0);
        Uploader { member, is_informed, lost_until }
    };

    let mut findings = Vec::new();
    if let Some(first) = timeline.deltas.first()
        && follows_another
    {
        let Uploader { member, lost_until, .. } = uploader_of(first);
        let text = format!("archive/timeline: member {member} has its whole log, and began {}", timeline.id);
        findings.push(if lost_until > 0 { Ok(Exemption::ArchiveTimeline) } else { Err(text) });
    }
    if !timeline.deltas.is_empty() {
        judge::judged!("archive/gap");
    }
    // A member that takes over the uploads decides whether it can continue the timeline.
    let uploaders: BTreeSet<Address> = timeline.deltas.iter().map(|name| uploader_of(name).member).collect();
    if follows_another || uploaders.len() > 1 {
        judge::judged!("archive/timeline");
    }

    for gap in timeline.chains().iter().filter_map(|chain| chain.gap) {
        let resumers: Vec<Uploader> = timeline
            .deltas
            .iter()
            .filter(|name| name.entries() == 0 && name.end.index == gap.last)
            .map(uploader_of)
            .collect();
        // Two members that both lack entries each resume at their own index.
        let has_rival =
            timeline.deltas.iter().any(|name| name.entries() == 0 && name.end.index == gap.first.prev());
        let were_rivals =
            resumers.iter().any(|resumer| !resumer.is_informed || (has_rival && resumer.lost_until > 0));
        findings.push(if were_rivals {
            Ok(Exemption::ArchiveRivals)
        } else if resumers.iter().any(|resumer| resumer.lost_until >= gap.first.prev().0) {
            Ok(Exemption::ArchiveLogGone)
        } else if notes.harmed.contains(&timeline.id) {
            Ok(Exemption::ArchiveDestroyed)
        } else if were_uploaded(notes.writers.keys(), timeline, gap.first.0..=gap.last.0) {
            Ok(Exemption::ArchiveLateSnapshot)
        } else {
            Err(format!(
                "archive/gap: the entries {} to {} of {} are missing",
                gap.first, gap.last, timeline.id
            ))
        });
    }
    findings
}

/// Whether each of the `entries` was in some delta of `timeline`, given the names of all objects that were ever
/// `written`. Whether the removal of such a delta was allowed is checked by [`lost_by_removal`].
fn were_uploaded<'a>(
    written: impl Iterator<Item = &'a String>,
    timeline: &Timeline,
    mut entries: RangeInclusive<u64>,
) -> bool {
    let listing: Vec<_> = written.map(|name| Listed { name: name.clone(), bytes: 0 }).collect();
    let deltas: Vec<_> = Catalog::of(&listing)
        .timelines
        .into_iter()
        .filter(|listed| listed.id == timeline.id)
        .flat_map(|listed| listed.deltas)
        .collect();
    entries.all(|index| deltas.iter().any(|name| (index..index + name.entries()).contains(&name.end.index.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_exempt_only_if_each_of_its_entries_was_uploaded() {
        let names = [(1, 5, 8), (2, 8, 9), (3, 10, 10), (4, 10, 12)].map(|(number, after, end)| {
            let links = format!("{after}-{0:016x}_{end}-{0:016x}", 1);
            format!(
                "0001-65023631127bfccb/deltas/0000000/{number:010}_{links}_r1_20231114T221426.756Z_1.delta"
            )
        });
        let left = Catalog::of(&[Listed { name: names[3].clone(), bytes: 0 }]);
        let exempt_members =
            [6..=9, 5..=9, 6..=10].map(|gap| were_uploaded(names.iter(), &left.timelines[0], gap));
        assert_eq!(exempt_members, [true, false, false]);
    }
}
