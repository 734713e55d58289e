//! Availability: a healthy majority takes writes soon, and nobody loses the leadership without a fault.

use kontiki::{
    table::{Scan, Table, Tables as _},
    wire::etcdserverpb::{
        self as pb,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
    },
};

use super::{
    early_end::relays_end,
    liveness::{PATIENCE, votes_and_serves},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{Excuse, liveness},
    clients::client::Client,
    cluster::{knobs::is_memory_scarce, threads::Stops, world::World},
    drivers::host::{Host, Process},
    history::{Micros as Time, Outcome, Reply},
    plan::{ClusterSettings, Extra, Plan},
};

/// Within so many election timeouts, and a while besides, a healthy majority takes a write.
const SOON: (Micros, Micros) = (14, 5_000_000);

/// How many keys there are for the read load.
const KEYS: usize = 100;

/// How many clients read all of them, over and over.
const READERS: usize = 3;

/// How long a compaction and the reads before it may need just for their rows, if it is to be answered in time.
const COMPACTION_MAX: Micros = 4_500_000;

/// All faults have just ended, and most members are there: soon one of them takes a write.
pub(super) async fn writes_soon<H: Host>(world: World<H>, plan: Plan) {
    let election = plan.knobs.election();
    let began = world.host.now();
    let until = began + SOON.0 * election + SOON.1;
    let client = Client::new(world.clone(), 907, (2 * election).max(1_000_000)).as_root();
    let mut last = None;
    while world.host.now() < until {
        for member in votes_and_serves(&world) {
            let put = pb::PutRequest { key: "soon".into(), ..Default::default() };
            match client.call(member, put).await {
                Outcome::Ok(_) => return world.probe.count("write soon after the faults"),
                other => last = Some(other),
            }
        }
        world.host.sleep(election / 4).await;
    }
    world.fail(liveness::writes_soon(Time(world.host.now() - began), last.as_ref()));
}

/// Whether nothing but a mistake can cost a leader its place.
pub(super) fn is_steady(knobs: &ClusterSettings) -> bool {
    let slowest = 2 * knobs.link.delay.1 + knobs.sync.1;
    let is_steady = knobs.link.loss == 0 && slowest * 4 < knobs.election() && knobs.drift_ppm <= 20_000;
    !Excuse::UnsteadyCluster.applies(!is_steady)
}

/// The leader and its term, if the cluster is steady, all voters serve, and no disk has an injected fault.
pub(super) fn leader_of_healthy<H: Host>(world: &World<H>) -> Option<(Address, u64)> {
    let serving = votes_and_serves(world);
    let is_whole = world.voters().iter().all(|voter| serving.contains(voter)) && world.excused().is_empty();
    leads(world).filter(|_| is_whole && is_steady(&world.knobs))
}

/// Like [`leader_of_healthy`], for a check in which no request may fail. A member whose threads stall relays its clients, whose
/// requests then fail with the relay target. So this first ends the preemption of threads, and waits until nobody relays.
pub(super) async fn leader_without_relays<H: Host>(world: &World<H>) -> Option<(Address, u64)> {
    let (chance, span_max) = world.knobs.stops;
    if chance > 0 && world.has(Extra::Relay) {
        world.probe.count("preemption ended before a check");
        world.stops_ended.get_or_init(|| ());
        world.host.sleep(Stops::longest(span_max)).await;
        relays_end(world).await.then_some(())?;
    }
    leader_of_healthy(world)
}

/// The last thing that happens: the leader is asked to stop. It transfers leadership, so another leads
/// without an election timeout.
pub(super) async fn stop_the_leader<H: Host>(world: &World<H>, plan: &Plan) {
    let (voters, serve) = (world.voters(), votes_and_serves(world));
    let whole = voters.len() >= 3 && voters.iter().all(|voter| serve.contains(voter));
    let Some((leader, term)) = leads(world).filter(|_| whole && is_steady(&plan.knobs)) else { return };
    world.probe.count("leader stopped in peace");
    world.stop(leader, PATIENCE).await;
    if voters.iter().all(|voter| world.term(*voter) <= Some(term)) {
        world.fail(format!("liveness/hand-over: member {leader} stopped without transferring leadership"));
    }
}

