//! Tests the lease table (`Book`) and the leader's `Expirer`, with fixed cases and with random steps against a model.
//! Leases must never expire early, and revocations are rate-limited and retried until they are applied.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use kontiki_core::{
    error::{Fault, Refusal},
    lease::{Book, Expirer, ExpirerOptions, LeaseChange, Renewal, TTL_MAX, ttl_min},
    mvcc::Leases,
    table::{Batch, Table},
    types::{Instant, LeaseId},
};
use models::{
    lease::{Step, check},
    mvcc_tables::MapTables,
};
use proptest::prelude::*;

fn book(leases: &[(i64, i64)]) -> Book {
    let mut book = Book::default();
    for (id, ttl) in leases {
        book.grant(LeaseId(*id), *ttl, &mut Batch::default()).unwrap();
    }
    book
}

fn ids(leases: Vec<LeaseId>) -> Vec<i64> {
    leases.into_iter().map(|id| id.0).collect()
}

fn default_expirer(book: &Book, now: u64) -> Expirer {
    Expirer::new(ExpirerOptions::default(), book.seconds(), 1000, Instant(now))
}

#[test]
fn minimum_ttl_is_one_and_a_half_election_timeouts() {
    for (timeout, ttl) in [(1000, 2), (100, 1), (666, 1), (667, 2), (1334, 3), (5000, 8)] {
        assert_eq!(ttl_min(timeout), ttl, "{timeout} ms");
    }
}

#[test]
fn new_leader_extends_leases_by_an_election_timeout() {
    let mut expirer = default_expirer(&book(&[(1, 5), (2, 10)]), 100);
    assert_eq!(expirer.next_wake(), Some(Instant(6100)));
    assert_eq!(expirer.due(Instant(6099), 9), vec![]);
    assert_eq!(ids(expirer.due(Instant(6100), 9)), [1]);
    assert_eq!(ids(expirer.due(Instant(11_100), 9)), [1, 2]);
}

#[test]
fn new_leader_uses_the_checkpointed_remaining_ttl() {
    let mut book = book(&[(1, 100), (2, 100)]);
    assert!(book.checkpoint(LeaseId(1), 7, &mut Batch::default()));
    let mut expirer = default_expirer(&book, 0);
    assert_eq!(expirer.remaining(LeaseId(1), Instant(0)), Some(8));
    assert_eq!(ids(expirer.by_remaining()), [1, 2]);
    // The next leader would not see the renewal until the lease checkpoint has been cleared.
    assert_eq!(expirer.renew(LeaseId(1), Instant(0)), Renewal::AfterCheckpoint(100));
    expirer.applied(LeaseChange::Checkpointed(LeaseId(1), 0), Instant(0));
    assert_eq!(expirer.renew(LeaseId(1), Instant(0)), Renewal::Renewed(100));
    assert_eq!(expirer.renew(LeaseId(2), Instant(0)), Renewal::Renewed(100));
}

#[test]
fn renewal_restores_the_full_ttl_unless_the_lease_has_expired() {
    let mut expirer = default_expirer(&Book::default(), 0);
    assert_eq!(expirer.renew(LeaseId(1), Instant(0)), Renewal::NotFound);
    expirer.applied(LeaseChange::Granted(LeaseId(1), 2), Instant(0));
    assert_eq!(expirer.remaining(LeaseId(1), Instant(1)), Some(1));
    assert_eq!(expirer.renew(LeaseId(1), Instant(1999)), Renewal::Renewed(2));
    assert_eq!(expirer.due(Instant(3998), 9), vec![]);
    // The lease has expired, although `due` has not returned it yet.
    assert_eq!(expirer.renew(LeaseId(1), Instant(3999)), Renewal::Ending);
    assert_eq!(ids(expirer.due(Instant(3999), 9)), [1]);
    assert_eq!(expirer.renew(LeaseId(1), Instant(4000)), Renewal::Ending);
    assert_eq!(expirer.remaining(LeaseId(1), Instant(9000)), Some(0));
    expirer.applied(LeaseChange::Revoked(LeaseId(1)), Instant(4000));
    assert_eq!(expirer.renew(LeaseId(1), Instant(4000)), Renewal::NotFound);
    assert_eq!((expirer.next_wake(), expirer.remaining(LeaseId(1), Instant(4000))), (None, None));
}

