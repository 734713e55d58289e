//! Property tests for deferred reads, on an in-memory store. A response whose key-values are read after its write, even
//! after a compaction, must equal the response that the writer would have built immediately.

use std::sync::Arc;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};

use super::*;
use crate::{
    lease::Book,
    table::Batch,
    test_tables::MemTables,
    types::{KeyRange, Revision},
};

fn operation() -> impl Strategy<Value = Op> {
    let key = || select(&["a", "ab", "abc", "b", "ba", "c", "z"][..]).prop_map(Bytes::from);
    let range = move || {
        (key(), key()).prop_map(|(start, end)| {
            KeyRange::from_wire(start.clone(), if end > start { end } else { Bytes::new() })
        })
    };
    let targets = select(&[SortTarget::Key, SortTarget::Create, SortTarget::Value][..]);
    let leaf = prop_oneof![
        2 => (key(), select(&[0, 1, 200, 40_001][..])).prop_map(|(key, bytes)| Op::Put(PutRequest { key, value: vec![7; bytes].into(), prev_kv: true, ..PutRequest::default() })),
        1 => range().prop_map(|range| Op::Delete(DeleteRequest { range, prev_kv: true })),
        2 => (range(), 0..3_i64, any::<bool>(), targets).prop_map(|(range, limit, keys_only, sort_target)| Op::Range(RangeRequest { limit, keys_only, sort_target, ..RangeRequest::of(range) })),
    ];
    leaf.prop_recursive(1, 4, 3, |inner| {
        vec(inner, 0..4).prop_map(|success| Op::Txn(TxnRequest { success, ..TxnRequest::default() }))
    })
}

fn open() -> Arc<Store<MemTables>> {
    let options = StoreOptions { chunk_keys_max: 2, unread_bytes_max: 100, ..StoreOptions::default() };
    Arc::new(Store::open(MemTables::new(), options).expect("empty tables open"))
}

/// Applies `txn`, compacts, and returns the complete response. If `pieces` is set, the key-values are deferred and then
/// read in chunks of about that many bytes.
fn apply(
    store: &Arc<Store<MemTables>>,
    txn: &TxnRequest,
    pieces: Option<usize>,
) -> Result<OpResponse, Error> {
    let mut writer = store.writer();
    let mut batch = Batch::default();
    pieces.inspect(|_| writer.defer_reads());
    let mut response = OpResponse::Txn(writer.txn(txn, &mut Book::default(), &mut batch, &mut Vec::new())?);
    let cursors: Vec<_> =
        writer.take_deferred().iter().map(|read| (read.slot, store.deferred_cursor(read))).collect();
    let _ = writer.compact(writer.revision(), &mut batch);
    store.tables.write(batch)?;
    store.publish();
    let compact = || {
        std::iter::from_fn(|| store.compact_step(3).transpose())
            .try_for_each(|batch| store.tables.write(batch?))
    };
    compact()?;
    let view = store.tables.snapshot();
    let mut operations = response.operations();
    for (slot, mut cursor) in cursors {
        let mut chunks = Vec::new();
        let mut fields = Vec::new();
        cursor.read_values(false);
        while let Some(chunk) = cursor.next_chunk()? {
            chunks.push(cursor.locators());
            if let (OpResponse::Range(range), Some(tail)) = (&mut *operations[slot], chunk.tail) {
                range.more = tail.more;
                range.count = tail.count;
            }
        }
        drop(cursor);
        compact()?;
        for mut places in chunks {
            while places.unread() > 0 {
                fields.extend_from_slice(&places.read(
                    &view,
                    2,
                    pieces.unwrap_or(1).max(places.next_field() / 3),
                )?);
            }
        }
        operations[slot].extend(RowLocators::key_values(&fields.into()));
    }
    Ok(response)
}

/// Rebuilds the response to `txn` from the outline of its `first` response and the store's history. Returns `None` if
/// that history has been compacted.
fn again(store: &Arc<Store<MemTables>>, txn: &TxnRequest, first: &TxnResponse) -> Option<OpResponse> {
    let mut outline = Vec::new();
    let begin = Revision(first.revision.0 - i64::from(first.outline(&mut outline)));
    let (mut response, reads) = from_outline(&Op::Txn(txn.clone()), begin, &outline).expect("it fits");
    let mut operations = response.operations();
    for read in reads {
        let mut cursor = store.try_deferred_cursor(&read)?;
        while let Some(chunk) = cursor.next_chunk().expect("it is pinned") {
            if let (OpResponse::Range(range), Some(tail)) = (&mut *operations[read.slot], chunk.tail) {
                range.revision = tail.revision;
                range.more = tail.more;
                range.count = tail.count;
            }
            operations[read.slot].extend(chunk.kvs);
        }
    }
    Some(response)
}

proptest! {
    #[test]
    fn response_is_rebuilt_from_its_outline(txns in vec((vec(operation(), 1..6), any::<bool>()), 1..8), compacted in 0..4_i64) {
        let store = open();
        let mut batch = Batch::default();
        let mut done = Vec::new();
        let never = Compare { range: KeyRange::single("a".into()), result: CompareResult::Less, target: CompareTarget::Version(0) };
        for (ops, succeeds) in txns {
            let txn = match succeeds {
                true => TxnRequest { success: ops, ..TxnRequest::default() },
                false => TxnRequest { compare: vec![never.clone()], success: Vec::new(), failure: ops },
            };
            done.push((store.writer().txn(&txn, &mut Book::default(), &mut batch, &mut Vec::new())?, txn));
        }
        let _ = store.writer().compact(Revision(compacted), &mut batch);
        store.tables.write(batch)?;
        store.publish();
        while let Some(batch) = store.compact_step(3)? {
            store.tables.write(batch)?;
        }
        for (first, txn) in done {
            let may_be_gone = first.revision.0 <= compacted;
            prop_assert!(again(&store, &txn, &first).map_or(may_be_gone, |again| again == OpResponse::Txn(first)));
        }
    }

    #[test]
    fn deferred_responses_equal_immediate_ones(txns in vec(vec(operation(), 1..6), 1..8), pieces in 1..300_usize) {
        let at_once = open();
        let later = open();
        let limit = |store: &Store<MemTables>| ["", "a", "ab", "aa", "b"].map(|prefix| store.set_quota(prefix.as_bytes(), QuotaLimits { keys: Some(1), bytes: None }));
        limit(&later);
        for success in txns {
            let txn = TxnRequest { success, ..TxnRequest::default() };
            prop_assert!(apply(&at_once, &txn, None)? == apply(&later, &txn, Some(pieces))?);
        }
        limit(&at_once);
        prop_assert_eq!(at_once.quotas(), later.quotas(), "a count from the start differs from one at the end");
    }
}
