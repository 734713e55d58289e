//! The workload for prefix quotas: an operator sets, changes and removes quotas, while a client writes until it exceeds
//! one.
//!
//! Their actions are generated from the seed, and are not stored in the plan. Some prefixes also cover the keys of the
//! plan's clients.

mod oracles;

use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::join_all;
use kontiki::{internals, server::api::MemberApi as _, wire::etcdserverpb as pb};

use self::oracles::{Acknowledged, Change, Record};
use super::{
    client::Client,
    workload::{Setup, Workload},
};
use crate::{
    base::{lock::lock, rng::Rng, units::Micros},
    cluster::{probe::Event, simulated::SimCluster, truth::QuotaLimits},
    drivers::{
        host::{Host, Process},
        reach::{Options, Rpc},
    },
    history::Outcome,
    plan::{Plan, ScenarioOption},
};

/// The number that identifies the quota workload's client in traces and the history.
const NUMBER: u32 = 880;

const TIMEOUT: Micros = 2_000_000;

/// The key prefix whose quota is set once and never changes. Each put under this prefix creates a new key.
const STEADY: &str = "q/steady/";

/// The key prefixes that get quotas low enough for clients to exceed.
const TIGHT: [&str; 5] = ["q/", "q/steady/1", "k0", "k00", "k001"];

/// The key prefixes that get quotas too high to reach, because the liveness checks write under them. They only test the
/// usage accounting.
const LOOSE: [&str; 3] = ["", "k", "lock"];

const NO_LIMITS: QuotaLimits = [None, None];

/// The operator and the client of the quotas, with the record against which the oracles check the members.
pub(crate) struct Quotas<H: Host> {
    cluster: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    calm_from: Micros,
    changes_members: bool,
    record: Mutex<Record>,
}

/// The workload that changes and fills prefix quotas, in runs with [`ScenarioOption::Quotas`]. Its oracles run
/// periodically throughout the run.
pub(crate) struct QuotaClients;

impl<H: Host> Workload<H> for QuotaClients {
    fn start(&Setup { cluster, ends_at, ref quotas, .. }: &Setup<'_, H>) -> Option<Self> {
        let quotas = quotas.clone()?;
        if cluster.has(ScenarioOption::Quotas) {
            for _ in 0..quotas.rng.between(4, 20) {
                let quotas = quotas.clone();
                let change = async move {
                    quotas.wait().await;
                    quotas.change_any().await;
                };
                cluster.host.spawn(Process::SIMULATOR, Box::pin(change));
            }
            let writer = quotas.clone();
            cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { writer.fill().await }));
        }
        cluster.host.spawn(Process::SIMULATOR, Box::pin(async move { quotas.judge(ends_at).await }));
        Some(Self)
    }
}

impl<H: Host> Quotas<H> {
    pub fn new(cluster: &SimCluster<H>, plan: &Plan) -> Self {
        Self {
            cluster: cluster.clone(),
            client: Client::new(cluster.clone(), NUMBER, TIMEOUT).as_root(),
            rng: Rng::of(plan.seed, "quotas"),
            calm_from: plan.calm_from,
            changes_members: plan.changes_members(),
            record: Mutex::default(),
        }
    }

    /// Returns quota limits that randomly contain the key limit, the byte limit, or both.
    fn draw_limits(&self, keys: u64, bytes: u64) -> QuotaLimits {
        *self.rng.pick(&[[Some(keys), None], [None, Some(bytes)], [Some(keys), Some(bytes)]])
    }

    /// Sleeps until a random moment in the rest of the fault phase.
    async fn wait(&self) {
        self.cluster.until(self.rng.between(self.cluster.host.now(), self.calm_from)).await;
    }

    /// Sets or removes the quota of a random prefix.
    pub async fn change_any(&self) {
        let rng = &self.rng;
        // Clients of the proxy must be able to write under `k00`.
        let tight = if self.cluster.has(ScenarioOption::Proxy) { &TIGHT[..2] } else { &TIGHT };
        let tight_prefix = *rng.pick(tight);
        let loose_prefix = *rng.pick(&LOOSE);
        let (prefix, least) = *rng.pick(&[(tight_prefix, 0), (loose_prefix, 1 << 40)]);
        let keys = least + rng.log_between(1, 100) - 1;
        let bytes = least + rng.log_between(50, 200_000);
        let limits = self.draw_limits(keys, bytes);

        // Limits are never reused, so a quota that is equal before and after a backup was in force throughout it.
        let is_repeated = lock(&self.record).changes.iter().any(|change| change.limits == limits);
        let removes = is_repeated || rng.chance(300_000);
        self.set_quota(prefix, if removes { NO_LIMITS } else { limits }).await;
    }

