//! Implements `ctl endpoint health`, `endpoint status` and `endpoint hashkv`. Each command queries every endpoint over
//! a separate connection, and reports one result per endpoint.

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;
use tonic::Code;

use super::{
    Context, Session,
    ask::{self, endpoints, status_of},
    client::Retry,
    fail::{Exit, Failure, Outcome},
    log::Logger,
    output::{Health, Reply, alarm_text},
};
use crate::wire::etcdserverpb::{self as pb, alarm_request::AlarmAction};

pub async fn status(context: Context) -> Outcome {
    let cluster = context.flags.on("cluster");
    let session = context.connect().await?;
    let mut answers = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&session, cluster).await? {
        match status_of(&session, &session.client.only(&endpoint)).await {
            Ok(status) => answers.push((endpoint, status)),
            Err(error) => {
                diag!("Failed to get the status of endpoint {endpoint} ({error})");
                failed = true;
            }
        }
    }
    session.print(&Reply::Status(answers))?;
    if failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
}

pub async fn hash_kv(context: Context) -> Outcome {
    let cluster = context.flags.on("cluster");
    let revision = context.flags.int("rev");
    let session = context.connect().await?;
    let mut answers = Vec::new();
    let mut last = Ok(());
    for endpoint in endpoints(&session, cluster).await? {
        let timeout = Some(session.settings.command_timeout);
        let client = session.client.only(&endpoint);
        let request = pb::HashKvRequest { revision };
        let answer = client.call(timeout, Retry::Repeatable, request).await;
        match answer {
            Ok(hash) => answers.push((endpoint, hash)),
            Err(error) => {
                diag!("Failed to get the hash of endpoint {endpoint} ({error})");
                last = Err(error.into());
            }
        }
    }
    session.print(&Reply::HashKv(answers))?;
    last
}

/// Runs `endpoint health`: checks all endpoints concurrently, and prints the results in the order in which they arrive.
pub async fn health(context: Context) -> Outcome {
    let cluster = context.flags.on("cluster");
    let session = if cluster { context.connect().await? } else { context.open().await? };
    let endpoints = endpoints(&session, cluster).await?;
    let mut checks: FuturesUnordered<_> =
        endpoints.into_iter().map(|endpoint| check(&session, endpoint)).collect();
    let mut answers = Vec::new();
    while let Some(health) = checks.next().await {
        answers.push(health);
    }
    let well = answers.iter().all(|health| health.error.is_none());
    session.print(&Reply::Health(answers))?;
    if well { Ok(()) } else { Err(Failure::new(Exit::Error, "unhealthy cluster")) }
}

/// Checks the health of `endpoint`. An endpoint is healthy if it serves a linearizable read and no alarm is active.
async fn check(session: &Session, endpoint: String) -> Health {
    let client = session.client.only(&endpoint).logged_as(Logger::Single);
    if let Err(error) = client.log_in().await {
        return Health { endpoint, took: None, error: Some(error.to_string()) };
    }
    let start = Instant::now();
    let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
    let timeout = Some(session.settings.command_timeout);
    let read = client.call(timeout, Retry::Repeatable, request).await;
    let took = Some(start.elapsed());
    let error = match read {
        // A user without permission for the key has still got an answer, so the endpoint is healthy.
        Err(error) if error.code() != Code::PermissionDenied => Some(error.to_string()),
        Ok(_) | Err(_) => {
            let any = pb::AlarmMember::default();
            match ask::alarm(session, &client, AlarmAction::Get, any).await {
                Ok(response) if response.alarms.is_empty() => None,
                Ok(response) => {
                    let names = response.alarms.iter().map(|alarm| {
                        // Only the alarm's type, with the space after it.
                        alarm_text(alarm).rsplit_once("alarm:").map_or(String::new(), |(_, name)| name.into())
                    });
                    Some(format!("Active Alarm(s): {}", names.collect::<String>()))
                }
                Err(_) => Some("Unable to fetch the alarm list".into()),
            }
        }
    };
    Health { endpoint, took, error }
}
