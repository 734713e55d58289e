//! The store and its reads.

use std::sync::Arc;

use super::{
    AUTH, Action, Base, DEPTH_MAX, Error, ErrorCode, Event, KEYS, Method, Node, Request, Timestamp,
    history::History,
    path::{CLUSTER, ancestors, clean, is_hidden, is_within},
    tree::{Stored, Tree, is_root},
};
use crate::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Whether a store's index and nodes are those of the other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// No client has written. The index counts the changes of the cluster.
    #[default]
    Counted,
    /// No client is known to have written. A release without the store applied earlier entries, and did not count them.
    Uncounted,
    /// Clients have written.
    Written,
    /// It has missed writes, or counts differently from the members that run etcd. It must not be served.
    Diverged,
}

/// The replicated state of the v2 API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Store {
    pub(super) index: u64,
    pub(super) standing: Standing,
    pub(super) tree: Tree,
    pub(super) history: History,
}

/// Where a watch begins.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WatchStart {
    /// The history has its event.
    Past(Box<Event>),
    /// It waits for an event with at least this index.
    From(u64),
}

impl Store {
    /// The store for a new cluster of `members`, which all begin with this one's data.
    pub fn for_new_cluster(self, members: usize) -> Self {
        match self.is_written() {
            true => Self { standing: Standing::Written, ..self },
            false => Self { index: members as u64, ..Self::default() },
        }
    }

    /// The index of the last change.
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether the log has had a write of a client.
    pub fn is_written(&self) -> bool {
        matches!(self.standing, Standing::Written | Standing::Diverged)
    }

    /// What the quota counts.
    pub fn bytes(&self) -> u64 {
        self.tree.bytes()
    }

    /// When the first node expires. A store that has diverged can't tell, so for it that is always overdue.
    pub fn next_expiration(&self) -> Option<Timestamp> {
        if self.standing == Standing::Diverged {
            return Some(Timestamp::default());
        }
        self.tree.next_expiration().map(|(at, _)| *at)
    }

    /// The keys as clients name them, without directories.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.tree.below(KEYS).filter(|(_, node)| !node.is_dir()).map(|(path, _)| &path[KEYS.len()..])
    }

    /// Whether clients have stored a key or a directory.
    pub(crate) fn has_keys(&self) -> bool {
        self.tree.children(KEYS).next().is_some()
    }

    /// The paths directly below [`KEYS`] and [`AUTH`]. All keys, users and roles are at or below them.
    pub fn content(&self) -> impl Iterator<Item = &str> {
        self.tree.children(KEYS).chain(self.tree.children(AUTH)).map(|(path, _)| path.as_str())
    }

    /// What a proposal says about the index. `applied` is the proposer's index in the log, and `beside_etcd` whether a
    /// member runs etcd, which adopts no index.
    pub fn base(&self, applied: u64, beside_etcd: bool) -> Base {
        match self.standing {
            Standing::Written | Standing::Diverged => Base::Seen(self.index),
            Standing::Counted | Standing::Uncounted if beside_etcd => Base::Unknown,
            Standing::Counted => Base::First { index: self.index, applied },
            // No entry counts more than twice, so no member's index goes back.
            Standing::Uncounted => Base::First { index: applied.saturating_mul(2), applied },
        }
    }

    /// Whether a read of `path` may have to list more than `nodes` nodes.
    pub fn may_list_more_than(&self, path: &str, nodes: usize) -> bool {
        self.tree.count() > nodes && self.tree.get(path).is_some_and(Stored::is_dir)
    }

    /// About how many bytes of values the result of a request would have now. It visits at most `nodes_max` of a directory.
    pub fn result_bytes(&self, request: &Request, nodes_max: usize) -> usize {
        let path = clean(&request.path);
        let bytes = |node: &Stored| node.value.as_ref().map_or(0, String::len);
        let stored = self.tree.get(&path).map_or(0, bytes);
        match request.method {
            _ if request.wait && request.since == 0 => 0,
            _ if request.wait => self
                .history
                .find(&path, request.recursive, request.since)
                .map_or(0, |event| self.history.bytes_of(event)),
            Method::Get => {
                stored + self.tree.below(&path).take(nodes_max).map(|(_, node)| bytes(node)).sum::<usize>()
            }
            _ if request.refresh => 2 * stored,
            _ => stored + request.value.len(),
        }
    }

    /// Reads the node at the request's path, which is clean. A directory is always listed in order.
    pub fn get(&self, request: &Request, now: Timestamp) -> Result<Event, Error> {
        let levels = if request.recursive { DEPTH_MAX } else { 1 };
        let node = self.list(&request.path, self.find(&request.path)?, levels, request, now)?;
        Ok(Event::new(Action::Get, node, self.index))
    }

    /// A node with the `levels` below it. A recursive request refuses to leave deeper ones out.
    fn list(
        &self,
        path: &str,
        stored: &Stored,
        levels: usize,
        request: &Request,
        now: Timestamp,
    ) -> Result<Node, Error> {
        let mut node = stored.show(path);
        node.set_ttl(now);
        if !stored.is_dir() || (levels == 0 && !request.recursive) {
            return Ok(node);
        }
        for (path, child) in self.tree.children(path).filter(|(path, _)| request.hidden || !is_hidden(path)) {
            // Only etcd writes so deep.
            let Some(levels) = levels.checked_sub(1) else {
                let cause =
                    format!("the directory is more than {DEPTH_MAX} levels deep; read a subdirectory");
                return Err(self.error(ErrorCode::INVALID_FIELD, cause));
            };
            node.nodes.push(self.list(path, child, levels, request, now)?);
        }
        Ok(node)
    }

    /// Looks in the history for the first event of a watch. The request's path is clean.
    pub fn watch(&self, request: &Request) -> Result<WatchStart, Error> {
        let since = if request.since == 0 { self.index.saturating_add(1) } else { request.since };
        if since <= self.history.cleared {
            let start = self.history.cleared.saturating_add(1);
            let cause = format!("the requested history has been cleared [{start}/{since}]");
            return Err(self.error(ErrorCode::EVENT_INDEX_CLEARED, cause));
        }
        Ok(match self.history.find(&request.path, request.recursive, since) {
            Some(event) => WatchStart::Past(Box::new(Event { etcd_index: self.index, ..event.clone() })),
            None => WatchStart::From(since),
        })
    }

    /// Adds a node that was stored, after its parent. None if it has no place in the tree.
    pub(super) fn restore(&mut self, path: &str, node: Stored) -> Option<()> {
        let parent = ancestors(path).last().unwrap_or("/");
        let is_own = !is_root(path) && !is_within(path, CLUSTER) && clean(path) == path;
        (is_own && self.tree.get(parent)?.is_dir()).then(|| self.tree.insert(path, node))
    }

    /// The node at `path`. The error names the first element that is missing, or the key that is in the way.
    pub(super) fn find(&self, path: &str) -> Result<&Stored, Error> {
        if let Some(node) = self.tree.get(path) {
            return Ok(node);
        }
        let missing = self.missing_parents(path)?.first().copied().unwrap_or(path);
        Err(self.error(ErrorCode::KEY_NOT_FOUND, missing))
    }

    /// The directories above `path` that don't exist, from the top. Fails if a key is in the place of one.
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

/// A store that the state machine changes while others read it. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SharedStore(Arc<RwLock<Store>>);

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
