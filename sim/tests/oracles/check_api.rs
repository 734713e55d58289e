//! Tests the API oracle, `check::api`, which checks single responses and streams. Hand-written correct responses must
//! pass, and each kind of incorrect one must be reported under the right rule.

use kontiki::{
    error::Refusal,
    server::{api, settings::ReportedVersion},
    types::{ClusterId, Index, NodeId, Revision, Term},
    wire::{etcdserverpb as pb, v3electionpb::LeaderResponse},
};
use sim::{
    check::{
        api::{alarms::Alarms, observe, refusals, responses::Served, streams},
        kv::linear,
    },
    history::{Call, Micros, Outcome, Reply},
};
use tonic::Status;

use crate::histories::{HistoryBuilder, delete, done_delete, done_put, found, get, header, kv, put};

/// Returns a member's state around a request: member 1 of cluster 9 follows member 2, and advances from revision 5 to
/// 7.
fn served() -> Served {
    let mut served = Served::default();
    let header =
        api::Header { cluster: ClusterId(9), member: NodeId(1), revision: Revision(5), term: Term(2) };
    served.before.header = header;
    served.before.leader = Some(NodeId(2));
    served.after = served.before.clone();
    served.after.header.revision = Revision(7);
    served.compacted = 3;
    served.quota_bytes = 100;
    served
}

fn rule(served: &Served, call: impl Into<Call>, answer: Result<Reply, Refusal>) -> Option<&'static str> {
    served.call(&call.into(), answer.map_err(Status::from).as_ref()).map(|(rule, _)| rule)
}

fn at(revision: i64) -> Result<Reply, Refusal> {
    Ok(found(revision, Vec::new()).into())
}

#[test]
fn header_must_name_its_member_and_a_revision_it_had() {
    let mut served = served();
    let rules = [4, 5, 7, 8].map(|revision| rule(&served, get("a"), at(revision)));
    assert_eq!(rules, [Some("api/header"), None, None, Some("api/header")]);
    let list = || Ok(pb::MemberListResponse { header: header(0), members: Vec::new() }.into());
    assert_eq!(rule(&served, pb::MemberListRequest { linearizable: true }, list()), None);
    served.committed = 8;
    assert_eq!(rule(&served, pb::MemberListRequest { linearizable: true }, list()), Some("api/header"));
    served.committed = 0;
    served.before.header.member = NodeId(3);
    assert_eq!(rule(&served, get("a"), at(5)), Some("api/header"));
}

#[test]
fn no_leader_error_requires_hasleader_and_no_leader() {
    for (wants, has, changed, refused, right) in [
        (true, false, false, true, true),
        (true, false, false, false, false),
        (true, false, true, false, true),
        (true, true, false, true, false),
        (true, true, true, true, true),
        (false, false, false, true, false),
        (false, false, false, false, true),
    ] {
        let mut served = served();
        served.wants_leader = wants;
        served.before.leader = has.then_some(NodeId(2));
        served.leader_changed = changed;
        let found = rule(&served, get("a"), if refused { Err(Refusal::NoLeader) } else { at(5) });
        assert_eq!(found, (!right).then_some("api/has-leader"), "{served:?} {refused}");
    }
}

#[test]
fn available_revision_must_not_be_rejected() {
    let of = |revision, refusal| rule(&served(), pb::RangeRequest { revision, ..get("a") }, Err(refusal));
    assert_eq!([of(2, Refusal::Compacted), of(6, Refusal::FutureRevision)], [None; 2]);
    let wrong = [of(3, Refusal::Compacted), of(0, Refusal::Compacted), of(5, Refusal::FutureRevision)];
    assert_eq!(wrong, [Some("api/revision"); 3]);
    assert!(served().compacted_under(2).is_none() && served().compacted_under(0).is_some());
}

#[test]
fn maintenance_responses_must_match_request_and_state() {
    const WRONG: Option<&str> = Some("api/maintenance");
    let mut served = served();
    let status =
        api::Status { committed: Index(9), applied: Index(8), leader: Some(NodeId(2)), ..Default::default() };
    served.before.status = Some(status.clone());
    served.after.status = Some(status);
    let right = pb::StatusResponse {
        header: header(5),
        version: ReportedVersion::default().as_str().into(),
        storage_version: "3.5.0".into(),
        leader: 2,
        raft_index: 9,
        raft_applied_index: 8,
        db_size_quota: 100,
        downgrade_info: Some(Default::default()),
        ..Default::default()
    };
    let of = |told: pb::StatusResponse| rule(&served, pb::StatusRequest {}, Ok(told.into()));
    assert_eq!(of(pb::StatusResponse { raft_applied_index: 9, ..right.clone() }), WRONG);
    assert_eq!(of(pb::StatusResponse { errors: vec!["alarm:NOSPACE ".into()], ..right.clone() }), WRONG);
    assert_eq!(of(right), None);
    let hash = |hash_revision| {
        Ok(pb::HashKvResponse { header: header(7), hash_revision, ..Default::default() }.into())
    };
    assert_eq!(
        [4, 7].map(|told| rule(&served, pb::HashKvRequest { revision: 4 }, hash(told))),
        [None, WRONG]
    );
    let compact = |physical| pb::CompactionRequest { revision: 4, physical };
    let compacted = || Ok(pb::CompactionResponse { header: header(7) }.into());
    assert_eq!([false, true].map(|physical| rule(&served, compact(physical), compacted())), [None, WRONG]);
    let moved = |target_id| {
        rule(&served, pb::MoveLeaderRequest { target_id }, Ok(Reply::MoveLeader(Default::default())))
    };
    assert_eq!([2, 3].map(moved), [None, WRONG]);
}

