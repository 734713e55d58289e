//! The ledger oracle's checks of the lock and election services. Each name has a queue of keys, one for each waiting
//! lease. The oldest key must win, and a call must not remove any key but its own.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    wire::v3electionpb::{CampaignRequest, LeaderKey},
};

use super::states::{States, failed_with, revision_of};
use crate::{
    check::{
        Exemption,
        kv::{
            request::{Writes, describe},
            types::{Kv, Span, show},
        },
        locks::{key_of, queue},
        violation::{Violation, violation},
    },
    history::{Call, Micros, Op, Reply},
};

/// The minimum time that a waiting lock call has to claim a shared key after another call has released it. It is the
/// members' timeout of two seconds, as measured by a fast clock.
const CLAIM_WITHIN: Micros = Micros(1_600_000);

/// Returns the lock or election name and the lease id of a `Lock` or `Campaign` call; `None` for any other call.
pub(super) const fn queued_for(call: &Call) -> Option<(&Bytes, i64)> {
    match call {
        Call::Lock(request) => Some((&request.name, request.lease)),
        Call::Campaign(request) => Some((&request.name, request.lease)),
        _ => None,
    }
}

/// Returns true if `key` may be the queue key of a `Lock` or `Campaign` call. If the call names no lease, the member
/// grants one, so any key of the queue may be the call's.
pub(super) fn is_key_of(call: &Call, key: &[u8]) -> bool {
    queued_for(call).is_some_and(|(name, lease)| match lease {
        0 => queue(name).contains(key),
        _ => key_of(name, lease) == key,
    })
}

/// Checks the outcome of one lock or election call against the `revisions` that existed during the call.
struct Judge<'a> {
    states: &'a States<'a>,
    op: &'a Op,
    revisions: std::ops::RangeInclusive<i64>,
}

impl Judge<'_> {
    fn oldest_key(&self, name: &[u8], revision: i64) -> Option<Kv> {
        self.states.keys.scan(&queue(name), revision).min_by_key(|kv| kv.create_revision).cloned()
    }

    /// Returns the create revision of `key` as of `revision`, or 0 if the key did not exist then.
    fn create_revision(&self, key: &[u8], revision: i64) -> i64 {
        self.states.keys.get(key, revision).map_or(0, |kv| kv.create_revision)
    }

    fn at_any_revision(&self, holds: impl FnMut(i64) -> bool) -> bool {
        self.revisions.clone().rev().any(holds)
    }

    /// Returns true if `leader`, from a `Campaign` response, matches the request and was the oldest key of the election
    /// during the call. `taken` is the header's revision: that of the transaction that created or found the key.
    fn is_elected(&self, request: &CampaignRequest, leader: &LeaderKey, taken: i64) -> bool {
        leader.name == request.name
            && (request.lease == 0 || leader.lease == request.lease)
            && leader.key == key_of(&leader.name, leader.lease)
            && self.create_revision(&leader.key, taken) == leader.rev
            && self.at_any_revision(|at| {
                let kv = self.states.keys.get(&leader.key, at);
                at >= taken && kv.is_some_and(|kv| kv.value == request.value)
            })
            && self.at_any_revision(|at| {
                self.oldest_key(&leader.name, at)
                    .is_some_and(|kv| kv.key == leader.key && kv.create_revision == leader.rev)
            })
    }

    /// Returns true if `revision` put `value` into the key of `leader`, which had been created at `leader.rev`.
    fn is_proclaimed(&self, leader: &LeaderKey, value: &Bytes, revision: i64) -> bool {
        let Some(kv) = self.states.keys.get(&leader.key, revision) else { return false };
        kv.mod_revision == revision
            && kv.value == *value
            && (kv.lease == leader.lease || leader.lease == 0)
            && self.create_revision(&leader.key, revision - 1) == leader.rev
    }

    /// Checks the successful response to a lock or election call, and returns the name of the rule that it violates, if
    /// any.
    fn check_success(&self, reply: &Reply) -> Option<&'static str> {
        let at = reply.header().map_or(0, |header| header.revision);
        let (rule, right) = match (&self.op.call, reply) {
            (Call::Lock(request), Reply::Lock(reply)) => {
                let first = self.oldest_key(&request.name, at).is_some_and(|kv| kv.key == reply.key);
                ("locks/turn", first && is_key_of(&self.op.call, &reply.key))
            }
            (Call::Campaign(request), Reply::Campaign(reply)) => (
                "locks/turn",
                reply.leader.as_ref().is_some_and(|leader| self.is_elected(request, leader, at)),
            ),
            (Call::Unlock(request), _) => ("locks/release", self.create_revision(&request.key, at) == 0),
            (Call::Resign(request), _) => {
                let is_gone = request.leader.as_ref().is_some_and(|leader| {
                    leader.rev == 0 || self.create_revision(&leader.key, at) != leader.rev
                });
                ("locks/release", is_gone)
            }
            (Call::Proclaim(request), _) => {
                let is_put = request
                    .leader
                    .as_ref()
                    .is_some_and(|leader| self.is_proclaimed(leader, &request.value, at));
                ("locks/proclaim", is_put)
            }
            (Call::Leader(request), Reply::Leader(reply)) => {
                let reported = reply.kv.as_ref().and_then(Kv::from_raw);
                ("locks/leader", reported.is_some() && reported == self.oldest_key(&request.name, at))
            }
            _ => return None,
        };
        crate::check::judged::count_by_name(rule);
        if right && self.revisions.contains(&at) { None } else { Some(rule) }
    }

    /// Checks the error of a failed lock or election call, and returns the name of the rule that it violates, if any.
    fn check_failure(&self) -> Option<&'static str> {
        let (rule, right) = match &self.op.call {
            Call::Leader(request) if failed_with(self.op, Refusal::NobodyElected) => {
                ("locks/leader", self.at_any_revision(|at| self.oldest_key(&request.name, at).is_none()))
            }
            Call::Proclaim(request) if failed_with(self.op, Refusal::NotElected) => {
                let leader = request.leader.as_ref()?;
                (
                    "locks/proclaim",
                    self.at_any_revision(|at| self.create_revision(&leader.key, at) != leader.rev),
                )
            }
            call @ (Call::Lock(_) | Call::Campaign(_))
                if failed_with(self.op, Refusal::SessionExpired)
                    || failed_with(self.op, Refusal::NotElected) =>
            {
                let has_lost_key = self.at_any_revision(|at| {
                    let changes = self.states.keys.changes(at);
                    changes.iter().any(|change| change.kv.is_deletion() && is_key_of(call, &change.kv.key))
                });
                ("locks/lost", has_lost_key)
            }
            _ => return None,
        };
        crate::check::judged::count_by_name(rule);
        if right { None } else { Some(rule) }
    }
}

