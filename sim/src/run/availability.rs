//! Availability checks for the liveness phase. A healthy majority must accept a write soon after the faults, a leader
//! must keep its leadership under read load, and a leader that is stopped must transfer it. The other final checks use
//! the helpers here to find the leader of a healthy cluster.

use kontiki::{
    table::{Scan, Table, Tables as _},
    wire::etcdserverpb::{
        self as pb,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
    },
};

use super::{
    liveness::{CHECK_TIMEOUT, live_voters},
    preconditions::wait_for_relays_to_end,
};
use crate::{
    base::units::{Address, Micros},
    check::{Exemption, liveness},
    clients::client::Client,
    cluster::{knobs::is_memory_scarce, simulated::SimCluster, threads::Stops},
    drivers::host::{Host, Process},
    history::{Micros as Time, Outcome, Reply},
    plan::{ClusterSettings, Plan, ScenarioOption},
};

/// How soon after the faults a healthy majority must accept a write, in election timeouts. `WRITE_MARGIN` is added.
const WRITES_WITHIN: Micros = 14;
const WRITE_MARGIN: Micros = 5_000_000;

/// How many keys are written for the read-load check. Each of its long reads covers all of them.
const KEYS: usize = 100;

/// How many clients repeatedly read all keys during the read-load check.
const READERS: usize = 3;

/// The maximum total time for reading backend rows, by a compaction and the reads that it waits for, at which the
/// compaction can still respond in time. If they would take longer, the check is skipped.
const COMPACTION_MAX: Micros = 4_500_000;

/// Checks that some voter accepts a write within the bound `WRITES_WITHIN`. Call this right after the faults have
/// ended, while a majority of the members is healthy.
pub(super) async fn check_writes_soon<H: Host>(cluster: SimCluster<H>, plan: Plan) {
    let election = plan.knobs.election_timeout();
    let began = cluster.host.now();
    let until = began + WRITES_WITHIN * election + WRITE_MARGIN;
    let client = Client::new(cluster.clone(), 907, (2 * election).max(1_000_000)).as_root();
    let mut last = None;
    judge::judged!("liveness/soon");
    while cluster.host.now() < until {
        for member in live_voters(&cluster) {
            let put = pb::PutRequest { key: "soon".into(), ..Default::default() };
            match client.call(member, put).await {
                Outcome::Ok(_) => {
                    cluster.probe.count("write soon after the faults");
                    return;
                }
                other => last = Some(other),
            }
        }
        cluster.host.sleep(election / 4).await;
    }
    cluster.fail(liveness::writes_soon(Time(cluster.host.now() - began), last.as_ref()));
}

/// Whether the cluster's links, disks and clocks are good enough that, without a fault, only a bug can cause a leader
/// change. Counts an exemption if they are not.
pub(super) fn is_steady(knobs: &ClusterSettings) -> bool {
    let slowest = 2 * knobs.link.delay.1 + knobs.sync.1;
    let is_steady =
        knobs.link.loss == 0 && slowest * 4 < knobs.election_timeout() && knobs.drift_ppm <= 20_000;
    !Exemption::UnsteadyCluster.applies(!is_steady)
}

/// Returns the leader and its term, or `None` unless the cluster is healthy: it passes [`is_steady`], all voters are in
/// service, and no disk has an injected fault.
pub(super) fn leader_of_healthy<H: Host>(cluster: &SimCluster<H>) -> Option<(Address, u64)> {
    let serving = live_voters(cluster);
    let all_are_healthy =
        cluster.voters().iter().all(|voter| serving.contains(voter)) && cluster.exempt_members().is_empty();
    let leader_and_term = current_leader_and_term(cluster)?;
    if !all_are_healthy || !is_steady(&cluster.knobs) {
        return None;
    }
    Some(leader_and_term)
}

/// Returns the leader and its term as [`leader_of_healthy`] does, for a check in which no request may fail. It first
/// ends the preemption of threads and waits until no member relays. A member with stalled threads relays its clients'
/// requests, and these would fail with the relay target.
pub(super) async fn leader_without_relays<H: Host>(cluster: &SimCluster<H>) -> Option<(Address, u64)> {
    let (chance, span_max) = cluster.knobs.stops;
    if chance > 0 && cluster.has(ScenarioOption::Relay) {
        cluster.probe.count("preemption ended before a check");
        cluster.stops_ended.get_or_init(|| ());
        cluster.host.sleep(Stops::longest_preemption(span_max)).await;
        if !wait_for_relays_to_end(cluster).await {
            return None;
        }
    }
    leader_of_healthy(cluster)
}

/// Stops the leader of a healthy cluster gracefully, and checks that it transfers leadership, so that no election
/// timeout has to pass. This must be the run's last step.
pub(super) async fn stop_the_leader<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let voters = cluster.voters();
    let serving = live_voters(cluster);
    let all_serve = voters.iter().all(|voter| serving.contains(voter));
    let Some((leader, term)) = current_leader_and_term(cluster) else { return };
    if voters.len() < 3 || !all_serve || !is_steady(&plan.knobs) {
        return;
    }

    judge::judged!("liveness/hand-over");
    cluster.probe.count("leader stopped in peace");
    cluster.stop(leader, CHECK_TIMEOUT).await;
    if voters.iter().all(|voter| cluster.term(*voter) <= Some(term)) {
        cluster.fail(format!("liveness/hand-over: member {leader} stopped without transferring leadership"));
    }
}

