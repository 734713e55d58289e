//! Passes the ranges of an applied write from the apply worker to the request that waits for it.
//!
//! Other members have no such request, and so read nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use crate::{
    mvcc::RangeCursor,
    runtime::Runtime,
    state::State,
    sync::{Mutex, lock},
};

type Cursor<R> = RangeCursor<Arc<<R as Runtime>::Backend>>;

/// The ranges of one response, each with its [slot](crate::mvcc::DeferredRead::slot), and the state that they are of.
pub(super) struct Reads<R: Runtime> {
    pub state: Arc<State<R::Backend>>,
    pub cursors: VecDeque<(usize, Cursor<R>)>,
}

/// The requests that wait, by id.
pub(super) struct DeferredReads<T>(Mutex<BTreeMap<u64, Option<T>>>);

/// One request's entry, until it is dropped.
pub(super) struct Expected<'a, T>(&'a DeferredReads<T>, u64);

impl<T> DeferredReads<T> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// How many requests wait.
    #[cfg(feature = "internals")]
    pub fn expected(&self) -> usize {
        lock(&self.0).len()
    }

    pub fn expect(&self, id: u64) -> Expected<'_, T> {
        lock(&self.0).insert(id, None);
        Expected(self, id)
    }

    /// Calls `open` if the request waits here. As with its reply, the first application counts.
    pub fn deliver(&self, id: u64, open: impl FnOnce() -> T) {
        if let Some(expected) = lock(&self.0).get_mut(&id) {
            expected.get_or_insert_with(open);
        }
    }
}

impl<T> Expected<'_, T> {
    pub fn take(&self) -> Option<T> {
        lock(&self.0.0).remove(&self.1)?
    }
}

impl<T> Drop for Expected<'_, T> {
    fn drop(&mut self) {
        self.take();
    }
}