/// Returns true if `op` may have deleted the queue key `kv` in the change that led to `state`.
fn may_delete(states: &States<'_>, op: &Op, kv: &Kv, state: usize) -> bool {
    let key = &kv.key;
    let created = kv.create_revision;
    if !states.may_have_caused(op, state)
        || revision_of(op).is_some_and(|at| at != states.all[state].revision)
    {
        return false;
    }
    match &op.call {
        Call::Unlock(request) => request.key == key,
        Call::Resign(request) => {
            request.leader.as_ref().is_some_and(|leader| leader.key == key && leader.rev == created)
        }
        // An abandoned call deletes its key only if it was the last to write it.
        call @ (Call::Lock(_) | Call::Campaign(_)) => {
            let written = states.first_with(kv.mod_revision);
            op.outcome.is_unknown() && is_key_of(call, key) && states.may_have_caused(op, written)
        }
        call => !op.is_note() && Writes::of(call).deletes.iter().any(|span| span.contains(key)),
    }
}

/// Returns true if the lock or campaign call `op` acquired its name with the key `kv`, or was waiting with that key
/// when the change that led to `state` deleted it.
fn relies_on(states: &States<'_>, op: &Op, kv: &Kv, state: usize) -> bool {
    if queued_for(&op.call).is_none_or(|(name, lease)| key_of(name, lease) != kv.key) {
        return false;
    }
    if let Some(at) = revision_of(op) {
        return states.keys.get(&kv.key, at).is_some_and(|held| held.create_revision == kv.create_revision);
    }
    let lost = failed_with(op, Refusal::SessionExpired) || failed_with(op, Refusal::NotElected);
    let window = states.window(op);
    let deletions = states
        .keys
        .versions(&kv.key)
        .iter()
        .filter(|kv| kv.is_deletion())
        .map(|kv| states.first_with(kv.mod_revision))
        .filter(|at| window.contains(at));
    // Above version 2, both the call that created the key and the one that released it have written it.
    let written = states.all[states.first_with(kv.mod_revision)].at;
    let unclaimed = kv.version > 2 && written.after(CLAIM_WITHIN) <= states.all[state].at;
    lost && deletions.eq([state]) && !Exemption::LockUnclaimed.applies(unclaimed)
}

/// Checks that a key leaves a lock's or election's queue only with its lease, or through a call that may delete it. An
/// abandoned call must not delete a key that another call relies on.
fn check_departures(states: &States<'_>, found: &mut Vec<Violation>) {
    let ops = &states.history.ops;
    let queues: BTreeSet<Span> =
        ops.iter().filter_map(|op| queued_for(&op.call)).map(|(name, _)| queue(name)).collect();
    let queued = states.keys.histories().filter(|(key, _)| queues.iter().any(|queue| queue.contains(key)));
    for (key, versions) in queued {
        for pair in versions.windows(2).filter(|pair| pair[1].is_deletion()) {
            let before = &pair[0];
            let revision = pair[1].mod_revision;
            let state = states.first_with(revision);
            let expired =
                states.generations(before.lease).iter().any(|lease| lease.ended_state == Some(state));
            let causes: Vec<&Op> = ops.iter().filter(|op| may_delete(states, op, before, state)).collect();
            crate::judged!("locks/taken");
            if expired || causes.iter().any(|op| queued_for(&op.call).is_none()) {
                let is_open = !expired && causes.iter().all(|op| op.outcome.is_unknown());
                Exemption::LockKeyDeleted
                    .applies(is_open && causes.iter().any(|op| queued_for(&op.call).is_some()));
                continue;
            }
            if !causes.is_empty() {
                crate::judged!("locks/shared");
            }
            if causes.is_empty() {
                let text =
                    format!("{} lost its place at revision {revision}, and no call may take it", show(key));
                found.push(states.violation("locks/taken", state, text, &[]));
            } else if let Some(op) = ops.iter().find(|op| relies_on(states, op, before, state)) {
                let text = format!(
                    "an abandoned call took {} from {} at revision {revision}",
                    show(key),
                    describe(op)
                );
                found.push(states.violation("locks/shared", state, text, &[op]));
            }
        }
    }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &states.history.ops {
        let window = states.window(op);
        let from = states.all[*window.start()].revision;
        let to = states.all[*window.end()].revision;
        let judge = Judge { states, op, revisions: from..=to };
        let broken = match op.outcome.reply() {
            Some(reply) => judge.check_success(reply),
            None => judge.check_failure(),
        };
        if let Some(rule) = broken {
            let text =
                format!("{} got {:?}, which fits no revision from {from} to {to}", describe(op), op.outcome);
            found.push(violation(rule, text, &[op]));
        }
    }
    check_departures(states, &mut found);
    found
}
