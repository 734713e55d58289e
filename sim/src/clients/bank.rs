//! A workload in which clients move money between accounts with transactions, as in Jepsen's bank test. It is the
//! example of the tutorial in `docs/simulator.md`.

use kontiki::wire::etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request};

use super::{
    client::Client,
    workload::{Setup, Workload},
};
use crate::{
    base::rng::Rng,
    check::bank,
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::Reply,
    plan::ScenarioOption,
};

/// The numbers that identify the two bank clients in traces and the history.
const CLIENTS: [u32; 2] = [850, 851];

/// The approximate number of transfers that each bank client attempts during the fault phase.
const TRANSFERS: u64 = 8;

pub(crate) struct Bank<H: Host> {
    cluster: SimCluster<H>,
}

impl<H: Host> Workload<H> for Bank<H> {
    fn start(&Setup { cluster, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        if !cluster.has(ScenarioOption::Bank) {
            return None;
        }
        for number in CLIENTS {
            let cluster = cluster.clone();
            let until = plan.calm_from;
            let rng = Rng::of(plan.seed, &format!("bank client {number}"));
            let client = Client::new(cluster.clone(), number, plan.knobs.patience).as_root();
            let host = cluster.host.clone();
            let work = async move {
                while cluster.host.now() < until
                    && let Some(member) = cluster.anywhere(&rng)
                {
                    transfer(&client, member, &rng).await;
                    cluster.host.sleep(rng.below(2 * until / TRANSFERS)).await;
                }
            };
            host.spawn(Process::SIMULATOR, Box::pin(work));
        }
        Some(Self { cluster: cluster.clone() })
    }

    async fn check(self) {
        for violation in self.cluster.record(|history| bank::check(history)) {
            self.cluster.fail(violation.to_string());
        }
    }
}

/// Reads all accounts, possibly with a stale serializable read, and moves a random amount between two of them. The
/// transaction succeeds only if neither account has changed since the read.
async fn transfer<H: Host>(client: &Client<H>, member: u32, rng: &Rng) -> Option<()> {
    let read = client.call(member, bank::read_all(rng.chance(500_000))).await;
    let Reply::Range(found) = read.reply()? else { return None };
    let accounts = bank::accounts(found)?;
    let from = rng.below(bank::KEYS.len() as u64) as usize;
    let amount = 1 + rng.below(100) as i64;
    let mut txn = pb::TxnRequest::default();
    for (number, change) in [(from, -amount), ((from + 1) % bank::KEYS.len(), amount)] {
        let key = bank::KEYS[number];
        let (revision, balance) = accounts[number];
        txn.compare.push(pb::Compare {
            key: key.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        });
        // The oracles tell writes apart by their values, so each value ends with a random number.
        let value = format!("{} {:x}", balance + change, rng.bits());
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        txn.success.push(pb::RequestOp { request: Some(Request::RequestPut(put)) });
    }
    let written = client.call(member, txn).await;
    if !matches!(written.reply()?, Reply::Txn(txn) if txn.succeeded) {
        return None;
    }
    client.cluster.probe.count("bank transfer");
    Some(())
}
