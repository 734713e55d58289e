//! The linearizability oracle for keys and transactions. It takes the order of calls from the revisions in their
//! responses, instead of searching all orders.
//!
//! A successful write reports the revision that it created, and a successful read the revision that it saw. That leaves
//! three things to check:
//!
//! 1. the order agrees with real time: a call that starts after a revision was seen reads at least that revision, or
//!    writes a later one;
//! 2. replayed in that order through the [`super::model::Model`], each call produces exactly the response that it got;
//! 3. every revision up to the newest one seen has a cause: a successful write, a call whose outcome is unknown, or the
//!    revocation or expiry of a lease ([`super::replay`] searches for these).
//!
//! The order is then a linearization, with each read placed after the revision that it saw. Serializable reads are
//! exempt from the first rule, but must match the store at some revision that existed.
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
        Exemption,
        api::refusals::is_circumstantial,
        kv::claims::{Claims, Owner, Timeline, claim_of},
        violation::{LISTED_MAX, Violation, violation, violation_at},
    },
    history::{Call, History, Outcome, Reply},
};

/// Checks the real-time order: a linearizable call that starts after a revision was seen must read at least that
/// revision, or write a later one.
fn check_real_time_order(history: &History, seen: &Seen) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, op) in history.ops.iter().enumerate() {
        let through_log = matches!(
            op.outcome.reply(),
            Some(Reply::LeaseGrant(_) | Reply::LeaseRevoke(_) | Reply::Compact(_))
        );
        let Some(header) = op.outcome.reply().and_then(Reply::header) else { continue };
        let revision = header.revision;
        let (wrote, serializable) = match claim_of(at, op) {
            Some(claim) => (claim.wrote, claim.serializable),
            None if through_log => (false, false),
            None => continue,
        };
        let Some((floor, by)) = seen.before(op.start) else { continue };
        if wrote {
            crate::judged!("linear/write-in-the-past");
        } else if !serializable {
            crate::judged!("linear/stale");
        }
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

/// Returns true if a malformed request got an error (`code`, `message`) other than `refusal`, the error for its first
/// flaw. An invalid sort option may be reported first, and so may errors due to load, health or permissions.
fn is_other_than(refusal: kontiki::error::Refusal, code: i32, message: &str) -> bool {
    let status = Status::new(code.into(), message);
    let right = status.code() == Code::InvalidArgument
        && [refusal, kontiki::error::Refusal::InvalidSortOption].iter().any(|one| one.to_string() == message);
    !right && !Exemption::OtherRefusal.applies(is_circumstantial(&status))
}

/// Checks that malformed key-value requests are rejected with the right error, and that no valid request is rejected as
/// malformed.
fn check_validation(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let validity = request::validity(&op.call, history.settings.txn_ops_max);
        Exemption::OpenValidity.applies(
            validity == Validity::Open && matches!(op.call, Call::Txn(_)) && !op.outcome.is_unknown(),
        );
        if matches!(validity, Validity::Wrong(_)) && !op.outcome.is_unknown() {
            crate::judged!("linear/well-formed");
        }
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

/// Checks that a put with `ignore_value` or `ignore_lease` fails with "key not found" only if its key may have been
/// absent during the call.
fn check_key_not_found(history: &History, timeline: &Timeline) -> Vec<Violation> {
    let mut violations = Vec::new();
    for op in &history.ops {
        let Call::Put(request) = &op.call else { continue };
        let Outcome::Refused { message, .. } = &op.outcome else { continue };
        if *message != kontiki::error::Refusal::KeyNotFound.to_string() {
            continue;
        }
        let first = timeline.seen.floor(op.start).max(history.settings.first_revision);
        let versions = timeline.model.versions(&request.key);
        let ended = op.end.unwrap_or(op.start);
        let present = timeline.model.get(&request.key, first).is_some();
        // Whether the key was deleted at a revision that may have been created during the call.
        let deleted = versions.iter().any(|kv| {
            kv.is_deletion()
                && kv.mod_revision > first
                && started_before(history, timeline, kv.mod_revision, ended)
        });
        let sound = first <= timeline.sound_until && timeline.whole;
        if sound {
            crate::judged!("linear/refused");
        }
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

/// Returns true if the call that created `revision` had started by the time `at`. Also true if no call created it,
/// since a lease may expire at any time.
fn started_before(history: &History, timeline: &Timeline, revision: i64, at: crate::history::Micros) -> bool {
    match timeline.owner(history, revision) {
        Some(Owner::Op(op)) => history.ops[op].start <= at,
        Some(Owner::LeaseEnd(_) | Owner::Unexplained) | None => true,
    }
}

/// Returns a violation for the first revision at which the backend rows that the members wrote differ from the replay's
/// changes. This also catches wrong writes that no client read.
fn check_backend_rows(timeline: &Timeline) -> Option<Violation> {
    let written = timeline.seen.written()?;
    for &(revision, at) in &written.revisions {
        if revision > timeline.sound_until {
            break;
        }
        crate::judged!("linear/rows");
        let found = written.keys.changes(revision);
        let expected = timeline.model.changes(revision);
        if found != expected {
            let text = format!("revision {revision} has the rows {found:?}, not {expected:?}");
            return Some(violation_at("linear/rows", at, text));
        }
    }
    None
}

/// Counts the judgements of the replay. The replay can't count them itself, because it repeats its comparisons when it
/// backtracks.
fn count_replayed(history: &History, timeline: &Timeline) {
    for (at, op) in history.ops.iter().enumerate() {
        let is_put = matches!(op.call, Call::Put(_));
        if is_put && timeline.whole && matches!(op.outcome, Outcome::Refused { .. }) {
            crate::judged!("linear/refused-but-done");
        }
        let Some(claim) = claim_of(at, op) else { continue };
        if claim.revision > timeline.sound_until {
            continue;
        }
        if is_put {
            crate::judged!("at_most_once/applied-twice");
        }
        if claim.wrote {
            crate::judged!("linear/write");
            crate::judged!("linear/unexplained-revision");
        } else if claim.serializable {
            crate::judged!("linear/serializable");
        } else {
            crate::judged!("linear/read");
        }
    }
}

/// Replays the key-value calls of `history` through the model, and returns the result with any linearizability
/// violations.
pub fn timeline(history: &History) -> Timeline {
    timeline_knowing(history, None)
}

/// Replays the key-value calls of `history` through the model, and returns the result with any violations. `written`
/// has the changes that the members wrote at each revision, if they are known.
pub(crate) fn timeline_knowing(history: &History, written: Option<Written>) -> Timeline {
    let seen = Seen::of(history).with_written(written);
    let (claims, mut violations) = Claims::of(history);
    violations.extend(check_real_time_order(history, &seen));
    violations.extend(check_validation(history));
    let mut timeline = Replay::new(history, seen, claims).run();
    count_replayed(history, &timeline);
    violations.append(&mut timeline.violations);
    timeline.violations = violations;
    let refused = check_key_not_found(history, &timeline);
    timeline.violations.extend(refused);
    timeline.violations.extend(check_backend_rows(&timeline));
    timeline
}

/// Checks that the key-value calls and transactions in `history` are linearizable.
pub fn check(history: &History) -> Vec<Violation> {
    timeline(history).violations
}