/// The expirer's clock advances only with each tick, so it can lag by 99 ms. A lease that is granted or renewed then
/// must still last for its full TTL.
#[test]
fn lease_lasts_its_full_ttl_despite_a_coarse_clock() {
    let options = ExpirerOptions { slack_ms: 100, ..Default::default() };
    let mut expirer = Expirer::new(options, Book::default().seconds(), 0, Instant(0));
    expirer.applied(LeaseChange::Granted(LeaseId(1), 3), Instant(0));
    assert_eq!(expirer.remaining(LeaseId(1), Instant(0)), Some(3));
    assert!(expirer.due(Instant(3_000), usize::MAX).is_empty());
    assert_eq!(expirer.renew(LeaseId(1), Instant(3_000)), Renewal::Renewed(3));
    assert!(expirer.due(Instant(6_000), usize::MAX).is_empty());
    assert_eq!(expirer.remaining(LeaseId(1), Instant(6_000)), Some(0));
    assert_eq!(ids(expirer.due(Instant(6_100), usize::MAX)), [1]);
}

#[test]
fn revocation_is_retried_until_it_is_applied() {
    let mut expirer = default_expirer(&Book::default(), 0);
    expirer.applied(LeaseChange::Granted(LeaseId(1), 1), Instant(0));
    assert_eq!(ids(expirer.due(Instant(1000), 9)), [1]);
    assert_eq!(expirer.due(Instant(3999), 9), vec![]);
    assert_eq!(ids(expirer.due(Instant(4000), 9)), [1]);
    expirer.applied(LeaseChange::Revoked(LeaseId(1)), Instant(4100));
    assert_eq!(expirer.due(Instant(99_000), 9), vec![]);
    // The same id may be granted again.
    expirer.applied(LeaseChange::Granted(LeaseId(1), 1), Instant(5000));
    assert_eq!(expirer.due(Instant(5999), 9), vec![]);
    assert_eq!(ids(expirer.due(Instant(6000), 9)), [1]);
}

#[test]
fn revocations_are_rate_limited_when_many_leases_expire() {
    let mut expirer = default_expirer(&Book::default(), 0);
    for id in 1..=1200 {
        expirer.applied(LeaseChange::Granted(LeaseId(id), 1), Instant(0));
    }
    let mut revoked = Vec::new();
    for (now, count) in [(1000, 500), (1250, 0), (1500, 500), (2000, 200), (2500, 0)] {
        let due = expirer.due(Instant(now), 1000);
        assert_eq!(due.len(), count, "at {now}");
        revoked.extend(due);
    }
    assert_eq!(revoked.iter().collect::<BTreeSet<_>>().len(), 1200, "each once");
}

/// A caller that sleeps until `Expirer::next_wake` must neither wake while the rate limit forbids revocations, nor miss
/// a revocation that is due.
#[test]
fn next_wakeup_respects_the_revocation_rate_limit() {
    let mut expirer = default_expirer(&Book::default(), 0);
    for id in 1..=700 {
        expirer.applied(LeaseChange::Granted(LeaseId(id), 1), Instant(0));
    }
    assert_eq!(expirer.next_wake(), Some(Instant(1000)));
    assert_eq!(expirer.due(Instant(1100), 499).len(), 499);
    assert_eq!(expirer.next_wake(), Some(Instant(1000)), "one more may end now");
    assert_eq!(expirer.due(Instant(1100), 1000).len(), 1);
    assert_eq!(expirer.next_wake(), Some(Instant(1600)), "the window is full");
}

/// An expired lease must stay expired, because its revocation may already be in the Raft log.
#[test]
fn a_clock_that_goes_back_does_not_revive_a_lease() {
    let mut expirer = default_expirer(&Book::default(), 0);
    expirer.applied(LeaseChange::Granted(LeaseId(1), 1), Instant(0));
    assert_eq!(ids(expirer.due(Instant(1000), 9)), [1]);
    assert_eq!(expirer.renew(LeaseId(1), Instant(999)), Renewal::Ending);
}

#[test]
fn new_leader_spreads_the_expiry_times_of_many_leases() {
    let leases: Vec<(i64, i64)> = (1..=3000).map(|id| (id, 10)).collect();
    let expirer = default_expirer(&book(&leases), 0);
    let mut per_second = BTreeMap::new();
    for (id, _) in &leases {
        *per_second.entry(expirer.remaining(LeaseId(*id), Instant(0)).unwrap()).or_insert(0) += 1;
    }
    assert_eq!(per_second, BTreeMap::from([(11, 750), (12, 750), (13, 750), (14, 750)]));
    // Fewer than 1000 leases are not spread.
    let expirer = default_expirer(&book(&leases[..999]), 0);
    assert!(leases[..999].iter().all(|(id, _)| expirer.remaining(LeaseId(*id), Instant(0)) == Some(11)));
}

