//! The two workloads that every run has: the clients that execute the plan's steps, and a watch on all keys that gives
//! the oracles the events of each revision.

use kontiki::wire::etcdserverpb as pb;

use super::{
    client::{CHECK_TIMEOUT, Client, GO_CLIENT},
    stream::{Reading, Wanted, keep_watching},
    worker::Worker,
    workload::{Setup, Workload},
};
use crate::{
    base::rng::Rng,
    drivers::host::{Host, Process},
    plan::ScenarioOption,
};

/// The client number of root in the prologue. Its other users have the next numbers, and the plan's clients lower ones.
pub(crate) const PROLOGUE_CLIENTS: u32 = 600;

/// Returns whether the client with this number takes the steps of the plan or of the prologue.
pub(super) fn is_planned(client: u32) -> bool {
    (1..PROLOGUE_CLIENTS + 100).contains(&client)
}

/// The workload that starts one client for each list of steps in the plan.
pub(crate) struct PlannedClients;

impl<H: Host> Workload<H> for PlannedClients {
    fn start(&Setup { cluster, plan, ref passwords, ref shared, .. }: &Setup<'_, H>) -> Option<Self> {
        let metadata = if cluster.has(ScenarioOption::GoClients) { GO_CLIENT } else { &[] };
        for (steps, number) in plan.clients.iter().zip(1..) {
            let client = Client::new(cluster.clone(), number, plan.knobs.patience)
                .knowing(passwords.clone())
                .with_metadata(metadata)
                .certified(number <= plan.knobs.certified);
            let worker = Worker::new(cluster.clone(), client, plan, shared.clone());
            cluster.host.spawn(Process::SIMULATOR, Box::pin(worker.work(steps.clone())));
        }
        Some(Self)
    }
}

/// The workload that watches all keys from the first revision, so that the oracles know the events of each revision.
pub(crate) struct Witness;

impl<H: Host> Workload<H> for Witness {
    fn start(&Setup { cluster, plan, settled_at, ends_at, .. }: &Setup<'_, H>) -> Option<Self> {
        let client = Client::new(cluster.clone(), 0, CHECK_TIMEOUT).as_root();
        let start_revision = match cluster.first_revision() {
            1 => 1,
            // An old cluster is compacted up to its first revision.
            first => first + 1,
        };
        let create = pb::WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision,
            progress_notify: true,
            prev_kv: true,
            ..Default::default()
        };
        let rng = Rng::of(plan.seed, "witness");
        // The final checks may take as long as the cluster was given to recover from the faults.
        let until = ends_at + (settled_at - plan.calm_from);
        let reading = Reading { until, slow: 0, slow_until: 0, ask_progress: 1_000_000 };
        let watching = keep_watching(cluster.clone(), client, rng, 1, vec![Wanted::new(create)], reading);
        cluster.host.spawn(Process::SIMULATOR, Box::pin(watching));
        Some(Self)
    }
}
