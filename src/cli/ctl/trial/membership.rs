//! Adds the temporary learner of `ctl trial` to the cluster and removes it again, with retries. Both the parent and the
//! child process use it, so that either can remove the learner.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{options::NAME, plan::Voter};
use crate::{
    cli::{
        ctl::{
            Session,
            client::{CallError, Retry},
        },
        fail::{Failure, Outcome},
    },
    error::Refusal,
    membership::urls::Url,
    types::NodeId,
    wire::etcdserverpb as pb,
};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long to keep retrying a MemberAdd request that is temporarily rejected. etcd rejects new members until its peers
/// have been connected for 5 s.
const ADD_TIMEOUT: Duration = Duration::from_secs(8);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds a learner with the peer URL `url` to the cluster. Returns its member id and the `--initial-cluster` value to
/// start it with.
pub async fn add(session: &Session, voters: &[Voter], url: &Url) -> Result<(u64, String), Failure> {
    let urls = vec![url.to_string()];
    let began = Instant::now();
    let error = loop {
        let request = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: true };
        match session.call(Retry::Once, request).await {
            Ok(response) => {
                let id = response.member.map_or(0, |member| member.id);
                return Ok((id, initial_cluster(id, &response.members)));
            }
            Err(error) if is_retryable(&error) && began.elapsed() < ADD_TIMEOUT => sleep(RETRY_PAUSE).await,
            Err(error) => break error,
        }
    };

    let mut text = format!("failed to add the learner: {error}");
    if may_have_applied(&error) {
        let members = session.member_list(true).await.map(|list| list.members).unwrap_or_default();
        match members.iter().find(|member| member.is_learner && member.peer_ur_ls == urls) {
            Some(learner) => remove(session, voters, learner.id).await?,
            None => {
                text += &format!(
                    ". The request may still commit: if `member list` shows {url} later, remove that member"
                )
            }
        }
    }
    Err(Failure::error(text))
}

/// Returns whether a MemberAdd request that failed with `error` may succeed a little later. Either the peers have not
/// been connected for long enough, or the generated id (a hash of the URL and the current second) is that of a removed
/// member, which etcd reports as "not found".
fn is_retryable(error: &CallError) -> bool {
    error.is_refusal(Refusal::Unhealthy) || error.is_refusal(Refusal::MemberNotFound)
}

fn may_have_applied(error: &CallError) -> bool {
    !is_retryable(error)
        && !matches!(
            error.code(),
            Code::FailedPrecondition | Code::InvalidArgument | Code::Unauthenticated | Code::PermissionDenied
        )
}

/// Builds the `--initial-cluster` value for the learner. The other members are named by their ids, because names need
/// not be unique and may contain commas.
fn initial_cluster(learner: u64, members: &[pb::Member]) -> String {
    let mut pairs = Vec::new();
    for member in members {
        let name = if member.id == learner { NAME.into() } else { NodeId(member.id).to_string() };
        for url in &member.peer_ur_ls {
            pairs.push(format!("{name}={url}"));
        }
    }
    pairs.join(",")
}

/// Removes the learner `id` from the cluster, trying the voters in turn for up to `REMOVE_TIMEOUT`. Succeeds if the
/// learner has already been removed.
pub async fn remove(session: &Session, voters: &[Voter], id: u64) -> Outcome {
    let began = Instant::now();
    for voter in voters.iter().cycle() {
        match remove_at(session, voter, id).await {
            Ok(()) => break,
            Err(_) if began.elapsed() < REMOVE_TIMEOUT => sleep(RETRY_PAUSE).await,
            Err(error) => {
                return Err(Failure::error(format!(
                    "failed to remove the learner ({error}): run `member remove {id:x}` once the cluster responds"
                )));
            }
        }
    }
    diag!("Removed learner {id:x}.");
    Ok(())
}

/// Tries to remove the trial member `id` while it is still running. After a failure, retries only while `is_voting`
/// returns `true`, because the quorum may depend on a member that was promoted to a voter.
pub async fn leave(session: &Session, voters: &[Voter], id: u64, is_voting: impl Fn() -> bool) {
    for voter in voters.iter().cycle() {
        if remove_at(session, voter, id).await.is_ok() || !is_voting() {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn remove_at(session: &Session, voter: &Voter, id: u64) -> Result<(), CallError> {
    let client = session.client.for_endpoint(&voter.endpoint);
    let timeout = Some(session.settings.command_timeout);
    client.log_in().await?;
    let list = client.call(timeout, Retry::Once, pb::MemberListRequest { linearizable: true }).await?;
    if list.members.iter().any(|member| member.id == id) {
        client.call(timeout, Retry::Once, pb::MemberRemoveRequest { id }).await?;
    }
    Ok(())
}
