//! Sorts the result of a range read that is not in ascending key order. It works in bounded steps, and uses 32 bytes of
//! memory per key.
//!
//! Values are not kept in memory. To sort by value, each value of a group is ranked against one of them, the pivot: by
//! whether it is smaller or greater, the length of their common prefix, and its next bytes. Values of equal rank form a
//! smaller group, which is sorted in turn.

use std::{cmp::Ordering, ops::Range};

use bytes::Bytes;

use super::{Error, index::Size};
use crate::types::{SubRevision, common_prefix_len};

/// One key of a range that is being sorted: its sort rank, and the revision and size of its backend row.
#[derive(Clone, Copy)]
pub(super) struct Item {
    rank: u64,
    /// The item's position in key order, which breaks ties between equal ranks.
    position: u32,
    pub at: SubRevision,
    pub size: Size,
}

/// When sorting by value, the rank of a value that equals the pivot. Smaller values rank below it, and greater ones
/// above.
const EQUAL: u64 = 1 << 56;

pub(super) struct Sorter {
    items: Vec<Item>,
    /// XORed into every rank: all ones for a descending sort, which inverts the order, and 0 otherwise.
    mask: u64,
    /// How many items at the start of the sorted order are needed. The rest may be dropped or left unsorted.
    limit: usize,
    /// A stack of the ranges of `items` that still have to be sorted by value. `None` until sorting begins.
    groups: Option<Vec<Range<usize>>>,
    /// How many items of the last range in `groups` have been ranked against its pivot, so that the next step can
    /// resume there.
    ranked_count: usize,
    pushed_count: u32,
    taken_count: usize,
}

impl Sorter {
    pub fn new(descends: bool, limit: usize) -> Self {
        let mask = if descends { u64::MAX } else { 0 };
        Self {
            items: Vec::new(),
            mask,
            limit,
            groups: None,
            ranked_count: 0,
            pushed_count: 0,
            taken_count: 0,
        }
    }

    /// Adds the next key in key order, with the `number` to sort it by. If `number` is `None`, the key's position is
    /// used.
    pub fn push(&mut self, number: Option<i64>, at: SubRevision, size: Size) {
        let position = self.pushed_count;
        self.pushed_count += 1;
        let rank = match number {
            // The distance from `i64::MIN` maps signed numbers to unsigned ones of the same order.
            Some(number) => number.abs_diff(i64::MIN),
            None => u64::from(position),
        };
        self.items.push(Item { rank: rank ^ self.mask, position, at, size });
    }

    /// Drops the items that rank beyond `limit`, once they are the majority. Valid only for a sort by
    /// numbers, not by values.
    pub fn prune(&mut self) {
        if self.items.len() / 2 > self.limit {
            self.items.select_nth_unstable_by_key(self.limit, |item| (item.rank, item.position));
            self.items.truncate(self.limit);
            self.items.shrink_to_fit();
        }
    }

    /// Sorts the items by the numbers that they were pushed with. Later calls do nothing.
    pub fn sort_by_numbers(&mut self) {
        let is_sorted = self.groups.is_some();
        self.groups = Some(Vec::new());
        if !is_sorted {
            self.items.sort_unstable_by_key(|item| (item.rank, item.position));
        }
    }

    /// Advances the sort by value until it has read `rows_max` values or `bytes_max` bytes through `value_at`. Returns
    /// whether the sort is complete.
    pub fn sort_by_values(
        &mut self,
        rows_max: usize,
        bytes_max: usize,
        value_at: impl Fn(SubRevision) -> Result<Bytes, Error>,
    ) -> Result<bool, Error> {
        let all = 0..self.items.len();
        let groups = self.groups.get_or_insert_with(|| if all.len() > 1 { vec![all] } else { Vec::new() });

        let mut rows_read = 0;
        let mut bytes_read = 0;
        while let Some(group) = groups.last().cloned() {
            let items = &mut self.items[group.clone()];
            // The pivot depends only on the group's length, so a step that resumes the group picks the same one.
            let pivot_position =
                xxhash_rust::xxh3::xxh3_64(&group.len().to_le_bytes()) as usize % group.len();
            let pivot = value_at(items[pivot_position].at)?;
            for item in &mut items[self.ranked_count..] {
                let value = value_at(item.at)?;
                item.rank = rank(&value, &pivot) ^ self.mask;
                self.ranked_count += 1;
                rows_read += 1;
                bytes_read += value.len();
                if rows_read >= rows_max || bytes_read >= bytes_max {
                    return Ok(false);
                }
            }

            items.sort_unstable_by_key(|item| (item.rank, item.position));
            groups.pop();
            self.ranked_count = 0;

            let mut start = group.start;
            for tied in items.chunk_by(|one, other| one.rank == other.rank) {
                // Values of the same rank may still differ, unless they equal the pivot.
                let may_differ = tied.len() > 1 && tied[0].rank != EQUAL ^ self.mask;
                if may_differ && start < self.limit {
                    groups.push(start..start + tied.len());
                }
                start += tied.len();
            }
        }
        Ok(true)
    }

