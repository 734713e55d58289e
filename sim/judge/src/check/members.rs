//! The membership oracle. It checks in a recorded history that members are added and removed as requested, and that
//! each member list in a response matches a configuration that Raft has used.

use std::collections::BTreeSet;

use kontiki::wire::etcdserverpb as pb;

use super::violation::{LISTED_MAX, Violation, violation};
use crate::history::{Call, History, Op, Outcome, Reply};

pub use crate::deprecated::members::*;

/// Returns the member list in the response to `op`, if it is a successful call of the cluster service.
pub(super) fn listed_members(op: &Op) -> Option<&[pb::Member]> {
    match &op.outcome {
        Outcome::Ok(Reply::MemberAdd(reply)) => Some(&reply.members),
        Outcome::Ok(Reply::MemberRemove(reply)) => Some(&reply.members),
        Outcome::Ok(Reply::MemberUpdate(reply)) => Some(&reply.members),
        Outcome::Ok(Reply::MemberList(reply)) => Some(&reply.members),
        Outcome::Ok(Reply::MemberPromote(reply)) => Some(&reply.members),
        Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

/// Returns a violation if a successful `MemberAdd` added a voter when a learner was requested, or the reverse.
fn check_added_kind(op: &Op) -> Option<Violation> {
    let Call::MemberAdd(request) = &op.call else { return None };
    let Outcome::Ok(Reply::MemberAdd(reply)) = &op.outcome else { return None };
    let member = reply.member.as_ref()?;
    crate::judged!("members/added");
    if member.is_learner == request.is_learner {
        return None;
    }
    let text = format!(
        "a {} was asked for, and {:x} was added as a {}",
        kind_name(request.is_learner),
        member.id,
        kind_name(member.is_learner)
    );
    Some(violation("members/added", text, &[op]))
}

fn kind_name(is_learner: bool) -> &'static str {
    if is_learner { "learner" } else { "voter" }
}

/// Returns the member id of each `MemberRemove` call in `history`, whatever its outcome.
pub fn requested_removals(history: &History) -> impl Iterator<Item = u64> {
    history.ops.iter().filter_map(|op| match &op.call {
        Call::MemberRemove(request) => Some(request.id),
        _ => None,
    })
}

/// Checks a member that exited because it believes that it was removed. Returns a violation if no call requested the
/// removal of its `id`.
pub fn removed(history: &History, member: u32, id: u64) -> Option<String> {
    if requested_removals(history).any(|removed| removed == id) {
        return None;
    }
    Some(format!("member {member} stopped as removed, and nobody had removed it"))
}

/// Returns true if the member that served `op` may have applied nothing since its start, and so may list no members.
/// Its first batch does not count, because a batch is written before it becomes visible. Only the simulator calls a
/// member that early, and only the simulator records `ups`.
fn may_list_no_members(history: &History, op: &Op) -> bool {
    let end = op.end.unwrap_or(op.start);
    let Some(up) = history.ups.iter().rfind(|up| up.member == op.member && up.at <= end) else {
        return false;
    };
    let mut earlier = history
        .applied
        .iter()
        .filter(|batch| batch.node == up.node && !batch.snapshot && (up.at..op.start).contains(&batch.at));
    earlier.nth(1).is_none()
}

/// Checks that `MemberAdd` responses match their requests, and that each member list in `history` matches a Raft
/// configuration.
pub fn check(history: &History) -> Vec<Violation> {
    check_knowing(history, false)
}

/// Runs the membership oracle like [`check`]. With `has_ledger`, empty member lists are left to the ledger oracle,
/// which knows exactly when they are correct.
pub(super) fn check_knowing(history: &History, has_ledger: bool) -> Vec<Violation> {
    let mut known = BTreeSet::new();
    for fact in &history.configs {
        let voters: BTreeSet<u64> = fact.config.voters.iter().copied().collect();
        let learners: BTreeSet<u64> = fact.config.learners.iter().copied().collect();
        known.insert((voters, learners));
    }

    let mut violations: Vec<Violation> = history.ops.iter().filter_map(check_added_kind).collect();
    for op in &history.ops {
        let Some(members) = listed_members(op) else { continue };
        let voters = members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let learners = members.iter().filter(|member| member.is_learner).map(|member| member.id).collect();
        let reported: (BTreeSet<u64>, BTreeSet<u64>) = (voters, learners);
        if !members.is_empty() && !known.is_empty() {
            crate::judged!("members/listed");
        }
        let is_right = match members {
            [] => has_ledger || may_list_no_members(history, op),
            _ => known.is_empty() || known.contains(&reported),
        };
        if !is_right {
            let (voters, learners) = reported;
            let text = format!(
                "member {} lists the voters {voters:x?} and the learners {learners:x?}, by which raft has never counted",
                op.member
            );
            violations.push(violation("members/listed", text, &[op]));
        }
    }
    violations.truncate(LISTED_MAX);
    violations
}
