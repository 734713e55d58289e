//! Tests the checks that need no recorded history, because they run during a simulation or on its final state:
//! corruption alarms, liveness, and unexpected exits of members. Each gets both acceptable and violating input.

use kontiki::{error::Refusal, wire::etcdserverpb as pb};
use sim::{
    base::rng::Rng,
    check::{liveness, members, state_hash},
    clients::client::Client,
    cluster::simulated::SimCluster,
    drivers::event_loop::{Executor, Order},
    history::{Call, History, Micros, Op, Outcome, Reply},
    plan::swarm::Swarm,
};

use crate::histories::*;

#[test]
fn alarm_must_name_only_the_diverged_member() {
    assert_eq!(state_hash::blame(3, &[3]), None);
    for others in [vec![], vec![2], vec![2, 3], vec![3, 3]] {
        let wrong = state_hash::blame(3, &others).expect("it is another that is accused, or nobody");
        assert!(wrong.starts_with("state/blame: member 3 has another state"), "{wrong}");
    }
}

#[test]
fn unknown_operation_from_a_peer_must_stop_no_member() {
    assert_eq!(state_hash::stopped_by_the_unknown(&[true, true, true]), None);
    let wrong = state_hash::stopped_by_the_unknown(&[true, false, true]).expect("one stopped");
    assert!(wrong.starts_with("state/unknown-operation: "), "{wrong}");
}

#[test]
fn endless_peer_messages_are_a_violation() {
    assert_eq!(liveness::rest(2_000_000), None);
    let wrong = liveness::rest(2_000_001).expect("it is too many");
    assert_eq!(wrong, "liveness/rest: members have sent 2000001 messages and go on");
}

#[test]
fn member_must_serve_after_the_faults() {
    let since = Micros::from_secs(30);
    assert_eq!(liveness::serves(2, &Outcome::Ok(Reply::Put(done_put(2))), since), None);
    for outcome in [Outcome::Unknown("time-out".to_owned()), Outcome::from_refusal(Refusal::NoSpace)] {
        let wrong = liveness::serves(2, &outcome, since).expect("it did not serve");
        assert!(wrong.starts_with("liveness: 30 s after the last fault member 2 answers "), "{wrong}");
    }
}

#[test]
fn exit_as_removed_requires_a_removal_request() {
    let asked = |id| {
        let call = Call::MemberRemove(pb::MemberRemoveRequest { id });
        let outcome = Outcome::Unknown(String::new());
        let op = Op { id: 1, client: 0, member: 0, user: None, start: Micros(1), end: None, call, outcome };
        History { ops: vec![op], ..History::default() }
    };
    // A removal request justifies the exit even if it got no response.
    assert_eq!(members::removed(&asked(9), 3, 9), None);
    for history in [asked(8), History::default()] {
        let wrong = members::removed(&history, 3, 9).expect("nobody asked");
        assert_eq!(wrong, "member 3 stopped as removed, and nobody had removed it");
    }
}

#[test]
fn executor_returns_the_result_or_none_on_deadlock() {
    let rng = Rng::of(1, "order");
    for order in [Order::Turn, Order::Drawn] {
        assert_eq!(Executor::new().run(&rng, order, async { 7 }), Some(7));
        assert_eq!(Executor::new().run(&rng, order, std::future::pending::<u32>()), None);
    }
}

/// Runs a single-member cluster whose disk fails during a put, and returns the run's violations. With `exempt`, the
/// member is marked as allowed to exit.
fn with_a_failed_disk(exempt: bool) -> Vec<String> {
    let mut knobs = Swarm::default().plan(1).knobs;
    knobs.members = 1;
    let executor = Executor::new();
    let cluster = SimCluster::new(executor.clone(), knobs, 1, false);
    let running = cluster.clone();
    let run = async move {
        running.start(1);
        running.until(30_000_000).await;
        let disk = running.disk(1).expect("it has one");
        if exempt {
            running.exempt(1);
        }
        disk.fail_at(disk.operations() + 1, 5);
        let client = Client::new(running.clone(), 1, 1_000_000);
        client.call(1, put("a", "")).await;
    };
    assert_eq!(executor.run(&Rng::of(1, "order"), Order::Turn, run), Some(()));
    assert!(!cluster.runs(1));
    let failures = cluster.failures();
    cluster.end();
    executor.clear();
    failures
}

#[test]
fn member_may_exit_only_after_an_injected_disk_fault() {
    let said = with_a_failed_disk(false);
    assert!(said.len() == 1 && said[0].starts_with("member 1 ended by itself: "), "{said:?}");
    let said = with_a_failed_disk(true);
    assert!(said.is_empty(), "{said:?}");
}
