//! Defines the v2 [`Store`], with its reads and the history lookup for watches. The state machine writes to it (see
//! `write`), and shares it with the v2 API through [`SharedStore`].

use std::sync::Arc;

use super::{
    AUTH, Action, DEPTH_MAX, Error, ErrorCode, Event, KEYS, Method, Node, ProposerIndex, Request, Timestamp,
    history::History,
    path::{CLUSTER, ancestors, clean, is_hidden, is_within},
    tree::{Stored, Tree, is_root},
};
use crate::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Whether this member's v2 store is known to have the same index and nodes as those of the other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum IndexState {
    /// No client has written to the v2 store, and its index has counted every change to the cluster's members and
    /// version.
    #[default]
    Counted,
    /// No client is known to have written to the v2 store, but its index may be too low: a release without a v2 store
    /// applied earlier entries, and did not count them.
    Uncounted,
    /// Clients have written to the v2 store, and its index is in agreement with the other members.
    Written,
    /// The v2 store has missed writes, or its index differs from that of the members that run etcd. It must not be
    /// served to clients.
    Diverged,
}

/// The replicated state of the v2 API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Store {
    pub(super) index: u64,
    pub(super) index_state: IndexState,
    pub(super) tree: Tree,
    pub(super) history: History,
}

/// How a v2 watch starts: with a past event from the history, or by waiting for a future one.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum WatchStart {
    /// The history already contains this matching event, which the watch returns immediately.
    Past(Box<Event>),
    /// The history has no matching event, so the watch waits for one with at least this index.
    From(u64),
}

impl Store {
    /// Prepares the v2 store for a new cluster of `members` members that all start from this data. If clients have
    /// written, the contents are kept; otherwise the store is reset, with one index consumed for each member.
    pub fn for_new_cluster(self, members: usize) -> Self {
        if self.is_written() {
            Self { index_state: IndexState::Written, ..self }
        } else {
            Self { index: members as u64, ..Self::default() }
        }
    }

