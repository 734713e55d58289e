//! The continuous backup: which runs have one, and what is demanded of it.
//!
//! | rule | demands |
//! |---|---|
//! | `archive/overwrite` | no object is written twice |
//! | `archive/retention` | a restorable point stays restorable, unless it is older than the retention period |
//! | `archive/gap`, `archive/timeline` | only a member that has lost entries leaves a gap, or begins another timeline |
//! | `archive/lag` | once the faults have ended the archive catches up, and then stays within its lag |
//! | `archive/restore` | a restore has the cluster's state at the target; [`times`] defines which state a target time means |
//! | `archive/encrypted` | a member that has a key, or has seen a switch to one, uploads no plain delta |
//! | `archive/sealed` | no two clusters write to one timeline, and a restored cluster backs up |
//!
//! [`scenario`] adds the rules for an archive that several clusters use.

mod chains;
mod restores;
pub(super) mod scenario;
mod times;
mod total_loss;

use kontiki::wire::etcdserverpb as pb;

pub(super) use self::total_loss::lose_all_disks;
use self::{
    chains::{catalog, intact_timelines, judge_continuity, watch_removals},
    restores::{restore_despite_damage, restore_some},
};
use super::liveness::{CHECK_TIMEOUT, live_voters};
use crate::{
    base::units::Micros,
    check::Exemption,
    clients::client::Client,
    cluster::{
        bucket::{self, Bucket},
        simulated::SimCluster,
        truth::Truth,
    },
    drivers::host::{Host, Process},
    history::Reply,
    plan::{Plan, ScenarioOption},
};

const POLL_INTERVAL: Micros = 500_000;

/// How long the continuous backup may take to catch up after a fault. It covers the retry of a snapshot, a wait for the
/// other members, and a listing of the store.
const RECOVERS_WITHIN: Micros = 200_000_000;

/// Enables the continuous backup for two of every nine seeds, and starts checking what its retention removes. The other
/// seeds test members without a backup. One of six backups is encrypted.
pub(super) fn begin<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    if ![4, 7].contains(&(plan.seed % 9)) {
        return;
    }
    let bucket = Bucket::draw(
        cluster.host.clone(),
        cluster.probe.clone(),
        plan.seed,
        plan.knobs.members,
        plan.calm_from,
    );
    let bucket = if plan.seed % 27 == 7 { bucket.encrypted() } else { bucket };
    // An aged cluster has rows before its first start.
    let truth = Truth::beginning_with(&cluster.copy_of_tables(1).unwrap_or_default(), cluster.host.now());
    bucket.record(|record| record.truth = truth);
    cluster.back_up_to(bucket.clone());
    cluster.host.spawn(Process::SIMULATOR, Box::pin(watch_removals(cluster.clone(), bucket)));
}

/// Checks, in the liveness phase, that the archive catches up, stays within its lag, has no unexplained gap, and can be
/// restored. Does nothing if the run has no continuous backup.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let Some(bucket) = cluster.bucket() else { return };
    let voters = live_voters(cluster);
    let Some(member) = voters.iter().copied().find(|member| bucket.is_used_by(*member)) else { return };
    let client = Client::new(cluster.clone(), 912, CHECK_TIMEOUT).as_root();
    if !check_catches_up(cluster, &bucket, &client, member, RECOVERS_WITHIN).await {
        return;
    }

    // A follower uploads only after it has seen that the leader and the followers before it don't. Clocks may be slow.
    let lag = bucket.options.lag_max.as_micros() as Micros;
    let leader_uploads = cluster.leader().is_some_and(|leader| bucket.is_used_by(leader));
    let lags = if leader_uploads { 1 } else { 1 + cluster.addresses().len() as Micros };
    // An operator kills the members to lift their quota.
    let has_faults = !plan.faults.is_empty() || plan.knobs.quota_bytes > 0;
    let is_liveness_phase =
        !has_faults && !cluster.has(ScenarioOption::Holds) && cluster.living() == cluster.addresses();
    let stable_since = if is_liveness_phase { 0 } else { cluster.host.now() };
    cluster.host.sleep(2 * lag).await;
    // The uploading member may apply the write later than the one that has acknowledged it.
    let follower_slack = if leader_uploads { 0 } else { CHECK_TIMEOUT };
    let slack = 10 * bucket::USUAL_LATENCY.1 + plan.knobs.lag.1 + follower_slack;
    check_catches_up(cluster, &bucket, &client, member, lags * lag + slack).await;
    cluster.probe.count("archive: caught up");

    judge_continuity(cluster, &bucket);
    times::note_clocks(cluster);
    for timeline in &catalog(&bucket).timelines {
        restore_some(cluster, plan, &bucket, timeline, stable_since);
        cluster.fail_if(restore_despite_damage(cluster, &bucket, timeline).err());
    }
}

/// Writes through `member`, and fails the run unless the archive contains that write after at most `within`. Returns
/// whether it does; `false` also if the write itself fails.
async fn check_catches_up<H: Host>(
    cluster: &SimCluster<H>,
    bucket: &Bucket<H>,
    client: &Client<H>,
    member: u32,
    within: Micros,
) -> bool {
    let outcome = client.call(member, pb::PutRequest { key: "archived".into(), ..Default::default() }).await;
    let Some(revision) = outcome.reply().and_then(Reply::header).map(|header| header.revision) else {
        Exemption::UnfinishedCheck.count();
        return false;
    };
    judge::judged!("archive/lag");
    let until = cluster.host.now() + within;
    loop {
        let newest = intact_timelines(bucket).pop();
        let end = newest.and_then(|timeline| timeline.chains().pop()).map(|chain| chain.to.revision.0);
        if end >= Some(revision) {
            return true;
        }
        if cluster.host.now() >= until {
            let within = within / 1000;
            cluster.fail(format!(
                "archive/lag: {within} ms after revision {revision} the archive ends at {end:?}"
            ));
            return false;
        }
        cluster.until(until.min(cluster.host.now() + POLL_INTERVAL)).await;
    }
}
