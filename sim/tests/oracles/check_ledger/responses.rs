//! Tests, on hand-written runs, that the ledger oracles catch wrong responses which the oracles must tolerate when they
//! have only the history. The ledger of written backend rows shows what calls without a response really did.

use kontiki::wire::etcdserverpb::{AlarmType, alarm_request::AlarmAction, request_op::Request};
use sim::{
    check::{self, Exemption},
    history::{Boot, Crash, Held, HeldKind},
};

use super::*;

impl Run {
    /// Asserts that this run is clean, and that its extension by `goes_on` violates `rule` when checked with the
    /// ledger, but not when checked by its history alone.
    #[track_caller]
    fn only_ledger_finds(&self, rule: &str, goes_on: impl FnOnce(&mut Self) -> &mut Self) {
        let found = |run: &Self| check::with_ledger(&run.builder.history, &run.ledger).violations;
        assert_eq!(found(self), []);
        let run = goes_on(&mut self.clone()).clone();
        assert!(check::all(&run.builder.history).violations.iter().all(|violation| violation.rule != rule));
        assert!(found(&run).iter().any(|violation| violation.rule == rule), "{}", text(&found(&run)));
    }
}

/// Returns a run in which revisions 2 and 3 create the keys `a` and `b`. The second put got no response, so no client
/// has seen revision 3.
fn two_keys() -> Run {
    let mut run = Run::default();
    run.ok(0, put("a", ""), done_put(2), &[row("a", 2, Some(0))]).unanswered(
        20,
        put("b", ""),
        &[row("b", 3, Some(0))],
    );
    run
}

fn txn(success: Vec<Request>, failure: Vec<Request>) -> pb::TxnRequest {
    let ops =
        |all: Vec<Request>| all.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { compare: Vec::new(), success: ops(success), failure: ops(failure) }
}

#[test]
fn read_must_include_an_applied_but_unanswered_write() {
    two_keys().breaks(&[], |run| run.ok(15, get("b"), found(2, vec![]), &[]));
    two_keys().only_ledger_finds("ledger/header", |run| run.ok(30, get("b"), found(2, vec![]), &[]));
}

#[test]
fn invented_key_is_found_despite_a_sort_tie_at_the_limit() {
    let sort_target = pb::range_request::SortTarget::Version.into();
    let first = pb::RangeResponse { more: true, count: 2, ..found(3, vec![kv("x", "", (2, 2, 1))]) };
    two_keys().only_ledger_finds("linear/read", |run| {
        run.ok(30, pb::RangeRequest { limit: 1, sort_target, ..all() }, first, &[])
    });
}

#[test]
fn each_revision_has_a_call_that_had_reached_a_member() {
    let run = two_keys();
    let rows = [row("a", 4, None)];
    let rule = "linear/unexplained-revision";
    run.only_ledger_finds(rule, |run| run.wrote(30, &rows));
    run.only_ledger_finds(rule, |run| run.wrote(30, &rows).unanswered(40, delete("a"), &[]));
    run.only_ledger_finds(rule, |run| {
        run.unanswered(30, delete("a"), &rows).builder.history.ops[2].outcome =
            Outcome::Unknown(Outcome::UNDELIVERED.into());
        run
    });
    run.only_ledger_finds(rule, |run| {
        run.grant(30, (7, 1), 3)
            .ok(50, leased("c", "", 7), done_put(4), &[row("c", 4, Some(7))])
            .wrote(2 * SECOND, &[row("c", 5, None)])
            .ok(3 * SECOND, get("c"), found(5, vec![]), &[])
    });
}

#[test]
fn all_members_write_the_rows_of_the_call() {
    two_keys().only_ledger_finds("linear/rows", |run| {
        run.ok(30, put("c", "v"), done_put(4), &[row("c", 4, Some(0))])
    });
    for rows in [vec![], vec![row("x", 2, Some(0))]] {
        two_keys().only_ledger_finds("state/rows", |run| {
            run.ledger.take(1, Micros(30), (0, 1), &rows);
            run
        });
    }
}

