//! The part of the ledger oracle that checks that an endpoint behaves like a single server, even when its member relays
//! requests to a peer. Linearizability does not imply these rules: it lets a failed write take effect at any time, and
//! a serializable read show any past state.
//!
//! | rule | requirement |
//! |---|---|
//! | `endpoint/reflection` | a read, hash or new watch is no older than what its member has acknowledged or sent on a watch |
//! | `endpoint/write-order` | a relayed write does not overtake an earlier one of its connection that the member proposed |
//! | `endpoint/abandoned-write` | a write that its client gave up is not proposed once a later write is acknowledged |

use std::collections::BTreeMap;

use super::{
    proposals::{Proposal, label_in},
    states::{States, end_of},
};
use crate::{
    check::{
        Exemption,
        kv::{
            claims::claim_of,
            request::{describe, txn_is_serializable},
            types::Kv,
        },
        violation::{Violation, violation},
    },
    history::{Call, Micros, Op, Outcome, Reply, Up},
    judged,
};

/// For each process, as (member, time of its start): the revisions that it has shown to clients, each with the time at
/// which a client got it. Both rise.
#[derive(Default)]
struct Shown(BTreeMap<(u32, Micros), Vec<(Micros, i64)>>);

impl Shown {
    fn of(states: &States<'_>) -> Self {
        let mut shown = Self::default();
        for op in &states.history.ops {
            if let Some(claim) = claim_of(0, op).filter(|claim| !claim.serializable) {
                shown.add(states, op.member, op.start, end_of(op), claim.revision);
            }
        }
        for log in &states.history.watches {
            for (at, response) in &log.responses {
                if let Some(kv) = response.events.last().and_then(|event| Kv::from_raw(event.kv.as_ref()?)) {
                    shown.add(states, log.member, log.start, *at, kv.mod_revision);
                }
            }
        }
        for revisions in shown.0.values_mut() {
            revisions.sort_unstable();
            let mut newest = 0;
            for (_, revision) in revisions {
                newest = newest.max(*revision);
                *revision = newest;
            }
        }
        shown
    }

    fn add(&mut self, states: &States<'_>, member: u32, requested: Micros, received: Micros, revision: i64) {
        if let Some(up) = states.process_during(member, requested, received) {
            self.0.entry((member, up.at)).or_default().push((received, revision));
        }
    }

    /// Returns the newest revision that the process had shown before the time `at`.
    fn before(&self, up: &Up, at: Micros) -> Option<i64> {
        let revisions = self.0.get(&(up.member, up.at))?;
        let earlier = &revisions[..revisions.partition_point(|(received, _)| *received < at)];
        earlier.last().map(|(_, revision)| *revision)
    }
}

/// A request that a member may serve from its own state, with the revision at which it did so.
struct LocalRead {
    member: u32,
    start: Micros,
    end: Micros,
    /// `None` if the request failed.
    revision: Option<i64>,
    description: String,
}

fn is_local_read(call: &Call) -> bool {
    match call {
        Call::Range(range) => range.serializable,
        Call::Txn(txn) => txn_is_serializable(txn),
        Call::HashKv(_) => true,
        _ => false,
    }
}

fn local_reads(states: &States<'_>) -> Vec<LocalRead> {
    let mut reads = Vec::new();
    for op in states.history.ops.iter().filter(|op| is_local_read(&op.call)) {
        let revision = op.outcome.reply().and_then(Reply::header).map(|header| header.revision);
        let description = format!("{} {}", op.call.name(), op.id);
        reads.push(LocalRead { member: op.member, start: op.start, end: end_of(op), revision, description });
    }
    // A watch with a start revision does not depend on the member's own.
    for log in states.history.watches.iter().filter(|log| log.create.start_revision == 0) {
        let Some((at, created)) = log.responses.iter().find(|(_, response)| response.created) else {
            continue;
        };
        let revision = if created.canceled { None } else { created.header.map(|header| header.revision) };
        let description = format!("the new watch {}", log.id);
        reads.push(LocalRead { member: log.member, start: log.start, end: *at, revision, description });
    }
    reads
}

/// Returns whether the process had yet to apply `revision` at the time `at`, so that its own state would be too old.
fn is_behind(states: &States<'_>, up: &Up, revision: i64, at: Micros) -> bool {
    let applied = &states.history.applied;
    let earlier = &applied[..applied.partition_point(|batch| batch.at < at)];
    let newest =
        earlier.iter().rfind(|batch| batch.node == up.node && (batch.snapshot || batch.revision.is_some()));
    newest.and_then(|batch| batch.revision).is_some_and(|own| own < revision)
}