/// Clients read much and write little, nothing goes wrong, and whoever leads goes on to.
pub(super) async fn lead_under_load<H: Host>(world: &World<H>, plan: &Plan) {
    let knobs = &plan.knobs;
    if !is_steady(knobs) || knobs.read == 0 && !Rng::of(plan.seed, "peace").chance(200_000) {
        return;
    }
    let Some((leader, term)) = leads(world) else { return };
    world.probe.count("peace under load");
    let client = Client::new(world.clone(), 908, PATIENCE).as_root();
    let put = |n| pb::PutRequest { key: format!("peace{n:03}").into(), ..Default::default() };
    let success = (0..KEYS).map(|n| pb::RequestOp { request: Some(Request::RequestPut(put(n))) }).collect();
    client.call(leader, pb::TxnRequest { success, ..Default::default() }).await;
    let until = world.host.now() + 6 * knobs.election() + 500_000;
    for _ in 0..READERS {
        let reading = read_all(world.clone(), client.clone(), leader, until);
        world.host.spawn(Process::WORLD, Box::pin(reading));
    }
    if world.host.connects_for_each_call() && knobs.read > 0 {
        read_little(world, &client, leader, until).await;
    }
    world.until(until).await;
    world.fail_if(liveness::leads_on((leader, term), leads(world)));
    if knobs.read > 0 && knobs.compaction_pause_ms == 0 {
        compact_under_a_reader(world, &client, leader).await;
    }
}

/// Who reads a little more than one piece waits for pieces of the long reads, and not for the whole of them.
async fn read_little<H: Host>(world: &World<H>, client: &Client<H>, member: Address, until: Micros) {
    let knobs = &world.knobs;
    let range_end = format!("peace{:03}", knobs.tuning.chunk_keys_max + 1).into();
    let range = pb::RangeRequest { key: "peace".into(), range_end, serializable: true, ..Default::default() };
    let long_read = Time(KEYS as Micros * knobs.read + 2 * knobs.link.delay.1);
    while world.host.now() < until {
        world.host.sleep(knobs.election()).await;
        let began = world.time();
        client.call_once(member, range.clone().into()).await;
        let took = world.time().since(began);
        // Even then, each reader is ahead of it at most once.
        let is_queued = took > long_read && Excuse::ScarceMemory.applies(is_memory_scarce());
        let reads = if is_queued { READERS as Micros + 1 } else { 1 };
        world.fail_if(liveness::takes_turns(took, Time(reads * long_read.0)));
    }
}

/// A physical compaction waits for a read of what it removes. It is answered when that read is over.
async fn compact_under_a_reader<H: Host>(world: &World<H>, client: &Client<H>, member: Address) {
    let mut rows = 0;
    let counted = world.copy_of_tables(member).map(|tables| {
        tables.scan(Table::Rev, b"", None, &mut |_, _| {
            rows += 1;
            Ok(Scan::Continue)
        })
    });
    let rows = rows + ((READERS + 1) * KEYS) as Micros;
    if !matches!(counted, Some(Ok(()))) || rows * world.knobs.read > COMPACTION_MAX {
        return Excuse::SlowCompaction.count();
    }
    world.probe.count("compaction under a reader");
    let reading = read_all(world.clone(), client.clone(), member, world.host.now() + world.knobs.election());
    world.host.spawn(Process::WORLD, Box::pin(reading));
    let put = client.call(member, pb::PutRequest { key: "peace000".into(), ..Default::default() }).await;
    if let Some(header) = put.reply().and_then(Reply::header) {
        client.call(member, pb::CompactionRequest { revision: header.revision, physical: true }).await;
    }
}

async fn read_all<H: Host>(world: World<H>, client: Client<H>, member: Address, until: Micros) {
    while world.host.now() < until {
        let range = pb::RangeRequest {
            key: "peace".into(),
            range_end: "peacf".into(),
            sort_order: SortOrder::Descend.into(),
            // The bounds count one row for each key. A sort by values reads up to three.
            sort_target: SortTarget::Mod.into(),
            ..Default::default()
        };
        client.call(member, range).await;
        world.host.sleep(20_000).await;
    }
}

/// Who leads, and since which term.
pub(super) fn leads<H: Host>(world: &World<H>) -> Option<(Address, u64)> {
    let leader = world.leader()?;
    Some((leader, world.term(leader)?))
}