/// Puts a heavy read load on the leader without any fault, and checks that it stays the leader. If
/// backend reads are slow, also checks that short reads and a compaction are not starved.
pub(super) async fn check_leads_under_load<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let knobs = &plan.knobs;
    if !is_steady(knobs) {
        return;
    }
    let Some((leader, term)) = current_leader_and_term(cluster) else { return };
    cluster.probe.count("peace under load");
    let client = Client::new(cluster.clone(), 908, CHECK_TIMEOUT).as_root();
    let mut success = Vec::with_capacity(KEYS);
    for number in 0..KEYS {
        let put = pb::PutRequest { key: format!("peace{number:03}").into(), ..Default::default() };
        success.push(pb::RequestOp { request: Some(Request::RequestPut(put)) });
    }
    client.call(leader, pb::TxnRequest { success, ..Default::default() }).await;

    let until = cluster.host.now() + 6 * knobs.election_timeout() + 500_000;
    for _ in 0..READERS {
        let reading = read_all(cluster.clone(), client.clone(), leader, until);
        cluster.host.spawn(Process::SIMULATOR, Box::pin(reading));
    }
    if cluster.host.connects_for_each_call() && knobs.read > 0 {
        check_short_reads(cluster, &client, leader, until).await;
    }
    cluster.until(until).await;
    cluster.fail_if(liveness::leads_on((leader, term), current_leader_and_term(cluster)));
    if knobs.read > 0 && knobs.compaction_pause_ms == 0 {
        compact_under_a_reader(cluster, &client, leader).await;
    }
}

/// Checks, until the time `until`, that a read of just over one chunk waits only for single chunks of the concurrent
/// long reads, and not for those reads to finish.
async fn check_short_reads<H: Host>(
    cluster: &SimCluster<H>,
    client: &Client<H>,
    member: Address,
    until: Micros,
) {
    let knobs = &cluster.knobs;
    let range_end = format!("peace{:03}", knobs.tuning.chunk_keys_max + 1).into();
    let range = pb::RangeRequest { key: "peace".into(), range_end, serializable: true, ..Default::default() };
    let long_read = Time(KEYS as Micros * knobs.read + 2 * knobs.link.delay.1);
    while cluster.host.now() < until {
        cluster.host.sleep(knobs.election_timeout()).await;
        let began = cluster.time();
        client.call_once(member, range.clone().into()).await;
        let took = cluster.time().since(began);
        // Even when memory is scarce, each long reader is ahead of this read at most once.
        let is_queued = took > long_read && Exemption::ScarceMemory.applies(is_memory_scarce());
        let reads = if is_queued { READERS as Micros + 1 } else { 1 };
        cluster.fail_if(liveness::takes_turns(took, Time(reads * long_read.0)));
    }
}

/// Sends a physical compaction to `member` while a long read of the compacted revisions is running. The compaction has
/// to wait for that read, and must respond once it is over.
async fn compact_under_a_reader<H: Host>(cluster: &SimCluster<H>, client: &Client<H>, member: Address) {
    let mut rows = 0;
    let counted = cluster.copy_of_tables(member).map(|tables| {
        tables.scan(Table::Rev, b"", None, &mut |_, _| {
            rows += 1;
            Ok(Scan::Continue)
        })
    });
    // A compaction reads each row to hash it, and may read it again to learn its size.
    let rows = 2 * rows + ((READERS + 1) * KEYS) as Micros;
    if !matches!(counted, Some(Ok(()))) || rows * cluster.knobs.read > COMPACTION_MAX {
        Exemption::SlowCompaction.count();
        return;
    }

    cluster.probe.count("compaction under a reader");
    let reading = read_all(
        cluster.clone(),
        client.clone(),
        member,
        cluster.host.now() + cluster.knobs.election_timeout(),
    );
    cluster.host.spawn(Process::SIMULATOR, Box::pin(reading));
    let put = client.call(member, pb::PutRequest { key: "peace000".into(), ..Default::default() }).await;
    if let Some(header) = put.reply().and_then(Reply::header) {
        client.call(member, pb::CompactionRequest { revision: header.revision, physical: true }).await;
    }
}

async fn read_all<H: Host>(cluster: SimCluster<H>, client: Client<H>, member: Address, until: Micros) {
    // Reads that take no simulated time can't keep the member busy, however frequent they are.
    let pause = if cluster.knobs.read > 0 { 20_000 } else { cluster.knobs.election_timeout() / 2 };
    while cluster.host.now() < until {
        let range = pb::RangeRequest {
            key: "peace".into(),
            range_end: "peacf".into(),
            sort_order: SortOrder::Descend.into(),
            // The bounds count one row for each key. A sort by values reads up to three.
            sort_target: SortTarget::Mod.into(),
            ..Default::default()
        };
        client.call(member, range).await;
        cluster.host.sleep(pause).await;
    }
}

/// Returns the address of the current leader and its term, or `None` if there is no leader.
pub(super) fn current_leader_and_term<H: Host>(cluster: &SimCluster<H>) -> Option<(Address, u64)> {
    let leader = cluster.leader()?;
    Some((leader, cluster.term(leader)?))
}
