//! Implements `ctl lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`; as in etcdctl, the last three ignore
//! the command timeout. `lock` and `elect` reuse the renewal logic to keep their leases alive.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::{
    Context, Session,
    client::{CallError, Client, Retry},
    fail::{Exit, Failure, Outcome},
    output::Reply,
};
use crate::{
    error::Refusal,
    go,
    server::net::Picked,
    server::net::requests::held_open,
    wire::etcdserverpb::{self as pb, lease_client::LeaseClient},
};

/// How long `lease keep-alive` waits for its first renewal, while the lease's TTL is not yet known.
const FIRST_RENEWAL: Duration = Duration::from_secs(6);
/// The pause before a failed stream or request is retried, in `lease keep-alive`, `lock` and `elect`.
pub(super) const REOPEN_PAUSE: Duration = Duration::from_millis(500);

fn parse_lease_id(text: &str) -> Result<i64, Failure> {
    go::parse_int(text, 16)
        .map_err(|why| Failure::args(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}

/// Parses the command's only argument as a hexadecimal lease id. Fails with the message `missing` unless there is
/// exactly one argument.
fn parse_id_argument(context: &Context, missing: &str) -> Result<i64, Failure> {
    match context.flags.args.as_slice() {
        [id] => parse_lease_id(id),
        _ => Err(Failure::args(missing)),
    }
}

/// Converts `error` to a failure with the "bad connection" exit code, which `lease timetolive`, `list` and
/// `keep-alive --once` use for every failed call.
fn bad_connection(error: CallError) -> Failure {
    Failure::new(Exit::BadConnection, error.to_string())
}

pub async fn grant(context: Context) -> Outcome {
    let [ttl] = context.flags.args.as_slice() else {
        return Err(Failure::args("lease grant command needs TTL argument"));
    };
    let ttl = go::parse_int(ttl, 10).map_err(|why| Failure::args(format!("bad TTL ({why})")))?;
    let session = context.connect().await?;
    let response = session
        .call(Retry::Repeatable, pb::LeaseGrantRequest { ttl, id: 0 })
        .await
        .map_err(|error| Failure::new(Exit::Error, format!("failed to grant lease ({error})")))?;
    session.print(&Reply::Grant(response))
}

pub async fn revoke(context: Context) -> Outcome {
    let id = parse_id_argument(&context, "lease revoke command needs 1 argument")?;
    let session = context.connect().await?;
    let response = session
        .call(Retry::Repeatable, pb::LeaseRevokeRequest { id })
        .await
        .map_err(|error| Failure::new(Exit::Error, format!("failed to revoke lease ({error})")))?;
    session.print(&Reply::Revoke(id, response))
}

pub async fn time_to_live(context: Context) -> Outcome {
    let id = parse_id_argument(&context, "lease timetolive command needs lease ID as argument")?;
    let keys = context.flags.is_on("keys");
    let session = context.connect().await?;
    let response = session
        .client
        .call(None, Retry::Repeatable, pb::LeaseTimeToLiveRequest { id, keys })
        .await
        .map_err(bad_connection)?;
    session.print(&Reply::TimeToLive(response, keys))
}

pub async fn list(context: Context) -> Outcome {
    let session = context.connect().await?;
    let response = session
        .client
        .call(None, Retry::Repeatable, pb::LeaseLeasesRequest {})
        .await
        .map_err(bad_connection)?;
    session.print(&Reply::Leases(response))
}

pub async fn keep_alive(context: Context) -> Outcome {
    let id = parse_id_argument(&context, "lease keep-alive command needs lease ID as argument")?;
    let once = context.flags.is_on("once");
    let session = context.connect().await?;
    if once {
        let renewal = renew_once(&session.client, id).await.map_err(bad_connection)?;
        return session.print(&Reply::KeepAlive(renewal.response));
    }
    renew(&session, id).await?;
    super::emit(format!("lease {id:016x} expired or revoked.\n").into())
}

/// A successful renewal of a lease.
pub(super) struct Renewal {
    /// When the request was sent. The lease lasts for at least its TTL from that time.
    pub(super) sent_at: Instant,
    response: pb::LeaseKeepAliveResponse,
}

/// Renews a lease once, at whichever endpoint responds.
async fn renew_once(client: &Client, id: i64) -> Result<Renewal, CallError> {
    client.hedged(async |picked| renew_at(client, picked, id).await).await
}

/// Makes one attempt to renew a lease at the endpoint `picked`.
async fn renew_at(client: &Client, picked: Picked, id: i64) -> Result<Renewal, CallError> {
    let (requests, _guard) = held_open(pb::LeaseKeepAliveRequest { id });
    let sent_at = Instant::now();
    let result =
        match LeaseClient::new(picked.channel.clone()).lease_keep_alive(client.request(requests)).await {
            Ok(stream) => stream.into_inner().message().await,
            Err(status) => Err(status),
        };
    match result.map_err(|status| client.handle_failure(&picked, status))? {
        Some(response) if response.ttl > 0 => Ok(Renewal { sent_at, response }),
        Some(_) => Err(Status::from(Refusal::LeaseNotFound).into()),
        None => Err(Status::unavailable("the stream ended without a response").into()),
    }
}

/// Renews the lease `id` once, retrying after errors. Returns `None` if the lease does not exist, or if `deadline`
/// passes first.
pub(super) async fn renew_before(client: &Client, id: i64, deadline: Instant) -> Option<Renewal> {
    let renew = async {
        loop {
            match renew_once(client, id).await {
                Ok(renewal) => return Some(renewal),
                Err(error) if error.code() == tonic::Code::NotFound => return None,
                Err(_) => tokio::time::sleep(REOPEN_PAUSE).await,
            }
        }
    };
    tokio::time::timeout_at(deadline, renew).await.ok()?
}

/// Renews the lease `id` every third of its TTL and prints each response. Returns when the lease no longer exists, or
/// could not be renewed within its TTL.
async fn renew(session: &Session, id: i64) -> Outcome {
    let mut deadline = Instant::now() + FIRST_RENEWAL;
    while let Some(Renewal { sent_at, response }) = renew_before(&session.client, id, deadline).await {
        let ttl = Duration::from_secs(response.ttl.unsigned_abs());
        deadline = Instant::now() + ttl;
        session.print(&Reply::KeepAlive(response))?;
        tokio::time::sleep_until(sent_at + ttl / 3).await;
    }
    Ok(())
}
