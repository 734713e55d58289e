//! The part of the ledger oracle that demands that a watch ends when its user loses the permission to read its range
//! (the rule `authz/unrevoked`). `access.rs` checks the converse, that no other watch is canceled.

use super::states::{State, States};
use crate::{
    check::{
        Exemption,
        auth::rights::Need,
        kv::types::{Kv, Span},
        violation::Violation,
    },
    history::{Micros, WatchLog},
    judged,
};

/// Returns the first state in which the user of `log` lacked the permission, among those that are newer than any by
/// which its member may have admitted the watch at the time `created`.
fn loss_of_permission(states: &States<'_>, log: &WatchLog, created: Micros) -> Option<State> {
    let need = Need::Read(Span::of_watch(&log.create.key, &log.create.range_end));
    let admitted = states.all[*states.serving_window(log.member, log.start, created).end()].store;
    let later = &states.stores[admitted + 1..];
    let user = log.user.as_deref();
    let lost = later.iter().position(|(_, store)| !store.permits(user, &need))?;
    let is_regained = later[lost..].iter().any(|(_, store)| store.permits(user, &need));
    if Exemption::BriefLoss.applies(is_regained && may_skip_states(states, log)) {
        return None;
    }
    let (state, _) = later[lost];
    Some(states.all[state])
}

/// Returns whether the member of `log` may have installed a snapshot or mirrored the watch, and so missed some states.
fn may_skip_states(states: &States<'_>, log: &WatchLog) -> bool {
    let history = states.history;

    let installs = history.applied.iter().any(|batch| {
        batch.snapshot
            && batch.at >= log.start
            && history.ups.iter().any(|up| up.node == batch.node && up.member == log.member)
    });
    installs || states.ledger.circumstances.has_relayed(log.member, log.start)
}

/// Returns whether the watch was still open at the end, although its member must have applied the state `loss`.
fn stays_open(states: &States<'_>, log: &WatchLog, loss: State) -> bool {
    let settings = &states.history.settings;
    let Some(calm_from) = settings.calm_from else { return false };
    let is_due =
        loss.at.max(calm_from.after(settings.settle_max)).after(settings.calm_op_max) <= settings.ended;
    let has_ended = log.ended.is_some()
        || log.cancel.is_some()
        || log.responses.iter().any(|(_, response)| response.canceled);
    is_due && !has_ended && settings.calm_members.contains(&log.member)
}

fn judge(states: &States<'_>, log: &WatchLog) -> Option<Violation> {
    let (created, _) = log.responses.iter().find(|(_, response)| response.created && !response.canceled)?;
    let loss = loss_of_permission(states, log, *created)?;
    if log.ended.is_some_and(|ended| ended < loss.at) {
        return None;
    }
    judged!("authz/unrevoked");
    let later_event = log.responses.iter().find_map(|(at, response)| {
        let revision = Kv::from_raw(response.events.last()?.kv.as_ref()?)?.mod_revision;
        if revision > loss.revision { Some((*at, revision)) } else { None }
    });
    let (at, what) = match later_event {
        Some((at, revision)) => (at, format!("got revision {revision}")),
        None if stays_open(states, log, loss) => (states.history.settings.ended, "is still open".to_owned()),
        None => return None,
    };
    let text = format!(
        "client {}'s watch {} (member {}) lost its permission after revision {}, and {what}",
        log.client, log.id, log.member, loss.revision
    );
    Some(Violation { rule: "authz/unrevoked", text, ops: Vec::new(), watches: vec![log.id], at })
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    states.history.watches.iter().filter_map(|log| judge(states, log)).collect()
}
