//! Leases, locks, elections and users, judged by the order in which the cluster changed them.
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
//! | `leases.rs` | each generation of an id was granted, lasts as promised and then ends; answers describe it |
//! | `queues.rs` | locks and elections go to the oldest key; a call changes no place but its own |
//! | `users.rs` | users and roles change as requested, and answers describe them |
//! | `access.rs` | a request is served if and only if the state that decides it permits it; void tokens are rejected |

mod access;
mod leases;
mod queues;
mod rows;
mod states;
mod store;
mod users;

use self::states::States;
pub use self::{rows::Ledger, states::is_checkpoint};
use super::{Report, kv::model::Model, violation::LISTED_MAX};
use crate::{check::Excuse, history::History};

/// Checks a history against the rows that its cluster wrote, and adds what it finds to `report`. Returns the keys at all
/// revisions, unless the rows are incomplete or contradict each other.
pub fn check(history: &History, ledger: &Ledger, report: &mut Report) -> Option<Model> {
    if let Some(why) = &ledger.gap {
        Excuse::NoLedger.count();
        report.undecided.push(format!("the ledger has a gap: {why}"));
        return None;
    }
    let states = States::of(history, ledger).map_err(|violation| report.violations.push(violation)).ok()?;
    for oracle in [leases::check, queues::check, users::check, access::check] {
        report.violations.extend(oracle(&states).into_iter().take(LISTED_MAX));
    }
    count_unjudged(&states);
    Some(states.keys)
}

/// Counts what the rows could decide, and no rule asks them for.
fn count_unjudged(states: &States<'_>) {
    use super::kv::{claims::claim, order::Seen, request::Writes};
    use crate::history::{Call, Outcome, Reply};
    use kontiki::error::Refusal;
    let seen = Seen::of(states.history);
    (seen.last().max(1)..states.keys.revision()).for_each(|_| Excuse::UnseenRevision.count());
    for op in &states.history.ops {
        let said = |refusal| states::failed_with(op, refusal);
        let floor = states.all[*states.window(op).start()].revision;
        Excuse::FloorBySight.applies(
            claim(0, op).is_some_and(|claim| !claim.serializable) && seen.floor(op.start).max(1) < floor,
        );
        let writes = !Writes::of(&op.call).is_empty()
            || store::is_change(&op.call)
            || matches!(op.call, Call::LeaseGrant(_) | Call::LeaseRevoke(_));
        Excuse::UndeliveredCall
            .applies(writes && op.outcome == Outcome::Unknown("connection refused".into()));
        Excuse::UnansweredCompaction
            .applies(matches!(op.call, Call::Compact(_)) && op.outcome.is_unknown() && op.member != 0);
        let by_branch =
            [Refusal::KeyNotFound, Refusal::LeaseNotFound, Refusal::Compacted, Refusal::FutureRevision];
        Excuse::TxnRefusal.applies(matches!(op.call, Call::Txn(_)) && by_branch.into_iter().any(said));
        Excuse::AlarmsOfAnyTime
            .applies(said(Refusal::Corrupt) || matches!(op.outcome.reply(), Some(Reply::Alarm(_))));
        Excuse::NoSpace.applies(said(Refusal::NoSpace));
    }
}

/// The keys that [`check`] returns, without a judgment of the history.
pub(super) fn keys(history: &History, ledger: &Ledger) -> Option<Model> {
    ledger.gap.is_none().then(|| States::of(history, ledger).ok())?.map(|states| states.keys)
}
