//! The `user`, `role` and `auth` commands of etcdctl for the v2 API. The v2 API has its own users and roles, separate
//! from those of v3.

use hyper::Method;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    client::{Error, Request, Response, decode, decode_error_response},
    errors::report_bare,
    globals::{self, Session},
    http::canonical_path,
    line::Call,
    tree::Change,
};
use crate::{
    cli::{
        emit,
        fail::{Failure, Outcome},
        words,
    },
    v2,
};

/// The JSON body of a v2 request that creates or updates a user.
#[derive(Default, Serialize)]
struct UserUpdate<'a> {
    user: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    password: &'a str,
    /// Always serialized as `"roles": null`, which is what etcdctl sends.
    roles: (),
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<&'a [String]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoke: Option<&'a [String]>,
}

#[derive(Deserialize)]
struct User {
    user: String,
    roles: Option<Vec<Role>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Role {
    role: String,
    permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revoke: Option<Permissions>,
}

#[derive(Default, Serialize, Deserialize)]
struct Permissions {
    kv: Paths,
}

#[derive(Default, Serialize, Deserialize)]
struct Paths {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

impl Change {
    /// Returns the `(grant, revoke)` fields of an update request, with `value` in the field that matches this change
    /// and `None` in the other.
    fn fields<T>(self, value: T) -> (Option<T>, Option<T>) {
        match self {
            Self::Grant => (Some(value), None),
            Self::Revoke => (None, Some(value)),
        }
    }
}

pub async fn switch(call: &Call, enable: bool) -> Outcome {
    let (method, state) = if enable { (Method::PUT, "Enabled") } else { (Method::DELETE, "Disabled") };
    let mut session = without_arguments(call).await?;
    send(&mut session, &request(method, "enable", "")).await.map_err(report_bare)?;
    emit(format!("Authentication {state}\n").into())
}

pub async fn user_list(call: &Call) -> Outcome {
    #[derive(Deserialize)]
    struct Users {
        users: Option<Vec<User>>,
    }
    let mut session = without_arguments(call).await?;
    let Users { users } = get(&mut session, "users", "").await.map_err(report_bare)?;
    let lines: String = users.unwrap_or_default().into_iter().map(|user| user.user + "\n").collect();
    emit(lines.into())
}

pub async fn user_get(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "username").await?;
    let User { user, roles } = get(&mut session, "users", name).await.map_err(report_bare)?;
    let roles: Vec<_> = roles.unwrap_or_default().into_iter().map(|role| role.role).collect();
    // etcdctl prints one more space for each role.
    emit(format!("User: {user}\nRoles: {}{}\n", " ".repeat(roles.len()), roles.join(" ")).into())
}

pub async fn user_add(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "username").await?;
    let (user, password) = &globals::name_and_password(name, "New password: ")?;
    let password = &words::utf8(password).map_err(report_bare)?;
    put_user(&mut session, &UserUpdate { user, password, ..UserUpdate::default() }).await?;
    emit(format!("User {user} created\n").into())
}

pub async fn user_passwd(call: &Call) -> Outcome {
    let (mut session, user) = with_name(call, "username").await?;
    let password = &globals::prompt_password("New password: ")?;
    put_user(&mut session, &UserUpdate { user, password, ..UserUpdate::default() }).await?;
    emit("Password updated\n".to_owned().into())
}

pub async fn user_roles(call: &Call, change: Change) -> Outcome {
    let roles = call.flags.occurrences("roles");
    if roles.is_empty() {
        return Err(report_bare("No roles specified; please use `--roles`"));
    }
    let (mut session, user) = with_name(call, "username").await?;
    let (grant, revoke) = change.fields(&roles[..]);
    put_user(&mut session, &UserUpdate { user, grant, revoke, ..UserUpdate::default() }).await?;
    emit(format!("User {user} updated\n").into())
}

pub async fn user_remove(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "username").await?;
    send(&mut session, &request(Method::DELETE, "users", name)).await.map_err(report_bare)?;
    emit(format!("User {name} removed\n").into())
}

pub async fn role_list(call: &Call) -> Outcome {
    #[derive(Deserialize)]
    struct Roles {
        roles: Option<Vec<Role>>,
    }
    let mut session = without_arguments(call).await?;
    let Roles { roles } = get(&mut session, "roles", "").await.map_err(report_bare)?;
    let lines: String = roles.unwrap_or_default().into_iter().map(|role| role.role + "\n").collect();
    emit(lines.into())
}

