//! The ledger oracle, which checks responses against the sequence of states that the cluster really went through.
//!
//! A recorded history does not show what calls with an unknown outcome did, or when a lease without keys expired. The
//! simulator sees each backend row that members write, and records it in a [`Ledger`]. That fixes the order of all
//! changes, as revisions do for keys. Each change must have a cause, and each response must fit one of the states that
//! existed during its call.
//!
//! ```text
//!   states:   ─ 7 granted (5 s) ─ put a on 7 ─ 7 ended ─ 7 granted (2 s) ─
//!   calls:              ├── TimeToLive 7: 5 s, [a] ✓ ──┤      ├── renewal of 7: 5 s ✗ ──┤
//! ```
//!
//! So the checks stay exact when clients reuse an id, repeat a request, or use a lease, lock or token that they no
//! longer hold.
//!
//! | file | guarantee |
//! |---|---|
//! | `responses.rs` | headers, errors, members and alarms fit one state between a call and its return |
//! | `causes.rs` | membership changes, compactions and the clearing of NOSPACE happen only on request |
//! | `leases.rs` | each lease was granted, lasts for its TTL and then expires, also across pauses and leaders; responses describe it |
//! | `queues.rs` | locks and elections go to the oldest key; a call changes no queue key but its own |
//! | `users.rs` | users and roles change as requested, and responses describe them |
//! | `access.rs` | a request is served if and only if the deciding auth state permits it; invalid tokens are rejected |
//! | `tokens.rs` | a token lasts for its TTL and then expires, but not for a call that waits for a lock |
//! | `revocations.rs` | a watch ends when its user loses the permission |
//! | `unsafe_changes.rs` | invalid and dangerous changes of the membership or the leader are rejected |
//! | `endpoint.rs` | an endpoint keeps the order of writes, and never shows older data than before |

mod access;
mod causes;
mod circumstances;
mod cluster;
mod endpoint;
mod leases;
mod proposals;
mod queues;
mod responses;
mod revocations;
mod rows;
mod states;
mod store;
mod tokens;
mod unsafe_changes;
mod users;

use self::states::States;
pub use self::{
    circumstances::Circumstances, proposals::label, rows::Ledger, states::is_checkpoint, tokens::token_probe,
};
use super::{
    Report,
    kv::{model::Model, order::Written},
    violation::LISTED_MAX,
};
use crate::{check::Exemption, history::History};

/// Checks `history` against the backend rows in `ledger`, and adds the findings to `report`. Returns the key-value
/// store at all revisions, or `None` if the rows are incomplete or contradict each other.
pub fn check(history: &History, ledger: &Ledger, report: &mut Report) -> Option<Model> {
    judge(history, ledger, report).map(|written| written.keys)
}

/// Runs the ledger oracle like [`check`], but also returns when each revision and compaction was written, and which
/// revisions came from leases.
pub(super) fn judge(history: &History, ledger: &Ledger, report: &mut Report) -> Option<Written> {
    report.violations.extend(ledger.conflict.clone());
    if let Some(why) = &ledger.gap {
        Exemption::NoLedger.count();
        report.undecided.push(format!("the ledger has a gap: {why}"));
        return None;
    }
    let states = match States::of(history, ledger) {
        Ok(states) => states,
        Err(violation) => {
            report.violations.push(violation);
            return None;
        }
    };

    let oracles = [
        leases::check,
        queues::check,
        users::check,
        access::check,
        tokens::check,
        revocations::check,
        responses::check,
        causes::check,
        unsafe_changes::check,
        endpoint::check,
    ];
    for oracle in oracles {
        report.violations.extend(oracle(&states).into_iter().take(LISTED_MAX));
    }
    Some(states.into_written())
}

/// Extracts the key-value changes from `ledger`, as [`judge`] does, but without checking the history. `None` if the
/// rows are incomplete or contradict each other.
pub(super) fn written(history: &History, ledger: &Ledger) -> Option<Written> {
    if ledger.gap.is_some() {
        return None;
    }
    let states = States::of(history, ledger).ok()?;
    Some(states.into_written())
}
