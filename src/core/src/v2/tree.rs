//! Holds the v2 store's directories and keys, with an index of their expiration times. They are in one flat map by
//! path, so that no depth of nesting requires recursion.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{KEYS, Node, Timestamp};

/// The bytes that the storage quota counts for each v2 node, in addition to its path and value.
const NODE_OVERHEAD_BYTES: usize = 128;

/// A v2 key or directory as the store keeps it. Its path is the key in the [`Tree`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub created: u64,
    pub modified: u64,
    pub expiration: Option<Timestamp>,
    /// The key's value, or `None` if the node is a directory.
    pub value: Option<String>,
}

impl Stored {
    pub fn is_dir(&self) -> bool {
        self.value.is_none()
    }

    /// Converts the stored node at `path` to the form that clients see. The result has no children, and no TTL, which
    /// depends on the current time.
    pub fn to_node(&self, path: &str) -> Node {
        Node {
            value: self.value.clone(),
            dir: self.is_dir(),
            expiration: self.expiration,
            ..Node::new(path, self.created, self.modified)
        }
    }

    /// Returns the length of the key's value, or 0 for a directory.
    pub fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, String::len)
    }

    fn bytes(&self, path: &str) -> u64 {
        (NODE_OVERHEAD_BYTES + path.len() + self.value_bytes()) as u64
    }
}

/// All nodes of the v2 store by path, except the two that always exist: `/` and [`KEYS`]. Every node's parent is a
/// directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tree {
    nodes: BTreeMap<String, Stored>,
    expirations: BTreeSet<(Timestamp, String)>,
    bytes: u64,
}

pub(super) fn is_root(path: &str) -> bool {
    path == "/" || path == KEYS
}

/// Returns the half-open range of the paths below `dir`. It ends at `dir` plus `0`, the character after `/`.
fn paths_below(dir: &str) -> Range<String> {
    let dir = dir.trim_end_matches('/');
    format!("{dir}/")..format!("{dir}0")
}

impl Tree {
    pub fn get(&self, path: &str) -> Option<&Stored> {
        static ROOT: Stored = Stored { created: 0, modified: 0, expiration: None, value: None };
        if is_root(path) { Some(&ROOT) } else { self.nodes.get(path) }
    }

    pub fn insert(&mut self, path: &str, node: Stored) {
        self.remove(path);
        if let Some(expiration) = node.expiration {
            self.expirations.insert((expiration, path.to_owned()));
        }
        self.bytes += node.bytes(path);
        self.nodes.insert(path.to_owned(), node);
    }

    /// Removes the node at `path` only. The caller must also remove its descendants.
    pub fn remove(&mut self, path: &str) {
        let Some((path, node)) = self.nodes.remove_entry(path) else { return };
        self.bytes -= node.bytes(&path);
        if let Some(expiration) = node.expiration {
            self.expirations.remove(&(expiration, path));
        }
    }

    /// Returns all descendants of a directory with their paths, each after its parent.
    pub fn below(&self, dir: &str) -> impl Iterator<Item = (&String, &Stored)> + use<'_> {
        self.nodes.range(paths_below(dir))
    }

    /// The children of a directory, in the order of their paths.
    pub fn children(&self, dir: &str) -> impl Iterator<Item = (&String, &Stored)> + use<'_> {
        let Range { start, end } = paths_below(dir);
        let name_start = start.len();
        let mut rest = self.nodes.range(start..end.clone());
        std::iter::from_fn(move || {
            loop {
                let (path, node) = rest.next()?;
                let Some(name_len) = path[name_start..].find('/') else { return Some((path, node)) };
                // This node is below a child, so skip all descendants of that child at once.
                let child = &path[..name_start + name_len];
                let after_descendants = paths_below(child).end;
                rest = self.nodes.range(after_descendants..end.clone());
            }
        })
    }

    /// Returns the expiration time and path of the node that expires first.
    pub fn next_expiration(&self) -> Option<&(Timestamp, String)> {
        self.expirations.first()
    }

    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}
