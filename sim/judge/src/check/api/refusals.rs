//! Determines which requests can never succeed, and checks that each gets etcd's error. The expected codes and messages
//! are spelled out here, so that the check does not rely on the server's own definitions.

use kontiki::{
    error::Refusal,
    wire::authpb::Permission,
    wire::etcdserverpb::{
        self as pb,
        alarm_request::AlarmAction,
        downgrade_request::DowngradeAction,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
    },
    wire::v3electionpb::LeaderKey,
};
use prost::Message as _;
use tonic::{Code, Status};

use crate::{
    check::{
        Exemption,
        kv::{
            request::{Validity, Writes, validity},
            types::Span,
        },
    },
    history::{Call, Settings},
};

/// A member id that no member has, for requests that must fail because the member is unknown.
pub const STRANGER: u64 = 0x5eed;

/// The maximum number of bytes that a log entry adds to its request: a request id, a user name and an auth revision.
const ENTRY_HEADER_BYTES_MAX: usize = 100;

const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// The longest password that bcrypt accepts, in bytes.
const PASSWORD_BYTES_MAX: usize = 72;

/// An expected error: the gRPC code, and the prefix of the message.
pub type Error = (Code, &'static str);

/// The error for a write that would exceed the quota of a key prefix.
pub const OVER_QUOTA: Error = (Code::ResourceExhausted, "etcdserver: quota of prefix");

const TOO_LARGE: Error = (Code::InvalidArgument, "etcdserver: request is too large");
const INVALID_SORT: Error = (Code::InvalidArgument, "etcdserver: invalid sort option");
const UNKNOWN_METHOD: Error = (Code::Unknown, "etcdserver: unknown method");
const NO_MEMBER: Error = (Code::NotFound, "etcdserver: member not found");
const NO_LEADER_KEY: Error = (Code::Unknown, "\"leader\" field must be provided");
const NO_KEY: Error = (Code::Unknown, "etcdserver: key is not provided");

/// Returns true if `status` has the gRPC code `code` and its message starts with `text`.
pub fn is(status: &Status, (code, text): Error) -> bool {
    status.code() == code && status.message().starts_with(text)
}

/// Returns true if a call failed for a reason unrelated to the request's contents: the connection, the cluster's
/// health, load, or the caller's permissions. Other oracles check such failures.
pub fn is_circumstantial(status: &Status) -> bool {
    use Refusal::*;
    const REFUSALS: [Refusal; 12] = [
        DeadlineExceeded,
        TooManyRequests,
        NoSpace,
        Corrupt,
        NotLeader,
        NotEnoughStartedMembers,
        InvalidClientApiVersion,
        UserEmpty,
        InvalidAuthToken,
        AuthOldRevision,
        PermissionDenied,
        LeaderTransferTimeout,
    ];
    match Refusal::of_text(status.message()) {
        Some(refusal) => status.code() == Code::Unavailable || REFUSALS.contains(&refusal),
        None => matches!(status.code(), Code::Unavailable | Code::Unknown) || is(status, OVER_QUOTA),
    }
}

fn has_no_key(Permission { key, range_end, .. }: &Permission) -> bool {
    key.is_empty() || Span::new(key, range_end).is_empty()
}

fn has_unknown_sort(range: &pb::RangeRequest) -> bool {
    SortOrder::try_from(range.sort_order).is_err() || SortTarget::try_from(range.sort_target).is_err()
}

/// Returns true if any range operation in `txn` or its nested transactions satisfies `predicate`.
pub(super) fn any_range(txn: &pb::TxnRequest, predicate: fn(&pb::RangeRequest) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestRange(range)) => predicate(range),
        Some(Request::RequestTxn(nested)) => any_range(nested, predicate),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

/// Returns the error that a `Downgrade` request must get. All such requests fail, because Kontiki keeps the cluster
/// version at 3.5 and does not go below it.
fn downgrade_error(request: &pb::DowngradeRequest) -> Error {
    let numbers: Result<Vec<u8>, _> = request.version.split('.').map(str::parse).collect();
    match (DowngradeAction::try_from(request.action), numbers.as_deref()) {
        (Err(_), _) => UNKNOWN_METHOD,
        (Ok(DowngradeAction::Cancel), _) => {
            (Code::FailedPrecondition, "etcdserver: no inflight downgrade job")
        }
        (_, Ok([3, 4] | [3, 4, _])) => (Code::FailedPrecondition, "etcdserver: can't downgrade below 3.5"),
        (_, Ok([_, _] | [_, _, _])) => {
            (Code::InvalidArgument, "etcdserver: invalid downgrade target version")
        }
        (_, Ok(_) | Err(_)) => (Code::InvalidArgument, "etcdserver: wrong downgrade target version format"),
    }
}

/// Returns true if [`validity`] finds `call` malformed, under the default limit for a transaction's operations.
fn is_malformed(call: &Call) -> bool {
    matches!(validity(call, Settings::default().txn_ops_max), Validity::Wrong(_))
}

/// Returns true if `call` is certainly valid, and may write.
fn is_valid_write(call: &Call) -> bool {
    validity(call, Settings::default().txn_ops_max) == Validity::Fine && !Writes::of(call).is_empty()
}

/// Returns true if `leader` is present, and its key is empty.
fn lacks_key(leader: Option<&LeaderKey>) -> bool {
    leader.is_some_and(|leader| leader.key.is_empty())
}

/// Returns the error that `call` must get, or `None` if this module requires none. Malformed requests that [`validity`]
/// detects are left to the linearizability oracle.
pub fn required(call: &Call, request_bytes_max: usize) -> Option<Error> {
    let is_too_large = |bytes: usize| bytes > request_bytes_max && is_valid_write(call);
    Some(match call {
        Call::Range(range) if has_unknown_sort(range) && !is_malformed(call) => INVALID_SORT,
        Call::Txn(txn) if any_range(txn, has_unknown_sort) && !is_malformed(call) => INVALID_SORT,
        Call::Txn(txn) if is_too_large(txn.encoded_len()) => TOO_LARGE,
        Call::Put(put) if is_too_large(put.encoded_len()) => TOO_LARGE,
        Call::DeleteRange(delete) if is_too_large(delete.encoded_len()) => TOO_LARGE,
        Call::Compact(compact) if compact.revision < 0 => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Call::LeaseGrant(grant) if grant.ttl > LEASE_TTL_MAX && grant.id == 0 => {
            (Code::OutOfRange, "etcdserver: too large lease TTL")
        }
        Call::MemberAdd(add)
            if add.peer_ur_ls.is_empty() || add.peer_ur_ls.iter().any(|url| !url.contains("://")) =>
        {
            (Code::InvalidArgument, "etcdserver: given member URLs are invalid")
        }
        Call::MemberRemove(pb::MemberRemoveRequest { id: STRANGER })
        | Call::MemberUpdate(pb::MemberUpdateRequest { id: STRANGER, .. })
        | Call::MemberPromote(pb::MemberPromoteRequest { id: STRANGER }) => NO_MEMBER,
        Call::MoveLeader(pb::MoveLeaderRequest { target_id: STRANGER }) => {
            (Code::FailedPrecondition, "etcdserver: bad leader transferee")
        }
        Call::Alarm(alarm)
            if AlarmAction::try_from(alarm.action).is_err()
                || pb::AlarmType::try_from(alarm.alarm).is_err() =>
        {
            UNKNOWN_METHOD
        }
        Call::Downgrade(downgrade) => downgrade_error(downgrade),
        Call::Proclaim(proclaim) if proclaim.leader.is_none() => NO_LEADER_KEY,
        Call::Resign(resign) if resign.leader.is_none() => NO_LEADER_KEY,
        Call::Proclaim(proclaim) if lacks_key(proclaim.leader.as_ref()) => NO_KEY,
        Call::Resign(resign) if lacks_key(resign.leader.as_ref()) => NO_KEY,
        Call::Unlock(unlock) if unlock.key.is_empty() => NO_KEY,
        Call::UserAdd(add) if add.name.is_empty() => {
            (Code::InvalidArgument, "etcdserver: user name is empty")
        }
        Call::RoleAdd(add) if add.name.is_empty() => {
            (Code::InvalidArgument, "etcdserver: role name is empty")
        }
        Call::RoleGrantPermission(grant) if grant.perm.as_ref().is_some_and(has_no_key) => {
            (Code::InvalidArgument, "etcdserver: invalid auth management")
        }
        Call::UserChangePassword(change) if change.password.len() > PASSWORD_BYTES_MAX => {
            (Code::Unknown, "bcrypt: password length exceeds 72 bytes")
        }
        _ => return None,
    })
}

/// Returns the error that a `RangeStream` request must get, or `None` if the request is valid.
pub fn required_of_stream(range: &pb::RangeRequest) -> Option<Error> {
    let filters = [
        range.min_mod_revision,
        range.max_mod_revision,
        range.min_create_revision,
        range.max_create_revision,
    ];
    let by_key = (range.sort_order(), range.sort_target()) == (SortOrder::Ascend, SortTarget::Key);
    if range.key.is_empty() {
        Some((Code::InvalidArgument, "etcdserver: key is not provided"))
    } else if has_unknown_sort(range) {
        Some(INVALID_SORT)
    } else if range.sort_order() != SortOrder::None && !by_key {
        Some((Code::Unimplemented, "RangeStream does not support custom sort orders"))
    } else if filters != [0; 4] {
        Some((Code::Unimplemented, "RangeStream does not support revision filters"))
    } else {
        None
    }
}

/// Returns a violation if a request that must fail with `required` succeeded (`status` is `None`) or got another error.
/// Errors due to load, health or permissions are tolerated.
pub fn unmet(required: Error, status: Option<&Status>) -> Option<String> {
    let met = status.is_some_and(|status| {
        is(status, required) || Exemption::OtherRefusal.applies(is_circumstantial(status))
    });
    if status.is_none_or(|status| is(status, required) || !is_circumstantial(status)) {
        crate::judged!("api/refusal");
    }
    if met {
        return None;
    }
    let got = status.map(|status| (status.code(), status.message()));
    Some(format!("it must be refused with {required:?}, and its error is {got:?}"))
}

/// Checks the outcome of a call against its request alone. Returns a violation if an invalid request did not get its
/// error, or a valid one was rejected as invalid. `status` is `None` if the call succeeded.
pub fn wrong(call: &Call, request_bytes_max: usize, status: Option<&Status>) -> Option<String> {
    if let Some(required) = required(call, request_bytes_max) {
        return unmet(required, status);
    }
    let status = status?;
    let baseless = match call {
        Call::Put(put) => {
            is(status, TOO_LARGE) && put.encoded_len() + ENTRY_HEADER_BYTES_MAX < request_bytes_max
        }
        Call::Range(range) => is(status, INVALID_SORT) && !has_unknown_sort(range),
        Call::Txn(txn) => is(status, INVALID_SORT) && !any_range(txn, has_unknown_sort),
        Call::Alarm(_) | Call::Status(_) | Call::Hash(_) | Call::MemberList(_) => !is_circumstantial(status),
        _ => false,
    };
    if baseless {
        return Some(format!("nothing in it is wrong, and it was refused with {:?}", status.message()));
    }
    None
}
