//! Implements `ctl auth enable`, `auth disable` and `auth status` on top of etcd's Auth service. These calls use the
//! command timeout, while those of the `user` and `role` commands have none, as in etcdctl.

use super::{
    Context,
    client::Retry,
    fail::{Failure, Outcome},
    output::Reply,
};
use crate::{error::Refusal, wire::etcdserverpb as pb};

fn require_no_args(context: &Context, command: &str) -> Result<(), Failure> {
    match context.flags.args.as_slice() {
        [] => Ok(()),
        _ => Err(Failure::args(format!("{command} command does not accept any arguments"))),
    }
}

/// Runs `auth enable`. If the user `root` lacks the role `root`, first creates the role and grants it.
pub async fn enable(context: Context) -> Outcome {
    require_no_args(&context, "auth enable")?;
    let session = context.connect().await?;
    loop {
        match session.call(Retry::Once, pb::AuthEnableRequest {}).await {
            Ok(_) => return super::emit("Authentication Enabled\n".to_owned().into()),
            Err(error) if error.is_refusal(Refusal::RootRoleMissing) => {}
            Err(error) => return Err(error.into()),
        }
        session.call(Retry::Once, pb::AuthRoleAddRequest { name: "root".into() }).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        session.call(Retry::Once, grant).await?;
    }
}

pub async fn disable(context: Context) -> Outcome {
    require_no_args(&context, "auth disable")?;
    let session = context.connect().await?;
    session.call(Retry::Once, pb::AuthDisableRequest {}).await?;
    super::emit("Authentication Disabled\n".to_owned().into())
}

pub async fn status(context: Context) -> Outcome {
    require_no_args(&context, "auth status")?;
    let session = context.connect().await?;
    let response = session.call(Retry::Repeatable, pb::AuthStatusRequest {}).await?;
    session.print(&Reply::AuthStatus(response))
}