    /// Sets the quota of `prefix` through a random member, and records the change for the oracles. Returns `None`
    /// unless the change is acknowledged.
    async fn set_quota(&self, prefix: &'static str, limits: QuotaLimits) -> Option<()> {
        let cluster = &self.cluster;
        let member = self.cluster.anywhere(&self.rng)?;
        let mut number = 0;
        let request = |handle| {
            cluster.probe.event(|| Event::Fault { member, text: format!("quota of {prefix:?}: {limits:?}") });
            let changes = &mut lock(&self.record).changes;
            number = changes.len();
            changes.push(Change { prefix, limits, start: cluster.host.now(), acknowledged: None });
            async move {
                internals::change_quota(&handle, prefix.into(), limits).await.ok()?;
                Some(handle.status().applied.0)
            }
        };
        let rpc = Rpc::with_options(|| Options::of_quota(prefix, limits));
        let index = self.client.in_member(member, request).await??;
        rpc.ended(true);
        lock(&self.record).changes[number].acknowledged =
            Some(Acknowledged { at: cluster.host.now(), index });
        cluster.probe.count(if limits == NO_LIMITS { "quota removed" } else { "quota set" });
        Some(())
    }

    /// Sets the quota of `STEADY`, and then sends about twice as many puts as it allows, in bursts to random members.
    async fn fill(&self) {
        let keys = self.rng.log_between(2, 100);
        let burst = self.rng.between(2, 24);
        let limits = self.draw_limits(keys, keys * 70);
        while self.set_quota(STEADY, limits).await.is_none() && self.cluster.host.now() < self.calm_from {
            self.cluster.host.sleep(self.calm_from / 32).await;
        }
        let rounds = 2 + 2 * keys / burst;
        join_all((0..rounds).map(|round| self.write_burst(round * burst, burst))).await;
    }

    /// Waits for a random moment, and then writes `count` keys at once, from the key number `first` on.
    async fn write_burst(&self, first: u64, count: u64) {
        self.wait().await;
        join_all((first..first + count).map(|number| self.write(number))).await;
    }

    /// Puts the key `number` under `STEADY` on a random member, or occasionally deletes an earlier key instead. Returns
    /// `None` unless the call succeeded.
    async fn write(&self, number: u64) -> Option<()> {
        let cluster = &self.cluster;
        let member = cluster.anywhere(&self.rng)?;
        if cluster.host.now() >= self.calm_from {
            return None;
        }
        if self.rng.chance(100_000) {
            let delete =
                pb::DeleteRangeRequest { key: steady_key(self.rng.below(number)), ..Default::default() };
            self.client.call(member, delete).await.reply()?;
            return Some(());
        }

        let key = steady_key(number);
        let process = cluster.process(member);
        let handle = cluster.handle(member)?;
        let id = handle.header().member;
        let knows_quota = internals::quotas(&handle).iter().any(|(prefix, ..)| *prefix == STEADY);
        drop(handle);
        let has_quota = {
            let bound = &mut lock(&self.record).bound;
            if knows_quota {
                bound.insert(id);
            }
            bound.contains(&id)
        };
        if let Some(process) = process
            && has_quota
        {
            lock(&self.record).in_flight.insert(key.clone(), (member, process));
        }

        let value = format!("quota {number:012}").into();
        let put = pb::PutRequest { key: key.clone(), value, ..Default::default() };
        let outcome = self.client.call(member, put).await;
        if has_quota && !knows_quota && matches!(outcome, Outcome::Refused { .. }) {
            cluster.probe.count("quota: write refused that came before the quota was replayed");
        }
        outcome.reply()?;
        lock(&self.record).resolve_puts_in_flight(cluster, |sent| *sent == key);
        Some(())
    }
}

fn steady_key(number: u64) -> Bytes {
    format!("{STEADY}{number}").into()
}
