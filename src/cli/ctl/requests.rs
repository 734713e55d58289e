//! Request helpers shared by several `ctl` commands, such as `endpoint`, `alarm` and `defrag`. They list the endpoints
//! to contact, and send Status and Alarm requests.

use super::{
    Session,
    client::{CallError, Client, Retry},
    fail::{Exit, Failure},
};
use crate::wire::etcdserverpb::{self as pb, alarm_request::AlarmAction};

/// Returns the configured endpoints or, if `cluster` (`--cluster`) is set, the client URLs that all members advertise.
pub async fn endpoints(session: &Session, cluster: bool) -> Result<Vec<String>, Failure> {
    if !cluster {
        return Ok(session.settings.endpoints.clone());
    }
    let response = session.member_list(true).await.map_err(|error| {
        let text = format!("failed to fetch endpoints from etcd cluster member list: {error}");
        Failure::new(Exit::Error, text)
    })?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

/// Sends a Status request through `client`, which is connected to one endpoint, within the command timeout.
pub async fn status_of(session: &Session, client: &Client) -> Result<pb::StatusResponse, CallError> {
    let timeout = Some(session.settings.command_timeout);
    client.call(timeout, Retry::Repeatable, pb::StatusRequest {}).await
}

/// Sends an Alarm request that applies `action` to the member and alarm type in `alarm`, within the command timeout.
pub async fn alarm(
    session: &Session,
    client: &Client,
    action: AlarmAction,
    alarm: pb::AlarmMember,
) -> Result<pb::AlarmResponse, CallError> {
    let request = pb::AlarmRequest { action: action as i32, member_id: alarm.member_id, alarm: alarm.alarm };
    client.call(Some(session.settings.command_timeout), Retry::Repeatable, request).await
}
