//! The faults of name servers: slow lookups, failing lookups, and a name that is missing for a while.

use super::Nemesis;
use crate::{base::rng::Rng, drivers::host::Host, plan::Plan};

impl<H: Host> Nemesis<H> {
    /// Makes members resolve their peers' names, and changes the state of the name servers every few seconds until the
    /// faults end. Does nothing with the event-loop driver, which does not dial as production does.
    pub(super) fn plan_name_server_faults(&self, plan: &Plan) {
        if !self.cluster.host.has_wire() {
            return;
        }
        self.cluster.net.use_names();
        let nemesis = self.clone();
        let rng = Rng::of(plan.seed, "name servers");
        self.spawn(async move {
            let cluster = &nemesis.cluster;
            while cluster.host.now() < nemesis.calm_from {
                nemesis.wait(rng.log_between(500_000, 5_000_000)).await;
                if rng.chance(600_000) {
                    cluster.net.delay_lookups(rng.log_between(100_000, 10_000_000));
                }
                if rng.chance(400_000) {
                    cluster.net.fail_lookups();
                } else if rng.chance(400_000)
                    && let Some(member) = cluster.anywhere(&rng)
                {
                    cluster.net.remove_name(member);
                }
                nemesis.wait(rng.log_between(1_000_000, 20_000_000)).await;
                cluster.net.restore_name_servers();
            }
        });
    }
}
