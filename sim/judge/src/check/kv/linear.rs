//! Linearizability of keys and transactions, with the revisions as witness.
//!
//! An answered write names its revision, and an answered read the one that it saw, so the order that the store claims
//! is known. Three things are left to check:
//!
//! 1. the claim agrees with real time: what starts after a revision was seen is not before it (a write is behind it);
//! 2. replayed in that order through the [`super::model::Model`], each call has just the answer that it got;
//! 3. every revision up to the newest seen has an owner: an answered write, a call whose outcome is unknown, or the
//!    end of a lease ([`super::replay`] searches).
//!
//! Then the order is a linearization: reads sit behind the revision that they saw. Serializable reads are free of the
//! first rule, but what they saw must have been the whole store at some revision that existed.
//!
//! ```text
//! put a=1 ──OK@2    put a=2 ──(no answer)        get a ──2@3
//! revisions:   2: put a=1   3: nobody answered; put a=2 fits and had started   reads at 3: a=2 ✓
//! ```

use tonic::{Code, Status};

use super::{
    order::{By, Seen, Written},
    replay::Replay,
    request::{self, Validity},
};
use crate::{
    check::{
        Excuse,
        api::refusals::is_circumstantial,
        kv::claims::{Claims, Owner, Timeline, claim},
        violation::{LISTED_MAX, Violation, violation},
    },
    history::{Call, History, Outcome, Reply},
};

/// The first rule: what starts after a revision was seen is not before it.
fn real_time(history: &History, seen: &Seen) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, op) in history.ops.iter().enumerate() {
        let through_log = matches!(
            op.outcome.reply(),
            Some(Reply::LeaseGrant(_) | Reply::LeaseRevoke(_) | Reply::Compact(_))
        );
        let Some(revision) = op.outcome.reply().and_then(Reply::header).map(|header| header.revision) else {
            continue;
        };
        let (wrote, serializable) = match claim(at, op) {
            Some(claim) => (claim.wrote, claim.serializable),
            None if through_log => (false, false),
            None => continue,
        };
        let Some((floor, by)) = seen.before(op.start) else { continue };
        if serializable || revision > floor || (revision == floor && !wrote) {
            continue;
        }
        let who = match by {
            By::Op(id) => format!("call {id}"),
            By::Watch(id) => format!("watch {id}"),
        };
        let did = if wrote { "was answered as the write of" } else { "saw" };
        let text = format!(
            "{} {did} revision {revision}, though {who} had seen revision {floor} before it started",
            request::describe(op)
        );
        let rule = if wrote { "linear/write-in-the-past" } else { "linear/stale" };
        let mut found = violation(rule, text, &[op]);
        match by {
            By::Op(id) => found.ops.push(id),
            By::Watch(id) => found.watches.push(id),
        }
        violations.push(found);
    }
    violations.sort_by_key(|violation| violation.at);
    violations.truncate(LISTED_MAX);
    violations
}

const MALFORMED_TEXTS: [kontiki::error::Refusal; 5] = [
    kontiki::error::Refusal::EmptyKey,
    kontiki::error::Refusal::ValueProvided,
    kontiki::error::Refusal::LeaseProvided,
    kontiki::error::Refusal::TooManyOps,
    kontiki::error::Refusal::DuplicateKey,
];

/// Whether a malformed request got another error than that of its first flaw. An unknown sort option may be first.
fn is_other_than(refusal: kontiki::error::Refusal, code: i32, message: &str) -> bool {
    let status = Status::new(code.into(), message);
    let right = status.code() == Code::InvalidArgument
        && [refusal, kontiki::error::Refusal::InvalidSortOption].iter().any(|one| one.to_string() == message);
    !right && !Excuse::OtherRefusal.applies(is_circumstantial(&status))
}