pub async fn role_get(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "role name").await?;
    let Role { role, permissions, .. } = get(&mut session, "roles", name).await.map_err(report_bare)?;
    let read = indented_lines(&permissions.kv.read.unwrap_or_default());
    let write = indented_lines(&permissions.kv.write.unwrap_or_default());
    emit(format!("Role: {role}\nKV Read:\n{read}KV Write:\n{write}").into())
}

fn indented_lines(paths: &[String]) -> String {
    paths.iter().map(|path| format!("\t{path}\n")).collect()
}

pub async fn role_add(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "role name").await?;
    if get::<Role>(&mut session, "roles", name).await.is_ok() {
        return Err(report_bare(format_args!("Role {name} already exists")));
    }
    let role = Role { role: name.into(), ..Role::default() };
    send(&mut session, &request(Method::PUT, "roles", name).json(&role)).await.map_err(report_bare)?;
    emit(format!("Role {name} created\n").into())
}

pub async fn role_paths(call: &Call, change: Change) -> Outcome {
    let (grant, revoke) = change.fields(permissions(call)?);
    let (mut session, name) = with_name(call, "role name").await?;
    // etcdctl reads the role first, so a missing role is reported with the error of that read.
    get::<Role>(&mut session, "roles", name).await.map_err(report_bare)?;
    let update = Role { role: name.into(), grant, revoke, ..Role::default() };
    send(&mut session, &request(Method::PUT, "roles", name).json(&update)).await.map_err(report_bare)?;
    emit(format!("Role {name} updated\n").into())
}

pub async fn role_remove(call: &Call) -> Outcome {
    let (mut session, name) = with_name(call, "role name").await?;
    send(&mut session, &request(Method::DELETE, "roles", name)).await.map_err(report_bare)?;
    emit(format!("Role {name} removed\n").into())
}

/// Builds the permissions to grant or revoke from `--path` and exactly one of `--read`, `--write` and `--readwrite`.
fn permissions(call: &Call) -> Result<Permissions, Failure> {
    let path = call.flags.text("path");
    if path.is_empty() {
        return Err(report_bare("No path specified; please use `--path`"));
    }
    if canonical_path(path) != path {
        return Err(report_bare(format_args!(
            "Not canonical path; please use `--path={}`",
            canonical_path(path)
        )));
    }
    let (read, write) = match ["read", "write", "readwrite"].map(|name| call.flags.is_on(name)) {
        [true, false, false] => (true, false),
        [false, true, false] => (false, true),
        [false, false, true] => (true, true),
        _ => return Err(report_bare("Please specify exactly one of --read, --write or --readwrite")),
    };
    let path = words::utf8(path).map_err(report_bare)?;
    let mut paths = Paths::default();
    if read {
        paths.read = Some(vec![path.clone()]);
    }
    if write {
        paths.write = Some(vec![path]);
    }
    Ok(Permissions { kv: paths })
}

async fn without_arguments(call: &Call) -> Result<Session, Failure> {
    if !call.flags.args.is_empty() {
        return Err(report_bare("No arguments accepted"));
    }
    connect(call).await
}

/// Connects for a command that takes exactly one argument, and returns the session and that argument. `what` describes
/// the argument in the error message, such as "username".
async fn with_name<'a>(call: &'a Call, what: &str) -> Result<(Session, &'a str), Failure> {
    let [name] = &call.flags.args[..] else {
        return Err(report_bare(format_args!("Please provide a {what}")));
    };
    Ok((connect(call).await?, name))
}

async fn connect(call: &Call) -> Result<Session, Failure> {
    let session = call.connect().await?;
    // With `--debug`, etcdctl prints the endpoints a second time here.
    call.debug_endpoints(&session.client);
    Ok(session)
}

fn request(method: Method, collection: &str, name: &str) -> Request {
    Request::new(method, v2::clean(&format!("/v2/auth/{collection}/{name}")))
}

async fn put_user(session: &mut Session, update: &UserUpdate<'_>) -> Outcome {
    let put = request(Method::PUT, "users", update.user).json(update);
    send(session, &put).await.map_err(report_bare)?;
    Ok(())
}

async fn get<T: DeserializeOwned>(session: &mut Session, collection: &str, name: &str) -> Result<T, Error> {
    let response = send(session, &request(Method::GET, collection, name)).await?;
    decode(&response)
}

async fn send(session: &mut Session, request: &Request) -> Result<Response, Error> {
    let response = session.send(request).await?;
    if response.status().is_success() { Ok(response) } else { Err(decode_error_response(&response)) }
}
