//! What a write costs the cluster, in bytes of values.
//!
//! A write pays in advance for its entry and for the keys that it will visit, as the key index counts them. If its application takes
//! longer than that has paid for, its connection owes the difference, and pays it with its next writes.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use crate::{
    knob::Knob,
    mvcc::{Compare, CompareTarget, Op, PutRequest, Store, TxnRequest},
    state::{Command, proposer},
    sync::{Mutex, lock},
    table::Tables,
    types::{KeyRange, NodeId, RangeEnd},
};

/// What an entry costs besides its bytes.
pub(super) const ENTRY_COST: usize = 1_024;

/// What a microsecond of the apply worker costs. It deletes about one key in that time.
pub(super) const KEY_COST: usize = 64;

/// To put a key, or to read its value, takes longer than to visit it.
const PUT_COST: usize = 4 * KEY_COST;
const READ_COST: usize = 128 * KEY_COST;

/// What an expensive branch costs that would not run now. It may yet run, so only eight such writes fit into the window.
const UNTAKEN_BRANCH_COST: usize = 180 << 10;

/// The price of the keys and stored values that a command would visit now.
pub(super) fn of_visits(store: &Store<impl Tables>, command: &Command) -> usize {
    match command {
        Command::Put(put) => of_put(store, put),
        Command::Delete(delete) => keys_in(store, &delete.range) * KEY_COST,
        Command::Txn(txn) => of_txn(store, txn),
        _ => 0,
    }
}

fn keys_in(store: &Store<impl Tables>, range: &KeyRange) -> usize {
    if range.end == RangeEnd::Single { 1 } else { store.count_now(range) }
}

fn of_put(store: &Store<impl Tables>, put: &PutRequest) -> usize {
    PUT_COST + if put.ignore_value { store.size_now(&put.key) } else { 0 }
}

fn of_txn(store: &Store<impl Tables>, txn: &TxnRequest) -> usize {
    let of_op = |op: &Op| match op {
        Op::Put(put) => of_put(store, put),
        Op::Txn(nested) => of_txn(store, nested),
        Op::Delete(delete) => keys_in(store, &delete.range) * KEY_COST,
        Op::Range(_) | Op::Missing => 0,
    };
    let of_compare = |Compare { target, range, .. }: &Compare| match target {
        CompareTarget::Value(_) if range.end == RangeEnd::Single => store.size_now(&range.start),
        CompareTarget::Value(_) => keys_in(store, range) * READ_COST,
        _ => keys_in(store, range) * KEY_COST,
    };
    let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(of_op).sum::<usize>());
    let compares = txn.compare.iter().map(of_compare).sum::<usize>();
    let decide = || store.txn_readonly(&TxnRequest { compare: txn.compare.clone(), ..TxnRequest::default() });
    compares
        + match (compares < READ_COST && success.max(failure) > UNTAKEN_BRANCH_COST).then(decide) {
            Some(Ok(decided)) => UNTAKEN_BRANCH_COST.max(if decided.succeeded { success } else { failure }),
            _ => success.max(failure),
        }
}

/// The price of the time that a write has taken to apply.
pub(super) fn of_time(took: Duration) -> usize {
    (took.as_micros() as usize).saturating_mul(KEY_COST)
}

/// A quicker entry is not recorded.
const RECORDED_MICROS_MIN: u64 = 100;

/// So many times are kept that no request has taken, because its client has left.
const RECORDS_MAX: usize = 4_096;

/// Is added to each measured time. The simulator's clock stands still while an entry is applied.
const ADDED_MICROS: Knob<u64> = Knob::new("write_cost.added_micros", 0, 100..=2_000);

/// How long this member's slow writes have taken to apply, by request id.
#[derive(Default)]
pub(super) struct ApplyTimes(Mutex<BTreeMap<u64, Duration>>);

impl ApplyTimes {
    pub fn take(&self, id: u64) -> Duration {
        lock(&self.0).remove(&id).unwrap_or_default()
    }

    /// Returns a function for the apply worker, which calls it with each request id before it applies that request, and with None at
    /// the end of the batch.
    pub fn stopwatch(&self, me: NodeId, micros: impl Fn() -> u64) -> impl Fn(Option<u64>) {
        let running = Cell::new(None::<(u64, u64)>);
        move |next| {
            let now = micros();
            let next = next.filter(|id| proposer(*id) == me.0 as u16).map(|id| (id, now));
            if let Some((id, start)) = running.replace(next)
                && let took @ RECORDED_MICROS_MIN.. = now.saturating_sub(start) + ADDED_MICROS.get()
            {
                let mut times = lock(&self.0);
                times.insert(id, Duration::from_micros(took));
                if times.len() > RECORDS_MAX {
                    times.pop_first();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expensive_branch_that_would_not_run_is_neither_free_nor_paid_in_full() {
        let store =
            Store::open(crate::storage::MemBackend::new(), Default::default()).expect("empty tables open");
        let puts = || vec![Op::Put(PutRequest::default()); 5_000];
        let cost = |success, failure| of_txn(&store, &TxnRequest { compare: Vec::new(), success, failure });
        assert_eq!(
            [cost(puts(), Vec::new()), cost(Vec::new(), puts())],
            [5_000 * PUT_COST, UNTAKEN_BRANCH_COST]
        );
    }

    #[test]
    fn each_slow_request_of_this_member_gets_its_own_time() {
        let (times, now) = (ApplyTimes::default(), Cell::new(0));
        let (lap, own, other) = (times.stopwatch(NodeId(1), || now.get()), 1 << 48, 2 << 48);
        let requests = [(own, 5_000), (own + 1, 3), (other, 9_000), (own + 2, 700)];
        for (id, micros) in requests {
            lap(Some(id));
            now.set(now.get() + micros);
        }
        lap(None);
        assert_eq!(requests.map(|(id, _)| times.take(id).as_micros()), [5_000, 0, 0, 700]);
    }
}