#[test]
fn long_leases_are_checkpointed_at_each_interval() {
    let options =
        ExpirerOptions { checkpoint_ms: Some(300_000), checkpoint_leases_max: 2, ..Default::default() };
    let mut expirer = Expirer::new(options, book(&[(1, 10)]).seconds(), 0, Instant(0));
    for id in 2..=4 {
        expirer.applied(LeaseChange::Granted(LeaseId(id), 1000), Instant(0));
    }
    expirer.applied(LeaseChange::Revoked(LeaseId(1)), Instant(0));
    assert_eq!(expirer.next_wake(), Some(Instant(300_000)));
    assert_eq!(expirer.checkpoint(Instant(299_999)), vec![]);
    assert_eq!(expirer.checkpoint(Instant(300_000)), [(LeaseId(2), 700), (LeaseId(3), 700)]);
    assert_eq!(expirer.checkpoint(Instant(300_000)), [(LeaseId(4), 700)]);
    // The checkpoint is proposed but not yet applied, and a renewal already has to undo it.
    assert_eq!(expirer.renew(LeaseId(2), Instant(599_999)), Renewal::AfterCheckpoint(1000));
    expirer.applied(LeaseChange::Checkpointed(LeaseId(2), 700), Instant(599_999));
    assert_eq!(expirer.renew(LeaseId(2), Instant(599_999)), Renewal::AfterCheckpoint(1000));
    expirer.applied(LeaseChange::Checkpointed(LeaseId(2), 0), Instant(599_999));
    assert_eq!(expirer.renew(LeaseId(2), Instant(599_999)), Renewal::Renewed(1000));
    expirer.applied(LeaseChange::Revoked(LeaseId(4)), Instant(500_000));
    assert_eq!(expirer.checkpoint(Instant(600_000)), [(LeaseId(3), 400)]);
    assert_eq!(expirer.checkpoint(Instant(600_000)), vec![]);
}

#[test]
fn lease_with_full_or_no_ttl_left_is_not_checkpointed() {
    let options = ExpirerOptions { checkpoint_ms: Some(300_000), slack_ms: 100, ..Default::default() };
    let mut expirer = Expirer::new(options, Book::default().seconds(), 0, Instant(0));
    for (id, ttl) in [(1, 300), (2, 400)] {
        expirer.applied(LeaseChange::Granted(LeaseId(id), ttl), Instant(0));
    }
    // Lease 1 expires within the checkpoint interval. Lease 2 has its full TTL left at the first checkpoint, and
    // nothing at the second.
    expirer.renew(LeaseId(2), Instant(300_000));
    assert_eq!(expirer.checkpoint(Instant(300_000)), vec![]);
    expirer.applied(LeaseChange::Revoked(LeaseId(1)), Instant(300_100));
    assert_eq!(expirer.next_wake(), Some(Instant(600_000)));
    assert_eq!(expirer.checkpoint(Instant(800_000)), vec![]);
    assert_eq!(expirer.renew(LeaseId(2), Instant(800_000)), Renewal::Ending);
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (1i64..8, 1i64..6).prop_map(|(id, ttl)| Step::Grant(id, ttl)),
        3 => (1i64..8).prop_map(Step::Renew),
        1 => (1i64..8).prop_map(Step::Revoke),
        4 => (0u64..2500).prop_map(Step::Wait),
        4 => (0usize..4).prop_map(Step::Due),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn leases_always_expire_but_never_early(steps in prop::collection::vec(step(), 1..80)) {
        check(steps);
    }
}

#[test]
fn the_largest_ttl_does_not_overflow() {
    let expirer = default_expirer(&book(&[(1, TTL_MAX)]), 1 << 50);
    assert_eq!(expirer.remaining(LeaseId(1), Instant(1 << 50)), Some(TTL_MAX + 1));
}

