//! The continuous backup: which runs have one, and what is demanded of it.
//!
//! | rule | demands |
//! |---|---|
//! | `archive/overwrite` | no object is written twice |
//! | `archive/retention` | what could be restored stays so, unless it is older than the retention |
//! | `archive/gap`, `archive/timeline` | only a member that has lost entries leaves a gap, or begins another timeline |
//! | `archive/lag` | once the faults have ended the archive catches up, and then stays within its lag |
//! | `archive/restore` | a restore has what the cluster had at that moment, and no later write |
//! | `archive/sealed` | a restored cluster backs up, and leaves the older timelines as they are |

mod restores;

use futures_util::FutureExt as _;
use kontiki::{
    archive::{Catalog, Chain, DeltaName, Timeline},
    wire::etcdserverpb as pb,
};

pub(super) use self::restores::lose_all_disks;
use self::restores::{intact, list_intact, restore_some, wall_errors};
use super::liveness::{PATIENCE, votes_and_serves};
use crate::{
    base::units::Micros,
    clients::client::Client,
    cluster::{
        bucket::{self, Bucket},
        clock::BEGAN_UNIX_MS,
        world::World,
    },
    drivers::host::{Host, Process},
    history::Reply,
    plan::Plan,
};

/// How often removals are judged.
const REMOVALS_EVERY: Micros = 2_000_000;

const LOOK_EVERY: Micros = 500_000;

/// How long the archive may take to recover: a snapshot's retry, a wait for the other members, and a survey.
const RECOVERS_WITHIN: Micros = 200_000_000;

/// Gives the cluster an archive, in two of nine seeds. The others show that members do without.
pub(super) fn begin<H: Host>(world: &World<H>, plan: &Plan) {
    if ![4, 7].contains(&(plan.seed % 9)) {
        return;
    }
    let bucket =
        Bucket::draw(world.host.clone(), world.probe.clone(), plan.seed, plan.knobs.members, plan.calm_from);
    world.back_up_to(bucket.clone());
    world.host.spawn(Process::WORLD, Box::pin(watch_removals(world.clone(), bucket)));
}

/// Compares what can be restored with what could be a moment ago.
async fn watch_removals<H: Host>(world: World<H>, bucket: Bucket<H>) {
    let (mut listing, mut removals) = (Vec::new(), 0);
    loop {
        world.host.sleep(REMOVALS_EVERY).await;
        std::mem::take(&mut bucket.notes().violations).into_iter().for_each(|wrong| world.fail(wrong));
        let earlier = std::mem::replace(&mut listing, list_intact(&bucket));
        let removed = bucket.notes().removals;
        if std::mem::replace(&mut removals, removed) == removed {
            continue;
        }
        let retention = bucket.options.retention.as_millis() as u64;
        let now_ms = BEGAN_UNIX_MS as u64 + world.host.now() / 1000 + wall_errors(&world).1;
        let expired_until = if retention == 0 { 0 } else { now_ms - retention };
        let timelines = Catalog::of(&listing).timelines;
        for earlier in Catalog::of(&earlier).timelines {
            let now = timelines.iter().find(|timeline| timeline.id == earlier.id);
            world.fail_if(lost_by_removal(&earlier, now, expired_until));
            // Retention may remove a gap before the run ends.
            world.fail_if(judge_gaps(&bucket, &earlier, false).into_iter().find_map(Result::err));
        }
    }
}

