//! Tests quotas on key prefixes: how they are set and stored, and that the growth by which a member admits a write is
//! what the write then uses.

use kontiki_core::{
    mvcc::{Amount, DeleteRequest, Growth, Op, PutRequest, QUOTAS_MAX, Quota, QuotaLimits, TxnRequest},
    state::{Command, QUOTA_ROWS, QuotaChange},
    table::{Table, Tables as _},
    types::{LeaseId, NodeId},
};

use super::{
    backend::rows,
    member::{Member, bytes, put, single, txn, under},
};

const TEN_KEYS: QuotaLimits = QuotaLimits { keys: Some(10), bytes: None };
const ONE_MEGABYTE: QuotaLimits = QuotaLimits { keys: None, bytes: Some(1_000_000) };
const UNLIMITED: QuotaLimits = QuotaLimits { keys: None, bytes: None };

pub fn set_quota(member: &mut Member, prefix: &str, limits: QuotaLimits) {
    let change = QuotaChange { prefix: bytes(prefix), limits };
    let carrier = Command::SetMemberAttributes { id: NodeId(1), name: "a".into(), client_urls: Vec::new() };
    member.apply_encoded(change.append_to(&[]), carrier);
}

fn quota(member: &Member, prefix: &str) -> Option<Quota> {
    member.store().quotas().get(prefix.as_bytes()).copied()
}

pub fn used(member: &Member, prefix: &str) -> Amount {
    quota(member, prefix).expect("the prefix has a quota").used
}

fn is_stored(member: &Member, prefix: &str) -> bool {
    let key = [QUOTA_ROWS, prefix.as_bytes()].concat();
    member.backend.get(Table::Meta, &key).expect("the row is read").is_some()
}

fn txn_growth(member: &Member, request: &TxnRequest) -> Growth {
    member.store().growth_by_txn(request)[&bytes("q/")]
}

/// Applies a put under `q/`, and asserts that the usage grows by exactly the predicted amount.
#[track_caller]
fn assert_put_grows_as_predicted(member: &mut Member, request: PutRequest) {
    let growth = member.store().growth_by_put(&request)[&bytes("q/")];
    let mut predicted = used(member, "q/");
    assert_eq!(growth.quota.used, predicted);
    predicted += growth.adds;
    member.apply(Command::Put(request));
    assert_eq!(used(member, "q/"), predicted);
}

#[test]
fn new_quota_counts_the_keys_that_exist_under_its_prefix() {
    let mut early = Member::new();
    let mut late = Member::new();
    set_quota(&mut early, "q/", TEN_KEYS);
    for member in [&mut early, &mut late] {
        member.put_many("q/", 3, "value");
        member.put("q/0000", "again");
        member.delete(single("q/0001"));
        member.put("r", "outside");
    }
    set_quota(&mut late, "q/", TEN_KEYS);

    assert_eq!(used(&late, "q/").keys, 2);
    assert_eq!(late.store().quotas(), early.store().quotas());
}

/// Returns by how many bytes the usage of `q/` exceeds the keys and values of all stored revisions.
fn overhead(member: &Member) -> u64 {
    let stored = rows(&member.backend, Table::Rev, b"", None);
    let stored_bytes: usize = stored.iter().map(|(key, value)| key.len() + value.len()).sum();
    used(member, "q/").bytes - stored_bytes as u64
}

#[test]
fn tombstone_counts_with_its_stored_bytes_and_the_same_overhead_as_a_value() {
    let mut member = Member::new();
    set_quota(&mut member, "q/", ONE_MEGABYTE);
    member.put("q/a", "value");
    let of_one_row = overhead(&member);
    member.delete(single("q/a"));
    assert_eq!(overhead(&member), 2 * of_one_row);
}

#[test]
fn changed_quota_keeps_its_usage_and_survives_a_restart() {
    let mut member = Member::new();
    set_quota(&mut member, "q/", TEN_KEYS);
    member.put("q/a", "value");
    let expected = Quota { limits: ONE_MEGABYTE, used: used(&member, "q/") };

    set_quota(&mut member, "q/", ONE_MEGABYTE);
    assert_eq!(quota(&member, "q/"), Some(expected));
    member.restart();
    assert_eq!(quota(&member, "q/"), Some(expected));
}

#[test]
fn store_has_quotas_until_the_last_one_is_removed() {
    let mut member = Member::new();
    assert!(!member.store().has_quotas());
    set_quota(&mut member, "p/", TEN_KEYS);
    set_quota(&mut member, "q/", TEN_KEYS);

    set_quota(&mut member, "p/", UNLIMITED);
    assert_eq!(quota(&member, "p/"), None);
    assert!(!is_stored(&member, "p/"));
    assert!(member.store().has_quotas());

    set_quota(&mut member, "q/", UNLIMITED);
    assert!(!member.store().has_quotas());
}

