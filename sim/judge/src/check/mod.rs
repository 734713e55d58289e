//! The oracles. Each one reads a recorded [`History`] and reports behaviour that a correct cluster can't show.
//!
//! An oracle checks one guarantee of the API or of Raft, taken from etcd's documentation and the Raft paper, and does
//! not depend on how Kontiki implements it. It must accept every correct history, whatever faults were injected. So it
//! checks only what was observed, and allows for either possibility when the outcome of a call is unknown.
//!
//! | oracle | guarantee |
//! |---|---|
//! | [`raft`] | one leader per term, logs match, committed entries survive, acknowledged entries are durable |
//! | [`members`] | the member list matches the requested changes and Raft's configuration |
//! | [`state_hash`] | members have equal state at equal applied indices |
//! | [`kv::linear`] | KV calls are linearizable; a serializable read shows a past state; no request is applied twice |
//! | [`compaction`] | compacted revisions are rejected, and all others are served |
//! | [`watch`] | events are ordered, unique, atomic, reliable, bookmarkable, and match the store |
//! | [`lease`] | leases expire, never early, and do not come back |
//! | [`locks`] | a lock has one holder at a time, in queue order |
//! | [`authz`] | exactly the permitted requests are served |
//! | [`ledger`] | each change in the backend rows has a cause, and each response fits a state during its call |
//! | [`revision`] | response headers name one cluster, and never go backwards |
//! | [`api`] | each response and stream fits its request and its member's state; checked during the run |
//! | [`v2`] | the v2 API is linearizable, its watches are complete, and its keys expire; uses a separate list of calls |
//! | [`proxy`] | the gRPC proxy gives its clients what the cluster gave it; observes both sides of the proxy |
//! | [`transport`] | peer links deliver what was sent, once; tracks each message during the run |
//! | [`liveness`] | in the liveness phase, calls get responses and members converge |
//!
//! Some facts are not in the history, such as which member was corrupted on purpose. The simulator checks those during
//! the run, with functions next to the related oracle ([`state_hash::blame`], [`liveness::rest`], [`backup`]). In a
//! simulated run, `invariants` also checks each message, response and disk sync at the moment it happens.

pub mod api;
pub mod auth;
pub mod backup;
#[doc(hidden)]
pub mod bank;
mod exemptions;
#[doc(hidden)]
pub mod invariants;
#[doc(hidden)]
pub mod judged;
pub mod kv;
pub mod lease;
pub mod ledger;
pub mod liveness;
pub mod locks;
mod matching;
pub mod members;
pub mod proxy;
pub mod raft;
pub mod revision;
#[doc(hidden)]
pub mod rule_list;
pub mod rules;
#[doc(hidden)]
pub mod space;
pub mod state_hash;
pub mod transport;
pub mod v2;
pub mod violation;

use std::path::Path;

/// The old name of [`Exemption`].
pub use self::exemptions::Exemption as Excuse;
pub use self::{exemptions::Exemption, violation::Violation};
pub use crate::deprecated::check::*;
use crate::history::History;

/// The result of running the oracles on a recorded history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The violations found, with the likely root cause first.
    pub violations: Vec<Violation>,
    /// One sentence for each check that could not be decided within the search budget. These are not violations.
    pub undecided: Vec<String>,
    /// The number of revisions that the linearizability oracle checked with certainty, and the total number of
    /// revisions.
    pub judged: (u64, u64),
    /// The total number of calls, watch responses, peer messages and apply batches in the checked history.
    pub looked_at: usize,
}

impl Report {
    /// Returns true if no oracle found a violation.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

/// Runs all oracles that need only the recorded `history`.
pub fn all(history: &History) -> Report {
    all_knowing(history, None)
}

/// Runs the oracles of [`all`] and the ledger oracle. `ledger` has the backend rows that the members wrote, which also
/// show what calls with an unknown outcome did to the keys.
pub fn with_ledger(history: &History, ledger: &ledger::Ledger) -> Report {
    let mut exact = Report::default();
    let written = ledger::judge(history, ledger, &mut exact);
    let mut report = all_knowing(history, written);
    report.violations.append(&mut exact.violations);
    report.undecided.append(&mut exact.undecided);
    report
}

/// Reconstructs what happened at each revision. The backend rows in `ledger` show what calls with an unknown outcome
/// did, which saves searching for it.
pub fn timeline_with_ledger(history: &History, ledger: &ledger::Ledger) -> kv::claims::Timeline {
    Exemption::uncounted(|| kv::linear::timeline_knowing(history, ledger::written(history, ledger)))
}

fn all_knowing(history: &History, written: Option<kv::order::Written>) -> Report {
    let responses: usize = history.watches.iter().map(|watch| watch.responses.len()).sum();
    let looked_at = history.ops.len() + responses + history.messages.len() + history.applied.len();
    let has_ledger = written.is_some();
    let timeline = kv::linear::timeline_knowing(history, written);
    // Member-level violations come first: they can cause client-visible ones, but not the reverse.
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
    let certain = ((timeline.sound_until - first).max(0) as u64).min(all);
    for _ in certain..all {
        Exemption::UncertainRevision.count();
    }
    for owner in &timeline.owners {
        if let kv::claims::Owner::Op(op) = *owner
            && let op = &history.ops[op]
            && op.outcome.is_unknown()
            && !Exemption::LockRewrite.applies(kv::request::is_rewrite(op))
        {
            Exemption::UnansweredCause.count();
        }
    }
    Report { violations, undecided: timeline.undecided, judged: (certain, all), looked_at }
}

/// Loads a recorded history from a file in the format of `history::jsonl`, and runs the oracles on it.
pub fn check_file(path: &Path) -> anyhow::Result<Report> {
    Ok(all(&History::load(path)?))
}
