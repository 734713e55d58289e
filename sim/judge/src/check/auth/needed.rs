//! Maps each API call to the permissions that it needs, and to the auth state (the newest, or the member's applied one)
//! that a member checks them against. The `authz` and `ledger` oracles use this mapping.

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request};

use super::rights::Need;
use crate::{
    check::kv::{request::txn_is_serializable, types::Span},
    history::Call,
};

/// The auth state against which a member checks the permissions of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    /// The cluster's newest auth state: the call goes through the log, or waits for a read index.
    Newest,
    /// The auth state that the serving member has applied, which may be stale.
    Applied,
}

fn read_need(key: &Bytes, end: &Bytes) -> Need {
    Need::Read(Span::new(key, end))
}

fn put_needs(request: &pb::PutRequest) -> Vec<Need> {
    let mut needs = vec![Need::Write(Span::one(&request.key))];
    if request.lease != 0 {
        needs.push(Need::WriteLeased(request.lease));
    }
    if request.prev_kv {
        needs.push(Need::Read(Span::one(&request.key)));
    }
    needs
}

fn delete_needs(request: &pb::DeleteRangeRequest) -> Vec<Need> {
    let mut needs = vec![Need::Write(Span::new(&request.key, &request.range_end))];
    if request.prev_kv {
        needs.push(read_need(&request.key, &request.range_end));
    }
    needs
}

/// Returns the permissions that a transaction needs: those of its compares and of both branches, whichever branch is
/// taken.
fn txn_needs(request: &pb::TxnRequest) -> Vec<Need> {
    let compares = request.compare.iter().map(|compare| read_need(&compare.key, &compare.range_end));
    let mut needs: Vec<Need> = compares.collect();
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => needs.push(read_need(&range.key, &range.range_end)),
            Some(Request::RequestPut(request)) => needs.extend(put_needs(request)),
            Some(Request::RequestDeleteRange(request)) => needs.extend(delete_needs(request)),
            Some(Request::RequestTxn(nested)) => needs.extend(txn_needs(nested)),
            None => {}
        }
    }
    needs
}

const fn unless_serializable(serializable: bool) -> By {
    if serializable { By::Applied } else { By::Newest }
}

/// Returns the auth state that `call` is checked against, and the permissions that it needs. `None` for calls whose
/// permissions this mapping does not cover, such as those of locks and elections.
pub(crate) fn authorization_of(call: &Call) -> Option<(By, Vec<Need>)> {
    Some(match call {
        Call::Range(range) => {
            (unless_serializable(range.serializable), vec![read_need(&range.key, &range.range_end)])
        }
        Call::Put(request) => (By::Newest, put_needs(request)),
        Call::DeleteRange(request) => (By::Newest, delete_needs(request)),
        Call::Txn(request) => (unless_serializable(txn_is_serializable(request)), txn_needs(request)),
        Call::LeaseLeases(_) => (By::Applied, vec![Need::User, Need::ReadAllLeased]),
        Call::LeaseRevoke(pb::LeaseRevokeRequest { id })
        | Call::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }) => {
            (By::Applied, vec![Need::User, Need::WriteLeased(*id)])
        }
        Call::LeaseTimeToLive(request) if request.keys => {
            (By::Applied, vec![Need::User, Need::ReadLeased(request.id)])
        }
        Call::UserGet(request) => (By::Newest, vec![Need::SameUser(request.name.clone())]),
        Call::RoleGet(request) => (By::Newest, vec![Need::OwnRole(request.role.clone())]),
        Call::LeaseTimeToLive(_)
        | Call::LeaseGrant(_)
        | Call::Status(_)
        | Call::MemberList(_)
        | Call::Alarm(_) => (By::Applied, vec![Need::User]),
        Call::Compact(_)
        | Call::MemberAdd(_)
        | Call::MemberRemove(_)
        | Call::MemberUpdate(_)
        | Call::MemberPromote(_)
        | Call::Defragment(_)
        | Call::Hash(_)
        | Call::HashKv(_)
        | Call::MoveLeader(_)
        | Call::Downgrade(_) => (By::Applied, vec![Need::Root]),
        Call::AuthEnable(_)
        | Call::AuthDisable(_)
        | Call::UserAdd(_)
        | Call::UserList(_)
        | Call::UserDelete(_)
        | Call::UserChangePassword(_)
        | Call::UserGrantRole(_)
        | Call::UserRevokeRole(_)
        | Call::RoleAdd(_)
        | Call::RoleList(_)
        | Call::RoleDelete(_)
        | Call::RoleGrantPermission(_)
        | Call::RoleRevokePermission(_) => (By::Newest, vec![Need::Root]),
        Call::Lock(_)
        | Call::Unlock(_)
        | Call::Campaign(_)
        | Call::Proclaim(_)
        | Call::Leader(_)
        | Call::Resign(_)
        | Call::AuthStatus(_)
        | Call::Authenticate(_) => return None,
    })
}
