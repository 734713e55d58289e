//! The B+ tree that holds the entries of the key index. Each node tracks how many live keys are below it, which makes
//! counting a range fast.
//!
//! ```text
//!                 "" (8 keys; 7 before revision 12)
//!          ┌──────────────┼───────────────┐
//!      "" [a, b, c]   "d" [d, f]   "k" [k, m, p]
//! ```
//!
//! A count adds up whole nodes, and inspects entries only at both ends of its range. At an older revision it also
//! descends into the nodes whose change log no longer reaches back that far. A leaf has no change log.

use std::{ops::ControlFlow, slice};

use super::{
    entry::{Entry, Head, NotNewer},
    tally::Tally,
};
use crate::{knob::Knob, types::Revision};

/// The maximum number of children of a B+ tree node: entries in a leaf, or nodes otherwise.
pub(super) const CHILDREN_MAX: Knob<usize> = Knob::new("tree.children_max", 64, 3..=12);
/// How many past changes to its key count an inner node records, for counting at older revisions. This costs about four
/// bytes per key.
const CHANGES_MAX: Knob<usize> = Knob::new("tree.changes_max", 512, 1..=8);

/// Returns by how many children a full node's vector grows. A small step leaves little memory unused.
fn growth_step() -> usize {
    CHILDREN_MAX.get().div_ceil(8)
}

/// Returns how many children each node gets when a tree is bulk-loaded, which leaves capacity for later insertions.
pub(super) fn loaded_children() -> usize {
    CHILDREN_MAX.get() - growth_step()
}

/// A node of the key index's B+ tree, either a leaf or an inner node, with the count of live keys below it.
#[derive(Debug)]
pub(super) struct Node {
    /// The inclusive lower bound of the keys in this subtree.
    first: Box<[u8]>,
    tally: Tally,
    children: Children,
}

/// The contents of a B+ tree node: entries for a leaf, or child nodes. All leaves are at the same depth, and only a
/// leaf may be empty.
#[derive(Debug)]
enum Children {
    Entries(Vec<Entry>),
    Nodes(Vec<Node>),
}

/// The state of a key count while it descends the tree: the revision to count at, and the keys found so far.
pub(super) struct Counting {
    pub revision: Revision,
    pub keys: usize,
    /// How many more entries the count may inspect. At 0, it stops at the next leaf that it would have to read.
    pub visits_left: usize,
}

/// The effect of adding a revision to a subtree.
struct Pushed {
    /// By how much the number of live keys has changed: 1, 0 or -1.
    key_change: isize,
    /// The right part of the subtree's root, if that was split.
    split_off: Option<Node>,
}

/// The result of deleting keys in one leaf.
pub(super) struct LeafDeletion {
    deleted_keys: isize,
    /// The lower bound of the next subtree with live keys, if there is one.
    pub next: Option<Box<[u8]>>,
}

impl Default for Node {
    fn default() -> Self {
        Self::leaf(Box::default(), Vec::new())
    }
}

impl Node {
    pub fn leaf(first: Box<[u8]>, entries: Vec<Entry>) -> Self {
        Self::new(first, Children::Entries(entries))
    }

    /// Builds the inner levels above `nodes`, and returns the root. The nodes must be in key order and of equal height.
    pub fn build_root(mut nodes: Vec<Self>) -> Self {
        while nodes.len() > 1 {
            let mut below = nodes.into_iter().peekable();
            let mut parents = Vec::new();
            while let Some(first_child) = below.peek() {
                let first = first_child.first.clone();
                let children = below.by_ref().take(loaded_children()).collect();
                parents.push(Self::new(first, Children::Nodes(children)));
            }
            nodes = parents;
        }
        nodes.pop().unwrap_or_default()
    }

    fn new(first: Box<[u8]>, children: Children) -> Self {
        Self { first, tally: children.tally(), children }
    }

