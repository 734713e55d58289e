//! The part of the ledger oracle that checks headers, errors, member lists and alarms in responses. A linearizable
//! response must fit one cluster state between its call and its return. Any other response must fit a state that its
//! member may have had during the call.
//!
//! Keys are compared by the key-value replay, at the header's revision. Leases, lock queues and users are checked in
//! their own files.

use std::collections::BTreeSet;

use kontiki::{
    error::Refusal,
    wire::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction, request_op::Request},
};

use super::states::{States, Window, end_of, failed_with};
use crate::{
    check::{
        Exemption,
        api::alarms,
        kv::{
            claims::claim_of,
            request::{Validity, Writes, describe, txn_is_serializable, validity},
        },
        members::listed_members,
        violation::{Violation, violation},
    },
    history::{Call, Op, Reply},
};

/// The errors that depend on the replicated state, and can therefore be checked against the ledger.
const REFUSALS: [Refusal; 8] = [
    Refusal::Compacted,
    Refusal::FutureRevision,
    Refusal::KeyNotFound,
    Refusal::LeaseNotFound,
    Refusal::Corrupt,
    Refusal::NoSpace,
    Refusal::MemberNotFound,
    Refusal::PeerUrlExists,
];

/// Returns true if the member serves `op` from its own applied state, however stale that is.
fn is_local(op: &Op) -> bool {
    match &op.call {
        Call::Range(range) => range.serializable,
        Call::Txn(txn) => txn_is_serializable(txn),
        Call::MemberList(list) => !list.linearizable,
        Call::Status(_) | Call::Hash(_) | Call::HashKv(_) | Call::LeaseLeases(_) => true,
        // Only the header is local; `leases.rs` checks the rest.
        Call::LeaseKeepAlive(_) | Call::LeaseTimeToLive(_) => true,
        _ => false,
    }
}

fn removes_itself(op: &Op) -> bool {
    let responder = op.outcome.reply().and_then(Reply::header).map(|header| header.member_id);
    matches!(op.call, Call::MemberRemove(remove) if Some(remove.id) == responder)
}

/// Returns true if `call` may put a key or grant a lease, so that a NOSPACE alarm blocks it.
fn grows_backend(call: &Call) -> bool {
    matches!(call, Call::LeaseGrant(_)) || !Writes::of(call).puts.is_empty()
}

/// Returns true if `call` may change keys or leases, so that a CORRUPT alarm blocks it.
fn changes_data(call: &Call) -> bool {
    grows_backend(call)
        || matches!(call, Call::Compact(_) | Call::LeaseRevoke(_))
        || !Writes::of(call).is_empty()
}

/// One cluster state in which a call may have taken effect, against which its response is checked.
struct Point<'a> {
    states: &'a States<'a>,
    state: usize,
    /// All the states in which the call may have taken effect.
    window: &'a Window,
}

