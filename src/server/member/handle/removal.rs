//! Serves a `MemberRemove` request for this member itself. The peers may close their links to the member before it
//! learns that the removal is committed, so it may have to fetch the resulting member list from them.

use std::time::Duration;

use crate::{
    error::Refusal,
    membership::{Change, Member},
    runtime::Runtime,
    server::member::{bootstrap, context::Handle},
};

/// The timeout for fetching the member list from the peers after this member's own removal. It is short because a
/// removed member stops after a second.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

impl<R: Runtime> Handle<R> {
    /// Proposes `change`, which removes this member, and returns the members that are left.
    pub(super) async fn remove_self(&self, change: Change) -> Result<Vec<Member>, Refusal> {
        let mut leader = self.shared.facts.leader_seen.clone();
        // The channel closes when the peers reject this member as removed.
        let is_member = leader.has_changed().is_ok();
        let rejected = async {
            while leader.changed().await.is_ok() {}
            self.remaining_members().await
        };
        tokio::select! {
            biased;
            members = self.change_membership(change) => members,
            members = rejected, if is_member => members,
        }
    }

    /// Fetches the remaining members from the peers that have applied this member's removal. The local member list may
    /// lack any number of earlier changes.
    async fn remaining_members(&self) -> Result<Vec<Member>, Refusal> {
        let shared = &self.shared;
        let view = self.shared.facts.view();
        let mut urls = Vec::new();
        for id in shared.facts.removed_by.get().into_iter().flatten() {
            if let Some(peer) = view.roster.member(*id) {
                urls.push(peer.peer_urls.clone());
            }
        }

        let responses = bootstrap::fetch_clusters(&shared.runtime, urls, RESPONSE_TIMEOUT).await;
        for (cluster, members) in responses.into_values() {
            if cluster == shared.cluster {
                return Ok(members);
            }
        }
        Err(Refusal::Stopped)
    }
}
