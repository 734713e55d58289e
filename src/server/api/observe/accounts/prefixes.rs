//! Request counts by key prefix, kept for each load window in a tree of bounded size.
//!
//! A node's counts include those of its descendants. So when the tree is full and its less busy half is pruned, the
//! pruned counts remain in the ancestors. A node that is pruned and later recreated starts from zero, which loses only
//! a small count.

use std::collections::BTreeMap;

use super::{busiest::median, counts::Counts};
use crate::{
    mvcc::{KEY_BYTES_MAX, prefix_ends},
    server::api::observe::usage::Subject,
};

const NODES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Prefixes {
    root: Node,
    /// The number of nodes in the prefix tree, excluding the root.
    nodes: usize,
}

#[derive(Debug, Default)]
struct Node {
    counts: Counts,
    is_key: bool,
    /// The child nodes, keyed by the bytes that each appends to this node's prefix.
    children: BTreeMap<Box<[u8]>, Node>,
}

impl Prefixes {
    pub fn add(&mut self, Subject { start, is_key, .. }: &Subject, counts: Counts) {
        let mut node = &mut self.root;
        let mut from = 0;
        node.counts += counts;

        // The request counts for each of its prefixes, and then for its whole key.
        let prefixes = prefix_ends(start, 0).map(|end| (end, false));
        let whole_key =
            if *is_key && start.len() <= KEY_BYTES_MAX { Some((start.len(), true)) } else { None };
        for (end, is_key) in prefixes.chain(whole_key) {
            let part = &start[from..end];
            from = end;
            // A key that ends at a prefix boundary is counted as that prefix.
            if part.is_empty() {
                break;
            }
            if !node.children.contains_key(part) {
                node.children.insert(part.into(), Node { is_key, ..Node::default() });
                self.nodes += 1;
            }
            node = node.children.get_mut(part).expect("it was just inserted");
            node.counts += counts;
        }

        if self.nodes > NODES_MAX {
            let mut weights = Vec::new();
            self.root.visit(&mut Vec::new(), &mut |_, node| weights.push(node.counts.weight()));
            self.nodes = self.root.prune(median(weights));
        }
    }

    pub fn report(&self) -> Vec<(Vec<u8>, bool, Counts)> {
        let mut all = Vec::new();
        self.root.visit(&mut Vec::new(), &mut |prefix, node| {
            all.push((prefix.to_vec(), node.is_key, node.counts))
        });
        all
    }
}

impl Node {
    /// Calls `each` with the full prefix of this node and of every descendant. `prefix` is this node's own prefix.
    fn visit(&self, prefix: &mut Vec<u8>, each: &mut impl FnMut(&[u8], &Self)) {
        each(prefix, self);
        for (part, child) in &self.children {
            prefix.extend_from_slice(part);
            child.visit(prefix, each);
            prefix.truncate(prefix.len() - part.len());
        }
    }

    /// Prunes the descendants whose weight is at most `light`, and returns how many descendants remain.
    fn prune(&mut self, light: u64) -> usize {
        self.children.retain(|_, child| child.counts.weight() > light);
        self.children.values_mut().map(|child| 1 + child.prune(light)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_for_each_of_its_prefixes() {
        let mut tree = Prefixes::default();
        let long = format!("a/{}/", "x".repeat(KEY_BYTES_MAX));
        for (start, is_key) in
            [("a/b:c", true), ("a/", true), ("a/b:ra", false), ("flat", true), (&long, true)]
        {
            let subject = Subject { start: start.to_owned().into(), is_key, writes: false };
            tree.add(&subject, Counts { reads: 1, ..Counts::default() });
        }
        let line = |(prefix, is_key, counts): (Vec<u8>, bool, Counts)| {
            format!("{} {} {}", if is_key { "key" } else { "prefix" }, prefix.escape_ascii(), counts.reads)
        };
        let lines: Vec<String> = tree.report().into_iter().map(line).collect();
        assert_eq!(lines, ["prefix  5", "prefix a/ 4", "prefix a/b: 2", "key a/b:c 1", "key flat 1"]);
    }
}
