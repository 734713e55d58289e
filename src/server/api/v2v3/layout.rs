//! Maps the nodes of the emulated v2 API to v3 keys. The layout is etcd's, so Kontiki and etcd can each read what the
//! other wrote.
//!
//! ```text
//! PREFIX/002/k//1/dir/       a directory; 002 is the number of elements in its path
//! PREFIX/003/k//1/dir/key    a key, with its value
//! PREFIX/act                 the action of the last write, put in the same revision
//! ```
//!
//! The children of a directory form one key range, and so does each deeper level under it.

use bytes::Bytes;

use crate::{
    error::Refusal,
    mvcc::KvBytes,
    types::{KeyRange, KeyValue, Revision, prefix_end},
    v2::{self, Node},
};

/// The maximum number of elements in a v2 path. It equals the depth that etcd can write with its default
/// `--max-txn-ops`.
pub(super) const DEPTH_MAX: usize = 65;

/// The mapping between v2 paths and the v3 keys under one prefix. All paths passed to it must be [clean](v2::clean).
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub prefix: String,
}

impl Layout {
    pub fn file(&self, path: &str) -> Bytes {
        self.key(depth(path), path).into()
    }

    pub fn directory(&self, path: &str) -> Bytes {
        (self.key(depth(path), path) + "/").into()
    }

    /// Returns the v3 key range of the nodes that are exactly `levels` levels below the directory `path`.
    pub fn below(&self, path: &str, levels: usize) -> KeyRange {
        starting_with(self.key(depth(path) + levels, path) + "/")
    }

    pub fn action(&self) -> Bytes {
        format!("{}/act", self.prefix).into()
    }

    pub fn all(&self) -> KeyRange {
        starting_with(format!("{}/", self.prefix))
    }

    /// Converts a v3 key-value to the v2 node that it stores. Returns `None` if the key does not represent a node.
    pub fn node(&self, kv: &KeyValue) -> Option<Node> {
        let key = String::from_utf8_lossy(kv.key.strip_prefix(self.prefix.as_bytes())?);
        let path = key.get("/000".len()..)?.strip_prefix("/k/")?;
        let mut node = Node::new(v2::clean(path), index(kv.created), index(kv.modified));
        node.dir = path.ends_with('/');
        node.value = if node.dir { None } else { Some(String::from_utf8_lossy(&kv.value).into_owned()) };
        Some(node)
    }

    /// Decodes stored v3 key-values into v2 nodes, skipping keys that do not represent a node.
    pub fn nodes<'k>(&self, kvs: impl IntoIterator<Item = &'k KvBytes>) -> Result<Vec<Node>, Refusal> {
        let mut nodes = Vec::new();
        for encoded in kvs {
            let kv = encoded.decode().map_err(|_| Refusal::Corrupt)?;
            if let Some(node) = self.node(&kv) {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }

    fn key(&self, depth: usize, path: &str) -> String {
        format!("{}/{depth:03}/k/{path}", self.prefix)
    }
}

fn starting_with(prefix: String) -> KeyRange {
    let end = prefix_end(prefix.as_bytes());
    KeyRange::from_wire(prefix.into(), end)
}

pub(super) fn depth(path: &str) -> usize {
    path.matches('/').count()
}

/// Returns whether `path` is one of the v2 root directories, which always exist and have no v3 key.
pub(super) fn is_root(path: &str) -> bool {
    matches!(path, "" | "/" | "/0" | v2::KEYS)
}

pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Converts a v3 revision to a v2 index, which is one less: an empty v2 store is at index 0, and an empty v3 store at
/// revision 1.
pub(super) fn index(revision: Revision) -> u64 {
    u64::try_from(revision.0 - 1).unwrap_or(0)
}

pub(super) fn revision(index: u64) -> Revision {
    Revision(i64::try_from(index).unwrap_or(i64::MAX).saturating_add(1))
}
