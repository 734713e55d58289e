//! Tests, on hand-written runs, the rules that demand the rejection of invalid and dangerous membership changes.

use serde_json::json;
use sim::history::Crash;

use super::*;

fn peer_url(id: u64) -> String {
    format!("http://member{id}:2380")
}

/// Returns a run with the voters 1 to 3, of which the first gets the calls.
fn three_voters() -> Run {
    let rows = [1, 2, 3].map(|id| {
        let member = json!({ "id": id, "peerURLs": [peer_url(id)] });
        Write::Put(Table::Members, format!("{id:x}").into(), member.to_string().into())
    });
    let mut run = Run::default();
    run.starts(0).wrote(1, &rows).wrote(2, &[]);
    run
}

fn violates(run: &Run, rule: &str) -> bool {
    run.report().violations.iter().any(|violation| violation.rule == rule)
}

#[test]
fn invalid_change_is_rejected_for_its_true_reason() {
    let promote = pb::MemberPromoteRequest { id: 2 };
    assert!(!violates(three_voters().refused(10, promote, Refusal::MemberNotLearner), "unsafe/refused"));
    assert!(violates(three_voters().refused(10, promote, Refusal::TooManyLearners), "unsafe/refused"));
    let promoted = pb::MemberPromoteResponse::default();
    assert!(violates(three_voters().ok(10, promote, promoted, &[]), "unsafe/refused"));
}

#[test]
fn no_voter_is_added_once_another_has_long_been_down() {
    let mut run = three_voters();
    run.given(|circumstances| circumstances.absence_noticed_within = Some(Micros::from_secs(10)));
    run.builder.history.ups.push(Up { at: Micros(0), member: 1, node: 2 });
    run.builder.history.crashes.push(Crash { at: Micros::from_secs(1), node: 2, incarnation: 0 });
    let is_unsafe = |second: u64, is_learner| {
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(4)], is_learner };
        violates(run.clone().ok(second * SECOND, add, pb::MemberAddResponse::default(), &[]), "unsafe/quorum")
    };
    assert!(is_unsafe(20, false));
    assert!(!is_unsafe(20, true));
    assert!(!is_unsafe(5, false));
}
