//! The workloads that every run has: the clients that take the plan's steps, and a watch over all keys.

use std::sync::Arc;

use kontiki::wire::etcdserverpb as pb;

use super::{
    client::{Client, PATIENCE},
    stream::{Reading, Wanted, keep_watching},
    worker::{Shared, Worker},
    workload::{Setup, Workload},
};
use crate::{
    base::rng::Rng,
    drivers::host::{Host, Process},
};

/// One client for each list of steps in the plan.
pub(crate) struct PlannedClients;

impl<H: Host> Workload<H> for PlannedClients {
    fn start(&Setup { world, plan, ref passwords, .. }: &Setup<'_, H>) -> Option<Self> {
        let shared = Arc::new(Shared::default());
        for (steps, number) in plan.clients.iter().zip(1..) {
            let client = Client::new(world.clone(), number, plan.knobs.patience)
                .knowing(passwords.clone())
                .certified(number <= plan.knobs.certified);
            let worker = Worker::new(world.clone(), client, plan, shared.clone());
            world.host.spawn(Process::WORLD, Box::pin(worker.work(steps.clone())));
        }
        Some(Self)
    }
}

/// One watch over all keys, which tells the oracles what happened at each revision.
pub(crate) struct Witness;

impl<H: Host> Workload<H> for Witness {
    fn start(&Setup { world, plan, settled_at, ends_at, .. }: &Setup<'_, H>) -> Option<Self> {
        let client = Client::new(world.clone(), 0, PATIENCE).as_root();
        let create = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: 1,
            progress_notify: true,
            prev_kv: true,
            ..Default::default()
        };
        let rng = Rng::of(plan.seed, "witness");
        // The last checks may go on for as long as the cluster had to settle.
        let until = ends_at + (settled_at - plan.calm_from);
        let reading = Reading { until, slow: 0, slow_until: 0, ask_progress: 1_000_000 };
        let watching = keep_watching(world.clone(), client, rng, 1, vec![Wanted::new(create)], reading);
        world.host.spawn(Process::WORLD, Box::pin(watching));
        Some(Self)
    }
}
