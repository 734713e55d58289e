//! Applies committed Auth requests to the [`AuthStore`], on behalf of the state machine. It makes etcd's checks in
//! etcd's order, so that a request fails with the same error as in etcd.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    ROOT,
    action::{Action, Outcome, Password, Permission, Role, User},
    store::AuthStore,
};
use crate::{
    error::Refusal,
    table::{Batch, Table},
    types::Index,
};

/// The effect of an applied entry on simple tokens. Each member records it in its own `Tokens`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Session {
    /// A simple token was issued to a user.
    Issued {
        /// The issued token.
        token: String,
        /// The name of the user that the token authenticates.
        user: String,
    },
    /// All tokens of the named user are revoked, because the user was deleted or the password changed.
    Ended(String),
    /// The tokens of all users are revoked, because authorization was disabled.
    AllEnded,
}

impl AuthStore {
    /// Applies the action of the committed entry at `index`, and adds its backend writes to `batch`. Returns the
    /// response and the effect on simple tokens, if any. A rejected action changes nothing.
    pub fn act(
        this: &mut Arc<Self>,
        action: &Action,
        index: Index,
        batch: &mut Batch,
    ) -> Result<(Outcome, Option<Session>), Refusal> {
        match action {
            Action::Authenticate { user, nonce } => this.authenticate(user, nonce, index),
            Action::Status => Ok((Outcome::Status { enabled: this.enabled, revision: this.revision }, None)),
            Action::UserGet { user } => {
                let user = this.users.get(user).ok_or(Refusal::UserNotFound)?;
                Ok((Outcome::User(user.roles.clone()), None))
            }
            Action::UserList => Ok((Outcome::Users(this.users.keys().cloned().collect()), None)),
            Action::RoleGet { role } => {
                let role = this.roles.get(role).ok_or(Refusal::RoleNotFound)?;
                Ok((Outcome::Role(role.permissions.clone()), None))
            }
            Action::RoleList => Ok((Outcome::Roles(this.roles.keys().cloned().collect()), None)),
            Action::Enable
            | Action::Disable
            | Action::UserAdd { .. }
            | Action::UserDelete { .. }
            | Action::UserChangePassword { .. }
            | Action::UserGrantRole { .. }
            | Action::UserRevokeRole { .. }
            | Action::RoleAdd { .. }
            | Action::RoleDelete { .. }
            | Action::RoleGrant { .. }
            | Action::RoleRevoke { .. } => {
                let session = Arc::make_mut(this).change(action, index, batch)?;
                Ok((Outcome::Done, session))
            }
        }
    }

    fn authenticate(
        &self,
        user: &str,
        nonce: &str,
        index: Index,
    ) -> Result<(Outcome, Option<Session>), Refusal> {
        if !self.enabled {
            return Err(Refusal::AuthNotEnabled);
        }
        // The password was compared before the proposal, but the user may have changed since.
        let account = self.users.get(user).ok_or(Refusal::AuthFailed)?;
        if account.no_password == Some(true) {
            return Err(Refusal::AuthFailed);
        }

        // A member that issues signed tokens (JWT) proposes no nonce, since no member has to store such tokens.
        if nonce.is_empty() {
            return Ok((Outcome::Authenticated { token: String::new(), revision: self.revision }, None));
        }
        let token = format!("{nonce}.{index}");
        let session = Session::Issued { token: token.clone(), user: user.into() };
        Ok((Outcome::Authenticated { token, revision: self.revision }, Some(session)))
    }

    fn change(
        &mut self,
        action: &Action,
        index: Index,
        batch: &mut Batch,
    ) -> Result<Option<Session>, Refusal> {
        let mut session = None;
        match action {
            Action::Enable => self.enable(batch)?,
            Action::Disable => session = self.disable(batch),
            Action::UserAdd { user, password, no_password } => {
                self.user_add(user, password, *no_password, index, batch)?;
            }
            Action::UserDelete { user } => session = Some(self.user_delete(user, batch)?),
            Action::UserChangePassword { user, password } => {
                session = Some(self.user_change_password(user, password, index, batch)?);
            }
            Action::UserGrantRole { user, role } => self.user_grant(user, role, batch)?,
            Action::UserRevokeRole { user, role } => self.user_revoke(user, role, batch)?,
            Action::RoleAdd { role } => self.role_add(role, batch)?,
            Action::RoleDelete { role } => self.role_delete(role, batch)?,
            Action::RoleGrant { role, permission } => self.role_grant(role, permission.as_ref(), batch)?,
            Action::RoleRevoke { role, key, range_end } => self.role_revoke(role, key, range_end, batch)?,
            Action::Authenticate { .. }
            | Action::Status
            | Action::UserGet { .. }
            | Action::UserList
            | Action::RoleGet { .. }
            | Action::RoleList => {}
        }
        Ok(session)
    }

