//! The fault in which a member serves its clients' requests, but its responses are lost. The tutorial in
//! `docs/simulator.md` uses it to show how to add a fault.

use super::Nemesis;
use crate::{
    base::{rng::Rng, units::CLIENTS},
    drivers::host::Host,
    plan::Plan,
};

impl<H: Host> Nemesis<H> {
    /// Schedules a cut of the link from a random member to the clients, at a random time and for up to two seconds.
    pub(super) fn plan_lost_responses(&self, plan: &Plan) {
        let nemesis = self.clone();
        let rng = Rng::of(plan.seed, "lost responses");
        self.spawn(async move {
            let cluster = &nemesis.cluster;
            cluster.until(rng.below(nemesis.calm_from)).await;
            let Some(member) = cluster.anywhere(&rng) else { return };
            cluster.probe.count("responses lost");
            cluster.net.set_link(member, CLIENTS, |link| link.cut = true);
            nemesis.wait(rng.log_between(1_000, 2_000_000)).await;
            cluster.net.set_link(member, CLIENTS, |link| link.cut = false);
        });
    }
}