    pub fn keys(&self) -> usize {
        self.tally.keys()
    }

    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        match &self.children {
            Children::Entries(entries) => search(entries, key).ok().map(|at| &entries[at]),
            Children::Nodes(nodes) => nodes[child_of(nodes, key)].get(key),
        }
    }

    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut Entry> {
        match &mut self.children {
            Children::Entries(entries) => search(entries, key).ok().map(|at| &mut entries[at]),
            Children::Nodes(nodes) => {
                let at = child_of(nodes, key);
                nodes[at].get_mut(key)
            }
        }
    }

    /// Iterates over the entries in key order, from the key `start` on. Subtrees that are known to have no live key at
    /// revision `live_at` are skipped.
    pub fn from(&self, start: &[u8], live_at: Option<Revision>) -> Entries<'_> {
        let mut entries = Entries { leaf: [].iter(), above: Vec::new(), live_at };
        entries.enter(self, start);
        entries
    }

    /// Makes `head` the newest state of `key`. First calls `before` with the key's existing entry, if any; the callback
    /// may modify `head`.
    pub fn push(
        &mut self,
        key: &[u8],
        head: Head,
        before: impl FnOnce(Option<&Entry>, &mut Head),
    ) -> Result<(), NotNewer> {
        let pushed = self.push_below(key, head, before)?;
        if let Some(right) = pushed.split_off {
            *self = Self::build_root(vec![std::mem::take(self), right]);
        }
        Ok(())
    }

    /// Makes `head` the newest state of `key` within this subtree.
    fn push_below(
        &mut self,
        key: &[u8],
        mut head: Head,
        before: impl FnOnce(Option<&Entry>, &mut Head),
    ) -> Result<Pushed, NotNewer> {
        let revision = head.main;
        let exists = isize::from(!head.tombstone);
        let pushed = match &mut self.children {
            Children::Entries(entries) => match search(entries, key) {
                Ok(at) => {
                    let entry = &mut entries[at];
                    if (entry.main, entry.sub) >= (head.main.0, head.sub) {
                        return Err(NotNewer);
                    }
                    before(Some(entry), &mut head);
                    let existed = isize::from(!entry.tombstone);
                    entry.push(head);
                    Pushed { key_change: exists - existed, split_off: None }
                }
                Err(at) => {
                    before(None, &mut head);
                    let right = insert(entries, at, Entry::new(key, head));
                    let split_off = right.map(|right| Self::leaf(right[0].key.clone(), right));
                    Pushed { key_change: exists, split_off }
                }
            },
            Children::Nodes(nodes) => {
                let at = child_of(nodes, key);
                let below = nodes[at].push_below(key, head, before)?;
                let mut split_off = None;
                if let Some(new_child) = below.split_off
                    && let Some(right) = insert(nodes, at + 1, new_child)
                {
                    split_off = Some(Self::new(right[0].first.clone(), Children::Nodes(right)));
                }
                Pushed { key_change: below.key_change, split_off }
            }
        };

        let changes_max = self.children.changes_max();
        if pushed.split_off.is_some() {
            // The recorded counts include the keys that have moved to the other node.
            self.tally = self.children.tally();
        } else {
            self.tally.change(revision, pushed.key_change, changes_max);
        }
        Ok(pushed)
    }

    /// Calls `edit` on the leaf where `key` belongs. `edit` may remove the entries of deleted keys, but must not change
    /// the number of live keys. Returns the lower bound of the next leaf, if there is one.
    pub fn edit_leaf(&mut self, key: &[u8], edit: impl FnOnce(&mut Vec<Entry>)) -> Option<Box<[u8]>> {
        let next = self.edit_below(key, edit);
        // Merges may have left the root with a single child, which then takes its place.
        while let Children::Nodes(nodes) = &mut self.children
            && nodes.len() == 1
        {
            *self = nodes.remove(0);
        }
        next
    }

    fn edit_below(&mut self, key: &[u8], edit: impl FnOnce(&mut Vec<Entry>)) -> Option<Box<[u8]>> {
        match &mut self.children {
            Children::Entries(entries) => {
                edit(entries);
                None
            }
            Children::Nodes(nodes) => {
                let at = child_of(nodes, key);
                let mut next = nodes[at].edit_below(key, edit);
                if next.is_none() {
                    next = nodes.get(at + 1).map(|sibling| sibling.first.clone());
                }
                merge_if_small(nodes, at);
                next
            }
        }
    }

    /// Calls `delete` on the entries of one leaf, from `start` on; it deletes keys at `revision` and returns how many.
    pub fn delete_in_leaf(
        &mut self,
        start: &[u8],
        revision: Revision,
        delete: impl FnOnce(&mut [Entry]) -> isize,
    ) -> LeafDeletion {
        let deletion = match &mut self.children {
            Children::Entries(entries) => {
                let first = entries_before(entries, start);
                LeafDeletion { deleted_keys: delete(&mut entries[first..]), next: None }
            }
            Children::Nodes(nodes) => {
                let at = child_of(nodes, start);
                let mut deletion = nodes[at].delete_in_leaf(start, revision, delete);
                if deletion.next.is_none() {
                    let sibling = nodes[at + 1..].iter().find(|node| node.keys() > 0);
                    deletion.next = sibling.map(|node| node.first.clone());
                }
                deletion
            }
        };
        self.tally.change(revision, -deletion.deleted_keys, self.children.changes_max());
        deletion
    }

    /// Adds the live keys in `[start, end)` to `count`; a bound of `None` is open. If `count.visits_left` runs out,
    /// breaks with the key at which to resume.
    pub fn count(
        &self,
        start: Option<&[u8]>,
        end: Option<&[u8]>,
        count: &mut Counting,
    ) -> ControlFlow<&[u8]> {
        let is_wholly_in_range = start.is_none() && end.is_none();
        if is_wholly_in_range && let Some(keys) = self.tally.at(count.revision) {
            count.keys += keys;
            return ControlFlow::Continue(());
        }
        match &self.children {
            Children::Entries(_) if count.visits_left == 0 => return ControlFlow::Break(&self.first),
            Children::Entries(entries) => {
                let from = start.map_or(0, |start| entries_before(entries, start));
                let to = end.map_or(entries.len(), |end| entries_before(entries, end));
                let within = &entries[from..to];
                count.visits_left = count.visits_left.saturating_sub(within.len());
                count.keys +=
                    within.iter().filter(|entry| entry.visible_at(count.revision).is_some()).count();
            }
            Children::Nodes(nodes) => {
                let first = start.map_or(0, |start| child_of(nodes, start));
                let last = end.map_or(nodes.len() - 1, |end| child_of(nodes, end));
                for (at, node) in nodes.iter().enumerate().take(last + 1).skip(first) {
                    // The children between the first and the last are wholly in the range.
                    let child_start = if at == first { start } else { None };
                    let child_end = if at == last { end } else { None };
                    node.count(child_start, child_end, count)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Counts the live keys at `revision` one by one, and panics if any node's cached count differs.
    #[cfg(feature = "internals")]
    pub fn audit_tallies(&self, revision: Revision) -> usize {
        let keys = match &self.children {
            Children::Entries(entries) => {
                entries.iter().filter(|entry| entry.visible_at(revision).is_some()).count()
            }
            Children::Nodes(nodes) => nodes.iter().map(|node| node.audit_tallies(revision)).sum(),
        };
        assert_eq!(self.tally.at(revision).unwrap_or(keys), keys, "derived/count at revision {revision}");
        keys
    }

    /// Returns the bytes allocated for the tree's nodes and entries, excluding keys and values, and the number of
    /// leaves.
    #[cfg(test)]
    pub fn measure(&self) -> (usize, usize) {
        match &self.children {
            Children::Entries(entries) => (entries.capacity() * size_of::<Entry>(), 1),
            Children::Nodes(nodes) => {
                let mut bytes =
                    nodes.capacity() * size_of::<Self>() + CHANGES_MAX.get() * size_of::<(Revision, usize)>();
                let mut leaves = 0;
                for (child_bytes, child_leaves) in nodes.iter().map(Self::measure) {
                    bytes += child_bytes;
                    leaves += child_leaves;
                }
                (bytes, leaves)
            }
        }
    }
}

impl Children {
    fn len(&self) -> usize {
        match self {
            Self::Entries(entries) => entries.len(),
            Self::Nodes(nodes) => nodes.len(),
        }
    }

    /// Returns how many past changes to its key count a node with these children records. A leaf records none.
    fn changes_max(&self) -> usize {
        match self {
            Self::Entries(_) => 0,
            Self::Nodes(_) => CHANGES_MAX.get(),
        }
    }

    fn tally(&self) -> Tally {
        match self {
            Self::Entries(entries) => {
                Tally::sum(entries.iter().map(|entry| (usize::from(!entry.tombstone), Revision(entry.main))))
            }
            Self::Nodes(nodes) => Tally::sum(nodes.iter().map(|node| node.tally.latest())),
        }
    }
}

fn search(entries: &[Entry], key: &[u8]) -> Result<usize, usize> {
    entries.binary_search_by(|entry| entry.key.as_ref().cmp(key))
}

/// Returns how many of the `entries` have a key below `key`.
fn entries_before(entries: &[Entry], key: &[u8]) -> usize {
    match search(entries, key) {
        Ok(position) | Err(position) => position,
    }
}

/// Returns the position in `nodes` of the child whose key range contains `key`.
fn child_of(nodes: &[Node], key: &[u8]) -> usize {
    nodes[1..].partition_point(|node| *node.first <= *key)
}

/// Inserts `child` at position `at`. If the node is full, splits `children` and returns the right part.
fn insert<T>(children: &mut Vec<T>, at: usize, child: T) -> Option<Vec<T>> {
    if children.len() < CHILDREN_MAX.get() {
        grow_and_insert(children, at, child);
        return None;
    }

    // If keys arrive in order, this leaves full nodes.
    let cut = if at == children.len() { at } else { children.len() / 2 };
    let mut right = children.split_off(cut);
    if at < cut {
        grow_and_insert(children, at, child);
    } else {
        grow_and_insert(&mut right, at - cut, child);
    }
    children.shrink_to(children.len() + growth_step());
    Some(right)
}

/// Inserts `child` at position `at`. A vector without spare capacity grows by [`growth_step`], instead of doubling.
fn grow_and_insert<T>(children: &mut Vec<T>, at: usize, child: T) {
    if children.len() == children.capacity() {
        children.reserve_exact(growth_step());
    }
    children.insert(at, child);
}

/// Merges the node at position `at` with a neighbour if it is empty, or if it is under a quarter full and the merged
/// node would be at most three quarters full.
fn merge_if_small(nodes: &mut Vec<Node>, at: usize) {
    let len = nodes[at].children.len();
    let left = at.saturating_sub(1);
    let Some([left_node, right_node]) = nodes.get(left..left + 2) else { return };
    let merged_len = left_node.children.len() + right_node.children.len();
    let should_merge = len == 0 || (len < CHILDREN_MAX.get() / 4 && merged_len <= CHILDREN_MAX.get() * 3 / 4);
    if !should_merge {
        return;
    }

    let right = nodes.remove(left + 1);
    let node = &mut nodes[left];
    match (&mut node.children, right.children) {
        (Children::Entries(entries), Children::Entries(more)) => {
            assert!(entries.last().is_none_or(|last| last.key < right.first), "key index leaves overlap");
            entries.reserve_exact(more.len());
            entries.extend(more);
        }
        (Children::Nodes(nodes), Children::Nodes(more)) => nodes.extend(more),
        _ => unreachable!("key index leaves differ in depth"),
    }
    node.tally = Tally::sum([node.tally.latest(), right.tally.latest()].into_iter());
}

/// An iterator over the entries of the key index, in key order.
pub(in crate::mvcc) struct Entries<'a> {
    leaf: slice::Iter<'a, Entry>,
    /// The sibling nodes still to be visited on each level of the tree, from the root down.
    above: Vec<slice::Iter<'a, Node>>,
    live_at: Option<Revision>,
}

impl<'a> Entries<'a> {
    fn enter(&mut self, node: &'a Node, start: &[u8]) {
        if let Some(revision) = self.live_at
            && node.tally.at(revision) == Some(0)
        {
            return;
        }
        match &node.children {
            Children::Entries(entries) if start.is_empty() => self.leaf = entries.iter(),
            Children::Entries(entries) => {
                self.leaf = entries[entries_before(entries, start)..].iter();
            }
            Children::Nodes(nodes) => {
                let at = child_of(nodes, start);
                self.above.push(nodes[at + 1..].iter());
                self.enter(&nodes[at], start);
            }
        }
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = &'a Entry;

    fn next(&mut self) -> Option<&'a Entry> {
        loop {
            if let Some(entry) = self.leaf.next() {
                return Some(entry);
            }
            match self.above.last_mut()?.next() {
                Some(node) => self.enter(node, b""),
                None => {
                    self.above.pop();
                }
            }
        }
    }
}
