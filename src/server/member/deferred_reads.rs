//! Passes the range reads of an applied write (ranges in a transaction, previous values) from the apply worker to the
//! request that waits for them. The request then does the reading, so that it does not delay the apply worker.
//!
//! On the other members no request waits, so they skip these reads.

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

/// The open range cursors for one response, each with the [slot](crate::mvcc::DeferredRead::slot) of its operation in
/// the response, and the state that they read from.
pub(super) struct Reads<R: Runtime> {
    pub state: Arc<State<R::Backend>>,
    pub cursors: VecDeque<(usize, Cursor<R>)>,
}

impl<R: Runtime> Reads<R> {
    /// Makes the cursors continue in `state`, which comes from a snapshot that has replaced their own state.
    pub fn move_to(&mut self, state: Arc<State<R::Backend>>) {
        for (_, cursor) in &mut self.cursors {
            cursor.move_to(state.store());
        }
        self.state = state;
    }
}

/// The write requests that wait on this member for their range cursors, by request id. The apply worker fills in the
/// value.
pub(super) struct DeferredReads<T>(Mutex<BTreeMap<u64, Option<T>>>);

/// A request's registration in [`DeferredReads`]. Dropping it removes the registration.
pub(super) struct Expected<'a, T> {
    reads: &'a DeferredReads<T>,
    id: u64,
}

impl<T> DeferredReads<T> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// Returns the number of requests that are registered for deferred reads.
    #[cfg(feature = "internals")]
    pub fn expected(&self) -> usize {
        lock(&self.0).len()
    }

    pub fn expect(&self, id: u64) -> Expected<'_, T> {
        lock(&self.0).insert(id, None);
        Expected { reads: self, id }
    }

    /// Stores the result of `open` for the request `id`, if that request waits on this member. If the request is
    /// applied twice, the first result is kept, as for its response.
    pub fn deliver(&self, id: u64, open: impl FnOnce() -> T) {
        if let Some(expected) = lock(&self.0).get_mut(&id) {
            expected.get_or_insert_with(open);
        }
    }
}

impl<T> Expected<'_, T> {
    pub fn take(&self) -> Option<T> {
        lock(&self.reads.0).remove(&self.id)?
    }
}

impl<T> Drop for Expected<'_, T> {
    fn drop(&mut self) {
        self.take();
    }
}
