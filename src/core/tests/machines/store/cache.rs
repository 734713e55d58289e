//! Tests the value cache: which reads it saves, and that it stays within its capacity.

use kontiki_core::mvcc::{RangeRequest, StoreOptions};

use super::{
    backend::Reads,
    member::{Member, single, under, without_cache},
};

/// Returns a member that caches a value only once it has been read twice.
fn caching_on_demand(cache_bytes_max: usize) -> Member {
    Member::with(StoreOptions { cache_bytes_max, unread_bytes_max: 0, ..StoreOptions::default() })
}

fn reads_for(member: &Member, prefix: &str) -> Reads {
    member.backend.take_reads();
    member.get(under(prefix));
    member.backend.take_reads()
}

#[test]
fn written_values_are_read_from_the_cache_also_after_a_restart() {
    let mut member = Member::new();
    member.put_many("k/", 10, "value");
    assert_eq!(reads_for(&member, "k/"), Reads::default());
    member.restart();
    assert_eq!(reads_for(&member, "k/"), Reads::default());
}

#[test]
fn start_caches_no_more_than_the_limit_for_unread_values() {
    let mut member = Member::with(StoreOptions { unread_bytes_max: 10_000, ..StoreOptions::default() });
    member.put_many("k/", 100, &"v".repeat(1_000));
    member.restart();
    let cached = member.store().cached_bytes();
    assert!((5_000..12_000).contains(&cached), "{cached} bytes");
}

#[test]
fn single_read_of_a_range_does_not_fill_a_tight_cache_but_a_second_does() {
    let mut member = caching_on_demand(1 << 20);
    member.put_many("k/", 10, "value");

    member.get(under("k/"));
    member.store().publish();
    assert_eq!(member.store().cached_bytes(), 0);

    member.get(under("k/"));
    member.store().publish();
    assert_eq!(reads_for(&member, "k/"), Reads::default());
}

#[test]
fn values_enter_the_cache_on_a_member_without_writes() {
    let mut member = caching_on_demand(1 << 20);
    member.put("large", &"v".repeat(100_000));
    member.put_many("k/", 1_000, "value");

    member.get(single("large"));
    member.get(single("large"));
    assert_eq!(reads_for(&member, "large"), Reads::default());

    member.get(under("k/"));
    member.get(under("k/"));
    let reads = reads_for(&member, "k/");
    assert!(reads.looked_up_rows < 100, "{reads:?}");
}

#[test]
fn cache_stays_within_its_capacity_and_frees_deleted_values() {
    let mut member = caching_on_demand(100_000);
    member.put_many("k/", 500, &"v".repeat(1_000));
    for _ in 0..3 {
        member.get(under("k/"));
        assert!(member.store().cached_bytes() <= 100_000);
    }
    assert!(member.store().cached_bytes() > 50_000);

    member.delete(under("k/"));
    assert_eq!(member.store().cached_bytes(), 0);
}

#[test]
fn cursor_reports_the_bytes_that_it_loads_from_the_backend_once() {
    for options in [StoreOptions::default(), without_cache()] {
        let mut member = Member::with(options);
        member.put_many("k/", 50, "value");
        member.backend.take_reads();

        let mut cursor = member.store().range_cursor(&RangeRequest::of(under("k/"))).expect("it opens");
        let mut loaded = 0;
        while cursor.next_chunk().expect("the chunk is read").is_some() {
            loaded += cursor.take_loaded_bytes();
        }
        assert_eq!(loaded, member.backend.take_reads().bytes);
    }
}
