//! Checks the structure of a simulated archive from the names of its objects: retention must not remove what is still
//! needed, and each gap in the archived entries must have a legitimate cause. Ordinary runs and backup scenarios both
//! use these checks.

use std::{collections::BTreeSet, ops::RangeInclusive};

use kontiki::archive::{Catalog, Chain, DeltaName, Listed, SnapshotName, Timeline};

use super::times::note_clocks;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{
        bucket::{Bucket, WrongClock},
        world::World,
    },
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
pub(super) fn intact<H: Host>(bucket: &Bucket<H>) -> Vec<Timeline> {
    let mut listing = list_intact(bucket);
    let notes = bucket.notes();
    let own = notes.owners.iter().filter(|(_, owner)| **owner == bucket.cluster);
    let own: Vec<String> = own.map(|(id, _)| id.to_string()).collect();
    listing.retain(|listed| own.iter().any(|id| listed.name.starts_with(id)));
    Catalog::of(&listing).timelines
}

/// Returns the chains (contiguous restorable ranges) of `timeline` that remain when its damaged objects are left out.
pub(super) fn intact_chains<H: Host>(bucket: &Bucket<H>, timeline: &Timeline) -> Vec<Chain> {
    timeline.without(bucket.notes().damaged.iter().map(String::as_str)).chains()
}

/// Periodically compares the archive with its previous listing, and fails the run if retention has removed a restorable
/// point too early. Also reports the violations that the simulated store has noticed. Never returns.
pub(super) async fn watch_removals<H: Host>(world: World<H>, bucket: Bucket<H>) {
    let mut listing = Vec::new();
    let mut removals = 0;
    let mut harms = 0;
    loop {
        world.host.sleep(REMOVALS_EVERY).await;
        std::mem::take(&mut bucket.notes().violations).into_iter().for_each(|wrong| world.fail(wrong));
        let earlier = std::mem::replace(&mut listing, list_intact(&bucket));
        let before = (removals, harms);
        removals = bucket.notes().removals;
        harms = bucket.notes().harmed.len();
        if removals == before.0
            || Exemption::ArchiveHarmed.applies(harms != before.1)
            || bucket.notes().has_copies
        {
            continue;
        }
        note_clocks(&world);
        let timelines = Catalog::of(&listing).timelines;
        for earlier in Catalog::of(&earlier).timelines {
            let now = timelines.iter().find(|timeline| timeline.id == earlier.id);
            let needed_from = now.and_then(|now| last_expired(&bucket, now, world.host.now()));
            world.fail_if(lost_by_removal(&earlier, now, needed_from));
            // Retention may remove a gap before the run ends.
            judge_gaps(&world, &bucket, &earlier, false);
        }
    }
}

/// Returns the newest snapshot of `timeline` whose state is older than the retention period at `now`, by true time. A
/// wall clock's error is allowed for only if it lasted at least half of the retention period.
fn last_expired<H: Host>(bucket: &Bucket<H>, timeline: &Timeline, now: Micros) -> Option<SnapshotName> {
    let notes = bucket.notes();
    let retention = bucket.options.retention.as_micros() as Micros;
    let record = notes.owner(timeline.id);
    let has_lasted = |clock: &&WrongClock| clock.during.end - clock.during.start >= retention / 2;
    let lasting = record.wrong_clocks.iter().filter(has_lasted);
    let error_ms: u64 = lasting.map(|clock| clock.behind_ms + clock.ahead_ms).sum();
    let is_old = |at| retention > 0 && at + retention <= now + error_ms * 1000;
    timeline
        .snapshots
        .iter()
        .copied()
        .rfind(|name| record.truth.applied_at(name.at.index.0).is_some_and(is_old))
}

fn lost_by_removal(
    earlier: &Timeline,
    now: Option<&Timeline>,
    expired: Option<SnapshotName>,
) -> Option<String> {
    judge::judged!("archive/retention");
    let needed_from = expired.map(|name| name.at.index).unwrap_or_default();
    let chains = now.map(Timeline::chains).unwrap_or_default();
    let is_kept = |old: &Chain| {
        let from = old.from.index.max(needed_from);
        from > old.to.index
            || chains.iter().any(|chain| chain.from.index <= from && chain.to.index >= old.to.index)
    };
    let Chain { from, to, .. } = earlier.chains().into_iter().find(|old| !is_kept(old))?;
    Some(format!(
        "archive/retention: the entries {} to {} could be restored, and are now {chains:?}",
        from.index, to.index
    ))
}

/// Fails the run if a timeline of `bucket`'s cluster has a gap without a legitimate cause, or if the cluster began a
/// further timeline without one.
pub(super) fn judge_continuity<H: Host>(world: &World<H>, bucket: &Bucket<H>) {
    for (nth, timeline) in intact(bucket).iter().enumerate() {
        judge_gaps(world, bucket, timeline, nth > 0);
    }
}

fn judge_gaps<H: Host>(world: &World<H>, bucket: &Bucket<H>, timeline: &Timeline, follows_another: bool) {
    for finding in explain_gaps(bucket, timeline, follows_another) {
        finding.map_or_else(|wrong| world.fail(wrong), Exemption::count);
    }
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
    let writer = |name: String| {
        let (member, informed) = notes.writers[&name];
        (member, informed, notes.owner(timeline.id).lost.get(&member).copied().unwrap_or(0))
    };
    let mut findings = Vec::new();
    if let Some(first) = timeline.deltas.first()
        && follows_another
    {
        let (member, _, lost) = writer(first.to_string());
        let text = format!("archive/timeline: member {member} has its whole log, and began {}", timeline.id);
        findings.push(if lost > 0 { Ok(Exemption::ArchiveTimeline) } else { Err(text) });
    }
    if !timeline.deltas.is_empty() {
        judge::judged!("archive/gap");
    }
    // A member that takes over the uploads decides whether it can continue the timeline.
    let uploaders: BTreeSet<Address> =
        timeline.deltas.iter().map(|name| writer(name.to_string()).0).collect();
    if follows_another || uploaders.len() > 1 {
        judge::judged!("archive/timeline");
    }
    for gap in timeline.chains().iter().filter_map(|chain| chain.gap) {
        let begins = |name: &&DeltaName| name.entries() == 0 && name.end.index == gap.last;
        let writers: Vec<_> =
            timeline.deltas.iter().filter(begins).map(|name| writer(name.to_string())).collect();
        // Two members that both lack entries each resume at their own index.
        let rival =
            timeline.deltas.iter().any(|name| name.entries() == 0 && name.end.index == gap.first.prev());
        findings.push(if writers.iter().any(|(_, informed, lost)| !informed || rival && *lost > 0) {
            Ok(Exemption::ArchiveRivals)
        } else if writers.iter().any(|(.., lost)| *lost >= gap.first.prev().0) {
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
    let ever = Catalog::of(&listing).timelines.into_iter().filter(|ever| ever.id == timeline.id);
    let deltas: Vec<_> = ever.flat_map(|ever| ever.deltas).collect();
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
        let excused = [6..=9, 5..=9, 6..=10].map(|gap| were_uploaded(names.iter(), &left.timelines[0], gap));
        assert_eq!(excused, [true, false, false]);
    }
}
