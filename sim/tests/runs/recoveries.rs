//! Tests how simulated members recover: from failures during a recovery, with `--force-new-cluster`, and after a
//! takeover of etcd's data directory. Some tests script a cluster step by step, and others run short plans with
//! particular scenario options.

use std::collections::BTreeMap;

use kontiki::{server::api::MemberApi as _, storage::EIO, wire::etcdserverpb as pb};
use sim::{
    base::{rng::Rng, units::peer_url},
    clients::client::Client,
    cluster::simulated::{End, SimCluster, name},
    drivers::{
        AnyHost,
        event_loop::{Executor, Order},
        host::Host as _,
    },
    history::{Outcome, Reply},
    plan::{
        ClusterSettings, Fault, Scenario, ScenarioOption, Timed, USUAL_DISK, Who, link::Link, swarm::Swarm,
    },
    run,
};

const SECOND: u64 = 1_000_000;

/// Runs the scripted `scene` on a simulated cluster whose members have not been started yet. Asserts that it records no
/// failure, such as a member's unexpected exit.
fn play<F>(members: u32, scene: impl FnOnce(SimCluster<AnyHost>) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let usual = Swarm { members, fair_weather: true, ..Swarm::default() }.plan(0).knobs;
    let knobs = ClusterSettings {
        tick_ms: 50,
        sync: USUAL_DISK,
        link: Link::default(),
        strict_reconfig_check: false,
        ..usual
    };
    let executor = Executor::new();
    let cluster = SimCluster::new(AnyHost::EventLoop(executor.clone()), knobs, 0, false);
    executor.run(&Rng::of(0, "order"), Order::Turn, scene(cluster.clone())).expect("the scene ends");
    let failures = cluster.failures();
    cluster.end();
    executor.clear();
    assert_eq!(failures, Vec::<String>::new());
}

#[test]
fn a_member_that_lags_and_removes_itself_lists_the_members_that_are_left() {
    play(3, |cluster| async move {
        cluster.addresses().into_iter().for_each(|member| cluster.start(member));
        cluster.until(3 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let behind = leader % 3 + 1;
        cluster.pace(behind).expect("its disk").stall(60 * SECOND);
        let client = Client::new(cluster.clone(), 1, 5 * SECOND);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(9)], is_learner: true };
        assert!(client.call(leader, add).await.reply().is_some());
        let id = cluster.id(behind).expect("it is up").0;
        let Outcome::Ok(Reply::MemberRemove(reply)) =
            client.call(behind, pb::MemberRemoveRequest { id }).await
        else {
            panic!("the removal is not acknowledged");
        };
        let left = cluster.handle(leader).expect("it is up").members();
        assert_eq!(left.len(), 3);
        assert!(
            reply.members.iter().map(|member| member.id).eq(left.iter().map(|member| member.id.0)),
            "{reply:?}"
        );
    });
}

#[test]
fn new_leader_waits_for_a_learner_before_deciding_its_promotion() {
    play(3, |cluster| async move {
        cluster.addresses().into_iter().for_each(|member| cluster.start(member));
        cluster.until(3 * SECOND).await;
        let leader = cluster.leader().expect("a leader");
        let client = Client::new(cluster.clone(), 1, 5 * SECOND);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(4)], is_learner: true };
        assert!(client.call(leader, add).await.reply().is_some());
        for _ in 0..30 {
            client.call(leader, pb::PutRequest { key: "k".into(), ..Default::default() }).await;
        }
        cluster.add_slot(4, (1..=4).map(|member| (name(member), vec![peer_url(member)])).collect(), true);
        cluster.start(4);
        cluster.until(8 * SECOND).await;
        cluster.pace(4).expect("its disk").stall(8 * SECOND + SECOND / 2);
        let next = leader % 3 + 1;
        let [target_id, id] = [next, 4].map(|member| cluster.id(member).expect("it is up").0);
        assert!(client.call(leader, pb::MoveLeaderRequest { target_id }).await.reply().is_some());
        let promoted = client.call(next, pb::MemberPromoteRequest { id }).await;
        assert!(promoted.reply().is_some(), "{promoted:?}");
    });
}

/// A power loss must not undo an unsynced change that an earlier start of the member relied on. An example is the
/// removal of the bootstrap marker, if the member stopped before syncing it.
#[test]
fn power_loss_undoes_nothing_that_a_start_relied_on() {
    for operation in 0..32 {
        play(2, |cluster| async move {
            let disk = cluster.disk(1).expect("its disk");
            disk.fail_at(operation, EIO);
            cluster.exempt_from_starting(1);
            cluster.addresses().into_iter().for_each(|member| cluster.start(member));
            cluster.until(SECOND / 2).await;
            cluster.crash(1, End::Kill);
            disk.heal();
            cluster.forgive(1);
            cluster.start(1);
            cluster.until(3 * SECOND).await;
            cluster.crash(1, End::Kill);
            disk.crash(|_| 0);
            cluster.start(1);
            cluster.until(4 * SECOND).await;
            assert!(cluster.runs(1), "operation {operation}: {:?}", cluster.last_words(1));
        });
    }
}

