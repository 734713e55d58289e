//! The part of the ledger oracle that checks that each membership change, compaction and clearing of a NOSPACE alarm in
//! the backend rows was requested by a recorded call.

use kontiki::wire::etcdserverpb::{self as pb, AlarmType};

use super::states::States;
use crate::{
    check::{api::alarms::disarm_request, violation::Violation},
    history::Call,
};

/// Returns true if `call` requests the change of a member from `old` to `new`, where `None` means that the member is
/// absent.
pub(super) fn requests_change(call: &Call, old: Option<&pb::Member>, new: Option<&pb::Member>) -> bool {
    match (call, old, new) {
        (Call::MemberAdd(add), None, Some(new)) => {
            add.is_learner == new.is_learner && add.peer_ur_ls.iter().all(|url| new.peer_ur_ls.contains(url))
        }
        (Call::MemberRemove(remove), Some(old), None) => remove.id == old.id,
        (Call::MemberPromote(promote), Some(old), Some(new)) => {
            *new == pb::Member { id: promote.id, is_learner: false, ..old.clone() }
        }
        (Call::MemberUpdate(update), Some(old), Some(new)) => {
            *new == pb::Member { id: update.id, peer_ur_ls: update.peer_ur_ls.clone(), ..old.clone() }
        }
        _ => false,
    }
}

/// Checks the change that led to the state numbered `state`. If it is a compaction, cleared NOSPACE alarm or membership
/// change that no call requested, returns the violated rule and a description of the change.
fn check_change_was_requested(states: &States<'_>, state: usize) -> Option<(&'static str, String)> {
    let mut calls =
        states.history.ops.iter().filter(|op| states.may_have_caused(op, state)).map(|op| &op.call);
    let previous = states.all[state - 1];
    let compacted = states.all[state].compacted;
    // With a retention period, members compact automatically; the rule `compaction/young` checks that.
    if compacted != previous.compacted && states.history.settings.retention.is_none() {
        crate::judged!("compaction/cause");
        if calls.any(|call| matches!(call, Call::Compact(request) if request.revision == compacted)) {
            return None;
        }
        return Some(("compaction/cause", format!("the compaction to {compacted}")));
    }
    if states.all[state].cluster == previous.cluster {
        return None;
    }
    let before = states.cluster(state - 1);
    let after = states.cluster(state);
    if let Some(&(member_id, kind @ AlarmType::Nospace)) = before.alarms.difference(&after.alarms).next() {
        crate::judged!("api/alarm");
        let disarm = Call::Alarm(disarm_request(member_id, kind));
        if calls.any(|call| *call == disarm) {
            return None;
        }
        return Some(("api/alarm", format!("the end of NOSPACE of {member_id:x}")));
    }

    let ids = before.members.keys().chain(after.members.keys());
    let (old, new) = ids
        .map(|id| (before.members.get(id), after.members.get(id)))
        .find(|(old, new)| configuration(*old) != configuration(*new))?;
    // The log begins with the initial members.
    if after.members.len() == state {
        return None;
    }

    crate::judged!("members/cause");
    if calls.any(|call| requests_change(call, old, new)) {
        return None;
    }
    Some(("members/cause", format!("the change from {old:?} to {new:?}")))
}

/// Returns the fields of `member` that only a call can change, as (is learner, peer URLs). Members publish their names
/// and client URLs by themselves.
fn configuration(member: Option<&pb::Member>) -> Option<(bool, &[String])> {
    member.map(|member| (member.is_learner, member.peer_ur_ls.as_slice()))
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for state in 1..states.all.len() {
        if let Some((rule, change)) = check_change_was_requested(states, state) {
            found.push(states.violation(rule, state, format!("no call explains {change}"), &[]));
        }
    }
    found
}
