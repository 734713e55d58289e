//! Learns the member's history id (`node::HistoryId`) from its peers, and stops the member if the peers have a
//! different history. The id names one sequence of committed entries, and changes with each bootstrap, restore or
//! forced new cluster.
//!
//! | if the member | it takes the history id from |
//! |---|---|
//! | applies the first command after a bootstrap or restore, or still has a bootstrap's first command in its WAL | that command |
//! | began with a snapshot, or applied that command under etcd or an earlier release | a peer whose state continues its own |
//! | has the lowest member id, and all other members report that they have no history id | a random number |
//!
//! So the id needs no log entry, and members that run etcd need not know of it.
//!
//! **Only one random id is drawn.** A member responds after a linearizable read, so it knows every membership change
//! that the caller knew. And the caller adopts an id only if the members are still those that it queried. So after all
//! have responded without an id, no member that the caller did not query can turn up with one.

use std::time::Duration;

use futures_util::future::join_all;

use super::{
    calls::{CALL_TIMEOUT, Call, Response},
    checked::CheckedMember,
};
use crate::{
    error::{Advice, Fault},
    membership::majority,
    node::{HistoryId, MemberRecord, Origin, Relation},
    runtime::{Clock, Entropy, PeerNet, Runtime},
    types::NodeId,
};

/// The initial and the maximum pause between two rounds of history requests to the peers.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(15);

const RESTORED_APART: &str =
    "this member has another history than its peers: they were restored to different revisions";

/// Queries the peers for the cluster's history id after each start, with backoff, until all have responded and the id
/// is known. Stops the member if its peers have a different history.
pub(super) async fn learn<R: Runtime>(handle: CheckedMember<R>) {
    let mut pause = PAUSE_MIN;
    loop {
        handle.ready().await;
        match query_peers(&handle).await {
            Ok(false) => {}
            Ok(true) => return,
            Err(fault) => {
                handle.stop(fault);
                return;
            }
        }
        handle.runtime().clock().sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Requests the history id and the record of this member from the peer `id`. Returns `None` if the peer is not
/// connected, does not support the request, or gives no record.
async fn query_peer<R: Runtime>(handle: &CheckedMember<R>, id: NodeId) -> Option<MemberRecord> {
    let is_connected = handle.links().active_since(id).is_some();
    if !is_connected || !handle.links().capabilities(id).answers_calls {
        return None;
    }
    match handle.call(id, Call::History, CALL_TIMEOUT).await {
        Ok(Response::History(present)) => Some(present),
        Ok(_) | Err(_) => None,
    }
}

/// Runs one round of history requests to the peers. Returns `true` if no further round is needed.
async fn query_peers<R: Runtime>(handle: &CheckedMember<R>) -> Result<bool, Fault> {
    let own = handle.record_of(handle.id());
    let members: Vec<_> = handle.view().roster.members().map(|member| member.id).collect();
    let peers = members.iter().copied().filter(|id| *id != handle.id());
    let responses = join_all(peers.map(|id| query_peer(handle, id))).await;
    let is_complete = responses.iter().all(Option::is_some);

    let (restored_apart, records): (Vec<_>, Vec<_>) =
        responses.into_iter().flatten().partition(|record| own.shares_only_log(record));
    if !restored_apart.is_empty() && records.len() + 1 < majority(members.len()) {
        // No marker is needed: at the next start the differing origins keep the two sides apart, and the majority
        // serves.
        return Err(Fault::Refused(Advice::KeepHistory.after(RESTORED_APART)));
    }
    for present in &records {
        if let Relation::Other(evidence) = own.relation_to(present) {
            handle.stop_for_other_history(&evidence);
            return Ok(true);
        }
    }

    let newest_known =
        records.iter().chain([&own]).filter_map(|record| record.history).max_by_key(|id| id.forks);
    let may_draw_id = is_complete && members.iter().min() == Some(&handle.id());
    let id = match newest_known {
        Some(id) => id,
        None if may_draw_id && handle.catch_up().await.is_ok() => {
            HistoryId::new(Origin(handle.runtime().entropy().next_u64()))
        }
        None => return Ok(false),
    };
    let is_adopted = handle.adopt_history(id, &members)?;
    Ok(is_adopted && is_complete)
}
