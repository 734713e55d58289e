//! Lists the permissions that a request requires, as the flat list that `AuthStore::permits` checks. For a transaction,
//! the list covers both branches and all nested transactions, regardless of which would run.

use bytes::Bytes;

use super::action::Action;
use crate::{
    mvcc::{DeleteRequest, Op, PutRequest, RangeRequest, TxnRequest},
    types::{KeyRange, LeaseId},
};

/// One permission that the requesting user must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The caller must be authenticated, as any user.
    User,
    /// The caller must have the root role.
    Root,
    /// The caller must be the named user, or have the root role.
    SameUser(String),
    /// The caller must have the named role, or the root role.
    OwnRole(String),
    /// The caller must be allowed to read every key in the range.
    Read(KeyRange),
    /// The caller must be allowed to write every key in the range.
    Write(KeyRange),
    /// The caller must be allowed to read every key that is attached to the lease.
    ReadLeased(LeaseId),
    /// The caller must be allowed to write every key that is attached to the lease.
    WriteLeased(LeaseId),
    /// The caller must be allowed to read every key that is attached to any lease.
    ReadAllLeased,
}

impl Need {
    /// Returns whether checking this permission requires looking up the keys attached to leases.
    pub const fn needs_lease_lookup(&self) -> bool {
        match self {
            Self::ReadLeased(_) | Self::WriteLeased(_) | Self::ReadAllLeased => true,
            Self::User
            | Self::Root
            | Self::SameUser(_)
            | Self::OwnRole(_)
            | Self::Read(_)
            | Self::Write(_) => false,
        }
    }

    /// Returns the permissions that a range request requires.
    pub fn of_range(request: &RangeRequest) -> Vec<Self> {
        vec![Self::Read(request.range.clone())]
    }

    /// Returns the permission required to watch `range`.
    #[doc(hidden)]
    pub fn of_watch(range: &KeyRange) -> Self {
        Self::Read(range.clone())
    }

    /// Returns the permissions that a put requires.
    pub fn of_put(request: &PutRequest) -> Vec<Self> {
        let mut needs = Vec::new();
        add_put_needs(request, &mut needs);
        needs
    }

    /// Returns the permissions that a delete request requires.
    pub fn of_delete(request: &DeleteRequest) -> Vec<Self> {
        let mut needs = Vec::new();
        add_delete_needs(request, &mut needs);
        needs
    }

    /// Returns the permissions that a transaction requires, for its comparisons, both branches and all nested
    /// transactions.
    pub fn of_txn(request: &TxnRequest) -> Vec<Self> {
        let mut needs = Vec::new();
        add_txn_needs(request, &mut needs);
        needs
    }

    /// Returns the permissions that a request of the Auth service requires.
    pub fn of_action(action: &Action) -> Vec<Self> {
        match action {
            // Logging in requires only the right password, and anybody may query whether authorization is enabled.
            Action::Authenticate { .. } | Action::Status => Vec::new(),
            Action::UserGet { user } => vec![Self::SameUser(user.clone())],
            Action::RoleGet { role } => vec![Self::OwnRole(role.clone())],
            Action::Enable
            | Action::Disable
            | Action::UserAdd { .. }
            | Action::UserDelete { .. }
            | Action::UserChangePassword { .. }
            | Action::UserGrantRole { .. }
            | Action::UserRevokeRole { .. }
            | Action::UserList
            | Action::RoleAdd { .. }
            | Action::RoleDelete { .. }
            | Action::RoleGrant { .. }
            | Action::RoleRevoke { .. }
            | Action::RoleList => vec![Self::Root],
        }
    }
}

fn single(key: &Bytes) -> KeyRange {
    KeyRange::single(key.clone())
}

fn add_put_needs(request: &PutRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Write(single(&request.key)));
    // A user who may not revoke a lease may not attach a key to it, either.
    if request.lease != LeaseId(0) {
        needs.push(Need::WriteLeased(request.lease));
    }
    if request.prev_kv {
        needs.push(Need::Read(single(&request.key)));
    }
}

fn add_delete_needs(request: &DeleteRequest, needs: &mut Vec<Need>) {
    needs.push(Need::Write(request.range.clone()));
    if request.prev_kv {
        needs.push(Need::Read(request.range.clone()));
    }
}

fn add_txn_needs(request: &TxnRequest, needs: &mut Vec<Need>) {
    needs.extend(request.compare.iter().map(|compare| Need::Read(compare.range.clone())));
    for op in request.success.iter().chain(&request.failure) {
        match op {
            Op::Range(request) => needs.push(Need::Read(request.range.clone())),
            Op::Put(request) => add_put_needs(request, needs),
            Op::Delete(request) => add_delete_needs(request, needs),
            Op::Txn(request) => add_txn_needs(request, needs),
            Op::Missing => {}
        }
    }
}
