//! Tests the allowances with which clients can clean up a prefix that is beyond its quota. Kubernetes, for example,
//! must update an object several times before it can delete it.

use kontiki_core::mvcc::{Growth, QuotaLimits, RESERVE_PART};

use super::{
    member::{Member, bytes, put, single},
    quotas::{set_quota, used},
};

const LIMIT: u64 = 4_000;

/// The usage up to which existing keys can be updated freely.
const END_OF_RESERVE: u64 = LIMIT + LIMIT / RESERVE_PART;

/// Beyond the reserve, updates may add this multiple of a key's size.
const CLEAN_UP_TIMES: u64 = 10;

fn with_quota() -> Member {
    let mut member = Member::new();
    set_quota(&mut member, "q/", QuotaLimits { keys: None, bytes: Some(LIMIT) });
    member
}

fn growth(member: &Member, key: &str, value: &str) -> Growth {
    member.store().growth_by_put(&put(key, value))[&bytes("q/")]
}

fn allowance(member: &Member, key: &str) -> u64 {
    growth(member, key, "").clean_up_bytes
}

fn deleted_bytes(member: &Member) -> u64 {
    growth(member, "q/any", "").deleted_bytes
}

/// Puts a key, and returns how many bytes that adds to the usage.
fn counted_put(member: &mut Member, key: &str, value: &str) -> u64 {
    let before = used(member, "q/").bytes;
    member.put(key, value);
    used(member, "q/").bytes - before
}

/// Deletes a key, and returns how many bytes its tombstone adds to the usage.
fn counted_delete(member: &mut Member, key: &str) -> u64 {
    let before = used(member, "q/").bytes;
    member.delete(single(key));
    used(member, "q/").bytes - before
}

/// Puts one large key, so that the usage is exactly `target` bytes.
fn fill_to(member: &mut Member, target: u64) {
    let overhead = growth(member, "q/filler", &"v".repeat(1_000)).adds.bytes - 1_000;
    let length = target - used(member, "q/").bytes - overhead;
    member.put("q/filler", &"v".repeat(length as usize));
    assert_eq!(used(member, "q/").bytes, target);
}

#[test]
fn update_within_the_reserve_renews_the_allowance_by_the_keys_new_size() {
    let mut member = with_quota();
    member.put("q/a", "small");
    fill_to(&mut member, END_OF_RESERVE);
    let size = counted_put(&mut member, "q/a", "a larger value");
    assert_eq!(allowance(&member, "q/a"), CLEAN_UP_TIMES * size);
    assert_eq!(allowance(&member, "q/new"), 0);
}

#[test]
fn updates_beyond_the_reserve_use_up_the_allowance() {
    let mut member = with_quota();
    let mut left = CLEAN_UP_TIMES * counted_put(&mut member, "q/a", "small");
    fill_to(&mut member, END_OF_RESERVE + 1);
    while left > 0 {
        let added = counted_put(&mut member, "q/a", "a larger value");
        left = left.saturating_sub(added);
        assert_eq!(allowance(&member, "q/a"), left);
    }
}

#[test]
fn compaction_renews_the_allowance() {
    let mut member = with_quota();
    member.put("q/a", "small");
    fill_to(&mut member, 2 * LIMIT);
    let size = counted_put(&mut member, "q/a", "a larger value");
    member.compact(member.store().revision());
    assert_eq!(allowance(&member, "q/a"), CLEAN_UP_TIMES * size);
}

#[test]
fn only_deletions_beyond_the_limit_count_as_deleted_bytes() {
    let mut member = with_quota();
    member.put("q/early", "value");
    member.delete(single("q/early"));
    assert_eq!(deleted_bytes(&member), 0);

    let mut expected = counted_put(&mut member, "q/a", "first");
    expected += counted_put(&mut member, "q/b", "value");
    fill_to(&mut member, LIMIT + 1);
    expected += counted_put(&mut member, "q/a", "second");
    assert_eq!(deleted_bytes(&member), 0);

    expected += counted_delete(&mut member, "q/a");
    expected += counted_delete(&mut member, "q/b");
    assert_eq!(deleted_bytes(&member), expected);
}

#[test]
fn key_that_is_deleted_twice_counts_each_revision_once() {
    let mut member = with_quota();
    fill_to(&mut member, 2 * LIMIT);
    for _ in 0..2 {
        member.put("q/a", "value");
        member.delete(single("q/a"));
    }
    assert_eq!(deleted_bytes(&member), used(&member, "q/").bytes - 2 * LIMIT);
}

#[test]
fn deleted_bytes_stop_counting_once_a_compaction_has_freed_them() {
    let mut member = with_quota();
    member.put("q/a", "value");
    fill_to(&mut member, 2 * LIMIT);
    let deleted = member.delete(single("q/a"));
    assert!(deleted_bytes(&member) > 0);
    member.compact(deleted);
    assert_eq!(deleted_bytes(&member), 0);
}