#[test]
fn unnamed_new_member_repairs_itself_after_its_wal_loses_its_id() {
    play(3, |cluster| async move {
        cluster.addresses().into_iter().for_each(|member| cluster.start(member));
        cluster.until(3 * SECOND).await;
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(4)], is_learner: true };
        let client = Client::new(cluster.clone(), 1, 5 * SECOND);
        assert!(client.call(cluster.leader().expect("a leader"), add).await.reply().is_some());
        cluster.until(4 * SECOND).await;
        cluster.add_slot(4, (1..=4).map(|member| (name(member), vec![peer_url(member)])).collect(), true);
        cluster.start(4);
        while cluster.id(4).is_none() {
            cluster.host.sleep(10).await;
        }
        cluster.crash(4, End::Power);
        cluster.disk(4).expect("its disk").rot(&cluster.files(4)[0], 12, 0xff).expect("its WAL has a head");
        cluster.exempt_from_starting(4);
        cluster.start(4);
        cluster.until(10 * SECOND).await;
        assert!(cluster.learns(4) && cluster.probe.counts().contains_key("member repaired"));
    });
}

/// Runs `seeds` short three-member plans with the scenario options `extras`, in which a follower is down for a while
/// and the leader restarts. Asserts that there is no violation, and returns the summed event counts.
fn counts_with(extras: &[ScenarioOption], seeds: u64) -> BTreeMap<String, u64> {
    let mut all = BTreeMap::new();
    for seed in 0..seeds {
        let swarm = Swarm { members: 3, fair_weather: true, steps_max: 60, stormy: 6 * SECOND };
        let mut plan = swarm.plan(seed);
        plan.knobs.tick_ms = 100;
        plan.knobs.election_ticks = 5;
        plan.knobs.snapshot_entries = 5;
        plan.knobs.catchup_entries = 1;
        plan.calm_from = 6 * SECOND;
        let crash = |who, down| Fault::Crash { who, power: seed % 2 == 0, down };
        let rush = Fault::Rush { who: Who::Leader, pause: 30_000, span: SECOND, looks: false, leases: false };
        plan.faults = vec![
            Timed { at: 2 * SECOND, what: crash(Who::Follower, 3 * SECOND / 2) },
            Timed { at: 2 * SECOND, what: rush },
            Timed { at: 5 * SECOND, what: crash(Who::Leader, 1_000) },
        ];
        let verdict = run::scenario_on_event_loop(
            &Scenario::new(plan, [extras, &[ScenarioOption::EarlyEnd]].concat()),
            false,
        );
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        verdict.counts.into_iter().for_each(|(what, count)| *all.entry(what).or_default() += count);
    }
    all
}

#[track_caller]
fn assert_seen(extras: &[ScenarioOption], seeds: u64, expected: &[&str]) {
    let all = counts_with(extras, seeds);
    assert!(expected.iter().all(|what| all.contains_key(*what)), "{expected:?}: {all:?}");
}

#[test]
fn members_fail_again_as_they_recover() {
    assert_seen(
        &[ScenarioOption::Aftershocks],
        8,
        &["aftershock: during a start", "aftershock: after a start"],
    );
}

#[test]
fn members_that_are_taken_over_rejoin() {
    assert_seen(
        &[ScenarioOption::Takeovers],
        5,
        &["takeover", "takeover interrupted", "takeover of an export"],
    );
}

#[test]
fn snapshots_of_etcd_are_converted() {
    assert_seen(&[ScenarioOption::EtcdSnapshots], 3, &["snapshot received as etcd's database"]);
}

#[test]
fn snapshots_travel_as_table_files() {
    assert_seen(
        &[ScenarioOption::Transport, ScenarioOption::TableFiles],
        4,
        &["snapshot transferred as table files"],
    );
}

#[test]
fn members_with_randomized_constants_are_audited() {
    assert_seen(
        &[ScenarioOption::Knobs, ScenarioOption::Audits],
        2,
        &["knob of the server drawn", "memory audited"],
    );
}

#[test]
fn tiny_runs_have_scenario_options_with_and_without_faults() {
    let worlds: Vec<_> = (0..100).map(|seed| Swarm::default().tiny(seed)).collect();
    for extra in [
        ScenarioOption::Knobs,
        ScenarioOption::Audits,
        ScenarioOption::TableFiles,
        ScenarioOption::Revisits,
        ScenarioOption::EveryOption,
    ] {
        let mut with = worlds.iter().filter(|cluster| cluster.extras.contains(&extra));
        assert!(with.clone().any(|cluster| cluster.plan.faults.is_empty()), "{extra:?}");
        assert!(with.any(|cluster| !cluster.plan.faults.is_empty()), "{extra:?}");
    }
}

#[test]
fn quotas_reject_writes_and_survive_restarts() {
    assert_seen(
        &[ScenarioOption::Quotas],
        4,
        &["quota set", "quota removed", "quota: write refused", "quota: use compared"],
    );
}

#[test]
fn a_forced_member_serves_alone() {
    assert_seen(
        &[ScenarioOption::ForceNewCluster],
        6,
        &["force-new-cluster: served alone", "force-new-cluster: forced again"],
    );
}

#[test]
fn short_fault_phases_have_faults() {
    for seed in 0..200 {
        let plan = Swarm { stormy: 4 * SECOND, steps_max: 1, ..Swarm::default() }.plan(seed);
        assert!(plan.faults.iter().any(|fault| fault.at < plan.calm_from), "seed {seed}");
    }
}
