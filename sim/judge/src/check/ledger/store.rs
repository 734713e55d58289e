//! A model of etcd's auth store: its users and roles, the effect of each auth request on them, and their permissions.
//! The ledger oracle compares the auth state in the backend rows with this model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki::{error::Refusal, wire::authpb};

use crate::{
    check::{
        auth::{
            cover::{bounds, is_covered},
            rights::{Need, ROOT},
        },
        kv::types::Span,
    },
    history::Call,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub hash: Bytes,
    pub no_password: bool,
    pub roles: BTreeSet<String>,
}

/// One version of the auth state: whether auth is enabled, the auth revision, and all users and roles.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Store {
    pub enabled: bool,
    pub revision: u64,
    pub users: BTreeMap<String, User>,
    pub roles: BTreeMap<String, Vec<authpb::Permission>>,
}

impl Default for Store {
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

/// Returns true if `call` requests a change of users, roles or permissions, or enables or disables auth.
pub(super) const fn is_change(call: &Call) -> bool {
    matches!(
        call,
        Call::AuthEnable(_)
            | Call::AuthDisable(_)
            | Call::UserAdd(_)
            | Call::UserDelete(_)
            | Call::UserChangePassword(_)
            | Call::UserGrantRole(_)
            | Call::UserRevokeRole(_)
            | Call::RoleAdd(_)
            | Call::RoleDelete(_)
            | Call::RoleGrantPermission(_)
            | Call::RoleRevokePermission(_)
    )
}

fn refuse_if(wrong: bool, refusal: Refusal) -> Result<(), Refusal> {
    if wrong { Err(refusal) } else { Ok(()) }
}

impl Store {
    /// Returns the auth state after `call`, or the error with which etcd rejects the call. If the call sets a password,
    /// `hash` is stored as its hash.
    pub fn after(&self, call: &Call, hash: &Bytes) -> Result<Self, Refusal> {
        let mut next = self.clone();
        let bumps_revision = match call {
            Call::AuthEnable(_) => {
                refuse_if(!self.users.contains_key(ROOT), Refusal::RootUserMissing)?;
                refuse_if(!self.has_role(ROOT, ROOT), Refusal::RootRoleMissing)?;
                next.enabled = true;
                false
            }
            Call::AuthDisable(_) => std::mem::take(&mut next.enabled),
            _ => next.change_user(call, hash)? || next.change_role(call)?,
        };
        next.revision += u64::from(bumps_revision);
        Ok(next)
    }

    fn user(&mut self, name: &str) -> Result<&mut User, Refusal> {
        self.users.get_mut(name).ok_or(Refusal::UserNotFound)
    }

    /// Applies `call` if it is a request to change a user, and returns whether it changed one.
    fn change_user(&mut self, call: &Call, hash: &Bytes) -> Result<bool, Refusal> {
        let stored_hash = |no_password| if no_password { Bytes::new() } else { hash.clone() };
        match call {
            Call::UserAdd(request) => {
                refuse_if(request.name.is_empty(), Refusal::UserEmpty)?;
                let no_password = request.options.as_ref().is_some_and(|options| options.no_password);
                let user = User { hash: stored_hash(no_password), no_password, roles: BTreeSet::new() };
                refuse_if(self.users.insert(request.name.clone(), user).is_some(), Refusal::UserExists)?;
            }
            Call::UserDelete(request) => {
                refuse_if(self.enabled && request.name == ROOT, Refusal::InvalidAuthManagement)?;
                self.users.remove(&request.name).ok_or(Refusal::UserNotFound)?;
            }
            Call::UserChangePassword(request) => {
                let user = self.user(&request.name)?;
                user.hash = stored_hash(user.no_password);
            }
            Call::UserGrantRole(request) => {
                let exists = request.role == ROOT || self.roles.contains_key(&request.role);
                let user = self.user(&request.user)?;
                refuse_if(!exists, Refusal::RoleNotFound)?;
                return Ok(user.roles.insert(request.role.clone()));
            }
            Call::UserRevokeRole(request) => {
                let of_root = request.name == ROOT && request.role == ROOT;
                refuse_if(self.enabled && of_root, Refusal::InvalidAuthManagement)?;
                refuse_if(!self.user(&request.name)?.roles.remove(&request.role), Refusal::RoleNotGranted)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies `call` if it is a request to change a role, and returns whether it changed one.
    fn change_role(&mut self, call: &Call) -> Result<bool, Refusal> {
        match call {
            Call::RoleAdd(request) => {
                refuse_if(request.name.is_empty(), Refusal::RoleEmpty)?;
                refuse_if(
                    self.roles.insert(request.name.clone(), Vec::new()).is_some(),
                    Refusal::RoleExists,
                )?;
            }
            Call::RoleDelete(request) => {
                refuse_if(self.enabled && request.role == ROOT, Refusal::InvalidAuthManagement)?;
                self.roles.remove(&request.role).ok_or(Refusal::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&request.role);
                }
            }
            Call::RoleGrantPermission(request) => {
                let new = request.perm.clone().ok_or(Refusal::PermissionNotGiven)?;
                let holds_nothing = new.key.is_empty() || is_empty(&Span::new(&new.key, &new.range_end));
                refuse_if(holds_nothing, Refusal::InvalidAuthManagement)?;
                let all = self.roles.get_mut(&request.name).ok_or(Refusal::RoleNotFound)?;
                // etcd compares only the first permission that has this key.
                match all.iter_mut().find(|old| old.key == new.key) {
                    Some(old) if old.range_end == new.range_end => *old = new,
                    Some(_) | None => all.insert(all.partition_point(|old| old.key <= new.key), new),
                }
            }
            Call::RoleRevokePermission(request) => {
                let all = self.roles.get_mut(&request.role).ok_or(Refusal::RoleNotFound)?;
                let before = all.len();
                all.retain(|old| old.key != request.key || old.range_end != request.range_end);
                refuse_if(all.len() == before, Refusal::PermissionNotGranted)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.contains(role))
    }

    /// Returns true if `user` (`None` if unauthenticated) has the permission `need`, or auth is disabled. Any user
    /// passes a requirement on a lease here, so the caller must check the lease's keys itself.
    pub fn permits(&self, user: Option<&str>, need: &Need) -> bool {
        if !self.enabled {
            return true;
        }
        let Some(user) = user else { return false };
        if self.has_role(user, ROOT) {
            return true;
        }
        match need {
            Need::User | Need::ReadLeased(_) | Need::ReadAllLeased | Need::WriteLeased(_) => true,
            Need::Root => false,
            Need::SameUser(name) => name == user,
            Need::OwnRole(role) => self.has_role(user, role),
            Need::Read(span) => self.covers(user, span, [0, 2]),
            Need::Write(span) => self.covers(user, span, [1, 2]),
        }
    }

    /// Returns true if the roles of `user` grant one of the `wanted` permission types on all of `span`. The types are 0
    /// for read, 1 for write, and 2 for both.
    fn covers(&self, user: &str, span: &Span, wanted: [i32; 2]) -> bool {
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        let ranges = roles
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .filter(|perm| wanted.contains(&perm.perm_type))
            .map(|perm| bounds(&Span::new(&perm.key, &perm.range_end)))
            .collect();
        is_covered(ranges, bounds(span))
    }
}

/// Returns true if `span` can contain no key, because its end is not above its start.
pub(super) fn is_empty(span: &Span) -> bool {
    !span.is_one() && !span.is_open() && span.end <= span.key
}