impl Point<'_> {
    /// Returns whether `call` gets the error `refusal` in this state. `None` for lock, election, keep-alive and promote
    /// calls, whose errors are not checked here.
    fn refuses(&self, call: &Call, refusal: Refusal) -> Option<bool> {
        let now = self.states.all[self.state];
        let cluster = self.states.cluster(self.state);

        Some(match (call, refusal) {
            (
                Call::Lock(_)
                | Call::Unlock(_)
                | Call::Campaign(_)
                | Call::Proclaim(_)
                | Call::Resign(_)
                | Call::LeaseKeepAlive(_)
                | Call::MemberPromote(_),
                _,
            ) => return None,
            (_, Refusal::Corrupt) => cluster.has_alarm(AlarmType::Corrupt) && changes_data(call),
            (_, Refusal::NoSpace) => cluster.has_alarm(AlarmType::Nospace) && grows_backend(call),
            (
                Call::Range(pb::RangeRequest { revision, .. }) | Call::HashKv(pb::HashKvRequest { revision }),
                _,
            ) => *revision > 0 && self.refuses_read(*revision, refusal),
            (Call::Put(put), _) => self.refuses_put(put, refusal),
            (Call::Txn(txn), _) => self.refuses_txn(txn, refusal),
            (Call::Compact(compact), Refusal::Compacted) => compact.revision <= now.compacted,
            (Call::Compact(compact), Refusal::FutureRevision) => compact.revision > now.revision,
            (Call::LeaseRevoke(revoke), Refusal::LeaseNotFound) => {
                !self.states.has_lease(revoke.id, self.state)
            }
            (
                Call::MemberRemove(pb::MemberRemoveRequest { id })
                | Call::MemberUpdate(pb::MemberUpdateRequest { id, .. }),
                Refusal::MemberNotFound,
            ) => !cluster.members.contains_key(id),
            (Call::MemberAdd(add), Refusal::MemberNotFound) => {
                let has_url = |state| self.states.cluster(state).has_url(&add.peer_ur_ls, 0);
                Exemption::RemovedId
                    .applies((1..=self.state).any(|state| has_url(state - 1) && !has_url(state)))
            }
            (Call::MemberAdd(add), Refusal::PeerUrlExists) => cluster.has_url(&add.peer_ur_ls, 0),
            (Call::MemberUpdate(update), Refusal::PeerUrlExists) => {
                cluster.has_url(&update.peer_ur_ls, update.id)
            }
            _ => false,
        })
    }

    fn refuses_read(&self, revision: i64, refusal: Refusal) -> bool {
        let now = self.states.all[self.state];
        match refusal {
            Refusal::Compacted => revision < now.compacted,
            Refusal::FutureRevision => revision > now.revision,
            _ => false,
        }
    }

    fn refuses_put(&self, put: &pb::PutRequest, refusal: Refusal) -> bool {
        let revision = self.states.all[self.state].revision;
        match refusal {
            Refusal::KeyNotFound => {
                (put.ignore_value || put.ignore_lease) && self.states.keys.get(&put.key, revision).is_none()
            }
            Refusal::LeaseNotFound => put.lease != 0 && !self.states.has_lease(put.lease, self.state),
            _ => false,
        }
    }

    /// Returns true if `txn` gets the error `refusal` in this state. Only the branches that the transaction takes
    /// count.
    fn refuses_txn(&self, txn: &pb::TxnRequest, refusal: Refusal) -> bool {
        let revision = self.states.all[self.state].revision;
        let succeeds = txn.compare.iter().all(|guard| self.states.keys.holds(guard, revision));
        let branch = if succeeds { &txn.success } else { &txn.failure };
        branch.iter().any(|op| match &op.request {
            Some(Request::RequestRange(range)) => {
                range.revision != 0 && self.refuses_read(range.revision, refusal)
            }
            Some(Request::RequestPut(put)) => self.refuses_put(put, refusal),
            Some(Request::RequestTxn(nested)) => self.refuses_txn(nested, refusal),
            Some(Request::RequestDeleteRange(_)) | None => false,
        })
    }

    /// Returns true if this state justifies `call` failing with the error `refusal`.
    fn explains(&self, call: &Call, refusal: Refusal) -> bool {
        let all = &self.states.all;
        match (call, refusal) {
            // A `RangeStream` of the current revision may be overtaken by a compaction.
            (Call::Range(range), Refusal::Compacted) if range.revision <= 0 => {
                all[*self.window.start()].revision < all[self.state].compacted
            }
            // As in etcd, a transaction goes through the log if it nests another, even if it only reads.
            (Call::Txn(_), Refusal::Corrupt) => self.states.cluster(self.state).has_alarm(AlarmType::Corrupt),
            _ => self.refuses(call, refusal) != Some(false),
        }
    }

    /// Returns true if `listed` equals this state's members, except for names and client URLs that the state does not
    /// have yet.
    fn lacks_only_published(&self, listed: &[pb::Member]) -> bool {
        let members = &self.states.cluster(self.state).members;
        if members.len() != listed.len() {
            return false;
        }
        members.values().zip(listed).all(|(own, reported)| {
            let unpublished =
                pb::Member { name: own.name.clone(), client_ur_ls: Vec::new(), ..reported.clone() };
            own == reported || *own == unpublished
        })
    }

    /// Returns true if `op`, executed in this state, gets the response `reply`. If the call changes something, its
    /// effect must be the next state.
    fn gives_response(&self, op: &Op, reply: &Reply) -> bool {
        let states = self.states;
        let state = self.state;
        let next = (state + 1).min(*self.window.end());
        let now = states.all[state];
        let then = states.all[next];
        let cluster = states.cluster(state);
        if let Some(members) = listed_members(op) {
            return cluster.members.values().eq(members)
                || Exemption::ForeseenStart
                    .applies(removes_itself(op) && self.lacks_only_published(members));
        }
        let fits = match (claim_of(0, op), &op.call, reply) {
            (Some(claim), ..) if claim.wrote => {
                now.revision + 1 == claim.revision && then.revision == claim.revision
            }
            (Some(claim), ..) => now.revision == claim.revision,
            (_, Call::Compact(compact), _) => then.compacted == compact.revision,
            (_, Call::Alarm(request), Reply::Alarm(reply)) => self.has_alarms(request, reply, next),
            (.., Reply::HashKv(hash)) if self.may_remember(hash) => return true,
            (.., Reply::HashKv(hash)) => now.compacted == hash.compact_revision,
            (.., Reply::Status(status)) => self.has_status(status),
            _ => true,
        };
        fits && REFUSALS.into_iter().all(|refusal| self.refuses(&op.call, refusal) != Some(true))
    }

    /// Returns true if a `HashKV` response may be a hash that the member stored during an earlier compaction. As in
    /// etcd, members keep the hashes from just before their compactions.
    fn may_remember(&self, hash: &pb::HashKvResponse) -> bool {
        let past = &self.states.all[..=self.state];
        let was_compacted = |revision| past.binary_search_by_key(revision, |state| state.compacted).is_ok();
        hash.compact_revision < hash.hash_revision
            && was_compacted(&hash.compact_revision)
            && was_compacted(&hash.hash_revision)
    }

    fn has_alarms(&self, request: &pb::AlarmRequest, reply: &pb::AlarmResponse, next: usize) -> bool {
        let now = &self.states.cluster(self.state).alarms;
        let then = &self.states.cluster(next).alarms;
        let named = (request.member_id, request.alarm());
        let any = request.alarm() == AlarmType::None;
        let mut listed: Vec<_> = reply.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm())).collect();
        listed.sort_unstable();
        match request.action() {
            AlarmAction::Get => now.iter().filter(|(_, kind)| any || *kind == named.1).eq(&listed),
            AlarmAction::Activate if !any => listed == [named] && now.contains(&named),
            AlarmAction::Deactivate if now.contains(&named) => listed == [named] && !then.contains(&named),
            AlarmAction::Activate | AlarmAction::Deactivate => listed.is_empty(),
        }
    }

    fn has_status(&self, status: &pb::StatusResponse) -> bool {
        let cluster = self.states.cluster(self.state);
        let member = status.header.and_then(|header| cluster.members.get(&header.member_id));
        let listed: BTreeSet<_> =
            status.errors.iter().filter(|error| error.contains("alarm:")).cloned().collect();
        status.is_learner == member.is_some_and(|member| member.is_learner)
            && listed == cluster.alarms.iter().map(|(member, kind)| alarms::text(*member, *kind)).collect()
    }
}