    /// Enables authorization. Users and roles don't change, so the authorization revision is not increased.
    fn enable(&mut self, batch: &mut Batch) -> Result<(), Refusal> {
        if self.enabled {
            return Ok(());
        }
        let root = self.users.get(ROOT).ok_or(Refusal::RootUserMissing)?;
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(Refusal::RootRoleMissing);
        }
        self.set_enabled(true, batch);
        Ok(())
    }

    fn disable(&mut self, batch: &mut Batch) -> Option<Session> {
        if !self.enabled {
            return None;
        }
        self.set_enabled(false, batch);
        self.advance_revision(batch);
        Some(Session::AllEnded)
    }

    fn user_add(
        &mut self,
        name: &str,
        password: &Password,
        no_password: Option<bool>,
        index: Index,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        if name.is_empty() {
            return Err(Refusal::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(Refusal::UserExists);
        }
        let no_password = no_password.unwrap_or(false);
        let password = password_hash(no_password, password, index)?;
        // etcd stores this flag even if the request did not have it.
        let user = User { password, roles: Vec::new(), no_password: Some(no_password) };
        self.put_user(name, user, batch);
        self.advance_revision(batch);
        Ok(())
    }

    fn user_delete(&mut self, name: &str, batch: &mut Batch) -> Result<Session, Refusal> {
        if self.enabled && name == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        self.users.remove(name).ok_or(Refusal::UserNotFound)?;
        batch.delete(Table::AuthUsers, name.as_bytes().to_vec());
        self.refresh_permitted_keys(name);
        self.advance_revision(batch);
        Ok(Session::Ended(name.into()))
    }

    fn user_change_password(
        &mut self,
        name: &str,
        password: &Password,
        index: Index,
        batch: &mut Batch,
    ) -> Result<Session, Refusal> {
        let mut user = self.users.get(name).ok_or(Refusal::UserNotFound)?.clone();
        user.password = password_hash(user.no_password == Some(true), password, index)?;
        self.put_user(name, user, batch);
        self.advance_revision(batch);
        Ok(Session::Ended(name.into()))
    }

    fn user_grant(&mut self, name: &str, role: &str, batch: &mut Batch) -> Result<(), Refusal> {
        let mut user = self.users.get(name).ok_or(Refusal::UserNotFound)?.clone();
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(Refusal::RoleNotFound);
        }
        if user.roles.iter().any(|granted| granted == role) {
            return Ok(());
        }
        user.roles.push(role.into());
        user.roles.sort();
        self.put_user(name, user, batch);
        self.advance_revision(batch);
        Ok(())
    }

    fn user_revoke(&mut self, name: &str, role: &str, batch: &mut Batch) -> Result<(), Refusal> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        let mut user = self.users.get(name).ok_or(Refusal::UserNotFound)?.clone();
        let before = user.roles.len();
        user.roles.retain(|granted| granted != role);
        if user.roles.len() == before {
            return Err(Refusal::RoleNotGranted);
        }
        self.put_user(name, user, batch);
        self.advance_revision(batch);
        Ok(())
    }

    fn role_add(&mut self, name: &str, batch: &mut Batch) -> Result<(), Refusal> {
        if name.is_empty() {
            return Err(Refusal::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Refusal::RoleExists);
        }
        self.put_role(name, Role::default(), batch);
        self.advance_revision(batch);
        Ok(())
    }

    fn role_delete(&mut self, name: &str, batch: &mut Batch) -> Result<(), Refusal> {
        if self.enabled && name == ROOT {
            return Err(Refusal::InvalidAuthManagement);
        }
        self.roles.remove(name).ok_or(Refusal::RoleNotFound)?;
        batch.delete(Table::AuthRoles, name.as_bytes().to_vec());
        for holder in self.users_with(name) {
            if let Some(mut user) = self.users.get(&holder).cloned() {
                user.roles.retain(|granted| granted != name);
                self.put_user(&holder, user, batch);
            }
        }
        self.advance_revision(batch);
        Ok(())
    }

    fn role_grant(
        &mut self,
        name: &str,
        permission: Option<&Permission>,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let permission = permission.ok_or(Refusal::PermissionNotGiven)?;
        if permission.keys().is_none() {
            return Err(Refusal::InvalidAuthManagement);
        }
        let mut role = self.roles.get(name).ok_or(Refusal::RoleNotFound)?.clone();
        // As in etcd, only the first permission with this key is compared. A later one with the same key and the same
        // end stays beside the new one.
        let position = role.permissions.partition_point(|granted| granted.key < permission.key);
        match role.permissions.get_mut(position) {
            Some(granted) if granted.key == permission.key && granted.range_end == permission.range_end => {
                granted.access = permission.access;
            }
            Some(_) | None => {
                role.permissions.push(permission.clone());
                role.permissions.sort_by(|a, b| a.key.cmp(&b.key));
            }
        }
        self.put_role(name, role, batch);
        self.advance_revision(batch);
        Ok(())
    }

    fn role_revoke(
        &mut self,
        name: &str,
        key: &Bytes,
        range_end: &Bytes,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let mut role = self.roles.get(name).ok_or(Refusal::RoleNotFound)?.clone();
        let before = role.permissions.len();
        role.permissions.retain(|granted| granted.key != *key || granted.range_end != *range_end);
        if role.permissions.len() == before {
            return Err(Refusal::PermissionNotGranted);
        }
        self.put_role(name, role, batch);
        self.advance_revision(batch);
        Ok(())
    }
}

/// Returns the password hash to store for a user; empty if `no_password` is set. A log from etcd before 3.5 may contain
/// a plain password, which is hashed with a salt derived from the entry's index so that all members compute the same
/// hash.
fn password_hash(no_password: bool, password: &Password, index: Index) -> Result<Bytes, Refusal> {
    if no_password {
        return Ok(Bytes::new());
    }
    let mut salt = [0; 16];
    salt[..8].copy_from_slice(&index.0.to_be_bytes());
    password.stored(salt).map(Bytes::from).ok_or(Refusal::NoPasswordUser)
}