#[test]
fn ledger_decides_whether_an_unanswered_compaction_happened() {
    let at = SubRevision { main: Revision(3), sub: 0 }.to_key(false);
    let rows = [Write::Put(Table::Meta, bytes("scheduledCompactRev"), at.into())];
    let compact = pb::CompactionRequest { revision: 3, physical: false };
    let old = |serializable| pb::RangeRequest { revision: 2, serializable, ..get("b") };
    let mut done = two_keys();
    let mut lost = two_keys();
    done.unanswered(30, compact, &rows).wrote(35, &[]);
    lost.unanswered(30, compact, &[]);
    for serializable in [false, true] {
        done.breaks(&[], |run| run.refused(40, old(serializable), Refusal::Compacted));
        done.only_ledger_finds("ledger/response", |run| run.ok(40, old(serializable), found(3, vec![]), &[]));
        lost.only_ledger_finds("ledger/refusal", |run| {
            run.refused(40, old(serializable), Refusal::Compacted)
        });
    }
    let hash = pb::HashKvRequest { revision: 3 };
    let hashed = |compact_revision| pb::HashKvResponse {
        header: header(3),
        hash: 0,
        compact_revision,
        hash_revision: 3,
    };
    done.breaks(&[], |run| run.ok(40, hash, hashed(3), &[]).ok(60, hash, hashed(-1), &[]));
    lost.only_ledger_finds("ledger/response", |run| run.ok(40, hash, hashed(3), &[]));
    lost.only_ledger_finds("watch/compacted", |run| {
        let canceled = pb::WatchResponse { canceled: true, compact_revision: 3, ..events(3, vec![]) };
        run.builder.watch(40, watch_all(2), vec![(41, created(3)), (42, canceled)]);
        run
    });
    lost.only_ledger_finds("ledger/response", |run| {
        run.ok(40, compact, pb::CompactionResponse { header: header(3) }, &[])
    });
    two_keys().only_ledger_finds("compaction/cause", |run| run.wrote(30, &rows));
}

#[test]
fn a_transaction_is_refused_only_for_the_branch_that_it_takes() {
    for (op, why) in [
        (Request::RequestPut(leased("c", "", 7)), Refusal::LeaseNotFound),
        (Request::RequestPut(pb::PutRequest { ignore_value: true, ..put("c", "") }), Refusal::KeyNotFound),
        (Request::RequestRange(pb::RangeRequest { revision: 9, ..get("c") }), Refusal::FutureRevision),
    ] {
        two_keys().breaks(&[], |run| run.refused(30, txn(vec![op.clone()], vec![]), why));
        two_keys().only_ledger_finds("ledger/refusal", |run| run.refused(30, txn(vec![], vec![op]), why));
    }
}

#[test]
fn member_list_must_match_the_members_during_the_call() {
    let added = |id| Write::Put(Table::Members, bytes(id), bytes("{}"));
    let removed = |id| [Write::Delete(Table::Members, bytes(id))];
    let list = |linearizable| pb::MemberListRequest { linearizable };
    let listed = |count| pb::MemberListResponse {
        header: header(0),
        members: (1..=count).map(|id| pb::Member { id, ..Default::default() }).collect(),
    };
    let mut run = Run::default();
    run.wrote(0, &[added("1"), added("2")]).unanswered(10, pb::MemberRemoveRequest { id: 2 }, &removed("2"));
    run.breaks(&[], |run| run.ok(20, list(false), listed(2), &[]).ok(40, list(true), listed(1), &[]));
    run.only_ledger_finds("ledger/response", |run| run.ok(20, list(true), listed(2), &[]));
    run.only_ledger_finds("ledger/response", |run| run.ok(20, list(false), listed(0), &[]));
    run.only_ledger_finds("ledger/refusal", |run| {
        run.refused(20, pb::MemberRemoveRequest { id: 1 }, Refusal::MemberNotFound)
    });
    run.only_ledger_finds("members/cause", |run| run.wrote(20, &removed("1")));
    run.only_ledger_finds("members/cause", |run| run.wrote(20, &[added("3")]));
}

