//! Ends a run with `ScenarioOption::EarlyEnd` as soon as its cluster has settled after the faults. That saves CPU time,
//! because most of a full liveness phase is idle ticks.
//!
//! No check is weakened by this. A run ends early only if it has already done all that the liveness oracles would
//! require later. Any other run gets the full phase.

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb as pb;

use super::{
    convergence,
    liveness::{live_voters, query_final_state},
    settings,
};
use crate::{
    base::units::{Address, Micros},
    check::{self, Exemption},
    clients::client::Client,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::{Micros as Time, Reply, Settings},
    plan::Plan,
};

/// How long after the faults a run may still end early. It is shorter than the time at which the full liveness phase
/// takes its first steps.
const WITHIN: Micros = 9_000_000;

const POLL_INTERVAL: Micros = 250_000;

/// In a run that ends early, the time that lagging watches and members get to catch up, and the time limit for each
/// call.
const CATCH_UP: Micros = 500_000;

/// Waits until the cluster is idle, and returns whether the oracles already accept the history under strict time
/// limits. If so, the history's settings are final, and the rest of the liveness phase can be skipped.
pub(super) async fn wait_until_idle<H: Host>(cluster: &SimCluster<H>, plan: &Plan) -> bool {
    let client = Client::new(cluster.clone(), 912, CATCH_UP).as_root();
    while !is_idle(cluster, &client).await {
        if cluster.host.now() > plan.calm_from + WITHIN {
            return false;
        }
        cluster.host.sleep(POLL_INTERVAL).await;
    }

    let settled = cluster.host.now();
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    join_all(live_voters(cluster).into_iter().map(|member| client.call(member, all.clone()))).await;
    query_final_state(cluster).await;
    cluster.until(settled + CATCH_UP + 1).await;

    let strict = Settings {
        calm_op_max: Time(CATCH_UP),
        progress_max: None,
        ..settings::for_run(cluster, plan, settled - plan.calm_from, cluster.host.now())
    };
    let ledger = cluster.ledger();
    let rests = cluster.record(|history| {
        history.settings = strict;
        Exemption::uncounted(|| check::with_ledger(history, &ledger)).is_clean()
    });
    if rests {
        // Each voter has accepted a write, and sooner than the full phase would demand.
        judge::judged!("liveness/soon");
    }
    cluster.probe.count(if rests { "run ended early" } else { "run went on, with something left to do" });
    rests
}

/// Whether no client waits for a cleanup, no lease is left, and each live voter has streams to the others, has finished
/// its background work, and accepts a write.
async fn is_idle<H: Host>(cluster: &SimCluster<H>, client: &Client<H>) -> bool {
    if cluster.has_pending_expectation() {
        return false;
    }
    let members = live_voters(cluster);
    let Some(first) = members.first() else { return false };
    // Messages also get through without a stream, and the transport oracle demands one only after seconds.
    if cluster.net.missing_stream(&members).is_some() {
        return false;
    }
    let leases = client.call(*first, pb::LeaseLeasesRequest {}).await;
    if !matches!(leases.reply(), Some(Reply::LeaseLeases(response)) if response.leases.is_empty()) {
        return false;
    }
    if !convergence::are_done_now(cluster) {
        return false;
    }
    let accepted = join_all(members.iter().map(|member| accepts_write(client, *member))).await;
    !accepted.contains(&false)
}

/// Sends a put to `member`, and returns whether it succeeded.
async fn accepts_write<H: Host>(client: &Client<H>, member: Address) -> bool {
    let put = pb::PutRequest { key: format!("alive{member}").into(), ..Default::default() };
    client.call(member, put).await.reply().is_some()
}