#[test]
fn leases_loaded_from_the_backend_match_those_in_memory() {
    let mut book = Book::default();
    let mut batch = Batch::default();
    assert!(book.is_empty());
    for (id, ttl, granted) in [
        (1, 10, Ok(10)),
        (2, 0, Ok(1)),
        (3, TTL_MAX, Ok(TTL_MAX)),
        (-4, 7, Ok(7)),
        (0, 5, Err(Refusal::LeaseNotFound)),
        (5, TTL_MAX + 1, Err(Refusal::LeaseTtlTooLarge)),
        (1, 5, Err(Refusal::LeaseExists)),
    ] {
        assert_eq!(book.grant(LeaseId(id), ttl, &mut batch), granted, "{id} for {ttl} s");
    }
    for (id, remaining, there) in [(1, 4, true), (2, 99, true), (9, 4, false)] {
        assert_eq!(book.checkpoint(LeaseId(id), remaining, &mut batch), there);
    }
    assert_eq!(book.revoke(LeaseId(-4), &mut batch), Ok(vec![]));
    assert_eq!(book.revoke(LeaseId(-4), &mut batch), Err(Refusal::LeaseNotFound));
    let tables = MapTables::default();
    tables.write(batch);

    let mut book_again = Book::load(&tables).unwrap();
    assert_eq!(book_again, book);
    assert_eq!((book_again.len(), book_again.is_empty()), (3, false));
    let left: Vec<_> = book_again.iter().map(|(id, lease)| (id.0, lease.ttl, lease.left())).collect();
    assert_eq!(left, [(1, 10, 4), (2, 1, 1), (3, TTL_MAX, TTL_MAX)]);
    // Lease rows don't list their keys: the attachments are rebuilt from the stored key-values.
    for (id, key) in [(1, "b"), (9, "a"), (1, "a")] {
        book_again.bind(LeaseId(id), key.into());
    }
    book_again.attach(LeaseId(1), &"c".into());
    book_again.detach(LeaseId(1), &"b".into());
    book_again.detach(LeaseId(9), &"a".into());
    assert!(book_again.get(LeaseId(1)).unwrap().keys().eq(["a", "c"]));
    assert!(book_again.exists(LeaseId(1)) && !book_again.exists(LeaseId(9)));
    assert!(book_again.get(LeaseId(9)).is_none());
    assert_eq!(book_again.revoke(LeaseId(1), &mut Batch::default()), Ok(vec!["a".into(), "c".into()]));
}

#[test]
fn malformed_lease_rows_are_reported_as_corruption() {
    let row = [8, 1, 16, 5];
    for (key, value) in [
        (vec![0, 0, 0, 0, 0, 0, 0, 2], &row[..]),
        (vec![0, 0, 0, 0, 0, 0, 1], &row),
        (vec![0, 0, 0, 0, 0, 0, 0, 1], &[8]),
        (vec![0; 8], &[16, 5]),
        // A varint of more than 64 bits, then a field with an unsupported wire type.
        (i64::MAX.to_be_bytes().to_vec(), &[8, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2, 16, 5]),
        (vec![0, 0, 0, 0, 0, 0, 0, 1], &[8, 1, 16, 5, 0x23]),
    ] {
        let tables = MapTables::default();
        let mut batch = Batch::default();
        batch.put(Table::Lease, vec![0, 0, 0, 0, 0, 0, 0, 1], row.to_vec());
        batch.put(Table::Lease, key.clone(), value.to_vec());
        tables.write(batch);
        assert!(matches!(Book::load(&tables), Err(Fault::Corrupt(_))), "{key:?} leads to {value:?}");
    }
}

#[test]
fn unknown_protobuf_fields_in_a_lease_row_are_skipped() {
    let tables = MapTables::default();
    let mut batch = Batch::default();
    let row = [
        &[8, 1, 0x20, 9][..],
        &[0x29, 0, 0, 0, 0, 0, 0, 0, 8],
        &[0x32, 2, 8, 9],
        &[0x3d, 0, 0, 0, 8],
        &[16, 5],
    ];
    batch.put(Table::Lease, vec![0, 0, 0, 0, 0, 0, 0, 1], row.concat());
    tables.write(batch);
    let book = Book::load(&tables).unwrap();
    assert_eq!(book.seconds().collect::<Vec<_>>(), [(LeaseId(1), 5, 0)]);
}

#[test]
fn too_short_ttl_logged_by_etcd_is_raised_to_the_minimum() {
    let options = ExpirerOptions { ttl_min: 8, ..ExpirerOptions::default() };
    let old = LeaseId(1);
    let new = LeaseId(2);
    let mut expirer = Expirer::new(options, [(old, 2, 0)].into_iter(), 0, Instant(0));
    expirer.applied(LeaseChange::Granted(new, 2), Instant(0));
    assert_eq!(expirer.due(Instant(7_999), 9), []);
    assert_eq!(expirer.renew(new, Instant(7_999)), Renewal::Renewed(8));
    assert_eq!(expirer.due(Instant(8_000), 9), [old]);
}
