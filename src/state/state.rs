//! What readers hold: the tables, and what was built from them.

use std::sync::Arc;

use crate::{auth::AuthStore, mvcc::Store, sync::RwLock, table::Tables, v2};

/// Tables, the index of their keys, and their users. They belong together, so a reader holds all of them at once.
///
/// Newly applied entries change the same tables. An installed snapshot has its own tables, and therefore its own
/// `State`. Readers that hold the old one finish with it.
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

    /// The tables.
    pub fn tables(&self) -> &T {
        &self.tables
    }

    /// The keys and values.
    pub fn store(&self) -> &Arc<Store<Arc<T>>> {
        &self.store
    }

    /// The users and roles.
    pub fn users(&self) -> &Arc<AuthStore> {
        &self.users
    }

    /// The store of the v2 API.
    pub(crate) fn v2(&self) -> &v2::SharedStore {
        &self.v2
    }
}

/// The state that new readers get. It is replaced as a whole.
pub struct Current<T: Tables>(RwLock<Arc<State<T>>>);

impl<T: Tables> Current<T> {
    /// Begins with `state`.
    pub fn new(state: State<T>) -> Self {
        Self(RwLock::new(Arc::new(state)))
    }

    /// The present state. A reader that reads more than once for one answer must keep it.
    #[track_caller]
    pub fn get(&self) -> Arc<State<T>> {
        self.0.read().clone()
    }

    /// Gives readers another state from now on.
    pub fn set(&self, state: State<T>) {
        let state = Arc::new(state);
        let before = std::mem::replace(&mut *self.0.write(), state);
        // Drop it after the lock is released: the last holder of replaced tables closes them.
        drop(before);
    }
}