/// Returns the name of the violated rule if the response or error of `op` fits none of the states in `window`.
fn violated_rule(states: &States<'_>, op: &Op, window: &Window) -> Option<&'static str> {
    let mut points = window.clone().rev().map(|state| Point { states, state, window });
    if let Some(reply) = op.outcome.reply() {
        // The headers of the cluster service have no revision.
        if listed_members(op).is_none()
            && let Some(header) = reply.header()
        {
            crate::judged!("ledger/header");
            if states.at_revision(window, header.revision).is_empty() {
                return Some("ledger/header");
            }
        }
        crate::judged!("ledger/response");
        let is_right = points.any(|point| point.gives_response(op, reply));
        return if is_right { None } else { Some("ledger/response") };
    }
    let refusal = REFUSALS.into_iter().find(|refusal| failed_with(op, *refusal))?;
    if refusal != Refusal::NoSpace {
        crate::judged!("ledger/refusal");
    }
    let is_right = validity(&op.call, states.history.settings.txn_ops_max) == Validity::Wrong(refusal)
        || points.any(|point| point.explains(&op.call, refusal))
        || Exemption::NoSpace.applies(refusal == Refusal::NoSpace);
    if is_right { None } else { Some("ledger/refusal") }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for op in &states.history.ops {
        let window = match op.call {
            // A status reports the member's own condition, and a renewal must not wait for the member to catch up.
            Call::Status(_) | Call::LeaseKeepAlive(_) => {
                states.backend_window(op.member, op.start, end_of(op))
            }
            _ if is_local(op) => states.serving_window(op.member, op.start, end_of(op)),
            _ => states.window(op),
        };
        let Some(rule) = violated_rule(states, op, &window) else { continue };

        let first = states.all[*window.start()];
        let last = states.all[*window.end()];
        let text =
            format!("{} got {:?}, which fits no state from {first:?} to {last:?}", describe(op), op.outcome);
        found.push(violation(rule, text, &[op]));
    }
    found
}
