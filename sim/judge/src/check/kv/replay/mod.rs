//! The core of the linearizability oracle: replays the key-value calls through the model in revision order, and
//! searches for the cause of each revision that no successful write claims.
//!
//! Such a revision is a *gap*. Its possible causes are tried in turn: calls with an unknown outcome that had started
//! before the revision was seen, and leases that were revoked or expired. A cause must agree with what watches and
//! reads saw of the revision ([`super::evidence`]), which usually leaves one. If several remain, the first is chosen. A
//! later response that does not fit makes the search backtrack to the newest gap that could affect it: one whose causes
//! touch the same keys, directly or through other gaps. This is Wing and Gong's search, with the partition by keys
//! computed on demand.
//!
//! A response that does not fit, and that no gap can affect, is a violation; the replay then continues from the model's
//! state. After a failed search the state is unknown, and the replay stops.

mod gaps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    claims::{Claim, Claims, Owner, Timeline, footprint},
    compare,
    evidence::Evidence,
    model::{Model, Refused},
    order::Seen,
    request::{describe, is_rewrite},
    types::{Span, show},
};
use crate::{
    check::violation::{LISTED_MAX, Violation, violation},
    history::{Call, History, Op, Reply},
};

/// The budget of the backtracking search: how many revisions and reads it may replay again before it gives up.
const REDONE_MAX: usize = 400_000;

/// The maximum number of revisions attributed to one `is_rewrite` record, which lets members put a lock's key again
/// repeatedly.
const REWRITES_MAX: usize = 1_000;

/// A set of key ranges. It is a set because the search encounters the same ranges many times.
type Spans = BTreeSet<Span>;

/// A response or revision that does not fit the model, with the key ranges involved. It is reported unless backtracking
/// resolves it.
struct Mismatch {
    violation: Violation,
    keys: Vec<Span>,
}

/// A decision of the search: the cause chosen for a revision that no successful write claims, and the alternatives left
/// to try.
struct Choice {
    revision: i64,
    taken: Owner,
    untried_causes: Vec<Owner>,
    /// The key ranges that any of the revision's possible causes touches.
    spans: Spans,
    /// The key ranges of the later mismatches that made the search backtrack to this choice.
    mismatch_spans: Spans,
    /// Whether another cause also fits the evidence, and would have made different changes.
    ambiguous: bool,
}

/// The state of replaying one history's key-value calls through the model, including the backtracking search.
pub(crate) struct Replay<'a> {
    history: &'a History,
    seen: Seen,
    claims: Claims,
    evidence: Evidence,
    /// For each key, the indices in `claims.open` of the unknown-outcome calls that may put it. `deleters` has those
    /// that may delete.
    putters: BTreeMap<Bytes, Vec<usize>>,
    deleters: Vec<usize>,
    /// Maps a call with an unknown outcome (an index into `claims.open`) to a revision whose observed put only that
    /// call can have made.
    reserved_calls: BTreeMap<usize, i64>,
    used_calls: BTreeSet<usize>,
    choices: Vec<Choice>,
    model: Model,
    owners: Vec<Owner>,
    last_revision: i64,
    /// How much of the budget [`REDONE_MAX`] the search has used.
    redone_steps: usize,
    furthest_mismatch: Option<(i64, Mismatch)>,
    reported: BTreeSet<(&'static str, u64)>,
    violations: Vec<Violation>,
    undecided: Vec<String>,
    sound_until: i64,
}

fn spans_overlap(a: &Spans, b: &Spans) -> bool {
    a.iter().any(|a| b.iter().any(|b| a.meets(b)))
}

impl<'a> Replay<'a> {
    pub fn new(history: &'a History, seen: Seen, claims: Claims) -> Self {
        let written = seen.written().map(|written| &written.keys);
        let first = history.settings.first_revision;
        let acknowledged = claims.writes.len();
        let leases = history.ops.iter().filter(|op| matches!(op.call, Call::LeaseGrant(_))).count();
        let rewrites = REWRITES_MAX * history.ops.iter().filter(|op| is_rewrite(op)).count();
        let possible = first + (acknowledged + claims.open.len() + leases + rewrites) as i64;
        // Stop at the first revision that the calls can't account for; further ones would add nothing.
        let last_revision = seen.last().max(written.map_or(0, Model::revision)).min(possible + 1);
        let gaps: Vec<i64> =
            (first + 1..=last_revision).filter(|revision| !claims.writes.contains_key(revision)).collect();
        let evidence = Evidence::collect(history, &gaps).with_rows(written, &gaps);
        let mut replay = Self {
            history,
            seen,
            claims,
            evidence,
            putters: BTreeMap::new(),
            deleters: Vec::new(),
            reserved_calls: BTreeMap::new(),
            used_calls: BTreeSet::new(),
            choices: Vec::new(),
            model: Model::new(first),
            owners: Vec::new(),
            last_revision,
            redone_steps: 0,
            furthest_mismatch: None,
            reported: BTreeSet::new(),
            violations: Vec::new(),
            undecided: Vec::new(),
            sound_until: i64::MAX,
        };
        replay.index_open_calls();
        replay.reserve(&gaps);
        replay
    }

