//! A workload for the parts of the API that a plan's client steps don't cover: `RangeStream`, `Snapshot` and `Observe`
//! streams, maintenance calls, request metadata, hashed passwords, and unusual or invalid requests.
//!
//! Its steps are generated from the seed, and are not stored in the plan. Each step runs as a separate task, so that
//! all of them fit into a short fault phase.

mod observers;
mod passwords;
mod requests;
mod streams;

use std::sync::Arc;

use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use self::requests::Requests;
pub(crate) use self::streams::{Incoming, back_up, fetch_backup};
use super::{
    client::{Client, Metadata, WANTS_LEADER},
    workload::{Setup, Workload},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    plan::ScenarioOption,
};

/// The client number of this workload in traces and the history. The next two numbers are for the clients that log in
/// as the users it adds.
const NUMBER: u32 = 870;

const TIMEOUT: Micros = 3_000_000;

/// The minimum and maximum number of steps that this workload runs.
const STEPS: (u64, u64) = (12, 60);

/// Response chunk limits. If either limit of the run is at most this, the workload sends more `RangeStream` requests.
const SMALL_CHUNK_KEYS: usize = 8;
const SMALL_CHUNK_BYTES: usize = 256;

#[derive(Clone, Copy, Debug)]
enum Step {
    Odd,
    Refused,
    Query,
    Fill,
    RangeStream,
    Backup,
    Idle,
}

/// Each kind of step, with the upper bound of its randomly chosen weight.
const WEIGHTS: [(Step, u64); 7] = [
    (Step::Odd, 16),
    (Step::Refused, 12),
    (Step::Query, 12),
    (Step::Fill, 6),
    (Step::RangeStream, 16),
    (Step::Backup, 1),
    (Step::Idle, 2),
];

/// The workload that covers rarely used RPCs and invalid requests, in runs with [`ScenarioOption::WholeApi`].
pub(crate) struct WholeApi;

impl<H: Host> Workload<H> for WholeApi {
    fn start(&Setup { cluster, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        if !cluster.has(ScenarioOption::WholeApi) {
            return None;
        }
        let rng = Rng::of(plan.seed, "api client");
        let requests = Requests::new(rng.clone(), plan.knobs.request_bytes_max);
        let client = Client::new(cluster.clone(), NUMBER, TIMEOUT).as_root();
        let api = Arc::new(ApiClient {
            cluster: cluster.clone(),
            client,
            rng: rng.clone(),
            requests,
            until: plan.calm_from,
        });

        let mut steps = Vec::new();
        for (step, weight_max) in WEIGHTS {
            let weight = rng.between(1, weight_max) as usize;
            steps.extend(std::iter::repeat_n(step, weight));
        }
        // A streamed range has several chunks only if the chunk limits are small.
        let tuning = &plan.knobs.tuning;
        if tuning.chunk_keys_max <= SMALL_CHUNK_KEYS || tuning.chunk_bytes_max <= SMALL_CHUNK_BYTES {
            steps.extend([Step::RangeStream; 20]);
        }

        for _ in 0..rng.log_between(STEPS.0, STEPS.1) {
            let api = api.clone();
            let step = *rng.pick(&steps);
            let at = rng.below(plan.calm_from);
            let work = async move {
                api.cluster.until(at).await;
                api.step(step).await;
            };
            cluster.host.spawn(Process::SIMULATOR, Box::pin(work));
        }
        if plan.knobs.auth {
            let api = api.clone();
            cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { _ = api.add_users().await }));
        }
        if rng.chance(400_000) {
            cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { api.hold_an_election().await }));
        }
        Some(Self)
    }
}

struct ApiClient<H: Host> {
    cluster: SimCluster<H>,
    /// The client that sends this workload's requests, as the root user.
    client: Client<H>,
    rng: Rng,
    requests: Requests,
    /// The end of the fault phase, after which this workload starts no more steps.
    until: Micros,
}

impl<H: Host> ApiClient<H> {
    async fn step(&self, step: Step) {
        let Some(member) = self.pick_member() else { return };
        let client = self.client.with_metadata(self.metadata());
        match step {
            Step::Odd => drop(client.call(member, self.requests.odd(self.revision(member))).await),
            Step::Refused => client.call_unrecorded(member, self.requests.refused()).await,
            Step::Query => drop(client.call(member, self.requests.query(self.revision(member))).await),
            Step::Fill => drop(client.call(member, self.requests.fill()).await),
            Step::RangeStream => self.stream_a_range(&client, member).await,
            Step::Backup => _ = back_up(&client, member, self.draw_pause()).await,
            Step::Idle => self.open_idle_stream(&client, member).await,
        }
    }

    /// Picks a random member to call. Returns `None` once the fault phase has ended.
    fn pick_member(&self) -> Option<Address> {
        let member = self.cluster.anywhere(&self.rng)?;
        if self.cluster.host.now() >= self.until {
            return None;
        }
        Some(member)
    }

    /// Returns the current revision of `member`, or 1 if it is down, so that requests can use revisions close to the
    /// current one.
    fn revision(&self, member: Address) -> i64 {
        self.cluster.handle(member).map_or(1, |handle| handle.header().revision.0)
    }

    fn metadata(&self) -> Metadata {
        match self.rng.below(10) {
            0..4 => WANTS_LEADER,
            4 => &[("hasleader", "false"), ("client-api-version", "3.5")],
            _ => &[],
        }
    }

    /// Picks a random delay for a slow client to wait after each message of a stream. Half of the time it is zero.
    fn draw_pause(&self) -> Micros {
        if self.rng.chance(500_000) { 0 } else { self.rng.log_between(1_000, self.until / 8) }
    }

    /// Overwrites keys, and sometimes compacts to the latest revision, to interfere with a `RangeStream` that is in
    /// flight.
    async fn disturb(&self, member: Address) {
        if self.cluster.host.now() >= self.until {
            return;
        }
        self.client.call(member, self.requests.fill()).await;
        if self.rng.chance(400_000) {
            let revision = self.revision(member);
            let physical = self.rng.chance(500_000);
            self.client.call(member, pb::CompactionRequest { revision, physical }).await;
        }
    }
}