    /// Returns the v2 store's index, which is that of its last change.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn index_state(&self) -> IndexState {
        self.index_state
    }

    /// Returns whether a client's v2 write has ever been applied, even one that failed.
    pub fn is_written(&self) -> bool {
        matches!(self.index_state, IndexState::Written | IndexState::Diverged)
    }

    /// Returns the size of the v2 store's nodes in bytes, as counted against the storage quota.
    pub fn bytes(&self) -> u64 {
        self.tree.bytes()
    }

    /// Returns the earliest expiration time of any node, or `None` if no node has a TTL. A diverged store can't know
    /// that time, so it always returns one in the past.
    pub fn next_expiration(&self) -> Option<Timestamp> {
        if self.index_state == IndexState::Diverged {
            return Some(Timestamp::default());
        }
        self.tree.next_expiration().map(|(expiration, _)| *expiration)
    }

    /// Returns the paths of all clients' keys, without the internal [`KEYS`] prefix. Directories are omitted.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.tree.below(KEYS).filter(|(_, node)| !node.is_dir()).map(|(path, _)| &path[KEYS.len()..])
    }

    /// Whether clients have stored a key or a directory.
    #[doc(hidden)]
    pub fn has_keys(&self) -> bool {
        self.tree.children(KEYS).next().is_some()
    }

    /// Returns the paths directly below [`KEYS`] and [`AUTH`]. All v2 keys, users and roles are at or below them.
    pub fn content(&self) -> impl Iterator<Item = &str> {
        self.tree.children(KEYS).chain(self.tree.children(AUTH)).map(|(path, _)| path.as_str())
    }

    /// Returns the v2 index to attach to a proposal, by which members agree on the index or detect divergence.
    /// `applied` is the proposer's applied log index. `beside_etcd` is whether any member runs etcd, which can't adopt
    /// a proposed index.
    pub fn base(&self, applied: u64, beside_etcd: bool) -> ProposerIndex {
        match self.index_state {
            IndexState::Written | IndexState::Diverged => ProposerIndex::Seen(self.index),
            IndexState::Counted | IndexState::Uncounted if beside_etcd => ProposerIndex::Unknown,
            IndexState::Counted => ProposerIndex::First { index: self.index, applied },
            // No log entry consumes more than two v2 indexes, so adopting this one lowers no member's index.
            IndexState::Uncounted => ProposerIndex::First { index: applied.saturating_mul(2), applied },
        }
    }

    /// Whether a read of `path` may have to list more than `nodes` nodes.
    pub fn may_list_more_than(&self, path: &str, nodes: usize) -> bool {
        self.tree.count() > nodes && self.tree.get(path).is_some_and(Stored::is_dir)
    }

    /// Estimates the bytes of values in the result of `request`, given the store's current contents. For a directory,
    /// it counts at most `nodes_max` nodes.
    pub fn result_bytes(&self, request: &Request, nodes_max: usize) -> usize {
        let path = clean(&request.path);
        if request.wait {
            // A watch without an index waits for the next change, whose size is not known yet.
            if request.since == 0 {
                return 0;
            }
            let past_event = self.history.find(&path, request.recursive, request.since);
            return past_event.map_or(0, |event| self.history.bytes_of(event));
        }

        let stored_bytes = self.tree.get(&path).map_or(0, Stored::value_bytes);
        if request.method == Method::Get {
            let bytes_below: usize =
                self.tree.below(&path).take(nodes_max).map(|(_, node)| node.value_bytes()).sum();
            return stored_bytes + bytes_below;
        }
        // The result of a write has the previous value and the new one. A refresh keeps the value.
        let written_bytes = if request.refresh { stored_bytes } else { request.value.len() };
        stored_bytes + written_bytes
    }

    /// Reads the node at the request's path, which must be normalized. A directory is always listed in sorted order.
    pub fn get(&self, request: &Request, now: Timestamp) -> Result<Event, Error> {
        let levels = if request.recursive { DEPTH_MAX } else { 1 };
        let stored = self.find(&request.path)?;
        let node = self.list(&request.path, stored, levels, request, now)?;
        Ok(Event::new(Action::Get, node, self.index))
    }

    /// Builds the response node for `stored`, with its descendants down to `levels` levels. A recursive request fails
    /// rather than omit deeper nodes.
    fn list(
        &self,
        path: &str,
        stored: &Stored,
        levels: usize,
        request: &Request,
        now: Timestamp,
    ) -> Result<Node, Error> {
        let mut node = stored.to_node(path);
        node.set_ttl(now);
        if !stored.is_dir() || (levels == 0 && !request.recursive) {
            return Ok(node);
        }
        for (path, child) in self.tree.children(path).filter(|(path, _)| request.hidden || !is_hidden(path)) {
            // Only etcd can have written a path beyond the depth limit.
            let Some(levels) = levels.checked_sub(1) else {
                let cause =
                    format!("the directory is more than {DEPTH_MAX} levels deep; read a subdirectory");
                return Err(self.error(ErrorCode::INVALID_FIELD, cause));
            };
            node.nodes.push(self.list(path, child, levels, request, now)?);
        }
        Ok(node)
    }

    /// Searches the history for a watch's first event, or returns the index from which the watch must wait. Fails if
    /// the requested index has been dropped from the history. The request's path must be normalized.
    pub fn watch(&self, request: &Request) -> Result<WatchStart, Error> {
        let since = if request.since == 0 { self.index.saturating_add(1) } else { request.since };
        if since <= self.history.cleared_through {
            let start = self.history.cleared_through.saturating_add(1);
            let cause = format!("the requested history has been cleared [{start}/{since}]");
            return Err(self.error(ErrorCode::EVENT_INDEX_CLEARED, cause));
        }
        Ok(match self.history.find(&request.path, request.recursive, since) {
            Some(event) => WatchStart::Past(Box::new(Event { etcd_index: self.index, ..event.clone() })),
            None => WatchStart::From(since),
        })
    }

    /// Inserts a node that was loaded from the backend or a snapshot. Returns `None` if its path is reserved or not
    /// normalized, or if its parent is not an existing directory.
    pub(super) fn restore(&mut self, path: &str, node: Stored) -> Option<()> {
        let parent = ancestors(path).last().unwrap_or("/");
        let is_reserved = is_root(path) || is_within(path, CLUSTER);
        let has_parent_dir = self.tree.get(parent).is_some_and(Stored::is_dir);
        if is_reserved || clean(path) != path || !has_parent_dir {
            return None;
        }
        self.tree.insert(path, node);
        Some(())
    }

    /// Looks up the node at `path`. The error names the first missing element of the path, or the key that stands where
    /// a directory is needed.
    pub(super) fn find(&self, path: &str) -> Result<&Stored, Error> {
        if let Some(node) = self.tree.get(path) {
            return Ok(node);
        }
        let missing = self.missing_parents(path)?.first().copied().unwrap_or(path);
        Err(self.error(ErrorCode::KEY_NOT_FOUND, missing))
    }

    /// Returns the directories above `path` that don't exist, outermost first. Fails if one of the ancestors is a key.
    pub(super) fn missing_parents<'p>(&self, path: &'p str) -> Result<Vec<&'p str>, Error> {
        let mut missing = Vec::new();
        for parent in ancestors(path) {
            match self.tree.get(parent) {
                Some(node) if node.is_dir() => {}
                Some(_) => return Err(self.error(ErrorCode::NOT_DIR, parent)),
                None => missing.push(parent),
            }
        }
        Ok(missing)
    }

    pub(super) fn error(&self, code: ErrorCode, cause: impl Into<String>) -> Error {
        Error::new(code, cause, self.index)
    }
}

/// A v2 store behind a lock, so that the state machine can write to it while request handlers read. Clones share the
/// store.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct SharedStore(Arc<RwLock<Store>>);

impl SharedStore {
    pub fn new(store: Store) -> Self {
        Self(Arc::new(RwLock::new(store)))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, Store> {
        self.0.read()
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, Store> {
        self.0.write()
    }
}
