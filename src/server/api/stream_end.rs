//! Decides when the server closes a long-lived stream, such as a watch or a lease keep-alive: when the member stops, or
//! when a client that requires a leader has had none for too long.

use std::{future::Future, sync::Arc};

use super::client::Client;
use crate::error::Refusal;

/// A callback that returns whether the relay is currently serving a stream through another member. If so, the stream
/// stays open even though this member has no leader.
pub(crate) type IsRelayed = Box<dyn Fn() -> bool + Send + Sync>;

/// Waits until a stream must be closed, and returns the reason: the member has stopped or was removed, or the client
/// requires a leader and there has been none for too long.
pub(super) fn wait_for_close_reason(
    client: &Client,
    is_relayed: Option<IsRelayed>,
) -> impl Future<Output = Refusal> + Send + use<> {
    let member = Arc::clone(&client.services().member);
    let wants_leader = client.context().wants_leader;
    async move {
        let mut leader = member.leader().clone();
        loop {
            let stopped = leader.wait_for(|leader| leader.is_none() && wants_leader).await.is_err();
            if stopped {
                return Refusal::Stopped;
            }

            let timed_out = async {
                // Tolerate a brief loss of the relay target, like a brief loss of the leader.
                let samples = if is_relayed.is_some() { 6 } else { 1 };
                let mut unrelayed_samples = 0;
                while unrelayed_samples < samples {
                    member.sleep(member.limits().leaderless_max / samples).await;
                    if let Some(is_relayed) = &is_relayed
                        && is_relayed()
                    {
                        unrelayed_samples = 0;
                    } else {
                        unrelayed_samples += 1;
                    }
                }
            };
            let leader_returns = async { leader.wait_for(Option::is_some).await.is_ok() };
            tokio::select! {
                biased;
                is_running = leader_returns => if !is_running { return Refusal::Stopped },
                () = timed_out => return Refusal::NoLeader,
            }
        }
    }
}

/// Waits until the member stops or is removed from the cluster. Losing the leader does not end the wait.
pub(super) fn until_stopped(client: &Client) -> impl Future<Output = ()> + Send + use<> {
    let mut leader = client.member().leader().clone();
    async move { while leader.changed().await.is_ok() {} }
}
