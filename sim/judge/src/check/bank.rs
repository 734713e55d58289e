//! The oracle of the bank workload, in which clients move money between accounts with transactions. It checks
//! atomicity: money is never created or destroyed, so each read of all accounts must sum to zero.

use kontiki::wire::etcdserverpb as pb;

use super::{
    kv::types::Kv,
    violation::{Violation, violation},
};
use crate::history::{Call, History, Op, Reply};

/// The keys of the bank accounts. Each value begins with the balance, and an account whose key is absent has a balance
/// of zero.
pub const KEYS: [&str; 3] = ["bank/a", "bank/b", "bank/c"];

/// Builds the range request that reads all bank accounts.
pub fn read_all(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "bank/".into(), range_end: "bank0".into(), serializable, ..Default::default() }
}

/// Returns the mod revision and the balance of each account in a response to [`read_all`]. `None` if the response is
/// malformed.
pub fn accounts(response: &pb::RangeResponse) -> Option<[(i64, i64); KEYS.len()]> {
    let mut accounts = [(0, 0); KEYS.len()];
    for raw in &response.kvs {
        let kv = Kv::from_raw(raw)?;
        let balance = str::from_utf8(&kv.value).ok()?.split(' ').next()?.parse().ok()?;
        accounts[KEYS.iter().position(|key| *key == kv.key)?] = (kv.mod_revision, balance);
    }
    Some(accounts)
}

/// Returns a violation for each read of all bank accounts whose balances do not sum to zero, which means that it saw
/// only part of a transfer.
pub fn check(history: &History) -> Vec<Violation> {
    history.ops.iter().filter_map(wrong_total).collect()
}

/// Returns a violation if `op` read all accounts, and their balances do not sum to zero.
fn wrong_total(op: &Op) -> Option<Violation> {
    let Call::Range(request) = &op.call else { return None };
    let Some(Reply::Range(response)) = op.outcome.reply() else { return None };
    if *request != read_all(request.serializable) {
        return None;
    }

    crate::judged!("bank/total");
    let total = accounts(response).map(|all| all.iter().map(|(_, balance)| balance).sum::<i64>());
    if total == Some(0) {
        return None;
    }
    Some(violation("bank/total", format!("the balances sum to {total:?}"), &[op]))
}
