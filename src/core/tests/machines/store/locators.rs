//! Tests row locators, with which the server learns a response's length first and reads its key-values while sending.

use kontiki_core::{
    error::Fault,
    mvcc::{KvBytes, Op, RangeRequest, RowLocators},
    state::Command,
    table::{Batch, Table},
    types::{Revision, SubRevision},
};

use super::{
    backend::Reads,
    member::{Member, put, txn, under, without_cache},
};

/// The number of the field `kvs` in etcd's `RangeResponse`.
const KVS_FIELD: u8 = 2;

/// Numbers of rows that are read by lookups and by a scan.
const FEW_AND_MANY: [usize; 2] = [5, 200];

/// Returns the locators of a range that fits into one chunk.
fn locate(member: &Member, request: &RangeRequest) -> RowLocators {
    let mut cursor = member.store().range_cursor(request).expect("the revision exists");
    cursor.read_values(false);
    let chunk = cursor.next_chunk().expect("the chunk is read").expect("a range has a chunk");
    assert!(chunk.tail.is_some(), "the range has several chunks");
    assert_eq!(chunk.kvs, []);
    cursor.locators()
}

fn locate_under(member: &Member, prefix: &str) -> RowLocators {
    locate(member, &RangeRequest::of(under(prefix)))
}

/// Reads once, and returns the key-values, which must be whole.
fn read(member: &Member, locators: &mut RowLocators, bytes_max: usize) -> Vec<KvBytes> {
    let fields = locators.read(&member.backend, KVS_FIELD, bytes_max).expect("the rows are read");
    RowLocators::key_values(&fields).collect()
}

/// Reads all keys under `k/` through their locators, checks them, and returns what that took from the backend.
fn reads_for_all_keys(member: &Member) -> Reads {
    let expected = member.get(under("k/"));
    let mut locators = locate_under(member, "k/");
    member.backend.take_reads();
    assert_eq!(read(member, &mut locators, usize::MAX), expected);
    member.backend.take_reads()
}

#[test]
fn locating_a_range_reads_no_values() {
    let mut member = Member::with(without_cache());
    member.put_many("k/", 100, "value");
    member.backend.take_reads();
    locate_under(&member, "k/");
    assert_eq!(member.backend.take_reads(), Reads::default());
}

#[test]
fn large_values_are_located_with_their_exact_length() {
    let mut member = Member::with(without_cache());
    // The key index rounds lengths above 32 KiB.
    member.put_many("k/", 3, &"v".repeat(100_001));
    let mut locators = locate_under(&member, "k/");
    assert_eq!(read(&member, &mut locators, usize::MAX), member.get(under("k/")));
}

#[test]
fn read_returns_as_many_whole_key_values_as_fit() {
    let mut member = Member::new();
    member.put_many("k/", 5, "value");
    let expected = member.get(under("k/"));
    let mut locators = locate_under(&member, "k/");
    let field = locators.next_field();
    assert_eq!(locators.unread(), 5 * field);

    assert_eq!(read(&member, &mut locators, 2 * field), expected[..2]);
    assert_eq!(read(&member, &mut locators, 3 * field - 1), expected[2..4]);
    assert_eq!(read(&member, &mut locators, usize::MAX), expected[4..]);
    assert_eq!(locators.unread(), 0);
    assert_eq!(locators.next_field(), 0);
}

#[test]
fn read_continues_in_the_middle_of_a_key_value() {
    let mut member = Member::new();
    member.put_many("k/", 3, "value");
    let mut locators = locate_under(&member, "k/");
    let field = locators.next_field();

    let head = locators.read(&member.backend, KVS_FIELD, 3).expect("the row is read");
    assert_eq!(locators.next_field(), field - 3);
    let rest = locators.read(&member.backend, KVS_FIELD, locators.unread()).expect("the rows are read");

    let fields = [head, rest].concat().into();
    assert_eq!(Vec::from_iter(RowLocators::key_values(&fields)), member.get(under("k/")));
}

#[test]
fn keys_only_read_discards_about_one_mebibyte_of_values_at_a_time() {
    let mut member = Member::new();
    member.put_many("k/", 40, &"v".repeat(100_000));
    let request = RangeRequest { keys_only: true, ..RangeRequest::of(under("k/")) };
    let mut locators = locate(&member, &request);

    let mut kvs = Vec::new();
    while locators.unread() > 0 {
        member.backend.take_reads();
        kvs.extend(read(&member, &mut locators, usize::MAX));
        let loaded = member.backend.take_reads().bytes;
        assert!((500_000..1_500_000).contains(&loaded), "{loaded} bytes");
    }
    assert_eq!(kvs, member.store().range(&request).expect("the range is read").kvs);
}

#[test]
fn neighbouring_rows_are_read_by_one_scan() {
    let mut member = Member::new();
    for n in 0..200 {
        member.put(&format!("k/{n}"), "a value that is longer than the others");
        if n % 10 == 0 {
            member.put("other", "");
        }
    }
    member.put_many("later/", 100, "");
    let reads = reads_for_all_keys(&member);
    assert_eq!(reads.looked_up_rows, 0);
    assert_eq!(reads.scanned_rows, 220);
}

#[test]
fn scattered_rows_are_looked_up() {
    let mut member = Member::new();
    for n in 0..100 {
        member.put(&format!("k/{n}"), "value");
        for _ in 0..4 {
            member.put("other", "");
        }
    }
    assert_eq!(reads_for_all_keys(&member).scanned_rows, 0);
}

#[test]
fn scan_falls_back_to_lookups_between_large_unrelated_rows() {
    let mut member = Member::new();
    let large = "v".repeat(10_000);
    for n in 0..100 {
        let puts = vec![Op::Put(put(&format!("k/{n}"), "value")), Op::Put(put("other", &large))];
        member.apply(Command::Txn(txn(puts)));
    }
    let reads = reads_for_all_keys(&member);
    assert!(reads.bytes < 2 * large.len(), "{reads:?}");
}

/// Locates `count` keys of equal length, lets `damage` change the third one's row, and asserts that reading fails
/// there.
fn assert_damage_is_reported(count: usize, damage: impl Fn(&mut Batch, Vec<u8>)) {
    let mut member = Member::new();
    assert_eq!(member.put_many("k/", count, "value"), Revision(2));
    let mut locators = locate_under(&member, "k/");
    let mut batch = Batch::default();
    damage(&mut batch, SubRevision { main: Revision(2), sub: 2 }.to_key(false));
    member.backend.write(batch);

    let result = locators.read(&member.backend, KVS_FIELD, usize::MAX);
    assert!(matches!(&result, Err(Fault::Corrupt(text)) if text.contains("revision 2.2 ")), "{result:?}");
}

#[test]
fn missing_row_is_corruption_and_not_replaced_by_the_next_one() {
    for count in FEW_AND_MANY {
        assert_damage_is_reported(count, |batch, row| batch.delete(Table::Rev, row));
    }
}

#[test]
fn row_of_another_length_is_corruption() {
    for count in FEW_AND_MANY {
        assert_damage_is_reported(count, |batch, row| batch.put(Table::Rev, row, "short"));
    }
}
