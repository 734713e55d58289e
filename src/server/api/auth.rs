//! The authorization service: users and roles. All requests go through the log, even those that only read, as in
//! etcd. Permissions are checked when the entry is applied.

use std::net::SocketAddr;

use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{
    Api, Asker, MemberApi,
    client::{Client, OnLearner},
    convert, error,
};
use crate::{
    auth::{Action, Need, Outcome, Password, Who},
    error::Refusal,
    state::{Command, Reply},
    wire::{
        auth as messages,
        etcdserverpb::{self as pb, ResponseHeader, auth_server::Auth},
    },
};

type Answer<T> = Result<Response<T>, Status>;

/// bcrypt heeds no more of a password.
const PASSWORD_BYTES_MAX: usize = 72;

/// The log shows no more of a name that a client has sent.
const LOGGED_NAME_BYTES_MAX: usize = 256;

impl<M: MemberApi> Api<M> {
    /// Proposes an action, and waits until it is applied.
    async fn act<T>(
        &self,
        request: &Request<T>,
        action: Action,
    ) -> Result<(Option<ResponseHeader>, Outcome), Status> {
        let client = Client::admit(&self.member, request, OnLearner::Refuse)?;
        match client.propose(Command::Auth(action)).await? {
            (Reply::Auth(outcome), header) => Ok((Some(convert::full(header)), outcome)),
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    /// The same, for an action that only answers with a header.
    async fn change<T>(
        &self,
        request: &Request<T>,
        action: Action,
    ) -> Result<Option<ResponseHeader>, Status> {
        match self.act(request, action).await? {
            (header, Outcome::Done) => Ok(header),
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    /// Hashes a password, because the log must never contain it as plain text.
    async fn hashed(&self, password: &str, asker: Asker) -> Result<Password, Refusal> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Refusal::PasswordTooLong);
        }
        Ok(Password::hashed(&self.member.hash_password(password.to_owned(), asker).await?))
    }

    /// Checks a user's password. Returns the authorization revision at which it was right.
    async fn check_password(&self, password: &str, asker: Asker) -> Result<u64, Refusal> {
        let users = self.member.users().await;
        if !users.enabled() {
            return Err(Refusal::AuthNotEnabled);
        }
        let found = users.user(&asker.user).ok_or(Refusal::AuthFailed)?;
        if found.no_password == Some(true) {
            return Err(Refusal::NoPasswordUser);
        }
        match self.member.compare_password(password.to_owned(), found.password.clone(), asker).await? {
            true => Ok(users.revision()),
            false => Err(Refusal::AuthFailed),
        }
    }

    /// Logs a failed login. Called through `inspect_err`, Rust 1.95 miscompiles its unwinding at `opt-level = 1`.
    fn refuse_login(&self, user: &str, refusal: Refusal) -> Status {
        let remote = self.connection.remote();
        let remote = remote.map(|address| SocketAddr::new(address.ip().to_canonical(), address.port()));
        if matches!(refusal, Refusal::AuthFailed | Refusal::NoPasswordUser)
            && self.failed_logins.admit(&self.member, remote.map(|address| address.ip()))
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
}

#[tonic::async_trait]
impl<M: MemberApi> Auth for Api<M> {
    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> Answer<pb::AuthEnableResponse> {
        let header = self.change(&request, Action::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Answer<pb::AuthDisableResponse> {
        let header = self.change(&request, Action::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(&self, request: Request<pb::AuthStatusRequest>) -> Answer<pb::AuthStatusResponse> {
        match self.act(&request, Action::Status).await? {
            (header, Outcome::Status { enabled, revision: auth_revision }) => {
                Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
            }
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Answer<pb::AuthenticateResponse> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let pb::AuthenticateRequest { name, password } = request.get_ref().clone();
        let message = || request.get_ref().encode_to_vec();
        self.unless_stuck(&client, message, self.member.read_barrier()).await?;
        loop {
            let asker = Asker { user: name.clone(), connection: self.connection.clone() };
            let checked = self.check_password(&password, asker).await;
            let checked = checked.map_err(|refusal| self.refuse_login(&name, refusal))?;
            let action = Action::Authenticate { user: name.clone(), nonce: self.member.new_nonce() };
            // A token in the request does not matter: the password proves who the user is.
            let proposed = self.member.propose(Who::default(), Command::Auth(action));
            let (reply, header) = self.unless_stuck(&client, message, proposed).await?;
            let Reply::Auth(Outcome::Authenticated { token, revision }) = reply else {
                return Err(error::internal(error::OTHER_REPLY));
            };
            // The password may have been changed after the check and before the entry's place in the log. Then
            // check it again.
            if revision == checked {
                let header = Some(convert::full(header));
                let token = self.member.token(token, &name, revision)?;
                return Ok(Response::new(pb::AuthenticateResponse { header, token }));
            }
        }
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Answer<pb::AuthUserAddResponse> {
        // Check permissions first, because hashing is expensive.
        Client::admit(&self.member, &request, OnLearner::Refuse)?.need(&[Need::Root]).await?;
        let asker = self.connection.clone().into();
        let asked = request.get_ref();
        let no_password = asked.options.as_ref().map(|options| options.no_password);
        let password = match no_password {
            Some(true) => Password::default(),
            Some(false) | None => self.hashed(&asked.password, asker).await?,
        };
        let action = Action::UserAdd { user: asked.name.clone(), password, no_password };
        let header = self.change(&request, action).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Answer<pb::AuthUserGetResponse> {
        match self.act(&request, Action::UserGet { user: request.get_ref().name.clone() }).await? {
            (header, Outcome::User(roles)) => Ok(Response::new(pb::AuthUserGetResponse { header, roles })),
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> Answer<pb::AuthUserListResponse> {
        match self.act(&request, Action::UserList).await? {
            (header, Outcome::Users(users)) => Ok(Response::new(pb::AuthUserListResponse { header, users })),
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Answer<pb::AuthUserDeleteResponse> {
        let user = request.get_ref().name.clone();
        let header = self.change(&request, Action::UserDelete { user }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Answer<pb::AuthUserChangePasswordResponse> {
        Client::admit(&self.member, &request, OnLearner::Refuse)?.need(&[Need::Root]).await?;
        let asker = self.connection.clone().into();
        let asked = request.get_ref();
        // Without a new password, the client gives its hash. If it gives none, no password will match.
        let password = match &*asked.password {
            "" => Password { plain: String::new(), hashed: asked.hashed_password.clone() },
            password => self.hashed(password, asker).await?,
        };
        let action = Action::UserChangePassword { user: asked.name.clone(), password };
        let header = self.change(&request, action).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Answer<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = request.get_ref().clone();
        let header = self.change(&request, Action::UserGrantRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Answer<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name: user, role } = request.get_ref().clone();
        let header = self.change(&request, Action::UserRevokeRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Answer<pb::AuthRoleAddResponse> {
        let role = request.get_ref().name.clone();
        let header = self.change(&request, Action::RoleAdd { role }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Answer<pb::AuthRoleGetResponse> {
        match self.act(&request, Action::RoleGet { role: request.get_ref().role.clone() }).await? {
            (header, Outcome::Role(permissions)) => {
                let perm = permissions.into_iter().map(messages::permission_to_wire).collect();
                Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
            }
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Answer<pb::AuthRoleListResponse> {
        match self.act(&request, Action::RoleList).await? {
            (header, Outcome::Roles(roles)) => Ok(Response::new(pb::AuthRoleListResponse { header, roles })),
            _ => Err(error::internal(error::OTHER_REPLY)),
        }
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Answer<pb::AuthRoleDeleteResponse> {
        let role = request.get_ref().role.clone();
        let header = self.change(&request, Action::RoleDelete { role }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Answer<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name: role, perm } = request.get_ref().clone();
        let permission = perm.map(messages::permission);
        let header = self.change(&request, Action::RoleGrant { role, permission }).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Answer<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request.get_ref().clone();
        let header = self.change(&request, Action::RoleRevoke { role, key, range_end }).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