fn lost_by_removal(earlier: &Timeline, now: Option<&Timeline>, expired_until: u64) -> Option<String> {
    let expired = now.iter().flat_map(|now| &now.snapshots).filter(|name| name.at.time.0 <= expired_until);
    let needed_from = expired.map(|name| name.at.index).max().unwrap_or_default();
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

/// In the liveness phase the archive catches up, has no gap without a cause, and can be restored.
pub(super) async fn examine<H: Host>(world: &World<H>, plan: &Plan) {
    let Some(bucket) = world.bucket() else { return };
    let voters = votes_and_serves(world);
    let Some(member) = voters.iter().copied().find(|member| bucket.is_used_by(*member)) else { return };
    let client = Client::new(world.clone(), 912, PATIENCE).as_root();
    if !catches_up(world, &bucket, &client, member, RECOVERS_WITHIN).await {
        return;
    }
    // A follower may have to see that the leader does not upload, after those before it. Clocks may be slow.
    let lag = bucket.options.lag_max.as_micros() as Micros;
    let leader_uploads = world.leader().is_some_and(|leader| bucket.is_used_by(leader));
    let lags = if leader_uploads { 1 } else { 1 + world.addresses().len() as Micros };
    world.host.sleep(2 * lag).await;
    // The uploading member may apply the write later than the one that has acknowledged it.
    let slack = 10 * bucket::USUAL.1 + plan.knobs.lag.1 + if leader_uploads { 0 } else { PATIENCE };
    catches_up(world, &bucket, &client, member, lags * lag + slack).await;
    world.probe.count("archive: caught up");
    let Some(Ok(catalog)) = Catalog::read(&bucket.objects).now_or_never() else {
        return world.fail("oracle/blind: the archive's catalog can't be read".into());
    };
    for (nth, timeline) in intact(&bucket).iter().enumerate() {
        for finding in judge_gaps(&bucket, timeline, nth > 0) {
            finding.map_or_else(|wrong| world.fail(wrong), |excuse| world.probe.count(excuse));
        }
    }
    for timeline in &catalog.timelines {
        restore_some(world, plan, &bucket, timeline);
    }
}

/// Writes through `member`, and demands that the archive has that write `within` some time.
async fn catches_up<H: Host>(
    world: &World<H>,
    bucket: &Bucket<H>,
    client: &Client<H>,
    member: u32,
    within: Micros,
) -> bool {
    let outcome = client.call(member, pb::PutRequest { key: "archived".into(), ..Default::default() }).await;
    let Some(revision) = outcome.reply().and_then(Reply::header).map(|header| header.revision) else {
        return false;
    };
    let until = world.host.now() + within;
    loop {
        let newest = intact(bucket).pop();
        let end = newest.and_then(|timeline| timeline.chains().pop()).map(|chain| chain.to.revision.0);
        if end >= Some(revision) {
            return true;
        }
        if world.host.now() >= until {
            let within = within / 1000;
            world.fail(format!(
                "archive/lag: {within} ms after revision {revision} the archive ends at {end:?}"
            ));
            return false;
        }
        world.until(until.min(world.host.now() + LOOK_EVERY)).await;
    }
}

/// Entries may be missing between deltas only if the member that went on after them no longer had them. Returns
/// an excuse or a violation for each gap.
fn judge_gaps<H: Host>(
    bucket: &Bucket<H>,
    timeline: &Timeline,
    follows_another: bool,
) -> Vec<Result<&'static str, String>> {
    let overflows = bucket.options.backlog_bytes_max.is_some();
    let notes = bucket.notes();
    let writer = |name: String| {
        let (member, informed) = notes.writers[&name];
        (member, informed, notes.lost.get(&member).copied().unwrap_or(0))
    };
    let mut findings = Vec::new();
    if let Some(first) = timeline.deltas.first().filter(|_| follows_another) {
        let (member, _, lost) = writer(first.to_string());
        let text = format!("archive/timeline: member {member} has its whole log, and began {}", timeline.id);
        findings.push(if lost > 0 || overflows { Ok("archive: new timeline excused") } else { Err(text) });
    }
    for gap in timeline.chains().iter().filter_map(|chain| chain.gap) {
        let begins = |name: &&DeltaName| name.entries() == 0 && name.end.index == gap.last;
        let writers: Vec<_> =
            timeline.deltas.iter().filter(begins).map(|name| writer(name.to_string())).collect();
        // Two that both lack entries each begin where they are.
        let rival =
            timeline.deltas.iter().any(|name| name.entries() == 0 && name.end.index == gap.first.prev());
        findings.push(if writers.iter().any(|(_, informed, lost)| !informed || rival && *lost > 0) {
            Ok("archive: gap excused, two began at once")
        } else if writers.iter().any(|(.., lost)| *lost >= gap.first.prev().0) {
            Ok("archive: gap excused, the log was gone")
        } else if overflows && !writers.is_empty() {
            Ok("archive: gap excused, the backlog was full")
        } else {
            Err(format!(
                "archive/gap: the entries {} to {} of {} are missing",
                gap.first, gap.last, timeline.id
            ))
        });
    }
    findings
}
