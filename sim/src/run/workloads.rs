//! The list of all client workloads, which a run starts at the beginning of its fault phase. Each `Workload` decides
//! from the plan and the scenario options whether it takes part. To add a workload, append it to the list in [`start`].

use crate::{
    clients::{
        api::WholeApi,
        bank::Bank,
        planned::{PlannedClients, Witness},
        quotas::QuotaClients,
        slow_readers::SlowReaders,
        sweeps::Sweeps,
        v2::V2Clients,
        workload::{Setup, Workload},
    },
    drivers::host::{Host, Work},
    proxy::ProxyClients,
};

/// Starts each workload that applies to the run. Returns their final checks, which do nothing until they are awaited.
pub(super) fn start<H: Host>(setup: &Setup<'_, H>) -> Vec<Work> {
    // The order decides the numbers of the tasks. With a new workload at the end, pinned plans keep their meaning.
    let checks = [
        start_one::<Witness, H>(setup),
        start_one::<PlannedClients, H>(setup),
        start_one::<WholeApi, H>(setup),
        start_one::<QuotaClients, H>(setup),
        start_one::<ProxyClients, H>(setup),
        start_one::<V2Clients<H>, H>(setup),
        start_one::<Sweeps<H>, H>(setup),
        start_one::<Bank<H>, H>(setup),
        start_one::<SlowReaders<H>, H>(setup),
    ];
    checks.into_iter().flatten().collect()
}

fn start_one<W: Workload<H>, H: Host>(setup: &Setup<'_, H>) -> Option<Work> {
    let workload = W::start(setup)?;
    Some(Box::pin(async move { workload.check().await }))
}
