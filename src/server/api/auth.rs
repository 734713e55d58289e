//! The handlers of etcd's `Auth` gRPC service, which manages users and roles. As in etcd, all requests go through the
//! Raft log, even read-only ones. Permissions are checked when the entry is applied.

use std::net::SocketAddr;

use tonic::Status;

use super::{
    Requester, Stage,
    client::{Client, OnLearner},
    convert, error,
};
use crate::{
    auth::{Action, Need, Outcome, Password, Who},
    error::Refusal,
    state::{Command, Reply},
    wire::{
        auth as messages,
        etcdserverpb::{self as pb, ResponseHeader},
    },
};

/// The maximum length of a password, in bytes. bcrypt would ignore anything beyond this.
const PASSWORD_BYTES_MAX: usize = 72;

/// The length, in bytes, to which a client-supplied user name is truncated in log messages.
const LOGGED_NAME_BYTES_MAX: usize = 256;

/// Proposes an auth action and waits until it is applied. Returns the response header and the action's outcome.
async fn propose_action(
    client: &Client,
    action: Action,
) -> Result<(Option<ResponseHeader>, Outcome), Status> {
    client.admit(OnLearner::Refuse)?;
    match client.propose(Command::Auth(action)).await? {
        (Reply::Auth(outcome), header) => Ok((Some(convert::response_header(header)), outcome)),
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

/// Proposes an auth action that has no result, waits until it is applied, and returns the response header.
async fn propose_change(client: &Client, action: Action) -> Result<Option<ResponseHeader>, Status> {
    match propose_action(client, action).await? {
        (header, Outcome::Done) => Ok(header),
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

/// Hashes a password with bcrypt, because the Raft log must never contain it as plain text.
async fn hash_password(client: &Client, password: &str, requester: Requester) -> Result<Password, Refusal> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(Refusal::PasswordTooLong);
    }
    let hashing = client.member().hash_password(password.to_owned(), requester);
    let hash = client.time_stage(Stage::Authorize, hashing).await?;
    Ok(Password::hashed(&hash))
}

/// Verifies the password of `requester.user`. Returns the auth revision at which the password was valid.
async fn check_password(client: &Client, password: &str, requester: Requester) -> Result<u64, Refusal> {
    let users = client.member().users().await;
    if !users.enabled() {
        return Err(Refusal::AuthNotEnabled);
    }
    let user = users.user(&requester.user).ok_or(Refusal::AuthFailed)?;
    if user.no_password == Some(true) {
        return Err(Refusal::NoPasswordUser);
    }

    let matches =
        client.member().compare_password(password.to_owned(), user.password.clone(), requester).await?;
    if !matches {
        return Err(Refusal::AuthFailed);
    }
    Ok(users.revision())
}

/// Logs a failed login, subject to a rate limit, and converts `refusal` to a gRPC status. Do not call this through
/// `inspect_err`: Rust 1.95 miscompiles the unwinding of that call at `opt-level = 1`.
fn refuse_login(client: &Client, user: &str, refusal: Refusal) -> Status {
    let remote = client
        .connection()
        .remote()
        .map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
    if matches!(refusal, Refusal::AuthFailed | Refusal::NoPasswordUser)
        && client.services().failed_logins.admit(client.member(), remote.map(|address| address.ip()))
    {
        tracing::warn!(
            user = &user[..user.floor_char_boundary(LOGGED_NAME_BYTES_MAX)],
            remote_addr = remote.map_or_else(|| "unix".into(), |address| address.to_string()),
            error = %refusal,
            "invalid authentication was requested"
        );
    }
    refusal.into()
}

pub(super) async fn auth_enable(
    client: Client,
    _: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, Status> {
    let header = propose_change(&client, Action::Enable).await?;
    Ok(pb::AuthEnableResponse { header })
}

pub(super) async fn auth_disable(
    client: Client,
    _: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, Status> {
    let header = propose_change(&client, Action::Disable).await?;
    Ok(pb::AuthDisableResponse { header })
}

pub(super) async fn auth_status(
    client: Client,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, Status> {
    match propose_action(&client, Action::Status).await? {
        (header, Outcome::Status { enabled, revision: auth_revision }) => {
            Ok(pb::AuthStatusResponse { header, enabled, auth_revision })
        }
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

pub(super) async fn authenticate(
    client: Client,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    let pb::AuthenticateRequest { name, password } = request;
    client.read_barrier().await?;

    loop {
        let requester = Requester { user: name.clone(), connection: client.connection().clone() };
        let checked_revision = client
            .time_stage(Stage::Authorize, check_password(&client, &password, requester))
            .await
            .map_err(|refusal| refuse_login(&client, &name, refusal))?;

        let action = Action::Authenticate { user: name.clone(), nonce: client.member().new_nonce() };
        // A token in the request does not matter: the password proves who the user is.
        let (reply, header) = client.propose_as(Who::default(), Command::Auth(action)).await?;
        let Reply::Auth(Outcome::Authenticated { token, revision }) = reply else {
            return Err(error::internal(error::OTHER_REPLY));
        };
        // If the password may have changed between the check and the apply of this entry, check it again.
        if revision != checked_revision {
            continue;
        }

        // Signing a token takes time, too.
        client.usage().record_waiting_for(Stage::Authorize);
        let token = client.member().token(token, &name, revision)?;
        return Ok(pb::AuthenticateResponse { header: Some(convert::response_header(header)), token });
    }
}

pub(super) async fn user_add(
    client: Client,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Status> {
    // Check permissions first, because hashing is expensive.
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let requester = client.connection().clone().into();

    let no_password = request.options.as_ref().map(|options| options.no_password);
    let password = match no_password {
        Some(true) => Password::default(),
        Some(false) | None => hash_password(&client, &request.password, requester).await?,
    };
    let action = Action::UserAdd { user: request.name, password, no_password };
    let header = propose_change(&client, action).await?;
    Ok(pb::AuthUserAddResponse { header })
}

pub(super) async fn user_get(
    client: Client,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Status> {
    match propose_action(&client, Action::UserGet { user: request.name }).await? {
        (header, Outcome::User(roles)) => Ok(pb::AuthUserGetResponse { header, roles }),
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

pub(super) async fn user_list(
    client: Client,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Status> {
    match propose_action(&client, Action::UserList).await? {
        (header, Outcome::Users(users)) => Ok(pb::AuthUserListResponse { header, users }),
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

pub(super) async fn user_delete(
    client: Client,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Status> {
    let user = request.name;
    let header = propose_change(&client, Action::UserDelete { user }).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

pub(super) async fn user_change_password(
    client: Client,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let requester = client.connection().clone().into();

    // Without a plain-text password, the client supplies a hash. If that is empty too, no password will match.
    let password = match &*request.password {
        "" => Password { plain: String::new(), hashed: request.hashed_password },
        password => hash_password(&client, password, requester).await?,
    };
    let action = Action::UserChangePassword { user: request.name, password };
    let header = propose_change(&client, action).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

pub(super) async fn user_grant_role(
    client: Client,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Status> {
    let pb::AuthUserGrantRoleRequest { user, role } = request;
    let header = propose_change(&client, Action::UserGrantRole { user, role }).await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

pub(super) async fn user_revoke_role(
    client: Client,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Status> {
    let pb::AuthUserRevokeRoleRequest { name: user, role } = request;
    let header = propose_change(&client, Action::UserRevokeRole { user, role }).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

pub(super) async fn role_add(
    client: Client,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Status> {
    let role = request.name;
    let header = propose_change(&client, Action::RoleAdd { role }).await?;
    Ok(pb::AuthRoleAddResponse { header })
}

pub(super) async fn role_get(
    client: Client,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Status> {
    match propose_action(&client, Action::RoleGet { role: request.role }).await? {
        (header, Outcome::Role(permissions)) => {
            let perm = permissions.into_iter().map(messages::permission_to_wire).collect();
            Ok(pb::AuthRoleGetResponse { header, perm })
        }
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

pub(super) async fn role_list(
    client: Client,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Status> {
    match propose_action(&client, Action::RoleList).await? {
        (header, Outcome::Roles(roles)) => Ok(pb::AuthRoleListResponse { header, roles }),
        _ => Err(error::internal(error::OTHER_REPLY)),
    }
}

pub(super) async fn role_delete(
    client: Client,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Status> {
    let role = request.role;
    let header = propose_change(&client, Action::RoleDelete { role }).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

pub(super) async fn role_grant_permission(
    client: Client,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
    let pb::AuthRoleGrantPermissionRequest { name: role, perm } = request;
    let permission = perm.map(messages::permission);
    let header = propose_change(&client, Action::RoleGrant { role, permission }).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

pub(super) async fn role_revoke_permission(
    client: Client,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Status> {
    let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    let header = propose_change(&client, Action::RoleRevoke { role, key, range_end }).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}
