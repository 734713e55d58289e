//! Runs the tasks and final checks which verify that a member's client endpoint behaves like a single server, on a
//! cluster with default timeouts and no other faults.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use sim::{
    cluster::probe::Event,
    plan::{Scenario, swarm::Swarm},
    run::{self, Verdict},
};

fn on_event_loop(scenario: &Scenario) -> Verdict {
    run::scenario_on_event_loop(scenario, false)
}

/// Runs a scenario on the madsim driver in a child process, because such a run is deterministic only in a fresh
/// process.
fn on_madsim(scenario: &Scenario) -> Verdict {
    let mut sim = Command::new(env!("CARGO_BIN_EXE_sim"));
    let mut child =
        sim.arg("one").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the simulator starts");
    serde_json::to_writer(child.stdin.take().expect("a pipe"), scenario).expect("the plan is read");
    let output = child.wait_with_output().expect("the run ends");
    serde_json::from_slice::<(Verdict, Value)>(&output.stdout).expect("a verdict").0
}

/// The number of seeds within which a scenario must judge the rule that it is made for.
const SEEDS_MAX: u64 = 40;

/// Returns a healthy cluster of three, with the `fields` of a scenario's file set.
fn healthy_with(fields: &Value) -> Scenario {
    let mut file: Value = serde_json::from_str(include_str!("../fixtures/healthy.json")).expect("a plan");
    for (name, value) in fields.as_object().expect("an object") {
        file[name] = value.clone();
    }
    serde_json::from_value(file).expect("a scenario")
}

/// Runs `scenario` with one seed after another until a run judges `rule`. Each run must be clean.
fn passes(run: fn(&Scenario) -> Verdict, mut scenario: Scenario, rule: &str) {
    for seed in 0..SEEDS_MAX {
        scenario.plan.seed = seed;
        let verdict = run(&scenario);
        assert!(verdict.is_clean(), "{rule}, seed {seed}: {:?}", verdict.violations);
        if verdict.reaches(rule) {
            return;
        }
    }
    panic!("no seed has judged {rule}");
}

#[test]
fn each_final_check_passes_on_both_drivers() {
    for (check, rule) in [
        ("catch_up", "endpoint/catch-up"),
        ("turns", "locks/session"),
        ("lost_write", "endpoint/lost-write"),
        ("flood", "overload/flood"),
        ("flood_on_slow_disks", "overload/slow-disk"),
        ("frozen_readers", "overload/frozen-reader"),
    ] {
        for run in [on_event_loop, on_madsim] {
            passes(run, healthy_with(&json!({ "checks": [check] })), rule);
        }
    }
}

/// The health checks of an idle cluster must wake no member but the follower that gets a read index.
#[test]
fn health_checks_leave_with_heartbeats() {
    const SECOND: u64 = 1_000_000;
    let scenario = healthy_with(&json!({ "calm_from": 20 * SECOND }));
    let verdict = run::scenario_on_event_loop(&scenario, true);
    assert!(verdict.is_clean(), "{:?}", verdict.violations);

    // The times and senders of the messages of one kind, in ten idle seconds.
    let sent = |wanted: &str| {
        let mut found = Vec::new();
        for traced in &verdict.trace {
            if let Event::Send { from, kind, .. } = &traced.event
                && kind == wanted
                && (8 * SECOND..18 * SECOND).contains(&traced.at)
            {
                found.push((traced.at, *from));
            }
        }
        found
    };
    assert_eq!(sent("Heartbeat").len(), 200, "each tick sends one heartbeat to each follower");

    let replies = sent("HeartbeatReply");
    let checks = sent("ReadIndex");
    assert!(checks.len() >= 80, "each follower checks four times a second: {checks:?}");
    for check in checks {
        assert!(replies.contains(&check), "{check:?} left alone");
    }
}

#[test]
fn a_graceful_stop_delivers_the_responses_in_flight() {
    passes(on_madsim, healthy_with(&json!({ "checks": ["graceful_stop"] })), "endpoint/graceful-stop");
}

#[test]
fn clients_leave_nothing_behind_on_both_drivers() {
    let close_watch = json!({ "at": 2_500_000, "task": "close_watch", "who": "follower" });
    let abandon_lock =
        json!({ "at": 2_500_000, "task": "abandon_lock", "who": "follower", "timeout": 500_000 });
    for (task, rule) in [(close_watch, "endpoint/closed-watch"), (abandon_lock, "endpoint/failed-lock")] {
        for run in [on_event_loop, on_madsim] {
            let fields = json!({ "calm_from": 4_000_000, "tasks": [task] });
            passes(run, healthy_with(&fields), rule);
        }
    }
}

#[test]
fn locks_and_leases_last_through_faults_on_both_drivers() {
    let await_lock = json!({
        "at": 2_500_000, "task": "await_lock", "who": "follower", "held_for": 5_000, "is_election": false
    });
    let pause_all = json!({ "at": 2_500_000, "task": "pause_all", "span": 4_000_000 });
    let age_lease = json!({ "at": 2_500_000, "task": "age_lease", "span": 25_000_000 });
    for (task, rule) in [
        (&await_lock, "locks/woken"),
        (&pause_all, "endpoint/paused-leader"),
        (&age_lease, "lease/starts-anew"),
        (&age_lease, "lease/no-checkpoint"),
    ] {
        let crash =
            json!({ "at": 7_000_000, "fault": "crash", "who": "leader", "power": false, "down": 1_000 });
        let mut scenario =
            healthy_with(&json!({ "calm_from": 8_000_000, "tasks": [task], "faults": [crash] }));
        scenario.plan.knobs.lease_checkpoint_ms = 1_000;
        for run in [on_event_loop, on_madsim] {
            passes(run, scenario.clone(), rule);
        }
    }
}

#[test]
fn a_degraded_endpoint_acts_like_one_server_on_both_drivers() {
    for (to, is_go_client, rule) in [
        ("leader", false, "endpoint/write-order"),
        ("leader", false, "endpoint/abandoned-write"),
        ("leader", false, "endpoint/reflection"),
        ("all", true, "endpoint/redirect"),
    ] {
        let who = json!({ "at": 1 });
        let stay = json!({
            "at": 3_000_000, "task": "stay_at_endpoint", "who": who, "span": 12_000_000, "is_go_client": is_go_client
        });
        let fail = json!({
            "at": 4_000_000, "task": "fail_links", "who": who, "to": to, "holds": true, "span": 9_000_000
        });
        for run in [on_event_loop, on_madsim] {
            passes(run, healthy_with(&json!({ "calm_from": 15_000_000, "tasks": [stay, fail] })), rule);
        }
    }
}

/// Regression test: a learner joins, and its apply worker is paused before it has applied the entry that adds it. The
/// learner must not relay writes meanwhile.
#[test]
fn a_learner_that_joins_slowly_relays_no_write() {
    let verdict = on_event_loop(&Swarm::default().tiny(151));
    assert!(verdict.is_clean(), "{:?}", verdict.violations);
}
