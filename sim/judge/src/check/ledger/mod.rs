//! Responses, judged by the order in which the cluster changed its rows.
//!
//! A history leaves open what calls without an answer did, and when a lease without keys expired. A simulator sees
//! each row that members write, and notes it in a [`Ledger`]. That is a witness, as revisions are for keys: each change
//! in it needs a cause, and each answer must be true of one of the states that there were while its call ran.
//!
//! ```text
//!   states:   ─ 7 granted (5 s) ─ put a on 7 ─ 7 ended ─ 7 granted (2 s) ─
//!   calls:              ├── TimeToLive 7: 5 s, [a] ✓ ──┤      ├── renewal of 7: 5 s ✗ ──┤
//! ```
//!
//! So the answers stay exact when clients use an id again, repeat a request, or use what they no longer hold.
//!
//! | file | promise |
//! |---|---|
//! | `responses.rs` | headers, refusals, members and alarms are those of one state between a call and its return |
//! | `causes.rs` | members change, history is compacted and NOSPACE ends only on request |
//! | `leases.rs` | each generation of an id was granted, lasts as promised and then ends; answers describe it |
//! | `queues.rs` | locks and elections go to the oldest key; a call changes no place but its own |
//! | `users.rs` | users and roles change as requested, and answers describe them |
//! | `access.rs` | a request is served if and only if the state that decides it permits it; void tokens are rejected |

mod access;
mod causes;
mod cluster;
mod leases;
mod queues;
mod responses;
mod rows;
mod states;
mod store;
mod users;

use self::states::States;
pub use self::{rows::Ledger, states::is_checkpoint};
use super::{
    Report,
    kv::{model::Model, order::Written},
    violation::LISTED_MAX,
};
use crate::{check::Excuse, history::History};

/// Checks a history against the rows that its cluster wrote, and adds what it finds to `report`. Returns the keys at all
/// revisions, unless the rows are incomplete or contradict each other.
pub fn check(history: &History, ledger: &Ledger, report: &mut Report) -> Option<Model> {
    judge(history, ledger, report).map(|written| written.keys)
}

/// Like [`check`]; also returns when and why the revisions were written.
pub(super) fn judge(history: &History, ledger: &Ledger, report: &mut Report) -> Option<Written> {
    report.violations.extend(ledger.conflict.clone());
    if let Some(why) = &ledger.gap {
        Excuse::NoLedger.count();
        report.undecided.push(format!("the ledger has a gap: {why}"));
        return None;
    }
    let states = States::of(history, ledger).map_err(|violation| report.violations.push(violation)).ok()?;
    for oracle in [leases::check, queues::check, users::check, access::check, responses::check, causes::check]
    {
        report.violations.extend(oracle(&states).into_iter().take(LISTED_MAX));
    }
    Some(states.into_written())
}

/// What [`judge`] returns, without a judgment of the history.
pub(super) fn written(history: &History, ledger: &Ledger) -> Option<Written> {
    ledger.gap.is_none().then(|| States::of(history, ledger).ok())?.map(States::into_written)
}
