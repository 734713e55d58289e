//! The part of the replay that explains a *gap*, a revision that no successful write claims. It lists the possible
//! causes, and applies the first that fits the evidence.

use bytes::Bytes;

use super::{Choice, Mismatch, Replay, Spans};
use crate::{
    check::{
        kv::{
            claims::{Owner, footprint, keys_of},
            request::{Writes, describe, is_rewrite},
            types::{Span, show_kv},
        },
        violation::Violation,
    },
    history::{Micros, Outcome},
};

/// The maximum number of possible causes that are tried for one revision that no successful write claims.
const CAUSES_MAX: usize = 4_096;

/// The maximum number of a revision's alternative causes that are compared. With more, it counts as ambiguous
/// unchecked.
const COMPARED_MAX: usize = 64;

fn all_keys() -> Vec<Span> {
    vec![Span::new(&Bytes::new(), &Bytes::from_static(&[0]))]
}

impl Replay<'_> {
    /// Applies a cause for a revision that no successful write claims. If none fits, applies the observed changes and
    /// fails.
    pub(super) fn fill_gap(&mut self, revision: i64) -> Result<(), Mismatch> {
        let causes = self.possible_causes(revision);
        let spans: Spans = causes.iter().flat_map(|cause| self.spans_touched_by(*cause)).collect();
        if self.choose_cause(revision, causes, &spans, &Spans::new()) {
            return Ok(());
        }
        let mut mismatch = self.unexplained_mismatch(revision);
        // A cause may have failed because an earlier choice changed another key that it touches.
        mismatch.keys.extend(spans);
        let known = self.evidence.known_changes(revision);
        self.model.force(known);
        self.owners.push(Owner::Unexplained);
        Err(mismatch)
    }

    fn spans_touched_by(&self, cause: Owner) -> Vec<Span> {
        match cause {
            Owner::Op(op) => footprint(&self.history.ops[op].call),
            Owner::LeaseEnd(lease) => self.model.leased(lease).into_iter().flatten().map(Span::one).collect(),
            Owner::Unexplained => Vec::new(),
        }
    }

    /// Applies the first of `causes` that fits the evidence for `revision`, and records the choice. Returns false if
    /// none fits.
    pub(super) fn choose_cause(
        &mut self,
        revision: i64,
        causes: Vec<Owner>,
        spans: &Spans,
        mismatch_spans: &Spans,
    ) -> bool {
        let mut causes = causes.into_iter();
        while let Some(cause) = causes.next() {
            if self.redone_steps > 0 {
                self.redone_steps += 1;
            }
            if !self.try_cause(revision, cause) {
                continue;
            }
            if let Owner::Op(op) = cause
                && !is_rewrite(&self.history.ops[op])
            {
                self.used_calls.insert(op);
            }
            self.owners.push(cause);
            let untried_causes: Vec<Owner> = causes.collect();
            let ambiguous = !self.is_exact() && self.is_ambiguous(revision, cause, &untried_causes);
            let spans = spans.clone();
            let mismatch_spans = mismatch_spans.clone();
            self.choices.push(Choice {
                revision,
                taken: cause,
                untried_causes,
                spans,
                mismatch_spans,
                ambiguous,
            });
            return true;
        }
        false
    }

    /// Applies `cause` to the model. Returns true if it creates `revision` with changes that fit the evidence;
    /// otherwise rolls it back.
    fn try_cause(&mut self, revision: i64, cause: Owner) -> bool {
        let moved = match cause {
            Owner::Op(op) => {
                let history = self.history;
                matches!(self.execute(&history.ops[op].call), Some(Ok(_)))
            }
            Owner::LeaseEnd(lease) => self.model.end_lease(lease),
            Owner::Unexplained => false,
        };
        let made = moved && self.model.revision() == revision;
        let agrees =
            made && self.evidence.find_contradiction(revision, &self.model.changes(revision)).is_none();
        if !agrees {
            self.model.undo_to(revision - 1);
        }
        agrees
    }

    /// Returns true if one of the causes `others` also fits `revision`, but makes different changes than the chosen
    /// cause `taken`.
    fn is_ambiguous(&mut self, revision: i64, taken: Owner, others: &[Owner]) -> bool {
        if others.len() > COMPARED_MAX {
            return true;
        }
        let changes = self.model.changes(revision);
        self.model.undo_to(revision - 1);
        let other = others.iter().any(|cause| {
            let differs = self.try_cause(revision, *cause) && self.model.changes(revision) != changes;
            self.model.undo_to(revision - 1);
            differs
        });
        let again = self.try_cause(revision, taken);
        assert!(again, "it did just before");
        other
    }

    /// Returns the calls with an unknown outcome and the leases that could have created `revision`, most likely first.
    fn possible_causes(&self, revision: i64) -> Vec<Owner> {
        let written = self.seen.written();
        if let Some(lease) = written.and_then(|written| written.lease_ends.get(&revision)) {
            return vec![Owner::LeaseEnd(*lease)];
        }

        if let Some(kv) = self.evidence.any_put(revision) {
            let mut numbers: Vec<usize> = self.putters.get(&kv.key).into_iter().flatten().copied().collect();
            numbers.retain(|number| self.is_available(*number, revision));
            // Rewrites come first: they can be used any number of times, so no later gap loses its cause.
            numbers.sort_by_key(|number| {
                let is_single_use = !is_rewrite(&self.history.ops[self.open_op(*number)]);
                (is_single_use, self.is_reserved_elsewhere(*number, revision))
            });
            return numbers.into_iter().map(|number| Owner::Op(self.open_op(number))).collect();
        }

        // If the rows are known, they name each revision that a lease caused, and this is not one.
        let mut leases: Vec<i64> = if written.is_none() { self.model.leases().collect() } else { Vec::new() };
        let mut numbers = Vec::new();
        if let Some(key) = self.evidence.any_deletion(revision) {
            leases.retain(|lease| self.model.leased(*lease).is_some_and(|keys| keys.contains(key)));
            for &number in &self.deleters {
                let (_, writes) = &self.claims.open[number];
                if writes.deletes.iter().any(|span| span.contains(key)) {
                    numbers.push(number);
                }
            }
        } else {
            numbers.extend(0..self.claims.open.len());
        }
        numbers.retain(|number| self.is_available(*number, revision));
        numbers.sort_by_key(|number| self.is_reserved_elsewhere(*number, revision));

        let calls = numbers.into_iter().map(|number| Owner::Op(self.open_op(number)));
        let ends = leases.into_iter().map(Owner::LeaseEnd);
        calls.chain(ends).take(CAUSES_MAX).collect()
    }

    /// Returns the index in `History::ops` of the call `claims.open[number]`.
    fn open_op(&self, number: usize) -> usize {
        let (op, _) = self.claims.open[number];
        op
    }

    /// Returns true if the call `claims.open[number]` explains no other revision yet, and started before `revision` was
    /// known to exist.
    fn is_available(&self, number: usize, revision: i64) -> bool {
        let op = self.open_op(number);
        !self.used_calls.contains(&op) && self.seen.floor(self.history.ops[op].start) < revision
    }

    /// Returns true if the call `claims.open[number]` is reserved for a revision other than `revision`.
    fn is_reserved_elsewhere(&self, number: usize, revision: i64) -> bool {
        self.reserved_calls.get(&number).is_some_and(|gap| *gap != revision)
    }

    /// Builds the mismatch for a revision that no call or lease explains, naming any call that wrote the observed
    /// value.
    fn unexplained_mismatch(&self, revision: i64) -> Mismatch {
        let known = self.evidence.known_changes(revision);
        let mut keys = keys_of(&known);
        let mut ops = Vec::new();
        let mut rule = "linear/unexplained-revision";
        let mut text = match known.first() {
            Some(kv) => {
                format!("revision {revision} was seen with {}, which no open call explains", show_kv(kv))
            }
            None => format!("revision {revision} was passed, and no open call or lease explains it"),
        };
        if let Some(kv) = self.evidence.any_put(revision) {
            let writer = self.history.ops.iter().find(|op| {
                let writes = Writes::of(&op.call);
                writes.puts.iter().any(|(key, value)| *key == kv.key && value.as_ref() == Some(&kv.value))
            });
            if let Some(op) = writer {
                match &op.outcome {
                    Outcome::Ok(reply) => {
                        rule = "at_most_once/applied-twice";
                        let first = reply.header().map_or(0, |header| header.revision);
                        text = format!(
                            "what {} wrote at revision {first} was written again at {revision}",
                            describe(op)
                        );
                    }
                    Outcome::Refused { message, .. } => {
                        rule = "linear/refused-but-done";
                        text = format!(
                            "{} was refused ({message}), and yet is there at revision {revision}",
                            describe(op)
                        );
                    }
                    Outcome::Unknown(_) => {
                        rule = "at_most_once/applied-twice";
                        text += &format!(
                            "; {}, whose outcome is unknown, is used up or does not fit",
                            describe(op)
                        );
                    }
                }
                ops.push(op.id);
            }
        }
        if keys.is_empty() {
            keys = all_keys();
        }
        let at = self.seen.first(revision).unwrap_or(Micros(0));
        let watches = self.evidence.watches(revision);
        Mismatch { violation: Violation { rule, text, ops, watches, at }, keys }
    }
}