    fn index_open_calls(&mut self) {
        for (number, (_, writes)) in self.claims.open.iter().enumerate() {
            let keys: BTreeSet<&Bytes> = writes.puts.iter().map(|(key, _)| key).collect();
            for key in keys {
                self.putters.entry(key.clone()).or_default().push(number);
            }
            if !writes.deletes.is_empty() {
                self.deleters.push(number);
            }
        }
    }

    /// Reserves a call for one of the revisions `gaps` if it alone can have made the put seen there. Other revisions
    /// try it last.
    fn reserve(&mut self, gaps: &[i64]) {
        for gap in gaps {
            let Some(kv) = self.evidence.any_put(*gap) else { continue };
            let putters = self.putters.get(&kv.key).into_iter().flatten();
            let mut able = putters.filter(|number| {
                let (_, writes) = &self.claims.open[**number];
                writes.puts.iter().any(|(key, value)| {
                    *key == kv.key && value.as_ref().is_none_or(|value| *value == kv.value)
                })
            });
            if let Some(only) = able.next()
                && able.next().is_none()
            {
                self.reserved_calls.insert(*only, *gap);
            }
        }
    }

    /// Returns true if the backend rows that the members wrote are known, as they are in a simulated run.
    fn is_exact(&self) -> bool {
        self.seen.written().is_some()
    }

