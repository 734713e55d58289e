//! Transfers leadership away from a member that is about to stop.

use std::{cmp::Reverse, time::Duration};

use crate::{
    node::{Request, Response},
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{api::LocalMember as _, member::context::Handle},
    types::NodeId,
};

/// How long a stopping leader waits for its leadership transfer to complete.
const LEADER_TRANSFER_MAX: Duration = Duration::from_secs(1);

impl<R: Runtime> Handle<R> {
    /// Transfers leadership before a stop, if this member leads, so that the cluster need not wait for an election.
    pub async fn transfer_leadership(&self) {
        let shared = &self.shared;
        if *shared.facts.leader.borrow() != Some(shared.me) {
            return;
        }
        let transfer = async {
            if let Some(transferee) = self.choose_transferee().await {
                // If the transfer fails, the others hold an election.
                let _ = shared.request(|waiter| Request::Transfer { to: transferee, waiter }).await;
            }
        };
        tokio::select! {
            biased;
            () = transfer => {}
            () = self.sleep(LEADER_TRANSFER_MAX) => {}
        }
    }

    /// Returns the connected voter with the highest priority. Among equals, it prefers the longest log, because a
    /// transferee must catch up first, and then the longest connection.
    async fn choose_transferee(&self) -> Option<NodeId> {
        let shared = &self.shared;
        let Ok(Response::Progress(matched)) = shared.request(|waiter| Request::Progress { waiter }).await
        else {
            return None;
        };
        let priorities = shared.leader_priorities(shared.runtime.clock().now());
        let view = shared.facts.view();
        let mut candidates = Vec::new();
        for id in view.roster.voters().map(|voter| voter.id).filter(|id| *id != shared.me) {
            let Some(connected_since) = shared.peers.active_since(id) else { continue };
            let priority = priorities.get(&id).copied().unwrap_or(0);
            candidates.push((Reverse(priority), Reverse(matched.get(&id)), connected_since, id));
        }
        candidates.into_iter().min().map(|(.., id)| id)
    }
}
