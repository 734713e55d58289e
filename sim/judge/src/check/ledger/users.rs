//! The ledger oracle's checks of the auth service. Each change of users or roles must have been requested by a
//! distinct, permitted call, and each response must describe an auth state that the call may have seen.

use bytes::Bytes;
use kontiki::error::Refusal;

use super::{
    states::{States, failed_with},
    store::{Store, is_change},
};
use crate::{
    check::{
        auth::rights::Need,
        kv::request::describe,
        matching::Matching,
        violation::{Violation, violation},
    },
    history::{Call, Op, Reply},
};

/// The errors of the auth service that depend only on the request and the existing users and roles.
const REFUSALS: [Refusal; 11] = [
    Refusal::RootUserMissing,
    Refusal::RootRoleMissing,
    Refusal::UserExists,
    Refusal::UserNotFound,
    Refusal::RoleExists,
    Refusal::RoleNotFound,
    Refusal::RoleEmpty,
    Refusal::RoleNotGranted,
    Refusal::PermissionNotGiven,
    Refusal::PermissionNotGranted,
    Refusal::InvalidAuthManagement,
];

/// Returns whether `hash` is the hash of `password`. `None` if the ledger has no record of which password was hashed.
pub(super) fn is_hash_of(states: &States<'_>, hash: &Bytes, password: &str) -> Option<bool> {
    states.ledger.passwords.get(hash).map(|known| known == password)
}

/// Returns true if `op` may have turned the auth state `states.stores[number - 1]` into `states.stores[number]`.
pub(super) fn may_have_produced(states: &States<'_>, op: &Op, number: usize) -> bool {
    let (_, before) = &states.stores[number - 1];
    let (state, after) = &states.stores[number];
    if !states.may_have_caused(op, *state) || !before.permits(op.user.as_deref(), &Need::Root) {
        return false;
    }
    let credentials = match &op.call {
        Call::UserAdd(request) => Some((&request.name, &request.password)),
        Call::UserChangePassword(request) => Some((&request.name, &request.password)),
        _ => None,
    };
    let hash = credentials
        .and_then(|(name, _)| after.users.get(name))
        .map(|user| user.hash.clone())
        .unwrap_or_default();
    // A request without a plain password may carry a hash instead.
    let plain = credentials.map(|(_, password)| password).filter(|password| !password.is_empty());
    plain.is_none_or(|password| is_hash_of(states, &hash, password) != Some(false))
        && before.after(&op.call, &hash).is_ok_and(|made| made == *after)
}

/// Returns whether `reply`, the response to a read of users, roles or the auth status, matches the auth state `store`.
/// `None` for any other response.
fn matches_store(store: &Store, call: &Call, reply: &Reply) -> Option<bool> {
    Some(match (call, reply) {
        (_, Reply::AuthStatus(reply)) => {
            (reply.enabled, reply.auth_revision) == (store.enabled, store.revision)
        }
        (_, Reply::UserList(reply)) => store.users.keys().eq(&reply.users),
        (_, Reply::RoleList(reply)) => store.roles.keys().eq(&reply.roles),
        (Call::UserGet(request), Reply::UserGet(reply)) => {
            store.users.get(&request.name).is_some_and(|user| user.roles.iter().eq(&reply.roles))
        }
        (Call::RoleGet(request), Reply::RoleGet(reply)) => {
            store.roles.get(&request.role) == Some(&reply.perm)
        }
        _ => return None,
    })
}

/// Returns the error that the auth call `call` gets in the auth state `store`, if any.
fn expected_refusal(store: &Store, call: &Call) -> Option<Refusal> {
    match call {
        Call::UserGet(request) if !store.users.contains_key(&request.name) => Some(Refusal::UserNotFound),
        Call::RoleGet(request) if !store.roles.contains_key(&request.role) => Some(Refusal::RoleNotFound),
        Call::UserGet(_) | Call::RoleGet(_) => None,
        call => store.after(call, &Bytes::new()).err(),
    }
}

pub(super) fn check(states: &States<'_>) -> Vec<Violation> {
    let ops = &states.history.ops;
    let mut found = Vec::new();
    let changes: Vec<&Op> = ops.iter().filter(|op| is_change(&op.call)).collect();
    let mut calls_used = Matching::default();
    let mut changes_used = Matching::default();
    for (number, (state, store)) in states.stores.iter().enumerate().skip(1) {
        crate::judged!("authz/change");
        let causes =
            changes.iter().filter(|op| may_have_produced(states, op, number)).map(|op| op.id).collect();
        if !calls_used.take(causes) {
            let (_, before) = &states.stores[number - 1];
            let text =
                format!("no permitted call explains that users and roles went from {before:?} to {store:?}");
            found.push(states.violation("authz/change", *state, text, &[]));
        }
    }
    for op in ops {
        let window = states.window(op);
        let mut stores = states.stores_in(&window);
        let right = match op.outcome.reply() {
            Some(_) if is_change(&op.call) => {
                crate::judged!("authz/answer");
                let made = (1..states.stores.len()).filter(|number| may_have_produced(states, op, *number));
                stores.any(|store| store.after(&op.call, &Bytes::new()).is_ok_and(|after| after == *store))
                    || changes_used.take(made.map(|number| number as u64).collect())
            }
            Some(reply) => stores.any(|store| matches_store(store, &op.call, reply) != Some(false)),
            None if is_change(&op.call) || matches!(op.call, Call::UserGet(_) | Call::RoleGet(_)) => {
                let reported = REFUSALS.into_iter().find(|reported| failed_with(op, *reported));
                if reported.is_some() {
                    crate::judged!("authz/answer");
                }
                reported.is_none() || stores.any(|store| expected_refusal(store, &op.call) == reported)
            }
            None => true,
        };
        if !right {
            let text =
                format!("{} got {:?}, which fits no users and roles of its time", describe(op), op.outcome);
            found.push(violation("authz/answer", text, &[op]));
        }
    }
    found
}