    fn op(&self, claim: &Claim) -> &'a Op {
        &self.history.ops[claim.op]
    }

    /// Replays all revisions and reads in order, and returns the resulting `Timeline`.
    pub fn run(mut self) -> Timeline {
        let mut reads = 0;
        let mut revision = self.history.settings.first_revision;
        let mut resumed = false;
        'revisions: loop {
            let first = self.history.settings.first_revision;
            let made = if revision > first && !resumed { self.replay_revision(revision) } else { Ok(()) };
            if let Err(mismatch) = made {
                match self.resolve_mismatch(revision, mismatch) {
                    Settled::Reported => {}
                    Settled::Resume(at) => {
                        revision = at;
                        resumed = true;
                        reads = self.claims.reads.partition_point(|read| read.revision < at);
                        continue 'revisions;
                    }
                    Settled::Lost => break,
                }
            }
            resumed = false;
            while let Some(&read) = self.claims.reads.get(reads)
                && read.revision <= revision
            {
                reads += 1;
                let Some(mismatch) = self.check_read(&read) else { continue };
                match self.resolve_mismatch(revision, mismatch) {
                    Settled::Reported => {}
                    Settled::Resume(at) => {
                        revision = at;
                        resumed = true;
                        reads = self.claims.reads.partition_point(|read| read.revision < at);
                        continue 'revisions;
                    }
                    Settled::Lost => break 'revisions,
                }
            }
            if revision >= self.last_revision {
                break;
            }
            revision += 1;
        }
        let Self { model, owners, seen, violations, undecided, sound_until, choices, last_revision, .. } =
            self;
        // From the first ambiguous choice on, the model may differ from the real store.
        let chosen =
            choices.iter().find(|choice| choice.ambiguous).map_or(i64::MAX, |choice| choice.revision - 1);
        let sound_until = sound_until.min(model.revision()).min(chosen);
        let whole = sound_until >= last_revision;
        Timeline { model, owners, seen, violations, undecided, sound_until, whole }
    }

    /// Backtracks if another cause of an earlier revision could resolve `mismatch`, and otherwise reports it as a
    /// violation.
    fn resolve_mismatch(&mut self, revision: i64, mismatch: Mismatch) -> Settled {
        let mut keys: Spans = mismatch.keys.iter().cloned().collect();
        if self.has_alternatives(&keys) {
            if self.furthest_mismatch.as_ref().is_none_or(|(at, _)| *at < revision) {
                self.furthest_mismatch = Some((revision, mismatch));
            }
            return self.backtrack(&mut keys);
        }
        self.report(mismatch.violation, revision);
        let revisions = self.model.revision() - self.history.settings.first_revision;
        self.owners.resize(revisions as usize, Owner::Unexplained);
        Settled::Reported
    }

    fn report(&mut self, violation: Violation, revision: i64) {
        self.sound_until = self.sound_until.min(revision - 1);
        let subject = violation.ops.first().copied().unwrap_or(revision as u64);
        if self.violations.len() < LISTED_MAX && self.reported.insert((violation.rule, subject)) {
            self.violations.push(violation);
        }
    }

    /// Returns true if backtracking could change the state of `keys`: an earlier choice that affects them has causes
    /// left to try, or has discarded one because of another mismatch.
    fn has_alternatives(&self, keys: &Spans) -> bool {
        let mut keys = keys.clone();
        for choice in self.choices.iter().rev() {
            if spans_overlap(&choice.spans, &keys) {
                if !choice.untried_causes.is_empty() || !choice.mismatch_spans.is_empty() {
                    return true;
                }
                keys.extend(choice.spans.iter().cloned());
            }
        }
        false
    }

    /// Backtracks to the newest choice that could affect `keys`, and tries its next cause. Gives up if none or no
    /// budget is left.
    fn backtrack(&mut self, keys: &mut Spans) -> Settled {
        while let Some(mut choice) = self.choices.pop() {
            self.release(choice.taken);
            if !spans_overlap(&choice.spans, keys) {
                continue;
            }
            self.redone_steps += (self.model.revision() - choice.revision) as usize + 1;
            self.rewind(choice.revision - 1);
            keys.append(&mut choice.mismatch_spans);
            if self.redone_steps > REDONE_MAX {
                let text = format!(
                    "the causes of revision {} and those behind it were too many to try",
                    choice.revision
                );
                self.undecided.push(text);
                return self.give_up(choice.revision);
            }
            let revision = choice.revision;
            if self.choose_cause(revision, choice.untried_causes, &choice.spans, keys) {
                return Settled::Resume(revision);
            }
            keys.append(&mut choice.spans);
        }
        let (at, mismatch) = self.furthest_mismatch.take().expect("a search began with a mismatch");
        self.report(mismatch.violation, at);
        self.give_up(self.model.revision() + 1)
    }

    fn give_up(&mut self, revision: i64) -> Settled {
        self.sound_until = self.sound_until.min(revision - 1);
        Settled::Lost
    }

    fn release(&mut self, owner: Owner) {
        if let Owner::Op(op) = owner {
            self.used_calls.remove(&op);
        }
    }

    fn rewind(&mut self, revision: i64) {
        self.model.undo_to(revision);
        self.owners.truncate((revision - self.history.settings.first_revision) as usize);
    }

    /// Creates `revision` in the model, by replaying the successful write that claims it or else by searching for its
    /// cause.
    fn replay_revision(&mut self, revision: i64) -> Result<(), Mismatch> {
        match self.claims.writes.get(&revision).copied() {
            Some(claim) => {
                self.owners.push(Owner::Op(claim.op));
                self.replay_write(&claim)
            }
            None => self.fill_gap(revision),
        }
    }

    /// Executes a put, delete or transaction on the model, and returns the response or error that it must get. `None`
    /// for any other call.
    fn execute(&mut self, call: &Call) -> Option<Result<Reply, Refused>> {
        Some(match call {
            Call::Put(request) => self.model.put(request).map(Reply::Put),
            Call::DeleteRange(request) => Ok(Reply::DeleteRange(self.model.delete(request))),
            Call::Txn(request) => self.model.txn(request).map(Reply::Txn),
            _ => return None,
        })
    }

    fn replay_write(&mut self, claim: &Claim) -> Result<(), Mismatch> {
        let op = self.op(claim);
        let before = self.model.revision();
        let result = self.execute(&op.call);
        let moved = self.model.revision() > before;
        if !moved {
            self.model.skip();
        }
        let differs = match result {
            Some(Ok(expected)) if moved => diff_response(op, &expected, self.is_exact()),
            Some(Ok(_)) => Some("there was nothing for it to change".to_owned()),
            Some(Err(refused)) => Some(format!("it should have been refused ({refused:?})")),
            None => None,
        };
        match differs {
            Some(text) => Err(self.mismatch(op, claim.revision, "linear/write", &text)),
            None => Ok(()),
        }
    }

    fn mismatch(&self, op: &Op, revision: i64, rule: &'static str, text: &str) -> Mismatch {
        let text =
            format!("the answer to {} at revision {revision} is not the model's: {text}", describe(op));
        Mismatch { violation: violation(rule, text, &[op]), keys: footprint(&op.call) }
    }

    /// Checks a call that read without writing against the model's current state, and returns the mismatch if its
    /// response differs.
    fn check_read(&mut self, claim: &Claim) -> Option<Mismatch> {
        let op = self.op(claim);
        let now = self.model.revision();
        // Only work after the first backtrack counts against the budget.
        if !self.choices.is_empty() && self.redone_steps > 0 {
            self.redone_steps += 1;
        }
        let text = if claim.revision < self.history.settings.first_revision {
            Some(format!("the recording began at revision {}", self.history.settings.first_revision))
        } else if let Call::LeaseRevoke(request) = &op.call {
            return self.check_revocation(op, request.id);
        } else if let (Call::Range(request), Some(Reply::Range(seen))) = (&op.call, op.outcome.reply()) {
            if request.revision > claim.revision {
                Some("it asks for a later one, and should have been refused".to_owned())
            } else {
                let at = if request.revision > 0 { request.revision } else { claim.revision };
                compare::diff_range(request, &self.model.range(request, at), seen, self.is_exact())
            }
        } else {
            let result = self.execute(&op.call);
            let moved = self.model.revision() > now;
            self.model.undo_to(now);
            match result {
                Some(_) if moved => Some("it should have changed something".to_owned()),
                Some(Ok(expected)) => diff_response(op, &expected, self.is_exact()),
                Some(Err(refused)) => Some(format!("it should have been refused ({refused:?})")),
                None => None,
            }
        };
        let rule = if claim.serializable { "linear/serializable" } else { "linear/read" };
        text.map(|text| self.mismatch(op, claim.revision, rule, &text))
    }

    /// Checks a successful `LeaseRevoke` whose response has the model's current revision. Returns a mismatch if the
    /// lease still has keys, or if they were deleted at another revision. A client that watches from the response's
    /// revision would otherwise miss events.
    fn check_revocation(&self, op: &Op, lease: i64) -> Option<Mismatch> {
        let now = self.model.revision();
        let attached = self.model.leased(lease).into_iter().flatten();
        let (text, keys) = if let Some(key) = attached.clone().next() {
            let text =
                format!("{} was answered, and {} is still on it at revision {now}", describe(op), show(key));
            (text, attached.map(Span::one).collect())
        } else {
            let end = self.owners.iter().rposition(|owner| *owner == Owner::LeaseEnd(lease))?;
            let end = self.history.settings.first_revision + 1 + end as i64;
            if end == now {
                return None;
            }
            let text = format!("{} was answered at revision {now}, and its keys went at {end}", describe(op));
            (text, self.model.changes(end).iter().map(|change| Span::one(&change.kv.key)).collect())
        };
        Some(Mismatch { violation: violation("lease/revoked", text, &[op]), keys })
    }
}

/// How the replay continues after a mismatch between the history and the model.
enum Settled {
    /// The mismatch was reported as a violation, and the replay continues.
    Reported,
    /// The search chose another cause for this revision, and the replay resumes from there.
    Resume(i64),
    /// The search failed or gave up, so the store's state is unknown and the replay stops.
    Lost,
}

/// Describes how the response to `op` differs from the model's `expected`, if it does. `exact` requires sort ties in
/// key order.
fn diff_response(op: &Op, expected: &Reply, exact: bool) -> Option<String> {
    match (&op.call, expected, op.outcome.reply()) {
        (_, Reply::Put(a), Some(Reply::Put(b))) => compare::diff_put(a, b),
        (_, Reply::DeleteRange(a), Some(Reply::DeleteRange(b))) => compare::diff_delete(a, b),
        (Call::Txn(request), Reply::Txn(a), Some(Reply::Txn(b))) => compare::diff_txn(request, a, b, exact),
        _ => Some("it is of another kind than the request".to_owned()),
    }
}
