//! The handlers for `/v2/auth`, which enable and disable v2 authentication and manage its users and roles. These users
//! and roles are entirely separate from those of the v3 API.

mod access;
mod model;
mod records;

use axum::body::Body;
use hyper::{Method, Response, StatusCode};
use serde::Serialize;
use serde_json::json;

pub(super) use self::access::Permit;
pub(crate) use self::access::anybody_may_write;
use super::{
    Api,
    call::Call,
    failure::{Failure, Outcome},
    json::{BODY_BYTES_MAX, JSON, response},
};
use crate::{
    runtime::Runtime,
    server::{api::LocalMember as _, net::responses::response_with},
};
use model::{GUEST, ROOT, Record, Role, User, refused};
use records::{Read, missing};

/// The JSON form of a v2 user in a GET response, with its roles expanded and without its password.
#[derive(Serialize)]
struct UserWithRoles {
    user: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<Role>,
}

#[derive(Serialize)]
struct Users {
    /// All v2 users. `None` if there are no users, which encodes as `null` like etcd's response.
    users: Option<Vec<UserWithRoles>>,
}

#[derive(Serialize)]
struct Roles {
    roles: Vec<Role>,
}

impl<R: Runtime> Api<R> {
    pub(super) async fn enable(&self, call: &Call) -> Outcome {
        let records = self.records();
        let is_enabled = records.enabled().await?;
        match (&call.head.method, is_enabled) {
            (&Method::GET, _) => return Ok(response(StatusCode::OK, &json!({"enabled": is_enabled}))),
            (&Method::PUT, true) => return Err(refused(StatusCode::CONFLICT, "already enabled")),
            (&Method::PUT, false) => {
                if records.user(ROOT, Read::Quorum).await?.is_none() {
                    return Err(refused(StatusCode::CONFLICT, "No root user available, please create one"));
                }
                if records.role(GUEST, Read::Quorum).await?.is_none() {
                    self.create_role(&Role::unrestricted(GUEST)).await?;
                }
                records.set_enabled(true).await?;
                tracing::info!("enabled auth");
            }
            // The only other method that the route allows is DELETE.
            (_, false) => return Err(refused(StatusCode::CONFLICT, "already disabled")),
            (_, true) => {
                records.set_enabled(false).await?;
                tracing::info!("disabled auth");
            }
        }
        Ok(empty_response())
    }

    pub(super) async fn users(&self) -> Outcome {
        let records = self.records();
        let mut users = Vec::new();
        for name in records.names::<User>().await? {
            if let Some(user) = records.user(&name, Read::Local).await? {
                let roles = records.roles(user.roles()).await?;
                users.push(UserWithRoles { user: user.user, roles });
            }
        }
        let users = if users.is_empty() { None } else { Some(users) };
        Ok(response(StatusCode::OK, &Users { users }))
    }

    pub(super) async fn user(&self, call: &Call, name: &str, body: Body) -> Outcome {
        let records = self.records();
        match call.head.method {
            Method::GET => {
                let user = records.user(name, Read::Local).await?.ok_or_else(|| missing::<User>(name))?;
                let roles = records.roles(user.roles()).await?;
                for role_name in user.roles() {
                    if !roles.iter().any(|role| role.role == *role_name) {
                        return Err(missing::<Role>(role_name));
                    }
                }
                Ok(response(StatusCode::OK, &UserWithRoles { user: user.user, roles }))
            }
            Method::PUT => {
                let requested = read_record(call, name, body).await?;
                let (status, user) = self.put_user(call, requested).await?;
                Ok(response(status, &User { password: String::new(), ..user }))
            }
            _ => {
                if name == ROOT && records.enabled().await? {
                    return Err(refused(
                        StatusCode::FORBIDDEN,
                        "Cannot delete root user while auth is enabled.",
                    ));
                }
                if !records.delete::<User>(name).await? {
                    return Err(refused(StatusCode::NOT_FOUND, format!("User {name} does not exist")));
                }
                tracing::info!("user-name" = name, "deleted a user");
                Ok(empty_response())
            }
        }
    }

    /// Handles `PUT /v2/auth/users/NAME`, and returns the HTTP status and the resulting user. A body with `roles`
    /// creates a user, and one with `grant` or `revoke` updates a user. With neither, the user is updated if it exists
    /// and created otherwise.
    async fn put_user(&self, call: &Call, user: User) -> Result<(StatusCode, User), Failure> {
        let is_change = !user.grant.is_empty() || !user.revoke.is_empty();
        if !user.roles().is_empty() {
            if is_change {
                return Err(Failure::bad_request("User JSON contains both roles and grant/revoke"));
            }
            // etcd responds with 200 here, although the user is new.
            return Ok((StatusCode::OK, self.create_user(call, user).await?));
        }
        match self.records().user(&user.user, Read::Quorum).await? {
            Some(old) => Ok((StatusCode::OK, self.update_user(call, &old, user).await?)),
            None if is_change => Err(missing::<User>(&user.user)),
            None => Ok((StatusCode::CREATED, self.create_user(call, user).await?)),
        }
    }