#[test]
fn at_the_maximum_number_of_quotas_only_existing_ones_can_be_set() {
    let mut member = Member::new();
    for n in 0..QUOTAS_MAX {
        set_quota(&mut member, &format!("{n}/"), TEN_KEYS);
    }
    set_quota(&mut member, "extra/", TEN_KEYS);
    assert_eq!(member.store().quotas().len(), QUOTAS_MAX);
    assert!(!is_stored(&member, "extra/"));

    set_quota(&mut member, "0/", ONE_MEGABYTE);
    assert_eq!(quota(&member, "0/").map(|quota| quota.limits), Some(ONE_MEGABYTE));

    set_quota(&mut member, "0/", UNLIMITED);
    set_quota(&mut member, "extra/", TEN_KEYS);
    assert!(is_stored(&member, "extra/"));
}

#[test]
fn put_uses_what_its_growth_predicts() {
    let mut member = Member::new();
    let lease = LeaseId(1 << 40);
    member.apply(Command::LeaseGrant { id: lease, ttl: 60 });
    set_quota(&mut member, "q/", ONE_MEGABYTE);

    assert_put_grows_as_predicted(&mut member, PutRequest { lease, ..put("q/a", "new") });
    assert_put_grows_as_predicted(
        &mut member,
        PutRequest { ignore_lease: true, ..put("q/a", "longer value") },
    );
    assert_put_grows_as_predicted(&mut member, PutRequest { ignore_value: true, lease, ..put("q/a", "") });
    member.delete(single("q/a"));
    assert_put_grows_as_predicted(&mut member, put("q/a", "created again"));
    // From 128 on, the version and the revision each take a second byte.
    for _ in 0..130 {
        assert_put_grows_as_predicted(&mut member, put("q/a", "updated"));
    }
}

#[test]
fn put_grows_every_quota_over_its_key_and_no_other() {
    let mut member = Member::new();
    for prefix in ["q/", "q/a/", "q/b/"] {
        set_quota(&mut member, prefix, TEN_KEYS);
    }
    let growth = member.store().growth_by_put(&put("q/b/key", "value"));
    assert_eq!(Vec::from_iter(growth.keys()), ["q/", "q/b/"]);
    assert!(member.store().growth_by_put(&put("r", "value")).is_empty());
}

#[test]
fn txn_uses_what_its_growth_predicts_for_all_puts_of_a_branch() {
    let mut member = Member::new();
    set_quota(&mut member, "q/", ONE_MEGABYTE);
    member.put("q/old", "value");
    let nested = txn(vec![Op::Put(put("q/b", "22")), Op::Put(put("q/old", "333"))]);
    let request = txn(vec![Op::Put(put("q/a", "1")), Op::Txn(nested), Op::Put(put("r", "outside"))]);

    let mut predicted = used(&member, "q/");
    predicted += txn_growth(&member, &request).adds;
    member.apply(Command::Txn(request));
    assert_eq!(used(&member, "q/"), predicted);
}

#[test]
fn txn_growth_covers_either_branch_and_gives_no_credit_for_deletions() {
    let mut member = Member::new();
    set_quota(&mut member, "q/", ONE_MEGABYTE);
    member.put("q/old", "value");
    let many_keys = vec![Op::Put(put("q/a", "")), Op::Put(put("q/b", ""))];
    let mut many_bytes = vec![Op::Put(put("q/c", &"v".repeat(1_000)))];
    let bytes = txn_growth(&member, &txn(many_bytes.clone())).adds.bytes;
    many_bytes.push(Op::Delete(DeleteRequest { range: under("q/o"), prev_kv: false }));

    let request = TxnRequest { failure: many_bytes, ..txn(many_keys) };
    assert_eq!(txn_growth(&member, &request).adds, Amount { keys: 2, bytes });
}

#[test]
fn txn_growth_adds_up_the_kept_values_and_clean_up_allowances_of_its_puts() {
    let mut member = Member::new();
    set_quota(&mut member, "q/", ONE_MEGABYTE);
    member.put_many("q/", 2, "value");
    let first = Op::Put(PutRequest { ignore_value: true, ..put("q/0000", "") });
    let second = Op::Put(PutRequest { ignore_value: true, ..put("q/0001", "") });

    let one = txn_growth(&member, &txn(vec![first.clone()]));
    let both = txn_growth(&member, &txn(vec![first, second]));
    assert_eq!(both.kept_values, 2);
    assert!(one.clean_up_bytes > 0);
    assert_eq!(both.clean_up_bytes, 2 * one.clean_up_bytes);
}
