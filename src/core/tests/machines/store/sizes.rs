//! Tests the counts and sizes that the store reports from its index alone. A member admits writes by them, when its
//! disk is nearly full or its write window is contended, and reports its use of space.

use kontiki_core::mvcc::{StoreOptions, Walk, tombstone_bytes};

use super::member::{Member, single, under};

#[test]
fn count_and_size_are_those_of_the_live_keys() {
    let mut member = Member::new();
    member.put_many("k/", 5, "value");
    member.put("k/0000", "a longer value");
    member.delete(single("k/0001"));
    member.put("l", "outside");

    let store = member.store();
    assert_eq!(store.count_now(&under("k/")), 4);
    assert_eq!(store.size_now(b"k/0000"), member.get(single("k/0000"))[0].0.len());
    assert_eq!(store.size_now(b"k/0001"), 0);
    assert_eq!(store.size_now(b"never written"), 0);
}

#[test]
fn tombstone_takes_a_row_and_what_its_key_does_not_share_with_the_previous_one() {
    let row = tombstone_bytes(b"", b"");
    assert!(row > 0);
    assert_eq!(tombstone_bytes(b"", b"pods/web"), row + 8);
    assert_eq!(tombstone_bytes(b"pods/db", b"pods/web"), row + 3);
    assert_eq!(tombstone_bytes(b"jobs/web", b"pods/web"), row + 8);
}

#[test]
fn deletion_of_few_keys_takes_the_sum_of_their_tombstones() {
    let mut member = Member::new();
    for key in ["jobs/a", "pods/db", "pods/web", "roles/a"] {
        member.put(key, &"v".repeat(1_000));
    }
    let expected = tombstone_bytes(b"", b"pods/db") + tombstone_bytes(b"pods/db", b"pods/web");
    assert_eq!(member.store().deletion_bytes(&under("pods/")), expected);
    assert_eq!(member.store().deletion_bytes(&under("nodes/")), 0);
}

#[test]
fn deletion_of_many_keys_is_estimated_within_a_few_percent() {
    let mut member = Member::new();
    member.put_many("pods/", 3_000, "value");
    let mut exact = 0;
    let mut previous = bytes::Bytes::new();
    for kv in member.get(under("pods/")) {
        let key = kv.decode().expect("it decodes").key;
        exact += tombstone_bytes(&previous, &key);
        previous = key;
    }
    let estimated = member.store().deletion_bytes(&under("pods/"));
    assert!(estimated.abs_diff(exact) < exact / 20, "{estimated} for {exact} bytes");
}

/// Walks over the keys under `k/`, and returns how many each step visited while it held the index's lock.
fn keys_per_step(member: &Member) -> Vec<usize> {
    let mut walk = Walk::under(b"k/");
    let mut steps = Vec::new();
    loop {
        let mut keys = 0;
        let has_more = walk.step(member.store(), |_| keys += 1);
        steps.push(keys);
        if !has_more {
            return steps;
        }
    }
}

#[test]
fn walk_visits_one_chunk_per_step_and_fewer_keys_if_they_have_long_histories() {
    let mut member = Member::with(StoreOptions { chunk_keys_max: 10, ..StoreOptions::default() });
    for _ in 0..3 {
        member.put_many("k/", 25, "value");
    }
    assert_eq!(keys_per_step(&member), [10, 10, 5]);

    for _ in 0..100 {
        member.put_many("k/", 25, "value");
    }
    assert!(keys_per_step(&member).len() > 3);
}
