//! A client for the corners of the API that a plan's steps leave out: streams of ranges, backups and leaders,
//! maintenance calls, metadata, hashed passwords, and requests that are odd or must be refused.
//!
//! It is drawn from the seed, and is not part of the plan. Each of its steps is a task of its own, so that a short
//! fault phase has them all.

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
    cluster::world::World,
    drivers::host::{Host, Process},
    plan::Extra,
};

/// The client's number in traces. The users whom it adds have the next two.
const NUMBER: u32 = 870;

const PATIENCE: Micros = 3_000_000;

/// How many steps it takes: between these.
const STEPS: (u64, u64) = (12, 60);

/// Keys and bytes.
const SMALL_CHUNK: (usize, usize) = (8, 256);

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

/// Each kind of step, and its greatest weight.
const WEIGHTS: [(Step, u64); 7] = [
    (Step::Odd, 16),
    (Step::Refused, 12),
    (Step::Query, 12),
    (Step::Fill, 6),
    (Step::RangeStream, 16),
    (Step::Backup, 1),
    (Step::Idle, 2),
];

/// The workload of a run with [`Extra::WholeApi`].
pub(crate) struct WholeApi;

impl<H: Host> Workload<H> for WholeApi {
    fn start(&Setup { world, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        world.has(Extra::WholeApi).then_some(())?;
        let rng = Rng::of(plan.seed, "api client");
        let requests = Requests::new(rng.clone(), plan.knobs.request_bytes_max);
        let client = Client::new(world.clone(), NUMBER, PATIENCE).as_root();
        let api = Arc::new(ApiClient {
            world: world.clone(),
            client,
            rng: rng.clone(),
            requests,
            until: plan.calm_from,
        });
        let steps = WEIGHTS
            .iter()
            .flat_map(|(step, most)| std::iter::repeat_n(*step, rng.between(1, *most) as usize));
        let mut steps: Vec<Step> = steps.collect();
        // Only with small chunks has a range several parts.
        if plan.knobs.tuning.chunk_keys_max <= SMALL_CHUNK.0
            || plan.knobs.tuning.chunk_bytes_max <= SMALL_CHUNK.1
        {
            steps.extend([Step::RangeStream; 20]);
        }
        for _ in 0..rng.log_between(STEPS.0, STEPS.1) {
            let (api, step, at) = (api.clone(), *rng.pick(&steps), rng.below(plan.calm_from));
            let work = async move {
                api.world.until(at).await;
                api.step(step).await;
            };
            world.host.spawn(Process::WORLD, Box::pin(work));
        }
        if plan.knobs.auth {
            let api = api.clone();
            world.host.spawn(Process::WORLD, Box::pin(async move { _ = api.add_users().await }));
        }
        if rng.chance(400_000) {
            world.host.spawn(Process::WORLD, Box::pin(async move { api.hold_an_election().await }));
        }
        Some(Self)
    }
}

struct ApiClient<H: Host> {
    world: World<H>,
    /// It is root.
    client: Client<H>,
    rng: Rng,
    requests: Requests,
    /// No call begins later.
    until: Micros,
}

impl<H: Host> ApiClient<H> {
    async fn step(&self, step: Step) {
        let Some(member) = self.member() else { return };
        let client = self.client.sending(self.metadata());
        match step {
            Step::Odd => drop(client.call(member, self.requests.odd(self.revision(member))).await),
            Step::Refused => client.call_unrecorded(member, self.requests.refused()).await,
            Step::Query => drop(client.call(member, self.requests.query(self.revision(member))).await),
            Step::Fill => drop(client.call(member, self.requests.fill()).await),
            Step::RangeStream => self.stream_a_range(&client, member).await,
            Step::Backup => _ = back_up(&client, member, self.pause()).await,
            Step::Idle => self.idle(&client, member).await,
        }
    }

    /// Any member; none when the client's time is over.
    fn member(&self) -> Option<Address> {
        self.world.anywhere(&self.rng).filter(|_| self.world.host.now() < self.until)
    }

    /// A member's revision, so that requests can aim just before and behind it.
    fn revision(&self, member: Address) -> i64 {
        self.world.handle(member).map_or(1, |handle| handle.header().revision.0)
    }

    fn metadata(&self) -> Metadata {
        match self.rng.below(10) {
            0..4 => WANTS_LEADER,
            4 => &[("hasleader", "false"), ("client-api-version", "3.5")],
            _ => &[],
        }
    }

    /// How long a reader takes for each part of a stream.
    fn pause(&self) -> Micros {
        if self.rng.chance(500_000) { 0 } else { self.rng.log_between(1_000, self.until / 8) }
    }

    /// Changes what a reader is about to get, or compacts it away.
    async fn disturb(&self, member: Address) {
        if self.world.host.now() >= self.until {
            return;
        }
        self.client.call(member, self.requests.fill()).await;
        if self.rng.chance(400_000) {
            let (revision, physical) = (self.revision(member), self.rng.chance(500_000));
            self.client.call(member, pb::CompactionRequest { revision, physical }).await;
        }
    }
}
