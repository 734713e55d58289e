//! The index with which the hub finds the watches that match an event's key. Watches of single keys are in an ordered
//! map, and watches of ranges in an interval tree.
//!
//! The tree is a treap ordered by (start, end). Each node stores the greatest end in its subtree, so a lookup visits
//! only the ranges that contain the key, and the path to each. Priorities are derived from a counter, so the shape is
//! deterministic. Watches of the same range share a node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::{StreamId, WatchId};
use crate::types::{KeyRange, RangeEnd};

/// Identifies a watch within the hub, by its stream and its id on that stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchKey {
    pub stream: StreamId,
    pub id: WatchId,
}

/// An event that a watch must get.
pub(super) struct Match {
    pub watch: WatchKey,
    /// The event's position in the list that was matched.
    pub position: usize,
}

/// The exclusive end of a watched range. Ends are ordered like keys, and `Unbounded` sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Arc<[u8]>),
    Unbounded,
}

impl End {
    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => end.as_ref() > key,
            Self::Unbounded => true,
        }
    }
}

/// The key or key range of a watch. The keys are copied, so that the watch does not keep its request's buffer alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Span {
    start: Arc<[u8]>,
    /// The end of the watched range, or `None` if the watch is for a single key.
    end: Option<End>,
}

impl Span {
    pub fn of(range: &KeyRange) -> Self {
        let end = match &range.end {
            RangeEnd::Single => None,
            RangeEnd::Before(end) => Some(End::Before(Arc::from(end.as_ref()))),
            RangeEnd::Unbounded => Some(End::Unbounded),
        };
        Self { start: Arc::from(range.start.as_ref()), end }
    }

    /// Returns the watched range, with its start and end keys truncated to `bytes_max` bytes each for display.
    pub fn truncated_range(&self, bytes_max: usize) -> KeyRange {
        let end = match &self.end {
            None => RangeEnd::Single,
            Some(End::Before(end)) => RangeEnd::Before(truncated(end, bytes_max)),
            Some(End::Unbounded) => RangeEnd::Unbounded,
        };
        KeyRange { start: truncated(&self.start, bytes_max), end }
    }
}

/// Copies the first `bytes_max` bytes of `key`.
fn truncated(key: &[u8], bytes_max: usize) -> Bytes {
    let length = key.len().min(bytes_max);
    Bytes::copy_from_slice(&key[..length])
}

/// The panic message for removing a watch that is not in the index.
const INDEXED: &str = "synced watcher is missing from the watch index";

/// The watches that share one key or range. Usually there is only one, which needs no set.
#[derive(Debug)]
enum Holders {
    One(WatchKey),
    Many(BTreeSet<WatchKey>),
}

impl Holders {
    fn add(&mut self, key: WatchKey) {
        match self {
            Self::One(first) => *self = Self::Many([*first, key].into()),
            Self::Many(all) => {
                all.insert(key);
            }
        }
    }

    /// Removes the watch `key`. Returns true if it was the last one, so that the caller must drop this value.
    fn remove(&mut self, key: WatchKey) -> bool {
        match self {
            Self::One(first) => {
                assert!(*first == key, "removing watcher {key:?}, but found {first:?}");
                true
            }
            Self::Many(all) => {
                assert!(all.remove(&key), "{INDEXED}");
                all.is_empty()
            }
        }
    }

