//! Waits until a cluster is healthy enough for a final check. Each function returns `false` if that takes too long.

use kontiki::server::api::MemberApi as _;

use super::liveness;
use crate::{base::units::Micros, check::Exemption, cluster::simulated::SimCluster, drivers::host::Host};

/// How long the cluster gets to meet each precondition of a final check.
const READY_WITHIN: Micros = 10_000_000;

const POLL_INTERVAL: Micros = 250_000;

/// Waits until no member relays its clients' requests. A member keeps relaying for a while after it has recovered, and
/// the final checks need healthy members.
pub(super) async fn wait_for_relays_to_end<H: Host>(cluster: &SimCluster<H>) -> bool {
    wait_while(cluster, "relay: outlasted the faults", || {
        cluster.living().into_iter().any(|member| cluster.net.has_relayed(member, cluster.host.now()))
    })
    .await
}

/// Waits until each running voter has applied what any of them has applied now. A check may leave a member behind, and
/// the next one must not meet it while it installs a snapshot.
pub(super) async fn wait_for_voters_to_catch_up<H: Host>(cluster: &SimCluster<H>) -> bool {
    let Some(newest) = applied_indices(cluster).max() else { return true };
    wait_while(cluster, "final check: waits for a member that is behind", || {
        applied_indices(cluster).any(|applied| applied < newest)
    })
    .await
}

/// Polls until `condition` is false, and counts each wait under the name `counter`. Returns `false` if that takes
/// longer than `READY_WITHIN`.
async fn wait_while<H: Host>(
    cluster: &SimCluster<H>,
    counter: &'static str,
    condition: impl Fn() -> bool,
) -> bool {
    let until = cluster.host.now() + READY_WITHIN;
    while condition() {
        if Exemption::UnfinishedCheck.applies(cluster.host.now() >= until) {
            return false;
        }
        cluster.probe.count(counter);
        cluster.host.sleep(POLL_INTERVAL).await;
    }
    true
}

fn applied_indices<H: Host>(cluster: &SimCluster<H>) -> impl Iterator<Item = u64> {
    liveness::live_voters(cluster)
        .into_iter()
        .filter_map(|member| cluster.handle(member))
        .map(|handle| handle.status().applied.0)
}
