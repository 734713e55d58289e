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
        let is_member = leader.has_changed().is_ok();
        let rejected = async {
            while leader.changed().await.is_ok() {}
            self.members_left().await
        };
        tokio::select! { biased; members = self.change(change) => members, members = rejected, if is_member => members }
    }

    /// Fetches the remaining members from the peers that have applied this member's removal. The local member list may
    /// lack any number of earlier changes.
    async fn members_left(&self) -> Result<Vec<Member>, Refusal> {
        let shared = &self.shared;
        let view = self.shared.facts.view();
        let aware = shared.facts.removed_by.get().into_iter().flatten();
        let urls: Vec<_> = aware.filter_map(|id| Some(view.roster.member(*id)?.peer_urls.clone())).collect();
        let mut lists = bootstrap::ask(&shared.runtime, urls, RESPONSE_TIMEOUT).await.into_values();
        let found = lists.find(|(cluster, _)| *cluster == shared.cluster);
        found.map(|(_, members)| members).ok_or(Refusal::Stopped)
    }
}