    async fn create_user(&self, call: &Call, user: User) -> Result<User, Failure> {
        let mut user = user.with_implied_role();
        if user.password.is_empty() {
            let message = format!("Cannot create user {} with an empty password", user.user);
            return Err(refused(StatusCode::BAD_REQUEST, message));
        }
        user.password =
            self.host.member.hash_password(user.password, call.connection().clone().into()).await?;
        self.records().create(&user).await?;
        tracing::info!("user-name" = user.user, "created a user");
        Ok(user)
    }

    async fn update_user(&self, call: &Call, old: &User, change: User) -> Result<User, Failure> {
        let mut user = old.with_changes(&change)?;
        if !change.password.is_empty() {
            user.password =
                self.host.member.hash_password(change.password, call.connection().clone().into()).await?;
        }
        if user == *old {
            let message = "User not updated. Use grant/revoke/password to update the user.";
            return Err(refused(StatusCode::BAD_REQUEST, message));
        }
        self.records().update(&user).await?;
        tracing::info!("user-name" = user.user, "updated a user");
        Ok(user)
    }

    pub(super) async fn roles(&self) -> Outcome {
        let mut names = self.records().names::<Role>().await?;
        names.push(ROOT.into());
        names.sort();
        let roles = self.records().roles(&names).await?;
        Ok(response(StatusCode::OK, &Roles { roles }))
    }

    pub(super) async fn role(&self, call: &Call, name: &str, body: Body) -> Outcome {
        let records = self.records();
        match call.head.method {
            Method::GET => {
                let role = records.role(name, Read::Local).await?.ok_or_else(|| missing::<Role>(name))?;
                Ok(response(StatusCode::OK, &role))
            }
            Method::PUT => {
                let role: Role = read_record(call, name, body).await?;
                if role.is_change() {
                    let updated = self.update_role(&role).await?;
                    return Ok(response(StatusCode::OK, &updated));
                }
                self.create_role(&role).await?;
                Ok(response(StatusCode::CREATED, &role))
            }
            _ => {
                require_modifiable(name)?;
                if !records.delete::<Role>(name).await? {
                    return Err(refused(StatusCode::NOT_FOUND, format!("Role {name} doesn't exist.")));
                }
                tracing::info!("role-name" = name, "deleted a role");
                Ok(empty_response())
            }
        }
    }

    async fn create_role(&self, role: &Role) -> Result<(), Failure> {
        require_modifiable(&role.role)?;
        self.records().create(role).await?;
        tracing::info!("role-name" = role.role, "created a new role");
        Ok(())
    }

    async fn update_role(&self, change: &Role) -> Result<Role, Failure> {
        let name = change.name();
        if !change.permissions.is_empty() {
            return Err(Failure::bad_request("Role JSON contains both permissions and grant/revoke"));
        }
        require_modifiable(name)?;
        let old = self.records().role(name, Read::Quorum).await?.ok_or_else(|| missing::<Role>(name))?;
        let role = old.with_changes(change)?;
        if role == old {
            return Err(refused(
                StatusCode::BAD_REQUEST,
                "Role not updated. Use grant/revoke to update the role.",
            ));
        }
        self.records().update(&role).await?;
        tracing::info!("role-name" = name, "updated a role");
        Ok(role)
    }
}

fn require_modifiable(role: &str) -> Result<(), Failure> {
    match role {
        ROOT => Err(refused(StatusCode::FORBIDDEN, "Cannot modify role root: is root role.")),
        _ => Ok(()),
    }
}

/// Reads and parses the user or role in a request body. Fails unless its name equals `name`, the name in the URL path.
async fn read_record<T: Record>(call: &Call, name: &str, body: Body) -> Result<T, Failure> {
    let body = call.read(body, BODY_BYTES_MAX, Failure::bad_request).await?;
    let record = T::parse(&body).ok_or_else(|| Failure::bad_request("Invalid JSON in request body."))?;
    if record.name() != name {
        return Err(Failure::bad_request(format!(
            "{} JSON name does not match the name in the URL",
            T::KIND
        )));
    }
    Ok(record)
}

/// Returns a 200 response with an empty body.
fn empty_response() -> Response<Body> {
    response_with(StatusCode::OK, JSON, "")
}
