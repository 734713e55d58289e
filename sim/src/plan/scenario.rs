//! Scenarios: a plan together with its scenario options ([`ScenarioOption`]), which switch on further workloads, faults
//! and checks. A scenario is all that a file must contain to replay a run. This module also has the chances with which
//! a seed draws each option.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{FinalCheck, Plan, Prologue, Task, Timed, swarm::checks};
use crate::base::rng::Rng;

/// A scenario option: a workload, fault, setting or check that a simulated run has in addition to its plan. Each option
/// draws its details from the plan's seed, with a random generator of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ScenarioOption {
    /// The run ends as soon as the cluster has settled after the faults, instead of waiting through the whole liveness
    /// phase.
    EarlyEnd,
    /// Random pauses are injected into members' tasks and threads, at await points and around locks.
    Holds,
    /// The executor runs ready tasks by random priorities that seldom change (PCT scheduling).
    Priorities,
    /// A client also sends the less common methods and fields of the API, and requests that must be rejected.
    WholeApi,
    /// Clients misbehave: they reuse lease and watch ids, repeat old requests, and use tokens and locks that they no
    /// longer hold.
    Rude,
    /// A kill, power loss or disk error may closely follow a member's start, a received snapshot or a checkpoint.
    Aftershocks,
    /// A member's data directory is converted to etcd's format, and the member must take it over as in a migration from
    /// etcd.
    Takeovers,
    /// Leaders send their snapshots in the format of etcd's database file.
    EtcdSnapshots,
    /// A copy of a member's data is started with `--force-new-cluster`.
    ForceNewCluster,
    /// Members communicate through the production peer transport, instead of by single simulated messages.
    Transport,
    /// The run has one or two gRPC proxies, with clients of their own.
    Proxy,
    /// Members have small limits on their buffered entries, proposals and reads.
    SmallLimits,
    /// The plan's faults and clients are replaced by a disaster: faults beyond what the cluster can tolerate.
    Disaster,
    /// At the end of the run, the disks of some or all members become slow and stay slow.
    SlowDisks,
    /// Clients abandon calls, and retry them on other members.
    Retries,
    /// The plan's faults and clients are replaced by a backup scenario, in which several clusters back up to and
    /// restore from one archive.
    ArchiveLife,
    /// Key-prefix quotas are set, changed and removed, and a client writes until it reaches them.
    Quotas,
    /// Clients send credentials in every accepted form, and use every request option of the v2 API and of the gRPC
    /// proxy's methods.
    EveryOption,
    /// After a member has recovered, or rights have changed, a client uses each old key, token, lease, watch and
    /// revision at that member.
    Revisits,
    /// Faults randomize details that the plan does not specify, such as which backend row is corrupted.
    VariedFaults,
    /// The server's internal constants (`Knob`s) and its memory budget get random values.
    Knobs,
    /// Each member's in-memory state is repeatedly compared with a fresh load of its backend.
    Audits,
    /// Snapshots are sent as the backend's table files. Has an effect only together with [`ScenarioOption::Transport`].
    TableFiles,
    /// The plan is ignored, and its seed is run as a simulation of managed membership instead.
    Managed,
    /// In a run with [`ScenarioOption::Disaster`], the client also overwrites and deletes keys, and all served values
    /// and revisions are checked.
    Overwrites,
    /// A degraded member relays its clients' requests to a peer, as it does by default in production.
    Relay,
    /// At the end of the run, the leader's backend is damaged while followers lag.
    DamagedLeader,
    /// Clients move money between accounts in transactions, and no read may show half of a transfer.
    Bank,
    /// For a while, a member serves its clients' requests, but its responses are lost.
    LostResponses,
    /// An operator requests changes of the membership or the leader that must be rejected.
    UnsafeRequests,
    /// The run is repeated once for each disk operation of each restarted member, with a power loss in that operation.
    /// Takeovers from etcd and restores are tested with a power loss in each of their operations, too.
    EveryPowerLoss,
    /// Keeps a short, focused run cheap: it does not test power losses on copies of the members' disks, and a disaster
    /// has at most two faults.
    Dense,
    /// Adds clients of the v2 API to a run with [`ScenarioOption::EarlyEnd`].
    V2,
    /// At the end of the run, a member's state is made to diverge from the others', which the
    /// cluster must detect.
    Divergence,
    /// At the end of the run, an operator adds a learner, promotes it, and removes the leader.
    RoutineRequests,
    /// The members' disks have a size. The plan's faults and clients are replaced by episodes in which the clients or
    /// another program fill them.
    FillingDisks,
    /// The plan's clients identify as etcd's Go client, so a member without a leader redirects their calls.
    GoClients,
    /// With the madsim driver, members look up their peers' names, and the name servers are slow, fail or lose a name.
    NameServerFaults,
    /// Clients take responses piece by piece, read between the application of a write and its publication, and find
    /// cached values evicted.
    SlowReaders,
}

