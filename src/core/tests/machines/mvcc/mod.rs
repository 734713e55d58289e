//! Tests the MVCC `Store` on an in-memory backend with fixed cases. Hashes, errors and edge cases are compared with
//! results recorded from etcd 3.5.1. This file has the store and the requests that the tests share.

mod compaction;
mod hashes;
mod ranges;
mod rows;
mod txns;
mod validation;

use bytes::Bytes;
use kontiki_core::{
    error::Refusal,
    mvcc::{
        DeleteRequest, Error, Op, PutRequest, RangeRequest, Store, StoreOptions, TxnRequest, TxnResponse,
        check_txn,
    },
    table::Batch,
    types::{KeyRange, Revision},
};
use models::mvcc_tables::{FakeLeases, MapTables};

struct Member {
    store: Store<MapTables>,
    tables: MapTables,
    leases: FakeLeases,
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Op {
    Op::Put(PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() })
}

fn delete(key: &str, end: &str) -> Op {
    Op::Delete(DeleteRequest { range: KeyRange::from_wire(bytes(key), bytes(end)), prev_kv: false })
}

fn range(key: &str, end: &str) -> RangeRequest {
    RangeRequest::of(KeyRange::from_wire(bytes(key), bytes(end)))
}

fn nested(ops: Vec<Op>) -> Op {
    Op::Txn(all(ops))
}

fn all(ops: Vec<Op>) -> TxnRequest {
    TxnRequest { success: ops, ..TxnRequest::default() }
}

impl Member {
    fn new() -> Self {
        let tables = MapTables::default();
        let store = Store::open(tables.clone(), StoreOptions::default()).expect("empty tables open");
        Self { store, tables, leases: FakeLeases::default() }
    }

    /// Validates a transaction with `ops` as its success branch, executes it, and makes its writes visible to readers.
    fn txn(&mut self, ops: Vec<Op>) -> Result<TxnResponse, Refusal> {
        let request = all(ops);
        check_txn(&request, 128)?;
        let mut batch = Batch::default();
        let mut events = Vec::new();
        let result = self.store.writer().txn(&request, &mut self.leases, &mut batch, &mut events);
        self.tables.write(batch);
        self.store.publish();
        Error::split(result).expect("no fault")
    }

    fn put(&mut self, key: &str, value: &str) -> Revision {
        self.txn(vec![put(key, value)]).expect("a put is taken").revision
    }

    fn compact(&mut self, revision: i64) -> Result<(), Refusal> {
        let mut batch = Batch::default();
        let result = self.store.writer().compact(Revision(revision), &mut batch);
        self.tables.write(batch);
        self.store.publish();
        result
    }

    fn reopen(&mut self) {
        self.store = Store::open(self.tables.clone(), StoreOptions::default()).expect("they open");
    }

    fn finish_compaction(&mut self) {
        while let Some(batch) = self.store.compact_step(3).expect("no fault") {
            self.tables.write(batch);
        }
    }

    fn hash(&self, revision: i64) -> Result<(u32, i64), Refusal> {
        let hash = Error::split(self.store.hash_kv(Revision(revision))).expect("no fault");
        hash.map(|hash| (hash.hash, hash.compacted.0))
    }

    fn keys(&self, request: &RangeRequest) -> Vec<Bytes> {
        let response = self.store.range(request).expect("the range is read");
        response.kvs.iter().map(|kv| kv.decode().expect("stored bytes decode").key).collect()
    }
}
