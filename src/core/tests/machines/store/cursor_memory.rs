//! Tests the estimate by which the server reserves memory for a range before it reads it.

use kontiki_core::mvcc::{CursorMemory, RangeRequest, RowLocators, SortOrder, StoreOptions};

use super::member::{Member, single, under};

const CHUNK_KEYS: usize = 100;

/// Returns a member with 1,000 keys under `k/`, 500 under `l/`, and 50 under `m/`.
fn filled() -> Member {
    let mut member = Member::with(StoreOptions { chunk_keys_max: CHUNK_KEYS, ..StoreOptions::default() });
    member.put_many("k/", 1_000, "value");
    member.put_many("l/", 500, "value");
    member.put_many("m/", 50, "value");
    member
}

fn all_under(prefix: &str) -> RangeRequest {
    RangeRequest::of(under(prefix))
}

/// Returns the estimate for `request`, and the number of calls that it took.
fn estimate_in_steps(member: &Member, request: &RangeRequest) -> (CursorMemory, usize) {
    let mut cursor = member.store().range_cursor(request).expect("the revision exists");
    for calls in 1..100 {
        if let Some(memory) = cursor.memory() {
            return (memory, calls);
        }
    }
    panic!("the estimate does not finish");
}

fn estimate(member: &Member, request: &RangeRequest) -> CursorMemory {
    estimate_in_steps(member, request).0
}

#[test]
fn estimate_covers_the_row_locators_without_much_excess() {
    let member = filled();
    for limit in [0, 30, 300] {
        let request = RangeRequest { limit, ..all_under("k/") };
        let mut cursor = member.store().range_cursor(&request).expect("the revision exists");
        let mut packed = 0;
        while cursor.next_chunk().expect("the chunk is read").is_some() {
            packed += cursor.locators().memory() - size_of::<RowLocators>();
        }
        let estimated = estimate(&member, &request).places;
        assert!((packed..=3 * packed).contains(&estimated), "{estimated} for {packed} bytes, limit {limit}");
    }
}

#[test]
fn count_needs_no_memory_and_one_key_needs_little() {
    let member = filled();
    let count = estimate(&member, &RangeRequest { count_only: true, ..all_under("k/") });
    assert_eq!(count.working + count.places, 0);

    let one = estimate(&member, &RangeRequest::of(single("k/0000")));
    let fifty = estimate(&member, &all_under("m/"));
    assert!(one.working > 0);
    assert_eq!(fifty.working, 50 * one.working);
}

#[test]
fn range_in_key_order_needs_working_memory_for_one_chunk_only() {
    let member = filled();
    assert_eq!(estimate(&member, &all_under("k/")).working, estimate(&member, &all_under("l/")).working);
}

#[test]
fn sorted_range_needs_working_memory_for_every_key() {
    let member = filled();
    let mut for_sorting = Vec::new();
    for prefix in ["k/", "l/"] {
        let sorted = RangeRequest { sort_order: SortOrder::Descend, ..all_under(prefix) };
        for_sorting.push(estimate(&member, &sorted).working - estimate(&member, &all_under(prefix)).working);
    }
    assert!(for_sorting[1] >= 500 * size_of::<u64>());
    assert_eq!(for_sorting[0], 2 * for_sorting[1]);
}

#[test]
fn estimate_at_an_old_revision_counts_in_steps_and_stops_at_the_limit() {
    let mut member = filled();
    let revision = member.store().revision();
    let expected = estimate(&member, &all_under("k/"));
    // The index must now visit each key to learn whether it existed.
    member.delete(under("k/"));
    let old = RangeRequest { revision, ..all_under("k/") };

    let (memory, calls) = estimate_in_steps(&member, &old);
    assert_eq!(memory.places, expected.places);
    assert!(calls > 3, "{calls} calls");

    let (_, calls_for_page) = estimate_in_steps(&member, &RangeRequest { limit: 300, ..old });
    assert!(calls_for_page < calls, "{calls_for_page} of {calls} calls");
}
