//! Transfers leadership away from a member whose backend is damaged.
//!
//! A damaged leader can't make a snapshot. A follower that needs one would stay behind, and the leader's repair would
//! wait for that follower. This runs as a separate task, because a scrubber pass may take minutes.

use std::time::Duration;

use futures_util::future::join_all;

use super::{POLL_EVERY, alarm::corrupt_alarm, damage::query_health};
use crate::{
    node::{Condition, PeerHealth, Request, Response},
    runtime::{Clock, Runtime},
    server::integrity::checked::CheckedMember,
    types::NodeId,
};

/// The maximum pause between two leadership transfers by a damaged member. Writes wait during a transfer, so the pause
/// doubles each time, in case a transfer fails or the member is elected again.
const PAUSE_MAX: Duration = Duration::from_secs(32);

/// Runs the task that transfers leadership to a healthy voter whenever this member leads with a damaged backend. It
/// runs until the member stops.
pub(in super::super) async fn avoid_leading_while_damaged<R: Runtime>(handle: CheckedMember<R>) {
    let clock = handle.runtime().clock();
    loop {
        handle.integrity.damaged.notified().await;
        let mut pause = POLL_EVERY;
        let mut transfer_at = clock.now();
        while handle.condition() == Condition::Damaged {
            if let Some(leader) = handle.known_leader()
                && leader != handle.id()
            {
                // The response is not needed: the request makes the leader disregard this member's `--leader-priority`.
                query_health(&handle, leader).await;
            } else if handle.leads()
                && clock.now() >= transfer_at
                && let Some(to) = transferee(&handle).await
            {
                tracing::warn!(%to, "this member is damaged, and transfers its leadership");
                let _ = handle.request(|waiter| Request::Transfer { to, waiter }).await;
                transfer_at = clock.now().after(pause.as_millis() as u64);
                pause = (2 * pause).min(PAUSE_MAX);
            }
            clock.sleep(POLL_EVERY).await;
        }
    }
}

/// Chooses a voter to transfer leadership to: one that keeps up with the log and is not known to be damaged, preferably
/// one that checks its own data.
async fn transferee<R: Runtime>(handle: &CheckedMember<R>) -> Option<NodeId> {
    let view = handle.view();
    let committed = handle.committed();
    // Under load, a voter outside the fastest quorum is always a few entries behind.
    handle.runtime().clock().sleep(POLL_EVERY).await;
    let Ok(Response::Progress(matched)) = handle.request(|waiter| Request::Progress { waiter }).await else {
        return None;
    };

    let eligible = view.roster.voters().map(|voter| voter.id).filter(|id| {
        let keeps_up = matched.get(id).is_some_and(|index| *index >= committed);
        *id != handle.id() && keeps_up && !view.alarms.contains(&corrupt_alarm(*id))
    });
    let candidates = join_all(eligible.map(|id| query_health(handle, id))).await;
    for preferred in [PeerHealth::Source, PeerHealth::Connected] {
        if let Some((id, _)) = candidates.iter().find(|(_, health)| *health == preferred) {
            return Some(*id);
        }
    }
    None
}
