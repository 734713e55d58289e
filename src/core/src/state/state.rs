//! The read side of the state machine. Request handlers get the [`Current`] [`State`], which bundles the backend with
//! the in-memory structures built from it, and read from it while entries are applied.

use std::sync::Arc;

use crate::{auth::AuthStore, mvcc::Store, sync::RwLock, table::Tables, v2};

/// A reader's handle to the replicated state: the backend, its key index, its users and roles, and the v2 store. They
/// must match each other, so a reader holds all of them at once.
///
/// Newly applied entries change the same backend. An installed snapshot has its own backend, and therefore its own
/// `State`. Reads that have begun on the old one finish with it.
pub struct State<T: Tables> {
    tables: Arc<T>,
    store: Arc<Store<Arc<T>>>,
    users: Arc<AuthStore>,
    v2: v2::SharedStore,
}

impl<T: Tables> State<T> {
    pub(super) fn new(
        tables: Arc<T>,
        store: Arc<Store<Arc<T>>>,
        users: Arc<AuthStore>,
        v2: v2::SharedStore,
    ) -> Self {
        Self { tables, store, users, v2 }
    }

    /// Returns the backend that this state was built from.
    pub fn tables(&self) -> &T {
        &self.tables
    }

    /// Returns the multi-version key-value store.
    pub fn store(&self) -> &Arc<Store<Arc<T>>> {
        &self.store
    }

    /// Returns the users and roles as they were when this `State` was created.
    pub fn users(&self) -> &Arc<AuthStore> {
        &self.users
    }

    /// The store of the v2 API.
    #[doc(hidden)]
    pub fn v2(&self) -> &v2::SharedStore {
        &self.v2
    }
}

/// Holds the [`State`] that new readers get. The state is replaced as a whole, when a snapshot is installed or users or
/// roles change.
pub struct Current<T: Tables>(RwLock<Arc<State<T>>>);

impl<T: Tables> Current<T> {
    /// Creates a holder with `state` as the initial state for readers.
    pub fn new(state: State<T>) -> Self {
        Self(RwLock::new(Arc::new(state)))
    }

    /// Returns the current state. A reader that reads more than once for one response must keep the returned handle,
    /// since the state may be replaced in between.
    #[track_caller]
    pub fn get(&self) -> Arc<State<T>> {
        self.0.read().clone()
    }

    /// Replaces the state for future readers. Existing readers keep the old one.
    pub fn set(&self, state: State<T>) {
        let state = Arc::new(state);
        let before = std::mem::replace(&mut *self.0.write(), state);
        // Drop the old state after the lock is released, because dropping the last handle to a replaced backend closes
        // it.
        drop(before);
    }
}
