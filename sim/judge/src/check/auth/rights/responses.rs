//! Checks the responses and errors of the auth service against the auth states that were possible during each call.

use std::collections::BTreeSet;

use kontiki::{error::Refusal, wire::authpb::Permission};

use super::{Fact, Facts, ROOT, Value};
use crate::{
    check::{
        kv::{request::describe, types::show},
        violation::{Violation, violation},
    },
    history::{Call, History, Micros, Op, Outcome, Reply},
};

impl Facts {
    /// Returns a violation for each response or error of the auth service that contradicts every possible auth state.
    pub fn check_responses(&mut self, history: &History) -> Vec<Violation> {
        let mut found = std::mem::take(&mut self.found);
        for op in &history.ops {
            let wrong = match &op.outcome {
                Outcome::Ok(reply) => self.wrong_response(op, reply),
                Outcome::Refused { message, .. } => self.wrong_refusal(op, message),
                Outcome::Unknown(_) => None,
            };
            if let Some(what) = wrong {
                found.push(violation("authz/answer", format!("{} {what}", describe(op)), &[op]));
            }
        }
        found
    }

    /// Describes how `reply`, the successful response to an auth call, contradicts every auth state that was possible
    /// during the call. `None` if it fits one.
    fn wrong_response(&self, op: &Op, reply: &Reply) -> Option<String> {
        let from = op.start;
        let to = op.end.unwrap_or(op.start);
        let moments = (from, to);
        let may_be = |fact: Fact, value: bool| self.may_be(&fact, value, from, to);

        match (&op.call, reply) {
            (Call::UserAdd(request), _) => unless_possible(may_be(Fact::User(request.name.clone()), false)),
            (Call::UserDelete(request), _) => unless_possible(may_be(Fact::User(request.name.clone()), true)),
            (Call::UserChangePassword(request), _) => {
                unless_possible(may_be(Fact::User(request.name.clone()), true))
            }
            (Call::UserGrantRole(request), _) => {
                let role = request.role == ROOT || may_be(Fact::Role(request.role.clone()), true);
                unless_possible(role && may_be(Fact::User(request.user.clone()), true))
            }
            (Call::UserRevokeRole(request), _) => {
                unless_possible(may_be(Fact::Has(request.name.clone(), request.role.clone()), true))
            }
            (Call::RoleAdd(request), _) => unless_possible(may_be(Fact::Role(request.name.clone()), false)),
            (Call::RoleDelete(request), _) => unless_possible(may_be(Fact::Role(request.role.clone()), true)),
            (Call::RoleGrantPermission(request), _) => {
                unless_possible(may_be(Fact::Role(request.name.clone()), true))
            }
            (_, Reply::AuthStatus(reply)) => {
                if may_be(Fact::On, reply.enabled) {
                    return None;
                }
                Some(format!("says that it is on: {}", reply.enabled))
            }
            (Call::UserGet(request), Reply::UserGet(reply)) => {
                let fact = |role: &String| Fact::Has(request.name.clone(), role.clone());
                self.check_name_list(&self.roles, &reply.roles, fact, moments)
            }
            (_, Reply::UserList(reply)) => {
                self.check_name_list(&self.users, &reply.users, |user| Fact::User(user.clone()), moments)
            }
            (_, Reply::RoleList(reply)) => {
                let roles = self.roles.iter().filter(|role| *role != ROOT).cloned().collect();
                self.check_name_list(&roles, &reply.roles, |role| Fact::Role(role.clone()), moments)
            }
            (Call::RoleGet(request), Reply::RoleGet(reply)) => {
                self.wrong_permissions(&request.role, &reply.perm, moments)
            }
            _ => None,
        }
    }

