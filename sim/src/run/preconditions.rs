//! Waits until a cluster is healthy enough for a final check. Each function returns `false` if that takes too long.

use kontiki::server::api::MemberApi as _;

use super::liveness;
use crate::{base::units::Micros, check::Exemption, cluster::world::World, drivers::host::Host};

/// How long the cluster gets to meet each precondition of a final check.
const READY_WITHIN: Micros = 10_000_000;

const POLL_INTERVAL: Micros = 250_000;

/// Waits until no member relays its clients' requests. A member keeps relaying for a while after it has recovered, and
/// the final checks need healthy members.
pub(super) async fn relays_end<H: Host>(world: &World<H>) -> bool {
    wait_while(world, "relay: outlasted the faults", || {
        world.living().into_iter().any(|member| world.net.has_relayed(member, world.host.now()))
    })
    .await
}

/// Waits until each running voter has applied what any of them has applied now. A check may leave a member behind, and
/// the next one must not meet it while it installs a snapshot.
pub(super) async fn voters_catch_up<H: Host>(world: &World<H>) -> bool {
    let Some(newest) = applied_indices(world).max() else { return true };
    wait_while(world, "final check: waits for a member that is behind", || {
        applied_indices(world).any(|applied| applied < newest)
    })
    .await
}

/// Polls until `condition` is false, and counts each wait under the name `counter`. Returns `false` if that takes
/// longer than `READY_WITHIN`.
async fn wait_while<H: Host>(world: &World<H>, counter: &'static str, condition: impl Fn() -> bool) -> bool {
    let until = world.host.now() + READY_WITHIN;
    while condition() {
        if Exemption::UnfinishedCheck.applies(world.host.now() >= until) {
            return false;
        }
        world.probe.count(counter);
        world.host.sleep(POLL_INTERVAL).await;
    }
    true
}

fn applied_indices<H: Host>(world: &World<H>) -> impl Iterator<Item = u64> {
    liveness::live_voters(world)
        .into_iter()
        .filter_map(|member| world.handle(member))
        .map(|handle| handle.status().applied.0)
}
