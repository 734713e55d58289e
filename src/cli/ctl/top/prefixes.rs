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

/// Builds a tree of table rows from `nodes`, which must be sorted by prefix; `cells` formats the figures of a row. If a
/// prefix has both sub-prefixes and a significant share of other keys, those keys are grouped under an "(other keys)"
/// row.
pub fn rows<'s, const N: usize>(
    nodes: impl Iterator<Item = Node<'s, N>>,
    cells: impl Fn([f64; N]) -> Vec<Cell>,
    hex: bool,
) -> Vec<Row> {
    let nodes = with_parents(nodes);
    let mut rows = Vec::new();
    let mut children = vec![Vec::new(); nodes.len()];
    for (at, (node, parent)) in nodes.iter().enumerate() {
        let name = if node.prefix.is_empty() { "(all keys)".into() } else { text::key(node.prefix, hex) };
        rows.push(Row { parent: *parent, ..Row::new(cells(node.figures), name) });
        parent.iter().for_each(|parent| children[*parent].push(at));
    }
    for (at, children) in children.into_iter().enumerate() {
        let (keys, prefixes): (Vec<usize>, Vec<usize>) =
            children.iter().partition(|child| nodes[**child].0.is_key);
        let figure = |at: &usize, which: usize| nodes[*at].0.figures[which];
        let rest: [f64; N] = std::array::from_fn(|which| {
            let rest = figure(&at, which) - prefixes.iter().map(|at| figure(at, which)).sum::<f64>();
            // Sums of rates are not exact.
            if rest > 1e-6 { rest } else { 0.0 }
        });
        let matters = |which: usize| {
            let largest = keys.iter().map(|at| figure(at, which)).fold(0.0, f64::max);
            rest[which] - largest > REST_SHARE_MIN * figure(&at, which)
        };
        if !prefixes.is_empty() && (0..N).any(matters) {
            let name = format!("{}(other keys)", text::key(nodes[at].0.prefix, hex));
            let row = rows.len();
            keys.iter().for_each(|key| rows[*key].parent = Some(row));
            rows.push(Row { parent: Some(at), ..Row::new(cells(rest), name) });
        }
    }
    rows
}

/// Pairs each node with the index of its parent prefix in the result. A prefix other than the root is omitted if a
/// single child accounts for all of its figures.
fn with_parents<'s, const N: usize>(
    nodes: impl Iterator<Item = Node<'s, N>>,
) -> Vec<(Node<'s, N>, Option<usize>)> {
    let weight = |node: &Node<'s, N>| node.figures.iter().sum::<f64>();
    let mut placed: Vec<(Node<'s, N>, Option<usize>)> = Vec::new();
    // The indices in `placed` of the prefixes that contain the previous node.
    let mut path: Vec<usize> = Vec::new();
    // Most keys begin with "/", so a row for it would say nothing.
    for (_, node) in nodes.enumerate().filter(|(at, node)| *at == 0 || node.is_key || node.prefix != b"/") {
        while path.pop_if(|at| !node.prefix.starts_with(placed[*at].0.prefix)).is_some() {}
        let same = |at: &mut usize| {
            let whole = weight(&placed[*at].0);
            *at > 0 && *at + 1 == placed.len() && (whole - weight(&node)).abs() <= whole * 1e-12
        };
        if path.pop_if(same).is_some() {
            placed.pop();
        }
        let parent = path.last().copied();
        path.extend((!node.is_key).then_some(placed.len()));
        placed.push((node, parent));
    }
    placed
}
