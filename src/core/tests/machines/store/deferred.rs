//! Tests reads that happen apart from applying a write: those that the writer defers, those for a response that is
//! rebuilt from a receipt, and those after the backend has been opened again.

use kontiki_core::{
    mvcc::{DeferredRead, KvBytes, Op, OpResponse, RangeRequest},
    state::{Command, Receipts, Reply},
    types::NodeId,
};

use super::{
    backend::Reads,
    member::{Member, put, single, txn, under, without_cache},
};

/// Returns a transaction that reads all keys before and after it adds one.
fn read_put_read() -> Command {
    let read = Op::Range(RangeRequest::of(under("k/")));
    Command::Txn(txn(vec![read.clone(), Op::Put(put("k/new", "value")), read]))
}

fn fetch(member: &Member, read: &DeferredRead) -> Vec<KvBytes> {
    let mut cursor = member.store().deferred_cursor(read);
    let mut kvs = Vec::new();
    while let Some(chunk) = cursor.next_chunk().expect("the chunk is read") {
        kvs.extend(chunk.kvs);
    }
    kvs
}

#[test]
fn deferred_ranges_are_not_read_while_the_write_is_applied() {
    let mut member = Member::with(without_cache());
    member.put_many("k/", 3, "value");
    let before = member.get(under("k/"));
    member.backend.take_reads();

    member.machine.defer_reads();
    member.apply(read_put_read());
    assert_eq!(member.backend.take_reads(), Reads::default());

    let (_, reads) = member.machine.take_deferred().pop().expect("the request has deferred reads");
    assert_eq!(fetch(&member, &reads[0]), before);
    assert_eq!(fetch(&member, &reads[1]), member.get(under("k/")));
}

#[test]
fn response_from_a_receipt_has_the_revision_of_each_range() {
    let mut member = Member::new();
    let before = member.put("k/old", "value");
    let replied = member.apply(read_put_read());
    let mut receipts = Receipts::default();
    receipts.keep(NodeId(1), std::slice::from_ref(&replied));

    let (reply, _, _) = receipts.find(replied.id, &read_put_read()).expect("the write has a receipt");
    let Reply::Txn(response) = reply else { panic!("{reply:?}") };
    let [OpResponse::Range(first), _, OpResponse::Range(last)] = &response.responses[..] else {
        panic!("{response:?}");
    };
    assert_eq!(first.revision, before);
    assert_eq!(last.revision, replied.revision);
}

#[test]
fn store_reads_from_the_backend_that_it_was_rebound_to() {
    let mut member = Member::with(without_cache());
    member.put("a", "value");
    let reopened = member.backend.copy();
    member.machine.rebind(reopened.clone());
    member.backend.take_reads();

    assert_eq!(member.get(single("a")).len(), 1);
    assert_eq!(member.backend.take_reads(), Reads::default());
    assert_eq!(reopened.take_reads().looked_up_rows, 1);
}
