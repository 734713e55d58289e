//! Arranges per-prefix and per-key statistics as a tree of table rows, for the views of `ctl top` that show sizes and
//! load by prefix.

use super::{
    table::{Cell, Row},
    text,
};

/// The threshold for showing an "(other keys)" row, which sums a prefix's keys outside its listed sub-prefixes. Without
/// their largest key, those keys must exceed this fraction of one of the prefix's figures.
const REST_SHARE_MIN: f64 = 0.01;

/// A key prefix or a single key with `N` statistics, such as bytes or requests per second. A prefix's figures include
/// those of everything under it.
pub struct Node<'s, const N: usize> {
    pub prefix: &'s [u8],
    pub is_key: bool,
    pub figures: [f64; N],
}

impl<const N: usize> Node<'_, N> {
    /// Returns the sum of all figures.
    fn weight(&self) -> f64 {
        self.figures.iter().sum()
    }
}

/// Builds a tree of table rows from `nodes`, which must be sorted by prefix; `cells` formats the figures of a row. If a
/// prefix has both sub-prefixes and a significant share of other keys, those keys are grouped under an "(other keys)"
/// row.
pub fn rows<'s, const N: usize>(
    nodes: impl Iterator<Item = Node<'s, N>>,
    cells: impl Fn([f64; N]) -> Vec<Cell>,
    hex: bool,
) -> Vec<Row> {
    let Tree { nodes, parents } = Tree::new(nodes);
    let mut rows = Vec::new();
    let mut children = vec![Vec::new(); nodes.len()];
    for (index, (node, parent)) in nodes.iter().zip(parents).enumerate() {
        let name = if node.prefix.is_empty() { "(all keys)".into() } else { text::key(node.prefix, hex) };
        rows.push(Row { parent, ..Row::new(cells(node.figures), name) });
        if let Some(parent) = parent {
            children[parent].push(index);
        }
    }

    for (index, children) in children.into_iter().enumerate() {
        let node = &nodes[index];
        let (keys, prefixes): (Vec<usize>, Vec<usize>) =
            children.iter().partition(|child| nodes[**child].is_key);
        if prefixes.is_empty() {
            continue;
        }

        let rest: [f64; N] = std::array::from_fn(|figure| {
            let in_prefixes: f64 = prefixes.iter().map(|prefix| nodes[*prefix].figures[figure]).sum();
            let rest = node.figures[figure] - in_prefixes;
            // Sums of rates are not exact.
            if rest > 1e-6 { rest } else { 0.0 }
        });
        let rest_matters = (0..N).any(|figure| {
            let largest = keys.iter().map(|key| nodes[*key].figures[figure]).fold(0.0, f64::max);
            rest[figure] - largest > REST_SHARE_MIN * node.figures[figure]
        });
        if rest_matters {
            let name = format!("{}(other keys)", text::key(node.prefix, hex));
            let row = rows.len();
            for key in keys {
                rows[key].parent = Some(row);
            }
            rows.push(Row { parent: Some(index), ..Row::new(cells(rest), name) });
        }
    }
    rows
}

/// The nodes that get a row, and how they are nested.
struct Tree<'s, const N: usize> {
    nodes: Vec<Node<'s, N>>,
    /// For each node, the index of its parent prefix in `nodes`.
    parents: Vec<Option<usize>>,
}

impl<'s, const N: usize> Tree<'s, N> {
    /// Nests the nodes in `sorted`. A prefix other than the root is omitted if a single child accounts for all of its
    /// figures.
    fn new(sorted: impl Iterator<Item = Node<'s, N>>) -> Self {
        let mut nodes: Vec<Node<'s, N>> = Vec::new();
        let mut parents = Vec::new();
        // The indices in `nodes` of the prefixes that contain the previous node.
        let mut path: Vec<usize> = Vec::new();
        for (position, node) in sorted.enumerate() {
            // Most keys begin with "/", so a row for it would say nothing.
            if position > 0 && !node.is_key && node.prefix == b"/" {
                continue;
            }
            while let Some(&last) = path.last()
                && !node.prefix.starts_with(nodes[last].prefix)
            {
                path.pop();
            }

            if let Some(&parent) = path.last() {
                let parent_weight = nodes[parent].weight();
                let is_first_child = parent + 1 == nodes.len();
                let has_all_figures = (parent_weight - node.weight()).abs() <= parent_weight * 1e-12;
                if parent > 0 && is_first_child && has_all_figures {
                    path.pop();
                    nodes.pop();
                    parents.pop();
                }
            }

            parents.push(path.last().copied());
            if !node.is_key {
                path.push(nodes.len());
            }
            nodes.push(node);
        }
        Self { nodes, parents }
    }
}