/// A table of scenario options that a seed may draw, each with its chance in a million. Options that are in no such
/// table select a kind of run, or are set only by one.
type Options = &'static [(ScenarioOption, u32)];

/// The scenario options that change how tasks are interleaved, with their chances in a million.
const SCHEDULERS: Options = &[
    (ScenarioOption::Holds, 500_000),
    (ScenarioOption::Priorities, 400_000),
    (ScenarioOption::SlowReaders, 400_000),
];

/// The scenario options that change how members are configured and audited, with their chances in a million.
const CONFIGURATIONS: Options = &[
    (ScenarioOption::EtcdSnapshots, 200_000),
    (ScenarioOption::Transport, 500_000),
    (ScenarioOption::SmallLimits, 250_000),
    (ScenarioOption::Knobs, 600_000),
    (ScenarioOption::Audits, 800_000),
    (ScenarioOption::TableFiles, 600_000),
    (ScenarioOption::Relay, 750_000),
];

/// The scenario options that add activity of clients and operators to the plan's steps, with their chances in a
/// million.
const WORKLOADS: Options = &[
    (ScenarioOption::WholeApi, 400_000),
    (ScenarioOption::Rude, 500_000),
    (ScenarioOption::Retries, 400_000),
    (ScenarioOption::ForceNewCluster, 200_000),
    (ScenarioOption::Proxy, 160_000),
    (ScenarioOption::Quotas, 200_000),
    (ScenarioOption::EveryOption, 600_000),
    (ScenarioOption::Revisits, 500_000),
    (ScenarioOption::VariedFaults, 900_000),
    (ScenarioOption::UnsafeRequests, 100_000),
    (ScenarioOption::Bank, 50_000),
    (ScenarioOption::GoClients, 300_000),
];

/// The scenario options that add faults to those of the plan, with their chances in a million. A plan without faults
/// gets none of them.
const FAULTS: Options = &[
    (ScenarioOption::Aftershocks, 400_000),
    (ScenarioOption::Takeovers, 150_000),
    (ScenarioOption::SlowDisks, 100_000),
    (ScenarioOption::DamagedLeader, 60_000),
    (ScenarioOption::LostResponses, 100_000),
    (ScenarioOption::NameServerFaults, 200_000),
];

impl ScenarioOption {
    /// Returns all scenario options that a seed may draw, each with its chance in a million.
    pub(crate) fn chances() -> Vec<(Self, u32)> {
        [SCHEDULERS, CONFIGURATIONS, WORKLOADS, FAULTS].concat()
    }

    /// Draws the scenario options for `seed`. Each option has its own random generator, so adding one does not affect
    /// the others.
    pub(crate) fn drawn(seed: u64) -> BTreeSet<Self> {
        let mut options = BTreeSet::new();
        for (option, chance) in Self::chances() {
            if Rng::of(seed, &format!("extra {option:?}")).chance(chance) {
                options.insert(option);
            }
        }
        options
    }
}

/// A plan together with its scenario options: all that is needed to replay a run. A file gets only the options that it
/// names, so a pinned plan keeps its meaning when options are added to the simulator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Scenario {
    /// The scenario options that are enabled in the run.
    #[serde(default)]
    pub extras: BTreeSet<ScenarioOption>,
    /// The cluster's settings, the faults and the clients' steps.
    #[serde(flatten)]
    pub plan: Plan,
    #[serde(default, skip_serializing_if = "Prologue::is_empty")]
    pub(crate) prologue: Prologue,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tasks: Vec<Timed<Task>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) checks: Vec<FinalCheck>,
}

impl Scenario {
    /// Creates a scenario from `plan` with exactly the given scenario options.
    pub fn new(plan: Plan, extras: impl IntoIterator<Item = ScenarioOption>) -> Self {
        Self {
            extras: extras.into_iter().collect(),
            plan,
            prologue: Prologue::default(),
            tasks: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Returns the scenario with the final checks that its seed draws for its settings and options.
    pub(crate) fn with_drawn_checks(self) -> Self {
        Self { checks: checks::draw(&self), ..self }
    }

    /// Creates a scenario from `plan`, with the scenario options that its seed draws. A plan without faults gets no
    /// option that injects faults.
    pub fn drawn(plan: Plan) -> Self {
        Self::with_drawn_options(plan).with_drawn_checks()
    }

    /// Creates the scenario of [`Self::drawn`], but without final checks.
    pub(crate) fn with_drawn_options(plan: Plan) -> Self {
        let mut options = ScenarioOption::drawn(plan.seed);
        if plan.faults.is_empty() {
            for (option, _) in FAULTS {
                options.remove(option);
            }
        }
        Self::new(plan, options)
    }
}
