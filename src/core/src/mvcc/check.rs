//! Validates key-value requests before they are proposed, with etcd's checks in etcd's order.
//!
//! The checks need no state, so the API runs them before a request reaches the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::request::{DeleteRequest, Op, PutRequest, RangeRequest, SortOrder, SortTarget, TxnRequest};
use crate::{
    error::Refusal,
    types::{KeyRange, RangeEnd, Revision},
};

/// Validates a range request: the key must not be empty, and the sort option must be known. An unknown sort target
/// crashes etcd 3.5; etcd 3.6 rejects it.
pub fn check_range(request: &RangeRequest) -> Result<(), Refusal> {
    require_key(&request.range.start)?;
    match request.sort_target {
        SortTarget::Unknown => Err(Refusal::InvalidSortOption),
        SortTarget::Key | SortTarget::Version | SortTarget::Create | SortTarget::Mod | SortTarget::Value => {
            Ok(())
        }
    }
}

/// Validates a streamed range request. In addition to passing [`check_range`], it must be in ascending key order and
/// have no revision filters.
pub fn check_range_stream(request: &RangeRequest) -> Result<(), Refusal> {
    check_range(request)?;
    match (request.sort_order, request.sort_target) {
        (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key) => {}
        (SortOrder::Ascend | SortOrder::Descend, _) => return Err(Refusal::StreamSorted),
    }
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if bounds != [Revision(0); 4] { Err(Refusal::StreamFiltered) } else { Ok(()) }
}

/// Validates a put: the key must not be empty, and a put with `ignore_value` or `ignore_lease` must not supply a value
/// or a lease, respectively.
pub fn check_put(request: &PutRequest) -> Result<(), Refusal> {
    require_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(Refusal::ValueProvided);
    }
    if request.ignore_lease && request.lease.0 != 0 {
        return Err(Refusal::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete request: the key must not be empty.
pub fn check_delete(request: &DeleteRequest) -> Result<(), Refusal> {
    require_key(&request.range.start)
}

/// Checks both branches of a transaction and all nested ones: at most `ops_max` operations, each valid by itself, and
/// no key written twice.
pub fn check_txn(request: &TxnRequest, ops_max: usize) -> Result<(), Refusal> {
    check_ops(request, ops_max)?;
    check_branch(&request.success)?;
    check_branch(&request.failure)?;
    Ok(())
}

fn require_key(key: &Bytes) -> Result<(), Refusal> {
    if key.is_empty() { Err(Refusal::EmptyKey) } else { Ok(()) }
}

/// Validates each comparison and operation of a transaction, and limits their number to `ops_max`. A nested transaction
/// gets the limit minus the length of its parent's longest list (compare, success or failure).
fn check_ops(request: &TxnRequest, ops_max: usize) -> Result<(), Refusal> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(nested_ops_max) = ops_max.checked_sub(ops) else {
        return Err(Refusal::TooManyOps);
    };
    for compare in &request.compare {
        require_key(&compare.range.start)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match op {
            Op::Range(range) => check_range(range)?,
            Op::Put(put) => check_put(put)?,
            Op::Delete(delete) => check_delete(delete)?,
            Op::Txn(nested) => check_ops(nested, nested_ops_max)?,
            Op::Missing => return Err(Refusal::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that one branch of a transaction puts and deletes.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Intervals<'a>,
}

/// Returns the keys that a transaction branch writes. Rejects a branch that puts a key twice, or both puts and deletes
/// it.
fn check_branch(ops: &[Op]) -> Result<Written<'_>, Refusal> {
    let mut written = Written::default();
    for op in ops {
        if let Op::Delete(delete) = op {
            written.deletes.insert(&delete.range);
        }
    }
    for op in ops {
        if let Op::Txn(txn) = op {
            check_nested(&mut written, txn)?;
        }
    }
    for op in ops {
        let Op::Put(put) = op else { continue };
        let is_new = written.puts.insert(&put.key);
        if !is_new || written.deletes.contains(&put.key) {
            return Err(Refusal::DuplicateKey);
        }
    }
    Ok(written)
}

/// Adds the keys that a nested transaction writes to `written`, and rejects puts that conflict with them. Only one of
/// the nested transaction's two branches runs, so both may write the same keys.
fn check_nested<'a>(written: &mut Written<'a>, txn: &'a TxnRequest) -> Result<(), Refusal> {
    let success = check_branch(&txn.success)?;
    let failure = check_branch(&txn.failure)?;
    for key in success.puts.iter().chain(&failure.puts) {
        if written.puts.contains(key) || written.deletes.contains(key) {
            return Err(Refusal::DuplicateKey);
        }
    }
    written.puts.extend(success.puts);
    written.puts.extend(failure.puts);
    written.deletes.merge(success.deletes);
    written.deletes.merge(failure.deletes);
    Ok(())
}

/// The upper bound of a key interval. Of two bounds at the same key, the inclusive one is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct End<'a> {
    key: &'a [u8],
    is_inclusive: bool,
}

/// A set of intervals of keys that do not overlap, sorted by their starts.
#[derive(Default)]
struct Intervals<'a> {
    ends: BTreeMap<&'a [u8], End<'a>>,
}

impl<'a> Intervals<'a> {
    /// Adds a deleted key range to the set. An unbounded range is ignored, because etcd treats its `\0` end as an
    /// ordinary key. A transaction may therefore delete all keys from some key on and put some of them again (observed
    /// on 3.5.1), which clients use to replace the contents of a range.
    fn insert(&mut self, range: &'a KeyRange) {
        let start = range.start.as_ref();
        match &range.end {
            RangeEnd::Single => self.add(start, End { key: start, is_inclusive: true }),
            RangeEnd::Before(end) if start < end.as_ref() => {
                self.add(start, End { key: end, is_inclusive: false })
            }
            RangeEnd::Before(_) | RangeEnd::Unbounded => {}
        }
    }

    fn add(&mut self, mut start: &'a [u8], mut end: End<'a>) {
        if let Some((&before, &other_end)) = self.ends.range(..=start).next_back()
            && covers(other_end, start)
        {
            start = before;
            end = end.max(other_end);
        }
        while let Some((&next, &other_end)) = self.ends.range(start..).next()
            && covers(end, next)
        {
            self.ends.remove(next);
            end = end.max(other_end);
        }
        self.ends.insert(start, end);
    }

    fn merge(&mut self, other: Self) {
        for (start, end) in other.ends {
            self.add(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.ends.range(..=key).next_back().is_some_and(|(_, end)| covers(*end, key))
    }
}

/// Whether an interval that starts at or before `key` and ends with `end` contains `key`.
fn covers(end: End<'_>, key: &[u8]) -> bool {
    key < end.key || (end.is_inclusive && key == end.key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The merged set contains exactly the keys that are in one of the inserted ranges, ignoring unbounded ranges.
        #[test]
        fn merged_intervals_equal_the_union_of_their_ranges(
            added in proptest::collection::vec(("[a-d]{1,2}", "[a-d]{0,2}|\\x00"), 0..12),
            key in "[a-d]{1,3}",
        ) {
            let ranges: Vec<_> =
                added.into_iter().map(|(start, end)| KeyRange::from_wire(start.into(), end.into())).collect();
            let mut set = Intervals::default();
            for range in &ranges {
                set.insert(range);
            }
            let bounded = |range: &&KeyRange| range.end != RangeEnd::Unbounded;
            let held = ranges.iter().filter(bounded).any(|range| range.contains(key.as_bytes()));
            prop_assert_eq!(set.contains(key.as_bytes()), held);
        }
    }
}
