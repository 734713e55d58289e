//! The part of the ledger oracle that checks that a cluster rejects the membership changes and leadership transfers
//! that would endanger it.
//!
//! | rule | requirement |
//! |---|---|
//! | `unsafe/refused` | a request that is invalid in each state during its call gets etcd's error, and has no effect |
//! | `unsafe/quorum` | with `--strict-reconfig-check`, so does one that needs a voter which has long been down |

use kontiki::error::Refusal;

use super::{
    causes::requests_change,
    cluster::Cluster,
    states::{States, end_of, failed_with},
};
use crate::{
    check::{
        kv::request::describe,
        violation::{Violation, violation},
    },
    history::{Call, History, Micros, Op},
    judged,
};

/// The simulated members' `--max-learners`.
const LEARNERS_MAX: usize = 1;

/// The errors that say why a change is invalid. A member may give any other error first, such as one for its load.
const REASONS: [Refusal; 6] = [
    Refusal::MemberNotFound,
    Refusal::MemberNotLearner,
    Refusal::LearnerNotReady,
    Refusal::PeerUrlExists,
    Refusal::TooManyLearners,
    Refusal::BadLeaderTransferee,
];

fn has_started(history: &History, node: u64) -> bool {
    history.ups.iter().any(|up| up.node == node)
}

/// Returns etcd's error for `call` in a cluster with these members, if the call is invalid there.
fn reason_to_refuse(history: &History, cluster: &Cluster, call: &Call) -> Option<Refusal> {
    let learners = cluster.members.values().filter(|member| member.is_learner).count();
    let is_learner = |id: u64| cluster.members.get(&id).map(|member| member.is_learner);
    match call {
        Call::MemberAdd(add) if cluster.has_url(&add.peer_ur_ls, 0) => Some(Refusal::PeerUrlExists),
        Call::MemberAdd(add) if add.is_learner && learners >= LEARNERS_MAX => Some(Refusal::TooManyLearners),
        Call::MemberRemove(remove) if is_learner(remove.id).is_none() => Some(Refusal::MemberNotFound),
        Call::MemberUpdate(update) if is_learner(update.id).is_none() => Some(Refusal::MemberNotFound),
        Call::MemberUpdate(update) if cluster.has_url(&update.peer_ur_ls, update.id) => {
            Some(Refusal::PeerUrlExists)
        }
        Call::MemberPromote(promote) => match is_learner(promote.id) {
            None => Some(Refusal::MemberNotFound),
            Some(false) => Some(Refusal::MemberNotLearner),
            Some(true) if !has_started(history, promote.id) => Some(Refusal::LearnerNotReady),
            Some(true) => None,
        },
        Call::MoveLeader(transfer) if is_learner(transfer.target_id) != Some(false) => {
            Some(Refusal::BadLeaderTransferee)
        }
        _ => None,
    }
}

/// Returns whether `node` did not run at any time from `from` to `to`.
fn is_down_throughout(history: &History, node: u64, from: Micros, to: Micros) -> bool {
    let Some(up) = history.ups.iter().rfind(|up| up.node == node && up.at <= to) else { return false };
    history.crashes.iter().any(|crash| crash.node == node && (up.at..=from).contains(&crash.at))
}

/// Returns whether the member that got `op` must have known that the change would cost `cluster` its quorum, or add a
/// voter while another is down.
fn endangers_quorum(states: &States<'_>, cluster: &Cluster, op: &Op) -> bool {
    let history = states.history;
    let Some(noticed_within) = states.ledger.circumstances.absence_noticed_within else { return false };
    let since = op.start.since(noticed_within);
    let voters: Vec<u64> =
        cluster.members.values().filter(|member| !member.is_learner).map(|member| member.id).collect();
    let down = voters.iter().filter(|voter| is_down_throughout(history, **voter, since, end_of(op))).count();
    match &op.call {
        Call::MemberAdd(add) => {
            let enlarged = voters.len() + 1;
            !add.is_learner && down > 0 && voters.len() - down <= enlarged / 2
        }
        Call::MemberRemove(remove) => {
            // As in etcd, any peer that seems to be down may be removed. Only the member itself never seems so.
            let is_itself = history.ups.iter().any(|up| (up.node, up.member) == (remove.id, op.member));
            let remaining = voters.len().saturating_sub(1);
            is_itself && voters.contains(&remove.id) && remaining.saturating_sub(down) <= remaining / 2
        }
        _ => false,
    }
}

/// Returns the rule that demands the rejection of `op`, if one does in each state that its member may have had.
fn rule_against(states: &States<'_>, op: &Op) -> Option<&'static str> {
    let held = states.backend_window(op.member, op.start, end_of(op));
    let mut clusters = held.map(|state| states.cluster(state));
    if clusters.clone().all(|cluster| reason_to_refuse(states.history, cluster, &op.call).is_some()) {
        return Some("unsafe/refused");
    }
    if clusters.all(|cluster| endangers_quorum(states, cluster, op)) {
        return Some("unsafe/quorum");
    }
    None
}

/// Returns whether `op` failed for a reason that did not hold in any state up to its end. The request may have been
/// forwarded to a member that lags.
fn has_wrong_reason(states: &States<'_>, op: &Op) -> bool {
    let Some(reason) = REASONS.into_iter().find(|reason| failed_with(op, *reason)) else { return false };
    let mut earlier = 0..=*states.window(op).end();
    !earlier.any(|state| reason_to_refuse(states.history, states.cluster(state), &op.call) == Some(reason))
}

/// Returns whether `op` is the only call that can explain a change of the members during the call.
fn took_effect(states: &States<'_>, op: &Op) -> bool {
    states.window(op).skip(1).any(|state| {
        explains(states, op, state)
            && states.history.ops.iter().filter(|other| explains(states, other, state)).count() == 1
    })
}

/// Returns whether `op` may have caused a change of the members that led to the state numbered `state`.
fn explains(states: &States<'_>, op: &Op, state: usize) -> bool {
    let before = &states.cluster(state - 1).members;
    let after = &states.cluster(state).members;
    let mut changed = before.keys().chain(after.keys()).filter(|id| before.get(id) != after.get(id));
    states.may_have_caused(op, state)
        && changed.any(|id| requests_change(&op.call, before.get(id), after.get(id)))
}

fn judge(states: &States<'_>, op: &Op) -> Option<Violation> {
    let rule = rule_against(states, op)?;
    if op.outcome.reply().is_some() || op.outcome.is_unknown() && took_effect(states, op) {
        return Some(violation(rule, format!("{} was accepted", describe(op)), &[op]));
    }
    if op.outcome.is_unknown() && !failed_with(op, Refusal::Unhealthy) {
        return None;
    }
    if rule == "unsafe/quorum" {
        judged!("unsafe/quorum");
        return None;
    }
    judged!("unsafe/refused");
    if has_wrong_reason(states, op) {
        return Some(violation(rule, format!("{} got {:?}", describe(op), op.outcome), &[op]));
    }
    None
}

fn changes_members_or_leader(call: &Call) -> bool {
    matches!(
        call,
        Call::MemberAdd(_)
            | Call::MemberRemove(_)
            | Call::MemberUpdate(_)
            | Call::MemberPromote(_)
            | Call::MoveLeader(_)
    )
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    states
        .history
        .ops
        .iter()
        .filter(|op| changes_members_or_leader(&op.call))
        .filter_map(|op| judge(states, op))
        .collect()
}