#[test]
fn invalid_request_must_get_its_specific_error() {
    let wrong = |call: &Call, refusal: Option<Refusal>| {
        refusals::wrong(call, 1_000, refusal.map(Status::from).as_ref()).is_some()
    };
    let large = put("a", &"v".repeat(1_000)).into();
    let small = put("a", "v").into();
    assert!(
        wrong(&large, None)
            && wrong(&large, Some(Refusal::EmptyKey))
            && wrong(&small, Some(Refusal::RequestTooLarge))
    );
    assert!(
        !wrong(&large, Some(Refusal::RequestTooLarge))
            && !wrong(&large, Some(Refusal::Timeout))
            && !wrong(&small, None)
    );
    let downgrade = pb::DowngradeRequest { action: 1, version: "3.3".into() }.into();
    assert!(wrong(&downgrade, Some(Refusal::WrongDowngradeFormat)));
    assert!(!wrong(&downgrade, Some(Refusal::InvalidDowngradeTarget)));
}

#[test]
fn range_stream_chunks_must_join_into_one_response() {
    let one = kv("a", "1", (2, 2, 1));
    let part = |keys| pb::RangeResponse { kvs: vec![one.clone(); keys], ..Default::default() };
    let last = pb::RangeResponse { count: 3, ..found(4, vec![one.clone()]) };
    let join = |parts: &[&pb::RangeResponse]| {
        let parts =
            parts.iter().map(|part| pb::RangeStreamResponse { range_response: Some((*part).clone()) });
        streams::join_range(parts.collect(), 2, 1_000)
    };
    assert_eq!(join(&[&part(2), &last]), Ok(found(4, vec![one.clone(); 3])));
    for wrong in [&[&part(2)][..], &[&part(3), &last], &[&part(0), &last], &[&last, &last], &[]] {
        assert!(join(wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn backup_stream_needs_correct_remaining_bytes_and_checksum() {
    const SHA256_OF_ABC: &[u8] = b"\xba\x78\x16\xbf\x8f\x01\xcf\xea\x41\x41\x40\xde\x5d\xae\x22\x23\
                                   \xb0\x03\x61\xa3\x96\x17\x7a\x9c\xb4\x10\xff\x61\xf2\x00\x15\xad";
    let part = |blob: &'static [u8], remaining_bytes| pb::SnapshotResponse {
        blob: blob.into(),
        remaining_bytes,
        ..Default::default()
    };
    assert_eq!(streams::join_backup(&[part(b"abc", 0), part(SHA256_OF_ABC, 0)]), Ok(b"abc".to_vec()));
    for (blob, remaining) in [(b"abc", 32), (b"abd", 0)] {
        assert!(streams::join_backup(&[part(blob, remaining), part(SHA256_OF_ABC, 0)]).is_err());
    }
}

#[test]
fn stream_must_end_after_one_long_period_without_a_leader() {
    let ms = Micros::from_millis;
    let outages = [(ms(0), ms(600)), (ms(900), ms(5_000))];
    let right = |ended: Option<u64>| streams::cut(&outages, ended.map(ms), ms(1_000), ms(100)).is_none();
    assert_eq!([Some(1_000), Some(1_950), Some(3_000), None].map(right), [false, true, false, false]);
}

#[test]
fn observe_stream_may_skip_only_compacted_leaders() {
    let mut builder = HistoryBuilder::new();
    builder.ok((10, 11), put("e/b", "1"), done_put(2)).ok((12, 13), put("e/a", "2"), done_put(3));
    builder.ok((14, 15), put("e/b", "3"), done_put(4)).ok((16, 17), delete("e/b"), done_delete(5, 1));
    let timeline = linear::timeline(&builder.history);
    let told = |revision, kv| LeaderResponse { header: header(revision), kv: Some(kv) };
    let first = told(2, kv("e/b", "1", (2, 2, 1)));
    let again = told(4, kv("e/b", "3", (2, 4, 2)));
    let next = told(5, kv("e/a", "2", (3, 3, 1)));
    let early = told(3, kv("e/a", "2", (3, 3, 1)));
    let right = |start, responses: &[&LeaderResponse], compacted| {
        let responses: Vec<_> = responses.iter().copied().cloned().collect();
        observe::wrong(&timeline, b"e", Micros(start), &responses, compacted).is_none()
    };
    assert!(right(0, &[&first, &again, &next], -1) && right(0, &[&first, &next], 5));
    assert!(!right(0, &[&first, &next], -1) && !right(0, &[&first, &first], -1));
    assert!(!right(0, &[&early], -1) && !right(20, &[&first], -1));
}

#[test]
fn an_alarm_blocks_writes_until_it_is_disarmed() {
    let alarm = |action| Call::from(pb::AlarmRequest { action, member_id: 7, alarm: 1 });
    let listing = |count| {
        let alarms = vec![pb::AlarmMember { member_id: 7, alarm: 1 }; count];
        Outcome::Ok(pb::AlarmResponse { header: header(1), alarms }.into())
    };
    let write = Call::from(put("a", "1"));
    let done = Outcome::Ok(done_put(2).into());
    let mut alarms = Alarms::default();
    let full = Outcome::from_refusal(Refusal::NoSpace);
    for (call, outcome, right) in [
        (&write, &full, false),
        (&alarm(1), &listing(1), true),
        (&alarm(0), &listing(0), false),
        (&write, &done, false),
        (&write, &full, true),
        (&delete("a").into(), &full, false),
        (&alarm(2), &listing(1), true),
        (&alarm(2), &listing(1), false),
        (&write, &done, true),
    ] {
        assert_eq!(alarms.step(call, outcome).is_none(), right, "{call:?} {outcome:?}");
    }
}
