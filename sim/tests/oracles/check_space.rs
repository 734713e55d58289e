//! Tests the oracle for disks that fill up, with both acceptable and violating input.

use kontiki::{
    error::Refusal,
    wire::etcdserverpb::{self as pb, request_op::Request},
};
use sim::{
    check::{
        rules,
        space::{self, COMPACTION_KEY, FULL_BYTES},
    },
    history::{Call, Outcome},
};

use crate::histories::*;

fn broken_rules(run: &HistoryBuilder) -> Vec<String> {
    space::check(&run.history).iter().map(|violation| rules::of(&violation.to_string())).collect()
}

fn rule_of(violation: Option<String>) -> String {
    rules::of(&violation.expect("a violation"))
}

fn txn(puts: &[&str]) -> Call {
    let op = |key: &&str| pb::RequestOp { request: Some(Request::RequestPut(put(key, "7"))) };
    pb::TxnRequest { success: puts.iter().map(op).collect(), ..Default::default() }.into()
}

#[test]
fn only_calls_that_add_data_may_get_nospace() {
    let grant = pb::LeaseGrantRequest { ttl: 5, id: 0 };
    for call in [put("a", "v").into(), txn(&[COMPACTION_KEY, "a"]), grant.into()] {
        let mut run = HistoryBuilder::default();
        run.refused((1, 2), call, Refusal::NoSpace);
        assert_eq!(broken_rules(&run), [""; 0]);
    }
    for call in [
        get("a").into(),
        delete("a").into(),
        pb::CompactionRequest { revision: 2, physical: false }.into(),
        pb::LeaseKeepAliveRequest { id: 1 }.into(),
        put(COMPACTION_KEY, "7").into(),
        txn(&[COMPACTION_KEY]),
    ] {
        let mut run = HistoryBuilder::default();
        run.refused((1, 2), call, Refusal::NoSpace);
        assert_eq!(broken_rules(&run), ["space/refusal"]);
    }
}

#[test]
fn filling_disk_must_raise_no_alarm() {
    let mut run = HistoryBuilder::default();
    run.ok((1, 2), pb::AlarmRequest::default(), pb::AlarmResponse::default());
    assert_eq!(broken_rules(&run), [""; 0]);
    let alarms = vec![pb::AlarmMember { member_id: 1, alarm: pb::AlarmType::Nospace.into() }];
    run.ok((3, 4), pb::AlarmRequest::default(), pb::AlarmResponse { header: None, alarms });
    assert_eq!(broken_rules(&run), ["space/alarm"]);
}

#[test]
fn clients_must_leave_room_for_a_flush() {
    assert_eq!(space::stays_above_full(1, FULL_BYTES + 10, 10), None);
    assert_eq!(rule_of(space::stays_above_full(1, FULL_BYTES + 10, 11)), "space/full");
}

#[test]
fn quorum_with_room_must_admit_writes_and_have_the_leader() {
    assert_eq!(space::quorum_admits(1, &Outcome::from_refusal(Refusal::LeaderChanged)), None);
    assert_eq!(rule_of(space::quorum_admits(1, &Outcome::from_refusal(Refusal::NoSpace))), "space/quorum");
    assert_eq!(space::leader_has_space(Some(2), &[2, 3]), None);
    assert_eq!(rule_of(space::leader_has_space(Some(1), &[2, 3])), "space/leader");
    assert_eq!(rule_of(space::leader_has_space(None, &[2, 3])), "space/leader");
}

#[test]
fn member_must_start_and_not_restart_for_ever() {
    assert_eq!(space::has_started(1, true), None);
    assert_eq!(rule_of(space::has_started(1, false)), "space/start");
    assert_eq!(space::restarts(1, 3, "no space left"), None);
    assert_eq!(rule_of(space::restarts(1, 1_000, "no space left")), "space/restarts");
}
