//! A state machine on a backend in memory that applies one command at a time, and constructors for its requests.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_core::{
    mvcc::{DeleteRequest, KvBytes, Op, PutRequest, RangeRequest, Store, StoreOptions, TxnRequest},
    raft::{Entry, Payload},
    state::{Command, Machine, MachineOptions, Replied, Request},
    types::{KeyRange, Revision, Term, prefix_end},
};

use super::backend::Backend;

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub fn single(key: &str) -> KeyRange {
    KeyRange::single(bytes(key))
}

pub fn under(prefix: &str) -> KeyRange {
    KeyRange::from_wire(bytes(prefix), prefix_end(prefix.as_bytes()))
}

pub fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

pub fn txn(success: Vec<Op>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

/// Returns options with which every value is read from the backend.
pub fn without_cache() -> StoreOptions {
    StoreOptions { cache_bytes_max: 0, unread_bytes_max: 0, ..StoreOptions::default() }
}

pub struct Member {
    pub machine: Machine<Backend>,
    pub backend: Backend,
}

impl Member {
    pub fn new() -> Self {
        Self::with(StoreOptions::default())
    }

    pub fn with(options: StoreOptions) -> Self {
        Self::open(Backend::default(), options)
    }

    fn open(backend: Backend, store: StoreOptions) -> Self {
        let options = MachineOptions { store, ..MachineOptions::default() };
        let machine = Machine::open(backend.clone(), options).expect("the backend opens");
        Self { machine, backend }
    }

    pub fn restart(&mut self) {
        *self = Self::open(self.backend.clone(), self.machine.options().store);
    }

    pub fn store(&self) -> &Arc<Store<Arc<Backend>>> {
        self.machine.store()
    }

    /// Applies and publishes an entry with the bytes `encoded`, which are taken to decode to `command`.
    pub fn apply_encoded(&mut self, encoded: Bytes, command: Command) -> Replied {
        let index = self.machine.applied().next();
        let entry = Entry { term: Term(1), index, payload: Payload::Command(encoded) };
        let request = Request { id: index.0, user: String::new(), auth_revision: 0, command };
        let result = self.machine.apply(&[entry], &|_| Ok(request.clone()));
        let (batch, mut applied) = result.expect("the entry is applied");
        self.backend.write(batch);
        self.machine.publish();
        let replied = applied.replies.pop().expect("the request has a reply");
        assert!(replied.reply.is_ok(), "{replied:?}");
        replied
    }

    pub fn apply(&mut self, command: Command) -> Replied {
        self.apply_encoded(Bytes::new(), command)
    }

    pub fn put(&mut self, key: &str, value: &str) -> Revision {
        self.apply(Command::Put(put(key, value))).revision
    }

    /// Puts `count` keys in one revision: `{prefix}0000`, `{prefix}0001` and so on.
    pub fn put_many(&mut self, prefix: &str, count: usize, value: &str) -> Revision {
        let puts = (0..count).map(|n| Op::Put(put(&format!("{prefix}{n:04}"), value)));
        self.apply(Command::Txn(txn(puts.collect()))).revision
    }

    pub fn delete(&mut self, range: KeyRange) -> Revision {
        self.apply(Command::Delete(DeleteRequest { range, prev_kv: false })).revision
    }

    /// Compacts to `revision`, and removes the old rows. Returns the number of steps that the removal took.
    pub fn compact(&mut self, revision: Revision) -> usize {
        self.apply(Command::Compact { revision });
        let mut steps = 0;
        while let Some(batch) = self.store().compact_step(1_000).expect("the step succeeds") {
            self.backend.write(batch);
            steps += 1;
        }
        steps
    }

    pub fn get(&self, range: KeyRange) -> Vec<KvBytes> {
        self.store().range(&RangeRequest::of(range)).expect("the range is read").kvs
    }
}
