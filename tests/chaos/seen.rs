//! The writes that were acknowledged and the events that watches received in the `SIGKILL` tests. The clients collect
//! them, and `verify` compares them after the run.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Instant,
};

use bytes::Bytes;
use kontiki::{
    types::KeyValue,
    wire::{RawKeyValue, mvccpb},
};
use tokio::sync::watch;

use super::record::Recorder;

/// The keys that one request wrote, each with its value, or `None` for a deletion.
pub type Writes = Vec<(String, Option<String>)>;

/// A lease that a client granted and never renews, so it must expire.
#[derive(Clone, Debug)]
pub struct Abandoned {
    pub key: String,
    pub seconds: u64,
    /// The time just before the lease grant was sent.
    pub asked: Instant,
}

/// The results that the clients of a `SIGKILL` test collect for the final checks.
pub struct Record {
    /// The acknowledged writes, each with the revision from its response.
    pub acknowledged: Mutex<Vec<(i64, Writes)>>,
    pub abandoned: Mutex<Vec<Abandoned>>,
    /// Records every request and response for the simulator's oracles.
    pub recorder: Arc<Recorder>,
    /// The number of acknowledged writes.
    pub count: watch::Sender<u64>,
    /// The number of failed writes, for the summary that the test prints.
    pub failed: watch::Sender<u64>,
    /// The number of reads that confirmed an earlier acknowledged write.
    pub reads: watch::Sender<u64>,
}

impl Record {
    pub fn new(recorder: Arc<Recorder>) -> Self {
        let (acknowledged, abandoned, count, failed, reads) = Default::default();
        Self { acknowledged, abandoned, recorder, count, failed, reads }
    }

    pub fn acknowledge(&self, revision: i64, writes: Writes) {
        self.acknowledged.lock().expect("no client panics with it").push((revision, writes));
        self.count.send_modify(|n| *n += 1);
    }
}

/// A watch event, with the time at which the client received it.
#[derive(Clone, Debug)]
pub struct Seen {
    pub kv: KeyValue,
    pub before: Option<KeyValue>,
    pub deletes: bool,
    pub at: Instant,
}

impl Seen {
    pub fn new(event: mvccpb::Event, at: Instant) -> Self {
        let decode = |kv: RawKeyValue| kv.decode_kv().expect("a key-value decodes");
        Self {
            kv: decode(event.kv.expect("an event has its key")),
            before: event.prev_kv.map(decode),
            deletes: event.r#type == mvccpb::event::EventType::Delete as i32,
            at,
        }
    }

    pub fn revision(&self) -> i64 {
        self.kv.modified.0
    }

    /// Returns whether two events are equal, ignoring when they were received.
    pub fn same(&self, other: &Self) -> bool {
        (&self.kv, &self.before, self.deletes) == (&other.kv, &other.before, other.deletes)
    }
}

/// The contents of the key-value store, as reconstructed from watch events.
pub type State = BTreeMap<Bytes, KeyValue>;

/// Applies a watch event to `state`. Asserts that the event's previous value, create revision and version match the
/// state before it.
pub fn replay(state: &mut State, seen: &Seen) {
    let kv = &seen.kv;
    let before = state.get(&kv.key);
    assert_eq!(seen.before.as_ref(), before, "what was there before {seen:?}");
    if seen.deletes {
        assert!(before.is_some(), "a deletion of nothing: {seen:?}");
        state.remove(&kv.key);
        return;
    }
    let (created, version) = before.map_or((kv.modified, 1), |b| (b.created, b.version + 1));
    assert_eq!((kv.created, kv.version), (created, version), "{seen:?}");
    state.insert(kv.key.clone(), kv.clone());
}
