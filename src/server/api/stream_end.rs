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
pub(super) fn closing(
    client: &Client,
    covered: Option<IsRelayed>,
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
            let lost = async {
                // Tolerate a brief loss of the relay target, like a brief loss of the leader.
                let samples = if covered.is_some() { 6 } else { 1 };
                let mut uncovered = 0;
                while uncovered < samples {
                    member.sleep(member.limits().leaderless_max / samples).await;
                    uncovered =
                        if covered.as_ref().is_some_and(|covered| covered()) { 0 } else { uncovered + 1 };
                }
            };
            let found = async { leader.wait_for(Option::is_some).await.is_err() };
            tokio::select! {
                biased;
                stopped = found => if stopped { return Refusal::Stopped },
                () = lost => return Refusal::NoLeader,
            }
        }
    }
}

/// Waits until the member stops or is removed from the cluster. Losing the leader does not end the wait.
pub(super) fn until_stopped(client: &Client) -> impl Future<Output = ()> + Send + use<> {
    let mut leader = client.member().leader().clone();
    async move { while leader.changed().await.is_ok() {} }
}
