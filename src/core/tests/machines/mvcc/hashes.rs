//! Tests `HashKV`, also across compactions. The expected hashes are recorded from etcd.

use kontiki_core::{
    error::Refusal,
    mvcc::{Error, Op, PutRequest, RangeRequest, SortTarget},
    types::Revision,
};

use super::{Member, bytes, delete, nested, put, range};

/// Returns a store that has executed the writes in the etcd recording `contract/grpc-outputs/kv.txt`, up to call
/// kv.149.
fn recorded() -> Member {
    let mut member = Member::new();
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "1")] {
        member.put(key, value);
    }
    member.txn(vec![delete("a", "")]).expect("taken");
    let puts =
        [("a", "3"), ("r/a", "a"), ("r/b", "b"), ("r/c", "c"), ("r/d", "d"), ("r/b", "zz"), ("a", "4")];
    for (key, value) in puts {
        member.put(key, value);
    }
    member.put("new1", "x");
    let keep = PutRequest { key: bytes("a"), ignore_value: true, ..PutRequest::default() };
    member.txn(vec![Op::Put(keep)]).expect("taken");
    let keep = PutRequest { key: bytes("a"), value: bytes("q"), ignore_lease: true, ..PutRequest::default() };
    member.txn(vec![Op::Put(keep)]).expect("taken");
    member.put("a", "");
    member.put("\0", "zero");
    member.txn(vec![delete("r/c", "r0")]).expect("taken");
    member.txn(vec![put("t1", "1"), put("t2", "2"), delete("a", ""), delete("nosuch", "")]).expect("taken");
    member.put("d", "v");
    member.put("n1", "v");
    member.txn(vec![put("ne", "1"), nested(vec![put("res", "else")])]).expect("taken");
    for (key, value) in [("deep", "1"), ("w1", "1"), ("pk", "1")] {
        member.put(key, value);
    }
    let many = (0..127).map(|n| put(&format!("kk{n}"), "v")).collect();
    assert_eq!(member.txn(vec![nested(many)]).expect("127 fit").revision, Revision(26));
    member
}

#[test]
fn hash_kv_matches_the_hash_recorded_from_etcd() {
    let mut member = recorded();
    assert_eq!(member.compact(0), Ok(()));
    assert_eq!(member.compact(27), Err(Refusal::FutureRevision));
    assert_eq!(member.compact(24), Ok(()));
    assert_eq!(member.compact(24), Err(Refusal::Compacted));
    let old = |revision| RangeRequest { revision: Revision(revision), ..range("t1", "") };
    assert_eq!(member.keys(&old(24)), ["t1"]);
    assert!(matches!(member.store.range(&old(23)), Err(Error::Refused(Refusal::Compacted))));
    assert_eq!(member.compact(26), Ok(()));
    assert!(matches!(member.txn(vec![Op::Range(old(25))]), Err(Refusal::Compacted)));
    assert_eq!(member.hash(0), Ok((2_179_250_240, 26)));
    member.finish_compaction();
    assert_eq!(member.hash(0), Ok((2_179_250_240, 26)));
    assert_eq!(member.hash(25), Err(Refusal::Compacted));
    assert_eq!(member.hash(35), Err(Refusal::FutureRevision));
}

#[test]
fn hash_kv_returns_the_hash_computed_before_a_compaction() {
    let mut member = recorded();
    // The large values make the hash take several compaction steps.
    let large = "v".repeat(600 << 10);
    let last = (0..5).map(|_| member.put("large", &large).0).last().expect("five puts");
    let mut before = Vec::new();
    for revision in (5..15).chain([last]) {
        before.push((revision, member.hash(revision)));
        member.compact(revision).expect("it is newer");
        member.finish_compaction();
    }
    assert_eq!(member.hash(5), Err(Refusal::Compacted), "ten are remembered");
    for (revision, hash) in &before[1..] {
        assert_eq!(member.hash(*revision), *hash, "{revision}");
    }
    assert_eq!(member.hash(0).map(|(_, compacted)| compacted), Ok(last));
}