    /// Returns a violation if `listed` has a permission that `role` certainly lacked between `from` and `to`, or lacks
    /// one that it certainly had.
    fn wrong_permissions(
        &self,
        role: &str,
        listed: &[Permission],
        (from, to): (Micros, Micros),
    ) -> Option<String> {
        for perm in listed {
            let fact = Fact::May(role.to_owned(), perm.key.clone(), perm.range_end.clone());
            if !self.possible_values(&fact, from, to).contains(&Value::Access(Some(perm.perm_type))) {
                return Some(format!("lists a permission from {} on that it had not", show(&perm.key)));
            }
        }
        for (key, end) in self.ranges.get(role).into_iter().flatten() {
            let fact = Fact::May(role.to_owned(), key.clone(), end.clone());
            let may_be_absent = self.possible_values(&fact, from, to).contains(&Value::Access(None));
            let is_listed = listed.iter().any(|perm| perm.key == key && perm.range_end == end);
            if !may_be_absent && !is_listed {
                return Some(format!("does not list the permission from {} on", show(key)));
            }
        }
        None
    }

    /// Checks a response that lists user or role names. Returns a violation if `listed` has a name whose `fact` was
    /// certainly false between `from` and `to`, or lacks a name from `all` whose `fact` was certainly true.
    fn check_name_list(
        &self,
        all: &BTreeSet<String>,
        listed: &[String],
        fact: impl Fn(&String) -> Fact,
        (from, to): (Micros, Micros),
    ) -> Option<String> {
        if let Some(stray) = listed.iter().find(|name| !self.may_be(&fact(name), true, from, to)) {
            return Some(format!("lists {stray}, which can't be"));
        }
        let missing =
            all.iter().find(|name| !self.may_be(&fact(name), false, from, to) && !listed.contains(name))?;
        Some(format!("does not list {missing}"))
    }

    /// Returns a violation if the error `message` of an auth call, such as "user name not found", contradicts every
    /// auth state that was possible during the call.
    fn wrong_refusal(&self, op: &Op, message: &str) -> Option<String> {
        let from = op.start;
        let to = op.end.unwrap_or(op.start);
        let may_be = |fact: Fact, value: bool| self.may_be(&fact, value, from, to);
        let is_refusal = |refusal: Refusal| *message == refusal.to_string();
        let possible = match &op.call {
            Call::UserAdd(request) if is_refusal(Refusal::UserExists) => {
                may_be(Fact::User(request.name.clone()), true)
            }
            Call::UserDelete(request) if is_refusal(Refusal::UserNotFound) => {
                may_be(Fact::User(request.name.clone()), false)
            }
            Call::UserChangePassword(request) if is_refusal(Refusal::UserNotFound) => {
                may_be(Fact::User(request.name.clone()), false)
            }
            Call::UserGet(request) if is_refusal(Refusal::UserNotFound) => {
                may_be(Fact::User(request.name.clone()), false)
            }
            Call::UserGrantRole(request) if is_refusal(Refusal::UserNotFound) => {
                may_be(Fact::User(request.user.clone()), false)
            }
            Call::UserGrantRole(request) if is_refusal(Refusal::RoleNotFound) => {
                request.role != ROOT && may_be(Fact::Role(request.role.clone()), false)
            }
            Call::UserRevokeRole(request) if is_refusal(Refusal::RoleNotGranted) => {
                may_be(Fact::Has(request.name.clone(), request.role.clone()), false)
            }
            Call::RoleAdd(request) if is_refusal(Refusal::RoleExists) => {
                may_be(Fact::Role(request.name.clone()), true)
            }
            Call::RoleDelete(request) if is_refusal(Refusal::RoleNotFound) => {
                may_be(Fact::Role(request.role.clone()), false)
            }
            Call::RoleGet(request) if is_refusal(Refusal::RoleNotFound) => {
                may_be(Fact::Role(request.role.clone()), false)
            }
            Call::RoleGrantPermission(request) if is_refusal(Refusal::RoleNotFound) => {
                may_be(Fact::Role(request.name.clone()), false)
            }
            Call::RoleRevokePermission(request) if is_refusal(Refusal::PermissionNotGranted) => {
                let may = Fact::May(request.role.clone(), request.key.clone(), request.range_end.clone());
                self.possible_values(&may, from, to).contains(&Value::Access(None))
            }
            _ => true,
        };
        if possible {
            return None;
        }
        Some(format!("was refused ({message}), which it can't be"))
    }
}

/// Returns a violation for a call that succeeded, unless its success was `possible`.
fn unless_possible(possible: bool) -> Option<String> {
    if possible {
        return None;
    }
    Some("was done, and could not be".to_owned())
}
