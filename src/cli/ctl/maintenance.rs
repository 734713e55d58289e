//! Implements `ctl alarm`, `defrag`, `move-leader` and `downgrade`, the commands that call etcd's Maintenance service
//! to administer a cluster.

use super::{
    Context,
    client::Retry,
    fail::{Exit, Failure, Outcome},
    output::Reply,
    requests::{self, alarm},
};
use crate::{
    go,
    wire::etcdserverpb::{self as pb, alarm_request::AlarmAction, downgrade_request::DowngradeAction},
};

fn require_no_args(context: &Context, command: &str) -> Outcome {
    match context.flags.args.as_slice() {
        [] => Ok(()),
        _ => Err(Failure::args(format!("alarm {command} command accepts no arguments"))),
    }
}

pub async fn alarm_list(context: Context) -> Outcome {
    require_no_args(&context, "list")?;
    let session = context.connect().await?;
    let any = pb::AlarmMember::default();
    let response = alarm(&session, &session.client, AlarmAction::Get, any).await?;
    session.print(&Reply::Alarms(response))
}

/// Runs `alarm disarm`, which lists the active alarms and deactivates them one by one.
pub async fn alarm_disarm(context: Context) -> Outcome {
    require_no_args(&context, "disarm")?;
    let session = context.connect().await?;
    let any = pb::AlarmMember::default();
    let listed = alarm(&session, &session.client, AlarmAction::Get, any).await?;
    let mut disarmed = pb::AlarmResponse::default();
    for active in listed.alarms {
        let response = alarm(&session, &session.client, AlarmAction::Deactivate, active).await?;
        disarmed.alarms.extend(response.alarms);
    }
    session.print(&Reply::Alarms(disarmed))
}

/// Runs `defrag`, which defragments the endpoints one at a time. The output is the same for every `--write-out` format.
pub async fn defrag(context: Context) -> Outcome {
    if !context.flags.text("data-dir").is_empty() {
        let text = "--data-dir is not supported: a stopped member's directory needs no defragmentation";
        return Err(Failure::new(Exit::BadFeature, text));
    }
    let cluster = context.flags.is_on("cluster");
    let session = context.connect().await?;
    let mut failed = false;
    for endpoint in requests::endpoints(&session, cluster).await? {
        let client = session.client.for_endpoint(&endpoint);
        let timeout = Some(session.settings.command_timeout);
        match client.call(timeout, Retry::Once, pb::DefragmentRequest {}).await {
            Ok(_) => super::emit(format!("Finished defragmenting etcd member[{endpoint}]\n").into())?,
            Err(error) => {
                diag!("Failed to defragment etcd member[{endpoint}] ({error})");
                failed = true;
            }
        }
    }
    if failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
}

/// Runs `move-leader`: finds the leader among the endpoints, and requests that it transfer leadership to the given
/// member.
pub async fn move_leader(context: Context) -> Outcome {
    let [target] = context.flags.args.as_slice() else {
        return Err(Failure::args("move-leader command needs 1 argument"));
    };
    let target_id = go::parse_uint(target, 16).map_err(Failure::args)?;
    let session = context.connect().await?;
    for endpoint in &session.settings.endpoints {
        let client = session.client.for_endpoint(endpoint);
        let status = requests::status_of(&session, &client).await?;
        let id = status.header.as_ref().map_or(0, |header| header.member_id);
        if id != status.leader {
            continue;
        }
        client
            .call(Some(session.settings.command_timeout), Retry::Once, pb::MoveLeaderRequest { target_id })
            .await?;
        // In etcdctl this response has no header, so its JSON is `{}`.
        return session.print(&Reply::MoveLeader(id, target_id, pb::MoveLeaderResponse::default()));
    }
    Err(Failure::args(format!("no leader endpoint given at [{}]", session.settings.endpoints.join(" "))))
}

/// Runs `downgrade validate`, `enable` or `cancel`, depending on `action`: sends the Downgrade request and prints the
/// response.
pub async fn downgrade(context: Context, action: DowngradeAction) -> Outcome {
    let (name, version) = match (action, context.flags.args.as_slice()) {
        (DowngradeAction::Cancel, _) => ("cancel", ""),
        (_, []) => return Err(Failure::args("TARGET_VERSION not provided")),
        (_, [_, _, ..]) => return Err(Failure::args("too many arguments")),
        (_, [version]) if version.is_empty() => return Err(Failure::args("target version not provided")),
        (DowngradeAction::Validate, [version]) => ("validate", version.as_str()),
        (DowngradeAction::Enable, [version]) => ("enable", version.as_str()),
    };
    let request = pb::DowngradeRequest { action: action as i32, version: version.to_owned() };
    let session = context.connect().await?;
    let response = session.call(Retry::Once, request).await?;
    session.print(&Reply::Downgrade(name, response))
}