    fn for_each(&self, found: &mut impl FnMut(WatchKey)) {
        match self {
            Self::One(key) => found(*key),
            Self::Many(all) => all.iter().for_each(|key| found(*key)),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WatchIndex {
    points: BTreeMap<Arc<[u8]>, Holders>,
    ranges: Tree,
}

impl WatchIndex {
    /// Adds a watch, which must not be in the index yet.
    pub fn insert(&mut self, span: &Span, key: WatchKey) {
        match &span.end {
            Some(end) => self.ranges.insert(&span.start, end, key),
            None => match self.points.get_mut(&span.start) {
                Some(holders) => holders.add(key),
                None => {
                    self.points.insert(span.start.clone(), Holders::One(key));
                }
            },
        }
    }

    /// Removes a watch, which must be in the index.
    pub fn remove(&mut self, span: &Span, key: WatchKey) {
        match &span.end {
            Some(end) => self.ranges.remove(&span.start, end, key),
            None => {
                let holders = self.points.get_mut(&span.start).expect(INDEXED);
                let was_last = holders.remove(key);
                if was_last {
                    self.points.remove(&span.start);
                }
            }
        }
    }

    /// Calls `found` once for each watch whose key or range contains `key`.
    pub fn matches(&self, key: &[u8], mut found: impl FnMut(WatchKey)) {
        if let Some(holders) = self.points.get(key) {
            holders.for_each(&mut found);
        }
        self.ranges.find_containing(self.ranges.root, key, &mut found);
    }
}

type Link = Option<u32>;

#[derive(Debug)]
struct Node {
    start: Arc<[u8]>,
    end: End,
    /// The greatest range end in this node's subtree.
    max_end: End,
    priority: u64,
    left: Link,
    right: Link,
    holders: Holders,
}

#[derive(Debug, Default)]
struct Tree {
    nodes: Vec<Option<Node>>,
    free: Vec<u32>,
    root: Link,
    nodes_created: u64,
}

impl Tree {
    fn node(&self, at: u32) -> &Node {
        self.nodes[at as usize].as_ref().expect("link to a freed tree node")
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        self.nodes[at as usize].as_mut().expect("link to a freed tree node")
    }

    fn find(&self, start: &[u8], end: &End) -> Link {
        let mut at = self.root;
        while let Some(here) = at {
            let node = self.node(here);
            at = match (start, end).cmp(&(node.start.as_ref(), &node.end)) {
                std::cmp::Ordering::Less => node.left,
                std::cmp::Ordering::Greater => node.right,
                std::cmp::Ordering::Equal => return at,
            };
        }
        None
    }

    fn insert(&mut self, start: &Arc<[u8]>, end: &End, key: WatchKey) {
        if let Some(at) = self.find(start, end) {
            self.node_mut(at).holders.add(key);
            return;
        }
        self.nodes_created += 1;
        let node = Node {
            start: start.clone(),
            end: end.clone(),
            max_end: end.clone(),
            priority: mix_hash(self.nodes_created),
            left: None,
            right: None,
            holders: Holders::One(key),
        };
        let at = match self.free.pop() {
            Some(at) => {
                self.nodes[at as usize] = Some(node);
                at
            }
            None => {
                self.nodes.push(Some(node));
                u32::try_from(self.nodes.len() - 1).expect("tree node count overflows u32")
            }
        };
        let (below, above) = self.split(self.root, start, end);
        let left = self.merge(below, Some(at));
        self.root = self.merge(left, above);
    }

    fn remove(&mut self, start: &[u8], end: &End, key: WatchKey) {
        let at = self.find(start, end).expect(INDEXED);
        let was_last = self.node_mut(at).holders.remove(key);
        if was_last {
            self.root = self.remove_node(self.root, at);
            self.nodes[at as usize] = None;
            self.free.push(at);
        }
    }

    /// Removes the node `removed` from the subtree `at`, which must contain it. Returns the subtree's new root.
    fn remove_node(&mut self, at: Link, removed: u32) -> Link {
        let here = at.expect("tree node to remove is missing");
        let left = self.node(here).left;
        let right = self.node(here).right;
        if here == removed {
            return self.merge(left, right);
        }
        let node = self.node(here);
        let target = self.node(removed);
        if (&target.start, &target.end) < (&node.start, &node.end) {
            self.node_mut(here).left = self.remove_node(left, removed);
        } else {
            self.node_mut(here).right = self.remove_node(right, removed);
        }
        self.update_max_end(here);
        at
    }

    /// Splits the subtree `at` into the nodes that sort before (`start`, `end`) and the rest, and returns the two
    /// roots.
    fn split(&mut self, at: Link, start: &[u8], end: &End) -> (Link, Link) {
        let Some(here) = at else { return (None, None) };
        let node = self.node(here);
        let left = node.left;
        let right = node.right;
        if (node.start.as_ref(), &node.end) < (start, end) {
            let (below, above) = self.split(right, start, end);
            self.node_mut(here).right = below;
            self.update_max_end(here);
            (at, above)
        } else {
            let (below, above) = self.split(left, start, end);
            self.node_mut(here).left = above;
            self.update_max_end(here);
            (below, at)
        }
    }

    /// Joins two subtrees, and returns the new root. All nodes of `below` must sort before those of `above`.
    fn merge(&mut self, below: Link, above: Link) -> Link {
        let Some(low) = below else { return above };
        let Some(high) = above else { return below };
        if self.node(low).priority > self.node(high).priority {
            let right = self.node(low).right;
            self.node_mut(low).right = self.merge(right, above);
            self.update_max_end(low);
            below
        } else {
            let left = self.node(high).left;
            self.node_mut(high).left = self.merge(below, left);
            self.update_max_end(high);
            above
        }
    }

    /// Recomputes the greatest range end in the subtree `at`, after its children have changed.
    fn update_max_end(&mut self, at: u32) {
        let node = self.node(at);
        let mut max_end = &node.end;
        for child in [node.left, node.right].into_iter().flatten() {
            max_end = max_end.max(&self.node(child).max_end);
        }
        let max_end = max_end.clone();
        self.node_mut(at).max_end = max_end;
    }

    /// Calls `found` for each watch in the subtree `at` whose range contains `key`.
    fn find_containing(&self, at: Link, key: &[u8], found: &mut impl FnMut(WatchKey)) {
        let Some(here) = at else { return };
        let node = self.node(here);
        if !node.max_end.is_above(key) {
            return;
        }
        self.find_containing(node.left, key, found);
        if node.start.as_ref() <= key {
            if node.end.is_above(key) {
                node.holders.for_each(found);
            }
            self.find_containing(node.right, key, found);
        }
    }
}

/// Hashes a counter to a well-mixed 64-bit value, with the SplitMix64 finalizer.
pub(super) fn mix_hash(n: u64) -> u64 {
    let mut z = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        (0u8..20, 0u8..24).prop_map(|(start, end)| {
            let start = Bytes::copy_from_slice(&[start]);
            let end = match end {
                0 => RangeEnd::Single,
                1 => RangeEnd::Unbounded,
                end => RangeEnd::Before(Bytes::copy_from_slice(&[end])),
            };
            KeyRange { start, end }
        })
    }

    /// Lookups are recursive, so clients must not be able to make the tree deep by creating watches in key order.
    #[test]
    fn sorted_inserts_keep_the_tree_shallow() {
        fn depth(tree: &Tree, at: Link) -> usize {
            at.map_or(0, |at| 1 + depth(tree, tree.node(at).left).max(depth(tree, tree.node(at).right)))
        }
        let mut index = WatchIndex::default();
        for n in 0..4096u32 {
            let start = Bytes::copy_from_slice(&n.to_be_bytes());
            let range = KeyRange { start, end: RangeEnd::Unbounded };
            index.insert(&Span::of(&range), WatchKey { stream: StreamId(0), id: WatchId(n.into()) });
        }
        let depth = depth(&index.ranges, index.ranges.root);
        assert!((12..60).contains(&depth), "{depth}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn lookup_matches_a_linear_scan(
            ranges in prop::collection::vec(range(), 1..60),
            removed in prop::collection::vec(any::<prop::sample::Index>(), 0..40),
        ) {
            let mut index = WatchIndex::default();
            let mut model = BTreeMap::new();
            for (n, range) in ranges.iter().enumerate() {
                let key = WatchKey { stream: StreamId(n as u64 % 3), id: WatchId(n as i64) };
                index.insert(&Span::of(range), key);
                model.insert(key, range.clone());
            }
            for pick in removed {
                let n = pick.index(ranges.len());
                let key = WatchKey { stream: StreamId(n as u64 % 3), id: WatchId(n as i64) };
                if let Some(range) = model.remove(&key) {
                    index.remove(&Span::of(&range), key);
                }
            }
            for byte in 0..26 {
                let mut found = Vec::new();
                index.matches(&[byte], |key| found.push(key));
                found.sort();
                let wanted: Vec<_> =
                    model.iter().filter(|(_, range)| range.contains(&[byte])).map(|(key, _)| *key).collect();
                prop_assert_eq!(found, wanted);
            }
        }

        #[test]
        fn nodes_bound_their_childrens_range_ends_and_priorities(ranges in prop::collection::vec(range(), 1..60)) {
            let mut index = WatchIndex::default();
            for (n, range) in ranges.iter().enumerate() {
                index.insert(&Span::of(range), WatchKey { stream: StreamId(0), id: WatchId(n as i64) });
            }
            for node in index.ranges.nodes.iter().flatten() {
                for child in [node.left, node.right].into_iter().flatten() {
                    prop_assert!(index.ranges.node(child).max_end <= node.max_end);
                    prop_assert!(index.ranges.node(child).priority <= node.priority);
                }
            }
        }
    }
}
