//! The oracles: each reads a [`History`] and says what in it can't be.
//!
//! An oracle knows one promise of the API or of the algorithm, from etcd's documents and the Raft paper, and nothing of
//! how Kontiki keeps it. It has to be silent about right histories whatever faults were injected, so it judges what
//! was seen, and takes the weaker reading where a call's outcome is open.
//!
//! | oracle | promise |
//! |---|---|
//! | [`raft`] | one leader a term, logs match, what is committed stays, what is acknowledged is durable |
//! | [`members`] | members are what was asked for, and the list of them is what raft counts by |
//! | [`state_hash`] | what has applied the same is the same |
//! | [`kv::linear`] | keys and transactions are linearizable; serializable reads are of some moment; nothing is done twice |
//! | [`compaction`] | what is gone is refused, what is not gone is served |
//! | [`watch`] | ordered, unique, atomic, reliable, bookmarkable, true |
//! | [`lease`] | leases end, not early, and stay ended |
//! | [`locks`] | one holds at a time, in turn |
//! | [`authz`] | what is answered was permitted, and what is denied was not |
//! | [`ledger`] | each change has a cause, and each response fits a state of its time; it reads what members wrote |
//! | [`revision`] | headers name one cluster, and never go back |
//! | [`api`] | single answers and streams fit their requests and their member; it is asked while the run goes |
//! | [`v2`] | the v2 API is linearizable, its watches are complete, and its keys expire; it reads calls of its own |
//! | [`proxy`] | the gRPC proxy tells its clients what the cluster has told it; it sees the proxy's two sides |
//! | [`transport`] | links deliver what was sent, once; it follows each message while the run goes |
//! | [`liveness`] | in the liveness phase, calls are answered and members come to the same state |
//!
//! What no history tells, such as who was made to differ, is judged while the run goes, by functions beside the oracle
//! whose rule it is ([`state_hash::blame`], [`liveness::rest`], [`backup`]). In a simulated run, `promises`
//! judges each message, response and sync at its moment.

pub mod api;
pub mod auth;
pub mod backup;
#[doc(hidden)]
pub mod bank;
mod excuses;
pub mod kv;
pub mod lease;
pub mod ledger;
pub mod liveness;
pub mod locks;
mod matching;
pub mod members;
#[doc(hidden)]
pub mod promises;
pub mod proxy;
pub mod raft;
pub mod revision;
pub mod rules;
pub mod state_hash;
pub mod transport;
pub mod v2;
pub mod violation;

use std::path::Path;

pub use self::{excuses::Excuse, violation::Violation};
pub use crate::deprecated::check::*;
use crate::history::History;

/// What the oracles found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// What can't be, the likely cause first.
    pub violations: Vec<Violation>,
    /// What could not be decided within the search's budget, one sentence each; no violation.
    pub undecided: Vec<String>,
    /// How many revisions were judged with certainty, and how many there were.
    pub judged: (u64, u64),
    /// How many calls, watch responses and facts were looked at.
    pub looked_at: usize,
}

impl Report {
    /// Whether nothing is wrong.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Has every oracle look at `history`.
pub fn all(history: &History) -> Report {
    all_knowing(history, None)
}

/// Like [`all`], for a cluster whose rows are known. They also tell what calls without an answer did to the keys.
pub fn with_ledger(history: &History, ledger: &ledger::Ledger) -> Report {
    let mut exact = Report::default();
    let written = ledger::judge(history, ledger, &mut exact);
    let mut report = all_knowing(history, written);
    report.violations.append(&mut exact.violations);
    report.undecided.append(&mut exact.undecided);
    report
}

/// What happened at each revision. The ledger spares the search for what calls without an answer did.
pub fn timeline_with_ledger(history: &History, ledger: &ledger::Ledger) -> kv::claims::Timeline {
    Excuse::uncounted(|| kv::linear::timeline_knowing(history, ledger::written(history, ledger)))
}

fn all_knowing(history: &History, written: Option<kv::order::Written>) -> Report {
    let responses: usize = history.watches.iter().map(|watch| watch.responses.len()).sum();
    let looked_at = history.ops.len() + responses + history.messages.len() + history.applied.len();
    let has_ledger = written.is_some();
    let timeline = kv::linear::timeline_knowing(history, written);
    // What members do wrong shows to clients; not the other way round.
    let mut violations = raft::check(history);
    violations.extend(members::check_knowing(history, has_ledger));
    violations.extend(state_hash::check(history));
    violations.extend(timeline.violations.iter().cloned());
    violations.extend(kv::compaction::check_with(history, &timeline));
    violations.extend(kv::watch::check_with(history, &timeline));
    violations.extend(lease::check_with(history, &timeline));
    violations.extend(locks::check_with(history, &timeline));
    violations.extend(auth::authz::check_with(history, &timeline));
    violations.extend(revision::check(history));
    violations.extend(liveness::check(history));
    let first = history.settings.first_revision;
    let all = timeline.owners.len() as u64;
    let judged = (((timeline.sound_until - first).max(0) as u64).min(all), all);
    (judged.0..all).for_each(|_| Excuse::UncertainRevision.count());
    for owner in &timeline.owners {
        if let kv::claims::Owner::Op(op) = *owner
            && let op = &history.ops[op]
            && op.outcome.is_unknown()
            && !Excuse::LockRewrite.applies(kv::request::is_rewrite(op))
        {
            Excuse::UnansweredCause.count();
        }
    }
    Report { violations, undecided: timeline.undecided, judged, looked_at }
}

/// Has every oracle look at a recorded file (`history::jsonl` has the format).
pub fn check_file(path: &Path) -> anyhow::Result<Report> {
    Ok(all(&History::load(path)?))
}