#[test]
fn alarms_are_listed_and_block_writes_until_they_are_disarmed() {
    let full = pb::AlarmMember { member_id: 1, alarm: AlarmType::Nospace.into() };
    let ask =
        |action: AlarmAction| pb::AlarmRequest { action: action.into(), member_id: 1, alarm: full.alarm };
    let listed = |alarms| pb::AlarmResponse { header: header(3), alarms };
    let gone = [Write::Delete(Table::Alarm, full.encode_to_vec().into())];
    let mut run = two_keys();
    run.wrote(30, &[Write::Put(Table::Alarm, full.encode_to_vec().into(), Bytes::new())]).wrote(35, &[]);
    run.breaks(&[], |run| run.ok(40, ask(AlarmAction::Deactivate), listed(vec![full]), &gone));
    run.only_ledger_finds("ledger/response", |run| {
        run.ok(40, ask(AlarmAction::Deactivate), listed(vec![full]), &[])
    });
    run.only_ledger_finds("ledger/response", |run| run.ok(40, ask(AlarmAction::Get), listed(vec![]), &[]));
    run.only_ledger_finds("ledger/response", |run| {
        run.ok(40, pb::StatusRequest {}, pb::StatusResponse::default(), &[])
    });
    run.only_ledger_finds("ledger/response", |run| {
        run.ok(40, put("c", ""), done_put(4), &[row("c", 4, Some(0))])
    });
    run.only_ledger_finds("ledger/refusal", |run| run.refused(40, put("c", ""), Refusal::Corrupt));
    run.only_ledger_finds("api/alarm", |run| run.wrote(40, &gone));
}

#[test]
fn both_ttls_of_a_response_are_of_one_lease() {
    for (granted_ttl, rules) in [(10, &[] as &[&str]), (3, &["lease/ttl"])] {
        let reply =
            pb::LeaseTimeToLiveResponse { header: header(2), id: 7, ttl: 9, granted_ttl, keys: vec![] };
        granted_again().breaks(rules, |run| {
            run.builder.ok((100, 3 * SECOND), pb::LeaseTimeToLiveRequest { id: 7, keys: false }, reply);
            run
        });
    }
}

#[test]
fn a_list_of_leases_is_not_older_than_its_header() {
    let mut run = Run::default();
    run.grant(10, (7, 9), 1).ok(30, put("a", ""), done_put(2), &[row("a", 2, Some(0))]);
    run.only_ledger_finds("lease/list", |run| {
        run.builder.ok(
            (0, 50),
            pb::LeaseLeasesRequest {},
            pb::LeaseLeasesResponse { header: header(2), leases: vec![] },
        );
        run
    });
}

#[test]
fn deletion_without_effect_does_not_allow_a_second_holder() {
    let held = |key: &str, created| Held {
        kind: HeldKind::Lock,
        name: "l/".into(),
        key: key.into(),
        created,
        lease: 0,
        client: 0,
        from: Micros(50),
        until: Some(Micros(90)),
    };
    two_keys().only_ledger_finds("locks/exclusive", |run| {
        run.builder.history.held = vec![held("a", 2), held("b", 3)];
        run.unanswered(30, delete("a"), &[])
    });
}

#[test]
fn exemption_is_counted_when_it_is_used() {
    let mut run = two_keys();
    run.refused(30, put("c", ""), Refusal::NoSpace);
    Exemption::take_counts();
    assert!(Exemption::uncounted(|| run.report()).is_clean() && run.report().is_clean());
    assert_eq!(Exemption::take_counts(), [(Exemption::NoSpace, 1)].into());
}

#[test]
fn a_header_may_go_back_after_a_start_that_has_no_record() {
    let mut builder = two_keys().builder;
    builder.history.boots.push(Boot::new(Micros(0), 1, 0));
    builder.ok((40, 50), pb::RangeRequest { serializable: true, ..get("a") }, found(1, vec![]));
    wrong(&builder, "header/monotonic", "after revision 2");
    builder.history.crashes.push(Crash { at: Micros(30), node: 1, incarnation: 0 });
    right(&builder);
}
