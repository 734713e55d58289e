//! Tests when the key index is due for saving, and what giving up or damaging a saved index does.

use bytes::Bytes;
use kontiki_core::{
    lease::Book,
    mvcc::{Cut, DeleteRequest, Occasion, SAVED_INDEX_KEY, SavedIndexName, Store, StoreOptions, Unusable},
    table::{Batch, Table},
    types::{SubRevision, prefix_end},
};

use super::{
    backend::{Backend, rows},
    member::{Member, single, under},
};

fn begin_save(member: &Member) -> Cut {
    member.store().cut().expect("the backend is read").expect("no compaction is running")
}

/// Encodes the index and registers it in the backend. Returns the chunks of its file.
fn finish_save(member: &Member, mut cut: Cut) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    while let Some(chunk) = cut.next_chunk(member.store()).expect("no compaction overtakes it") {
        chunks.push(chunk);
    }
    member.backend.write(SavedIndexName { at: cut.at(), checksum: 0 }.batch());
    member.store().note_saved(&cut);
    chunks
}

fn save(member: &Member) -> Vec<Bytes> {
    finish_save(member, begin_save(member))
}

fn open_from(member: &Member, chunks: Vec<Bytes>) -> (Store<Backend>, Option<Unusable>) {
    let mut chunks = chunks.into_iter().map(Ok);
    Store::open_from(member.backend.clone(), StoreOptions::default(), Some(&mut chunks)).expect("it opens")
}

fn is_due(member: &Member) -> bool {
    member.store().is_due_for_saving(Occasion::Checkpoint).expect("the backend is read")
}

/// Counts the saved index's name and its records of compacted tombstones.
fn rows_of_saved_index(member: &Member) -> usize {
    rows(&member.backend, Table::Meta, SAVED_INDEX_KEY, Some(&prefix_end(SAVED_INDEX_KEY))).len()
}

fn with_many_keys() -> Member {
    let mut member = Member::new();
    member.put_many("k/", 1_000, "value");
    member
}

#[test]
fn index_is_due_until_it_is_saved_and_again_after_many_puts() {
    let mut member = with_many_keys();
    assert!(is_due(&member));
    save(&member);
    assert!(!is_due(&member));

    member.put("k/0000", "one change");
    assert!(!is_due(&member));
    member.put_many("k/", 100, "many changes");
    assert!(is_due(&member));
}

#[test]
fn deletions_count_as_changes_of_a_loaded_index() {
    let member = with_many_keys();
    let chunks = save(&member);
    let (store, _) = open_from(&member, chunks);

    let request = DeleteRequest { range: under("k/00"), prev_kv: false };
    let mut leases = Book::default();
    let mut batch = Batch::default();
    store.writer().delete(&request, &mut leases, &mut batch, &mut Vec::new()).expect("they are deleted");
    member.backend.write(batch);
    store.publish();
    assert!(store.is_due_for_saving(Occasion::Checkpoint).expect("the backend is read"));
}

#[test]
fn index_that_was_rebuilt_is_not_due_while_the_saved_one_is_current() {
    let mut member = with_many_keys();
    save(&member);
    member.restart();
    assert!(!is_due(&member));
}

#[test]
fn loaded_index_is_due_after_one_change_only_if_it_has_the_older_format() {
    for (format, expected) in [(3, false), (2, true)] {
        let mut member = with_many_keys();
        let mut chunks = save(&member);
        let mut header = chunks[0].to_vec();
        assert_eq!(header.pop(), Some(3), "the header ends with the format");
        header.push(format);
        chunks[0] = header.into();
        member.put("k/0000", "one change");

        let (store, unusable) = open_from(&member, chunks);
        assert!(unusable.is_none(), "{unusable:?}");
        let is_due = store.is_due_for_saving(Occasion::Checkpoint).expect("the backend is read");
        assert_eq!(is_due, expected, "format {format}");
    }
}

#[test]
fn giving_up_the_saved_index_removes_its_rows_for_good() {
    let mut member = with_many_keys();
    save(&member);
    member.delete(single("k/0000"));
    let revision = member.put("other", "1");
    member.compact(revision);
    assert_eq!(rows_of_saved_index(&member), 2);

    member.backend.write(member.store().give_up_saved_index());
    assert_eq!(rows_of_saved_index(&member), 0);

    member.delete(single("k/0001"));
    let revision = member.put("other", "2");
    member.compact(revision);
    assert_eq!(rows_of_saved_index(&member), 0);
}

#[test]
fn compaction_records_no_tombstone_that_the_saved_index_has() {
    let mut member = with_many_keys();
    member.delete(single("k/0000"));
    save(&member);
    let revision = member.put("other", "1");
    member.compact(revision);
    assert_eq!(rows_of_saved_index(&member), 1);
}

#[test]
fn saved_index_that_refers_to_a_missing_row_is_not_used() {
    // A compaction to the saved revision keeps the row, so it does not explain the loss.
    for is_compacted in [false, true] {
        let mut member = Member::new();
        let saved = member.put("a", "1");
        let cut = begin_save(&member);
        // For a key that changes during the save, the file refers to its row for the version and the lease.
        member.put("a", "2");
        let chunks = finish_save(&member, cut);
        if is_compacted {
            member.compact(saved);
        }
        let mut batch = Batch::default();
        batch.delete(Table::Rev, SubRevision { main: saved, sub: 0 }.to_key(false));
        member.backend.write(batch);

        let (_, unusable) = open_from(&member, chunks);
        assert!(unusable.is_some(), "compacted: {is_compacted}");
    }
}

#[test]
fn saved_index_with_an_impossible_number_of_revisions_is_replaced_by_a_scan() {
    let mut member = Member::new();
    member.put("a", "1");
    let mut chunks = save(&member);
    // The key `a`, which shares no bytes with a previous key, and then 2^63 - 1 as its number of older revisions.
    chunks[1] = Bytes::from_static(b"\x00\x01a\xff\xff\xff\xff\xff\xff\xff\xff\x7f");

    let (store, unusable) = open_from(&member, chunks);
    assert!(unusable.is_some());
    assert_eq!(store.count_now(&under("a")), 1);
}