    /// Returns the next sorted items, at most `count` of them.
    pub fn take(&mut self, count: usize) -> &[Item] {
        self.items.truncate(self.limit);
        let next = self.taken_count..self.items.len().min(self.taken_count.saturating_add(count));
        self.taken_count = next.end;
        &self.items[next]
    }

    pub fn is_empty(&self) -> bool {
        self.taken_count == self.items.len()
    }
}

/// Ranks `value` relative to `pivot`. A smaller value never gets a greater rank, but different values may tie.
fn rank(value: &[u8], pivot: &[u8]) -> u64 {
    let side = value.cmp(pivot);
    if side == Ordering::Equal {
        return EQUAL;
    }

    let shared = common_prefix_len(value, pivot);
    let mut next_bytes: u64 = 0;
    for position in shared..shared + 3 {
        let byte = value.get(position).copied().unwrap_or(0);
        next_bytes = next_bytes << 8 | u64::from(byte);
    }

    // The more a value shares with the pivot, the closer to it it sorts. So above the pivot, that length is inverted.
    if side == Ordering::Less {
        (shared as u64) << 24 | next_bytes
    } else {
        (2 * EQUAL) | u64::from(!(shared as u32)) << 24 | next_bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::types::Revision;

    /// Values that tie are read again, in a further pass.
    #[test]
    fn values_do_not_tie_if_they_differ_in_the_three_bytes_after_what_they_share_with_the_pivot() {
        let sorted: [&[u8]; 7] = [b"aaa", b"aab", b"maa", b"mmm", b"mzz", b"zza", b"zzz"];
        let ranks = sorted.map(|value| rank(value, b"mmm"));
        assert!(ranks.is_sorted_by(|smaller, greater| smaller < greater), "{ranks:x?}");
    }

    proptest! {
        #[test]
        fn a_sort_with_a_limit_keeps_few_items(numbers in vec(0..9_i64, 0..200), limit in 1..20_usize) {
            let mut sorter = Sorter::new(false, limit);
            for (number, sub) in numbers.iter().zip(0..) {
                sorter.push(Some(*number), SubRevision { main: Revision(*number), sub }, Size::default());
                sorter.prune();
                prop_assert!(sorter.items.len() <= 2 * limit + 1);
            }
            sorter.sort_by_numbers();
            let expected = std::collections::BTreeSet::from_iter(numbers.into_iter().zip(0..)).into_iter().take(limit);
            prop_assert!(sorter.take(usize::MAX).iter().map(|item| (item.at.main.0, item.at.sub)).eq(expected));
        }

        #[test]
        fn values_are_sorted_as_a_stable_sort_does(values in vec(vec(0..2_u8, 0..12), 0..200), descends: bool, limit in 1..250_usize, rows in 1..9_usize) {
            let mut sorter = Sorter::new(descends, limit);
            let mut expected: Vec<_> = (0..values.len()).collect();
            for n in &expected {
                sorter.push(None, SubRevision { main: Revision(1), sub: *n as i64 }, Size::default());
            }
            while !sorter.sort_by_values(rows, 40, |at| Ok(values[at.sub as usize].clone().into()))? {}
            expected.sort_by(|a, b| if descends { values[*b].cmp(&values[*a]) } else { values[*a].cmp(&values[*b]) });
            expected.truncate(limit);
            let sorted: Vec<_> = sorter.take(usize::MAX).iter().map(|item| item.at.sub as usize).collect();
            prop_assert_eq!(sorted, expected);
        }
    }
}
