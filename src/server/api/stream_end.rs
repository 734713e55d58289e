//! Decides when the member ends a stream that its client has left open.

use std::{future::Future, sync::Arc};

use super::client::Client;
use crate::error::Refusal;

/// Says whether the relay serves a stream through another member at the moment. The stream then needs no leader here.
pub(crate) type Covered = Box<dyn Fn() -> bool + Send + Sync>;

/// Waits until a stream must end, and returns why: the member stops or was removed, or the client wants a leader and
/// there was none for too long.
pub(super) fn cut(client: &Client, covered: Option<Covered>) -> impl Future<Output = Refusal> + Send + use<> {
    let (member, wants_leader) = (Arc::clone(&client.services().member), client.context().wants_leader);
    async move {
        let mut leader = member.leader().clone();
        loop {
            let stopped = leader.wait_for(|leader| leader.is_none() && wants_leader).await.is_err();
            if stopped {
                return Refusal::Stopped;
            }
            let lost = async {
                // A stand-in may be lost for a while, as a leader may.
                let (samples, mut uncovered) = (if covered.is_some() { 6 } else { 1 }, 0);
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

/// Waits until the member stops or is removed, whether or not it has a leader.
pub(super) fn until_stopped(client: &Client) -> impl Future<Output = ()> + Send + use<> {
    let mut leader = client.member().leader().clone();
    async move { while leader.changed().await.is_ok() {} }
}