fn check_reflection(states: &States<'_>) -> Vec<Violation> {
    let shown = Shown::of(states);
    let mut found = Vec::new();
    for read in local_reads(states) {
        let Some(up) = states.process_during(read.member, read.start, read.end) else { continue };
        let Some(floor) = shown.before(up, read.start) else { continue };
        if is_behind(states, up, floor, read.start) {
            judged!("endpoint/reflection");
        }
        if let Some(revision) = read.revision.filter(|revision| *revision < floor) {
            let text = format!(
                "member {} had shown revision {floor}, and then served {} at revision {revision}",
                read.member, read.description
            );
            found.push(Violation { at: read.end, ..violation("endpoint/reflection", text, &[]) });
        }
    }
    found
}

/// A write whose request has a label, so that the ledger knows who proposed it, and when.
struct LabeledWrite<'a> {
    op: &'a Op,
    proposal: Option<&'a Proposal>,
    /// The revision at which the write took effect, if it did.
    revision: Option<i64>,
}

impl<'a> LabeledWrite<'a> {
    fn of(states: &'a States<'a>, op: &'a Op) -> Option<Self> {
        let (label, version) = match &op.call {
            Call::Put(put) => {
                let label = label_in(&put.value)?;
                (label, states.keys.versions(&put.key).iter().find(|kv| kv.value == put.value))
            }
            // A client with labels deletes its key at most once.
            Call::DeleteRange(delete) => {
                let label = label_in(&delete.range_end)?;
                (label, states.keys.versions(&delete.key).iter().find(|kv| kv.is_deletion()))
            }
            _ => return None,
        };
        Some(Self {
            op,
            proposal: states.ledger.proposals.get(label),
            revision: version.map(|kv| kv.mod_revision),
        })
    }
}

/// Returns the rule that forbids the failed write `older` to take effect after the acknowledged write `newer` of the
/// same client, if any does. Counts each rule that applies as judged.
fn rule_against_overtaking(
    states: &States<'_>,
    older: &LabeledWrite<'_>,
    newer: &LabeledWrite<'_>,
) -> Option<&'static str> {
    let circumstances = &states.ledger.circumstances;
    let up = states.process_during(older.op.member, older.op.start, end_of(newer.op))?;
    let is_same_endpoint = older.op.member == newer.op.member;
    if older.op.outcome == Outcome::Unknown(Outcome::NO_RESPONSE.into()) {
        let may_miss_cancellation =
            circumstances.pauses_handlers || circumstances.has_connections && !is_same_endpoint;
        if Exemption::UnseenCancellation.applies(may_miss_cancellation) {
            return None;
        }
    }
    let is_older_proposed_here = older.proposal.is_some_and(|proposal| proposal.by == up.node);
    let is_newer_proposed_elsewhere = newer.proposal.is_some_and(|proposal| proposal.by != up.node);
    if is_same_endpoint && is_older_proposed_here && is_newer_proposed_elsewhere {
        judged!("endpoint/write-order");
        return Some("endpoint/write-order");
    }
    // Another endpoint knows nothing of a write that is on its way to a relay target.
    if Exemption::RelayedCall
        .applies(!is_same_endpoint && circumstances.has_relayed(up.member, older.op.start))
    {
        return None;
    }
    judged!("endpoint/abandoned-write");
    // The network may delay a write that was proposed in time.
    let is_proposed_late = older.proposal?.last_at > end_of(newer.op);
    if is_proposed_late { Some("endpoint/abandoned-write") } else { None }
}

fn check_write_order(states: &States<'_>) -> Vec<Violation> {
    let writes: Vec<_> = states.history.ops.iter().filter_map(|op| LabeledWrite::of(states, op)).collect();
    let mut found = Vec::new();
    for older in writes.iter().filter(|write| write.op.outcome.may_take_effect()) {
        let newer = writes.iter().find(|write| {
            write.op.client == older.op.client
                && write.op.id > older.op.id
                && write.op.outcome.reply().is_some()
        });
        let Some(newer) = newer else { continue };
        let rule = rule_against_overtaking(states, older, newer);
        let acknowledged = newer.op.outcome.reply().and_then(Reply::header).map(|header| header.revision);
        if let Some(rule) = rule
            && older.revision > acknowledged
        {
            let text =
                format!("{} had failed, and took effect after {}", describe(older.op), describe(newer.op));
            found.push(violation(rule, text, &[older.op, newer.op]));
        }
    }
    found
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    [check_reflection(states), check_write_order(states)].concat()
}
