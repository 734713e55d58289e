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
    cluster::world::World,
    drivers::host::{Host, Process},
    history::Reply,
    plan::ScenarioOption,
};

/// The numbers that identify the two bank clients in traces and the history.
const CLIENTS: [u32; 2] = [850, 851];

/// The approximate number of transfers that each bank client attempts during the fault phase.
const TRANSFERS: u64 = 8;

pub(crate) struct Bank<H: Host>(World<H>);

impl<H: Host> Workload<H> for Bank<H> {
    fn start(&Setup { world, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        if !world.has(ScenarioOption::Bank) {
            return None;
        }
        for number in CLIENTS {
            let world = world.clone();
            let until = plan.calm_from;
            let rng = Rng::of(plan.seed, &format!("bank client {number}"));
            let client = Client::new(world.clone(), number, plan.knobs.patience).as_root();
            let host = world.host.clone();
            let work = async move {
                while world.host.now() < until
                    && let Some(member) = world.anywhere(&rng)
                {
                    transfer(&client, member, &rng).await;
                    world.host.sleep(rng.below(2 * until / TRANSFERS)).await;
                }
            };
            host.spawn(Process::WORLD, Box::pin(work));
        }
        Some(Self(world.clone()))
    }

    async fn check(self) {
        let violations = self.0.record(|history| bank::check(history));
        violations.iter().for_each(|violation| self.0.fail(violation.to_string()));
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
    client.world.probe.count("bank transfer");
    Some(())
}