/// Requests that are wrong in themselves are refused, and others are not refused for that.
fn well_formed(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let validity = request::validity(&op.call, history.settings.txn_ops_max);
        Excuse::OpenValidity.applies(
            validity == Validity::Open && matches!(op.call, Call::Txn(_)) && !op.outcome.is_unknown(),
        );
        let text = match (&op.outcome, validity) {
            (Outcome::Ok(_), Validity::Wrong(refusal)) => {
                format!("{} was answered, though it has to be refused: {refusal}", request::describe(op))
            }
            (Outcome::Refused { message, .. }, Validity::Fine)
                if MALFORMED_TEXTS.iter().any(|text| text.to_string() == *message) =>
            {
                format!("{} was refused as malformed ({message}), which it is not", request::describe(op))
            }
            (Outcome::Refused { code, message }, Validity::Wrong(refusal))
                if is_other_than(refusal, *code, message) =>
            {
                format!(
                    "{} was refused with code {code} ({message}), not with: {refusal}",
                    request::describe(op)
                )
            }
            _ => continue,
        };
        violations.push(violation("linear/well-formed", text, &[op]));
    }
    violations.truncate(LISTED_MAX);
    violations
}

/// A put that keeps the old value or lease is refused only if its key may have been absent while it ran.
fn absent_keys(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let (Call::Put(request), Outcome::Refused { message, .. }) = (&op.call, &op.outcome) else {
            continue;
        };
        if *message != kontiki::error::Refusal::KeyNotFound.to_string() {
            continue;
        }
        let first = timeline.seen.floor(op.start).max(history.settings.first_revision);
        let versions = timeline.model.versions(&request.key);
        let ended = op.end.unwrap_or(op.start);
        let present = timeline.model.get(&request.key, first).is_some();
        // It was not deleted at any revision that could have been while the call ran.
        let deleted = versions.iter().any(|kv| {
            kv.is_deletion()
                && kv.mod_revision > first
                && started_before(history, timeline, kv.mod_revision, ended)
        });
        let sound = first <= timeline.sound_until && timeline.whole;
        if present && !deleted && sound {
            let text = format!(
                "{} was refused since its key is not there, which it was at revision {first} and after",
                request::describe(op)
            );
            violations.push(violation("linear/refused", text, &[op]));
        }
    }
    violations
}

/// Whether the call that made `revision` had started at `at`; leases may end at any time.
fn started_before(history: &History, timeline: &Timeline, revision: i64, at: crate::history::Micros) -> bool {
    match timeline.owner(history, revision) {
        Some(Owner::Op(op)) => history.ops[op].start <= at,
        Some(Owner::LeaseEnd(_) | Owner::Unexplained) | None => true,
    }
}

/// The members wrote what the calls did, also where no client has looked.
fn other_rows(timeline: &Timeline) -> Option<Violation> {
    let written = timeline.seen.written()?;
    let mut sound = written.revisions.iter().take_while(|(revision, _)| *revision <= timeline.sound_until);
    sound.find_map(|&(revision, at)| {
        let (found, due) = (written.keys.changes(revision), timeline.model.changes(revision));
        let text =
            (found != due).then(|| format!("revision {revision} has the rows {found:?}, not {due:?}"))?;
        Some(Violation { rule: "linear/rows", text, ops: Vec::new(), watches: Vec::new(), at })
    })
}

/// Replays the history.
pub fn timeline(history: &History) -> Timeline {
    timeline_knowing(history, None)
}

/// Replays the history. `written` is what the members wrote at each revision, if that is known.
pub(crate) fn timeline_knowing(history: &History, written: Option<Written>) -> Timeline {
    let seen = Seen::of(history).knowing(written);
    let (claims, mut violations) = Claims::of(history);
    violations.extend(real_time(history, &seen));
    violations.extend(well_formed(history));
    let mut timeline = Replay::new(history, seen, claims).run();
    violations.append(&mut timeline.violations);
    timeline.violations = violations;
    let refused = absent_keys(history, &timeline);
    timeline.violations.extend(refused);
    timeline.violations.extend(other_rows(&timeline));
    timeline
}

/// Checks keys and transactions.
pub fn check(history: &History) -> Vec<Violation> {
    timeline(history).violations
}
