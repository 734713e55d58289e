//! Implements `ctl user add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`, which manage users
//! through etcd's Auth service. As in etcdctl, these calls have no timeout.

use super::{
    Context,
    client::Retry,
    fail::{Failure, Outcome},
    output::Reply,
    prompt,
    role::{self, single_argument},
};
use crate::{
    cli::words,
    wire::{authpb::UserAddOptions, etcdserverpb as pb},
};

/// Returns the name and password for `user add`, whose argument is `word`. The password comes from
/// `--new-user-password`, from `name:password` in `word`, or from a prompt or standard input; it is empty with
/// `--no-password`.
fn new_user(context: &Context, word: &str) -> Result<(String, String), Failure> {
    let flags = &context.flags;
    let given = flags.text("new-user-password");
    if flags.is_on("no-password") {
        return Ok((word.to_owned(), String::new()));
    }
    if !given.is_empty() {
        return Ok((word.to_owned(), words::utf8(given).map_err(Failure::args)?));
    }
    match word.split_once(':') {
        Some(("", _)) => Err(Failure::args("empty user name is not allowed")),
        Some((_, "")) => {
            Err(Failure::args("empty password after the colon; --no-password adds a user who has none"))
        }
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None if flags.is_on("interactive") => Ok((word.to_owned(), prompt::new_password(word)?)),
        None => Ok((word.to_owned(), prompt::piped_password()?)),
    }
}

pub async fn add(context: Context) -> Outcome {
    let word = single_argument(&context, "user add command requires user name as its argument")?;
    let (name, password) = new_user(&context, &word)?;
    let options = Some(UserAddOptions { no_password: context.flags.is_on("no-password") });
    let session = context.connect().await?;
    let request = pb::AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(format!("User {name} created"), response.header))
}

pub async fn delete(context: Context) -> Outcome {
    let name = single_argument(&context, "user delete command requires user name as its argument")?;
    let session = context.connect().await?;
    let request = pb::AuthUserDeleteRequest { name: name.clone() };
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(format!("User {name} deleted"), response.header))
}

/// Runs `user get`, which prints a user's roles. With `--detail`, it also fetches and prints the permissions of each
/// role.
pub async fn get(context: Context) -> Outcome {
    let name = single_argument(&context, "user get command requires user name as its argument")?;
    let detail = context.flags.is_on("detail");
    let session = context.connect().await?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let response = session.client.call(None, Retry::Repeatable, request).await?;
    if !detail {
        return session.print(&Reply::UserGet(name, response));
    }
    super::emit(format!("User: {name}\n").into())?;
    for role in response.roles {
        super::emit("\n".to_owned().into())?;
        role::show(&session, role).await?;
    }
    Ok(())
}

pub async fn list(context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args("user list command requires no arguments"));
    }
    let session = context.connect().await?;
    let response = session.client.call(None, Retry::Repeatable, pb::AuthUserListRequest {}).await?;
    session.print(&Reply::UserList(response))
}

pub async fn passwd(context: Context) -> Outcome {
    let name = single_argument(&context, "user passwd command requires user name as its argument")?;
    let password = if context.flags.is_on("interactive") {
        prompt::new_password(&name)?
    } else {
        prompt::piped_password()?
    };
    let session = context.connect().await?;
    let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed("Password updated".to_owned(), response.header))
}

/// Returns the user and role arguments of `user grant-role` or `user revoke-role`. Fails with the message `missing`
/// unless there are exactly two arguments.
fn user_and_role(context: &Context, missing: &str) -> Result<(String, String), Failure> {
    let [user, role] = context.flags.args.as_slice() else { return Err(Failure::args(missing)) };
    Ok((user.clone(), role.clone()))
}

pub async fn grant_role(context: Context) -> Outcome {
    let missing = "user grant command requires user name and role name as its argument";
    let (user, role) = user_and_role(&context, missing)?;
    let session = context.connect().await?;
    let text = format!("Role {role} is granted to user {user}");
    let request = pb::AuthUserGrantRoleRequest { user, role };
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(text, response.header))
}

pub async fn revoke_role(context: Context) -> Outcome {
    let missing = "user revoke-role requires user name and role name as its argument";
    let (name, role) = user_and_role(&context, missing)?;
    let session = context.connect().await?;
    let text = format!("Role {role} is revoked from user {name}");
    let request = pb::AuthUserRevokeRoleRequest { name, role };
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(text, response.header))
}
