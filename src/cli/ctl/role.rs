//! Implements `ctl role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`, which manage roles
//! through etcd's Auth service. As in etcdctl, these calls have no timeout.

use bytes::Bytes;

use super::{
    Context, Session,
    client::Retry,
    fail::{Failure, Outcome},
    flags::Flags,
    output::Reply,
};
use crate::{
    cli::words,
    types::prefix_end,
    wire::{
        authpb::{Permission, permission::Type},
        etcdserverpb as pb,
    },
};

/// The range end that stands for all keys from the start key on.
const OPEN: &[u8] = b"\0";

/// Returns the command's only argument, a role or user name. Fails with the message `missing` unless there is exactly
/// one argument.
pub fn single_argument(context: &Context, missing: &str) -> Result<String, Failure> {
    match context.flags.args.as_slice() {
        [name] => words::utf8(name).map_err(Failure::args),
        _ => Err(Failure::args(missing)),
    }
}

pub async fn add(context: Context) -> Outcome {
    let name = single_argument(&context, "role add command requires role name as its argument")?;
    let session = context.connect().await?;
    let text = format!("Role {name} created");
    let response = session.client.call(None, Retry::Once, pb::AuthRoleAddRequest { name }).await?;
    session.print(&Reply::Changed(text, response.header))
}

pub async fn delete(context: Context) -> Outcome {
    let role = single_argument(&context, "role delete command requires role name as its argument")?;
    let session = context.connect().await?;
    let text = format!("Role {role} deleted");
    let response = session.client.call(None, Retry::Once, pb::AuthRoleDeleteRequest { role }).await?;
    session.print(&Reply::Changed(text, response.header))
}

pub async fn get(context: Context) -> Outcome {
    let role = single_argument(&context, "role get command requires role name as its argument")?;
    let session = context.connect().await?;
    show(&session, role).await
}

/// Fetches `role` from the cluster, and prints it with its permissions.
pub async fn show(session: &Session, role: String) -> Outcome {
    let request = pb::AuthRoleGetRequest { role: role.clone() };
    let response = session.client.call(None, Retry::Repeatable, request).await?;
    session.print(&Reply::RoleGet(role, response))
}

pub async fn list(context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args("role list command requires no arguments"));
    }
    let session = context.connect().await?;
    let response = session.client.call(None, Retry::Repeatable, pb::AuthRoleListRequest {}).await?;
    session.print(&Reply::RoleList(response))
}

/// Returns the key and the range end of a permission. Arguments after an empty key are ignored.
fn range_of(flags: &Flags, words: &[String]) -> Result<(Bytes, Bytes), Failure> {
    let prefix = flags.is_on("prefix");
    let from_key = flags.is_on("from-key");
    let key = words::bytes(&words[0]);
    if !key.is_empty()
        && let Some(end) = words.get(1)
    {
        if prefix {
            return Err(Failure::args("unexpected endkey argument with --prefix flag"));
        }
        if from_key {
            return Err(Failure::args("unexpected endkey argument with --from-key flag"));
        }
        return Ok((key, words::bytes(end)));
    }

    if prefix && from_key {
        return Err(Failure::args("--from-key and --prefix flags are mutually exclusive"));
    }
    if key.is_empty() {
        // An empty key is replaced by the lowest possible key, `\0`.
        let end = if prefix || from_key { OPEN } else { b"" };
        return Ok((Bytes::from_static(OPEN), Bytes::from_static(end)));
    }
    let end = if prefix {
        prefix_end(&key)
    } else if from_key {
        Bytes::from_static(OPEN)
    } else {
        Bytes::new()
    };
    Ok((key, end))
}

pub async fn grant_permission(context: Context) -> Outcome {
    let [name, access, words @ ..] = context.flags.args.as_slice() else {
        return Err(Failure::args(GRANT_ARGS));
    };
    if words.is_empty() {
        return Err(Failure::args(GRANT_ARGS));
    }
    let perm_type = match access.to_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(Failure::args(format!("invalid permission type: {access}"))),
    };
    let (key, range_end) = range_of(&context.flags, words)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm };
    let text = format!("Role {name} updated");
    let session = context.connect().await?;
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(text, response.header))
}

const GRANT_ARGS: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

pub async fn revoke_permission(context: Context) -> Outcome {
    let missing = "role revoke-permission command requires role name and key [endkey] as its argument";
    let [role, words @ ..] = context.flags.args.as_slice() else { return Err(Failure::args(missing)) };
    let Some(named) = words.first() else { return Err(Failure::args(missing)) };
    let (key, range_end) = range_of(&context.flags, words)?;
    let what = match range_end.as_ref() {
        b"" => format!("key {named}"),
        OPEN => format!("range [{named}, <open ended>"),
        end => format!("range [{named}, {})", String::from_utf8_lossy(end)),
    };
    let text = format!("Permission of {what} is revoked from role {role}");
    let request = pb::AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end };
    let session = context.connect().await?;
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Changed(text, response.header))
}
