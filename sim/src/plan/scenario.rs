//! A plan with the extras of its run: all that a file needs to replay it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::base::rng::Rng;

/// Something that a run has or has not. Its details are drawn from the plan's seed, by a generator of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Extra {
    /// The run ends as soon as the cluster has come to rest.
    EarlyEnd,
    /// Members' tasks and threads are held wherever they let go of state.
    Holds,
    /// Tasks that are ready run by priority.
    Priorities,
    /// Clients also send the rarer methods and fields, and requests that must be refused.
    WholeApi,
    /// Clients reuse ids, repeat old requests, and use what they no longer hold.
    Rude,
    /// Faults follow a member's start closely.
    Aftershocks,
    /// Members' directories are taken over from etcd.
    Takeovers,
    /// Leaders send their snapshots as etcd's database.
    EtcdSnapshots,
    /// A copy of a member is started with `--force-new-cluster`.
    ForceNewCluster,
    /// Members talk through the shipped peer transport.
    Transport,
    /// Clients go through the gRPC proxy.
    Proxy,
    /// Nodes have little room for entries, proposals and reads.
    SmallLimits,
    /// Faults beyond the cluster's tolerance take the place of the plan's faults and clients.
    Disaster,
    /// At the end, the disks of some members or all become slow and stay so.
    SlowDisks,
    /// Clients abandon calls, and repeat them on other members.
    Retries,
    /// The life of an archive, with several clusters, takes the place of the plan's faults and clients.
    ArchiveLife,
    /// Quotas by prefix are set, changed and removed, and a client writes until it meets them.
    Quotas,
    /// Clients send credentials in every form, and every option of the v2 API and of the proxy's methods.
    EveryOption,
    /// What was revoked, canceled, expired or compacted is tried again later, on every member.
    Revisits,
    /// Faults draw the details that a plan does not name, such as which row is wrong.
    VariedFaults,
    /// Constants of the shipped code and the memory budget have drawn values.
    Knobs,
    /// What members hold in memory is compared with a fresh load of their backends.
    Audits,
    /// Snapshots travel as the backend's files, if members talk through the shipped transport.
    TableFiles,
    /// The seed's run of managed membership takes the place of the plan.
    Managed,
    /// A disaster's writes also overwrite and delete, and all values and revisions are judged.
    Overwrites,
    /// A degraded member relays its clients' calls, as it does by default.
    Relay,
    /// At the end, the leader's backend is damaged while followers lag.
    DamagedLeader,
    /// Clients move money between accounts, and no read may show a part of a transfer.
    Bank,
    /// For a while, a member serves its clients' requests, but its responses are lost.
    LostResponses,
    /// At the end, an operator asks for changes that would endanger the cluster.
    UnsafeRequests,
    /// The run is repeated with a power loss at each disk operation of each restarted member. Takeovers and restores lose
    /// power at each of their operations, too.
    EveryPowerLoss,
    /// The run exercises one part of the server. It tries no power losses on copies, and ends without the costly scripted checks.
    Dense,
    /// A run that ends early has clients of the v2 API.
    V2,
    /// At the end of a run that ends early, members come to differ.
    Divergence,
    /// At the end of a run that ends early, an operator replaces the leader.
    RoutineRequests,
}

/// Options that a seed may draw, each with its chance in a million. The others name a kind of run, or belong to one.
type Options = &'static [(Extra, u32)];

/// How tasks are interleaved.
const SCHEDULERS: Options = &[(Extra::Holds, 500_000), (Extra::Priorities, 400_000)];

/// How members are configured, and how closely they are audited.
const CONFIGURATIONS: Options = &[
    (Extra::EtcdSnapshots, 200_000),
    (Extra::Transport, 500_000),
    (Extra::SmallLimits, 250_000),
    (Extra::Knobs, 600_000),
    (Extra::Audits, 800_000),
    (Extra::TableFiles, 600_000),
    (Extra::Relay, 750_000),
];

/// What clients and operators do beyond the plan's steps.
const WORKLOADS: Options = &[
    (Extra::WholeApi, 400_000),
    (Extra::Rude, 500_000),
    (Extra::Retries, 400_000),
    (Extra::ForceNewCluster, 200_000),
    (Extra::Proxy, 160_000),
    (Extra::Quotas, 200_000),
    (Extra::EveryOption, 600_000),
    (Extra::Revisits, 500_000),
    (Extra::VariedFaults, 900_000),
    (Extra::UnsafeRequests, 100_000),
    (Extra::Bank, 50_000),
];

/// What goes wrong beyond the plan's faults. A plan without faults gets none of these.
const FAULTS: Options = &[
    (Extra::Aftershocks, 400_000),
    (Extra::Takeovers, 150_000),
    (Extra::SlowDisks, 200_000),
    (Extra::DamagedLeader, 120_000),
    (Extra::LostResponses, 100_000),
];

impl Extra {
    /// All options that a seed may draw, each with its chance in a million.
    pub(crate) fn shares() -> Vec<(Self, u32)> {
        [SCHEDULERS, CONFIGURATIONS, WORKLOADS, FAULTS].concat()
    }

    /// The extras of a seed.
    pub(crate) fn drawn(seed: u64) -> BTreeSet<Self> {
        let drawn = |(extra, share): &(Self, u32)| Rng::of(seed, &format!("extra {extra:?}")).chance(*share);
        Self::shares().into_iter().filter(drawn).map(|(extra, _)| extra).collect()
    }
}

/// A plan and its extras. A file that names none has none, so a pinned plan keeps its meaning when others are added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Scenario {
    /// What the run has beyond its plan.
    #[serde(default)]
    pub extras: BTreeSet<Extra>,
    /// The cluster, its faults and its clients.
    #[serde(flatten)]
    pub plan: Plan,
}

impl Scenario {
    /// A plan with these extras.
    pub fn new(plan: Plan, extras: impl IntoIterator<Item = Extra>) -> Self {
        Self { extras: extras.into_iter().collect(), plan }
    }

    /// A plan with the extras of its seed. One without faults gets none that is a fault.
    pub fn drawn(plan: Plan) -> Self {
        let mut extras = Extra::drawn(plan.seed);
        extras.retain(|extra| !plan.faults.is_empty() || FAULTS.iter().all(|(fault, _)| fault != extra));
        Self { extras, plan }
    }
}
