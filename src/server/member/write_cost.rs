//! Estimates the load that a write puts on the cluster. The write window (`write_window`) admits writes by this cost,
//! whose unit is the cost of one byte of a value.
//!
//! A write is charged in advance for its entry and for the keys that it will visit, as the key index counts them.
//! Deleted keys cost nothing, because the index skips them. The time that a write really takes plays no part: it would
//! include the server's own pauses.

use crate::{
    mvcc::{Compare, CompareTarget, Op, PutRequest, Store, TxnRequest},
    state::Command,
    table::Tables,
    types::{KeyRange, RangeEnd},
};

/// The fixed write-window cost of a log entry, in bytes, which is added to the entry's size.
pub(super) const ENTRY_COST: usize = 1_024;

/// The write-window cost, in bytes, of visiting one key. The apply worker deletes about one key per microsecond.
pub(super) const KEY_COST: usize = 64;

/// The write-window cost of putting one key, in bytes. Like reading a value (`READ_COST`), it takes longer than only
/// visiting the key.
const PUT_COST: usize = 4 * KEY_COST;
const READ_COST: usize = 128 * KEY_COST;

/// The write-window cost of a transaction's expensive branch that the compares would not select right now. It may still
/// run, so the cost lets only eight such writes fit into the window.
const UNTAKEN_BRANCH_COST: usize = 180 << 10;

/// Returns the write-window cost of the keys and stored values that `command` would visit if it were applied now.
pub(super) fn visit_cost(store: &Store<impl Tables>, command: &Command) -> usize {
    match command {
        Command::Put(put) => put_cost(store, put),
        Command::Delete(delete) => keys_in(store, &delete.range) * KEY_COST,
        Command::Txn(txn) => txn_cost(store, txn),
        _ => 0,
    }
}

fn keys_in(store: &Store<impl Tables>, range: &KeyRange) -> usize {
    if range.end == RangeEnd::Single { 1 } else { store.count_now(range) }
}

fn put_cost(store: &Store<impl Tables>, put: &PutRequest) -> usize {
    PUT_COST + if put.ignore_value { store.size_now(&put.key) } else { 0 }
}

fn op_cost(store: &Store<impl Tables>, op: &Op) -> usize {
    match op {
        Op::Put(put) => put_cost(store, put),
        Op::Txn(nested) => txn_cost(store, nested),
        Op::Delete(delete) => keys_in(store, &delete.range) * KEY_COST,
        Op::Range(_) | Op::Missing => 0,
    }
}

fn compare_cost(store: &Store<impl Tables>, Compare { target, range, .. }: &Compare) -> usize {
    match target {
        CompareTarget::Value(_) if range.end == RangeEnd::Single => store.size_now(&range.start),
        CompareTarget::Value(_) => keys_in(store, range) * READ_COST,
        _ => keys_in(store, range) * KEY_COST,
    }
}

fn txn_cost(store: &Store<impl Tables>, txn: &TxnRequest) -> usize {
    let success: usize = txn.success.iter().map(|op| op_cost(store, op)).sum();
    let failure: usize = txn.failure.iter().map(|op| op_cost(store, op)).sum();
    let compares: usize = txn.compare.iter().map(|compare| compare_cost(store, compare)).sum();
    let costlier_branch = success.max(failure);

    // If the compares are cheap and a branch is expensive, evaluate them to see which branch would run.
    if compares < READ_COST && costlier_branch > UNTAKEN_BRANCH_COST {
        let compares_only = TxnRequest { compare: txn.compare.clone(), ..TxnRequest::default() };
        if let Ok(decided) = store.txn_readonly(&compares_only) {
            let taken_branch = if decided.succeeded { success } else { failure };
            return compares + taken_branch.max(UNTAKEN_BRANCH_COST);
        }
    }
    compares + costlier_branch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expensive_branch_that_would_not_run_is_neither_free_nor_paid_in_full() {
        let store = Store::open(crate::storage::MemBackend::new(), crate::mvcc::StoreOptions::default())
            .expect("empty tables open");
        let puts = || vec![Op::Put(PutRequest::default()); 5_000];
        let cost = |success, failure| txn_cost(&store, &TxnRequest { compare: Vec::new(), success, failure });
        assert_eq!(
            [cost(puts(), Vec::new()), cost(Vec::new(), puts())],
            [5_000 * PUT_COST, UNTAKEN_BRANCH_COST]
        );
    }
}
