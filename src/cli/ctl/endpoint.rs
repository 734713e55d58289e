//! Implements `ctl endpoint health`, `endpoint status` and `endpoint hashkv`. Each command queries every endpoint over
//! a separate connection, and reports one result per endpoint.

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;
use tonic::Code;

use super::{
    Context, Session,
    client::{Client, Retry},
    fail::{Exit, Failure, Outcome},
    log::Logger,
    output::{Health, Reply, alarm_text},
    requests::{self, endpoints, status_of},
};
use crate::wire::etcdserverpb::{self as pb, alarm_request::AlarmAction};

pub async fn status(context: Context) -> Outcome {
    let cluster = context.flags.is_on("cluster");
    let session = context.connect().await?;
    let mut results = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&session, cluster).await? {
        match status_of(&session, &session.client.for_endpoint(&endpoint)).await {
            Ok(status) => results.push((endpoint, status)),
            Err(error) => {
                diag!("Failed to get the status of endpoint {endpoint} ({error})");
                failed = true;
            }
        }
    }
    session.print(&Reply::Status(results))?;
    if failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
}

pub async fn hash_kv(context: Context) -> Outcome {
    let cluster = context.flags.is_on("cluster");
    let revision = context.flags.int("rev");
    let session = context.connect().await?;
    let mut results = Vec::new();
    let mut outcome = Ok(());
    for endpoint in endpoints(&session, cluster).await? {
        let timeout = Some(session.settings.command_timeout);
        let client = session.client.for_endpoint(&endpoint);
        let request = pb::HashKvRequest { revision };
        match client.call(timeout, Retry::Repeatable, request).await {
            Ok(hash) => results.push((endpoint, hash)),
            Err(error) => {
                diag!("Failed to get the hash of endpoint {endpoint} ({error})");
                outcome = Err(error.into());
            }
        }
    }
    session.print(&Reply::HashKv(results))?;
    outcome
}

/// Runs `endpoint health`: checks all endpoints concurrently, and prints the results in the order in which they arrive.
pub async fn health(context: Context) -> Outcome {
    let cluster = context.flags.is_on("cluster");
    let session = if cluster { context.connect().await? } else { context.open().await? };
    let endpoints = endpoints(&session, cluster).await?;
    let mut checks: FuturesUnordered<_> =
        endpoints.into_iter().map(|endpoint| check(&session, endpoint)).collect();
    let mut results = Vec::new();
    while let Some(health) = checks.next().await {
        results.push(health);
    }
    let all_healthy = results.iter().all(|health| health.error.is_none());
    session.print(&Reply::Health(results))?;
    if all_healthy { Ok(()) } else { Err(Failure::new(Exit::Error, "unhealthy cluster")) }
}

/// Checks the health of `endpoint`. An endpoint is healthy if it serves a linearizable read and no alarm is active.
async fn check(session: &Session, endpoint: String) -> Health {
    let client = session.client.for_endpoint(&endpoint).with_logger(Logger::Single);
    if let Err(error) = client.log_in().await {
        return Health { endpoint, took: None, error: Some(error.to_string()) };
    }
    let start = Instant::now();
    let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
    let timeout = Some(session.settings.command_timeout);
    let read = client.call(timeout, Retry::Repeatable, request).await;
    let took = Some(start.elapsed());
    let error = match read {
        // A user without permission for the key has still got a response, so the endpoint is healthy.
        Err(error) if error.code() != Code::PermissionDenied => Some(error.to_string()),
        Ok(_) | Err(_) => alarm_error(session, &client).await,
    };
    Health { endpoint, took, error }
}

/// Lists the alarms through `client`. Returns the error to report if an alarm is active, or if the request fails.
async fn alarm_error(session: &Session, client: &Client) -> Option<String> {
    let any = pb::AlarmMember::default();
    let Ok(response) = requests::alarm(session, client, AlarmAction::Get, any).await else {
        return Some("Unable to fetch the alarm list".into());
    };
    if response.alarms.is_empty() {
        return None;
    }

    let mut names = String::new();
    for alarm in &response.alarms {
        // Only the alarm's type, with the space after it.
        if let Some((_, name)) = alarm_text(alarm).rsplit_once("alarm:") {
            names.push_str(name);
        }
    }
    Some(format!("Active Alarm(s): {names}"))
}