#[test]
fn compaction_after_an_unfinished_one_records_no_hash() {
    for restarts in [false, true] {
        let mut member = recorded();
        member.compact(20).expect("the first");
        member.tables.write(member.store.compact_step(1).expect("no fault").expect("a deletion"));
        if restarts {
            member.reopen();
        }
        member.compact(24).expect("it is newer");
        let during = member.hash(24);
        member.finish_compaction();
        assert_eq!((member.hash(24), during.map(|(_, compacted)| compacted)), (during, Ok(24)));
    }
}

/// The expected results come from running the same transactions on etcd 3.5.1. Its `endpoint hashkv` reported
/// 2986785052, and 611342098 after the compaction.
#[test]
fn edge_case_transactions_match_etcd() {
    let mut member = Member::new();
    for (key, value) in [("c", "1"), ("b", "2"), ("a", "3"), ("d", "4")] {
        member.put(key, value);
    }
    let by_mod = RangeRequest { sort_target: SortTarget::Mod, limit: 2, ..range("a", "z") };
    assert_eq!(member.keys(&by_mod), ["c", "b"], "three by key, sorted, cut to two");
    let at = |revision| Op::Range(RangeRequest { revision: Revision(revision), ..range("a", "") });
    assert_eq!(member.txn(vec![put("x", "v"), at(-5)]), Err(Refusal::Compacted));
    assert_eq!(member.txn(vec![put("x", "v"), at(-1)]).map(|done| done.revision), Ok(Revision(6)));
    for ops in [
        vec![delete("b", "\0"), put("c", "v")],
        vec![delete("b", "\0"), put("b", "v")],
        vec![delete("m", "b"), put("m", "v")],
        vec![delete("m", "b"), put("c", "v")],
        vec![nested(vec![put("q", "v")]), nested(vec![delete("q", "")])],
        vec![nested(vec![delete("b", "\0")]), put("c", "v")],
    ] {
        member.txn(ops).expect("etcd takes it");
    }
    assert_eq!(member.store.revision(), Revision(12));
    assert_eq!(member.keys(&range("\0", "\0")), ["a", "c"]);
    assert_eq!(member.hash(0), Ok((2_986_785_052, -1)));
    assert_eq!(member.compact(5), Ok(()));
    assert_eq!(member.hash(0), Ok((611_342_098, 5)));
    member.finish_compaction();
    assert_eq!(member.hash(0), Ok((611_342_098, 5)));
}

/// The expected hashes come from etcd 3.5.1, and from etcd 3.7.4 for a hash at the compacted revision. `HashKV` omits a
/// revision that a later write replaced once it is at or below the compacted revision.
#[test]
fn hashes_of_compacted_stores_match_etcd() {
    let mut member = Member::new();
    for (key, value) in [("d", "1"), ("d", "2"), ("e", "3")] {
        member.put(key, value);
    }
    member.txn(vec![delete("d", "")]).expect("taken");
    member.put("e", "5");
    assert_eq!(member.hash(0), Ok((3_021_718_335, -1)));
    for (revision, hash, there) in [
        (2, 3_564_592_097, 1_912_759_285),
        (3, 548_422_482, 2_958_400_661),
        (4, 2_632_541_723, 1_661_322_321),
        (5, 1_757_906_179, 1_340_315_257),
    ] {
        assert_eq!(member.compact(revision), Ok(()));
        assert_eq!([member.hash(0), member.hash(revision)], [Ok((hash, revision)), Ok((there, revision))]);
        member.finish_compaction();
        // Reopening discards the hash that was recorded before the compaction.
        member.reopen();
        assert_eq!([member.hash(0), member.hash(revision)], [Ok((hash, revision)), Ok((there, revision))]);
    }
    // If no key is left, the hash omits only what the compaction removes.
    let mut member = Member::new();
    member.put("d", "1");
    member.put("d", "2");
    member.txn(vec![delete("d", "")]).expect("taken");
    for (revision, hash) in [(3, 2_282_463_989), (4, 1_084_519_789)] {
        assert_eq!(member.compact(revision), Ok(()));
        assert_eq!(member.hash(0), Ok((hash, revision)));
        member.finish_compaction();
        assert_eq!(member.hash(0), Ok((hash, revision)));
    }
}

#[test]
fn hash_kv_at_revision_zero_equals_hash_at_the_newest_revision() {
    let mut member = Member::new();
    let newest = member.put("d", "1");
    assert_eq!(member.hash(newest.0), member.hash(0));
}
