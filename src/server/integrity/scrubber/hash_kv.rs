//! etcd's corruption checks (initial, periodic and after compactions), which compare `HashKV` between members. Unlike
//! the scrubber's digests, they also work with peers that run etcd or an earlier release.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::{join, join_all};

use super::compare::Compared;
use crate::{
    membership::Configuration,
    node::Verdict,
    runtime::{Clock, PeerNet, Runtime},
    server::{api::Connection, integrity::checked::CheckedMember},
    types::{NodeId, Revision},
};

/// The number of `HashKV` requests to send, `RETRY` apart, to a peer that returns no hash. The peer may not have
/// reached the revision yet.
const TRIES_MAX: u32 = 3;
const RETRY: Duration = Duration::from_millis(300);

/// Compares all members' `HashKV` at this member's current revision.
pub(super) async fn compare_newest<R: Runtime>(handle: &CheckedMember<R>) -> Compared {
    let compared = compare(handle, handle.state().store().revision()).await;
    if compared.verdict == Verdict::Agreed {
        handle.stats().checked.hash_kv.set(handle.runtime().clock().unix_millis() / 1000);
    }
    compared
}

/// Compares all members' current data by `HashKV`. At the revision of a compaction, `HashKV` returns the hash from
/// before that compaction, which only some members have. In that case each member hashes its newest revision instead,
/// which is the same on all unless a write intervenes.
pub(super) async fn compare_current_data<R: Runtime>(handle: &CheckedMember<R>) -> Verdict {
    let revision = handle.state().store().revision();
    if revision == handle.state().store().compacted() {
        let compared = compare(handle, Revision(0)).await;
        if handle.catch_up().await.is_ok() && handle.state().store().revision() == revision {
            return compared.verdict;
        }
    }
    compare_newest(handle).await.verdict
}

/// A peer's response to `HashKV`.
struct PeerHash {
    id: NodeId,
    hash: u32,
    /// The revision up to which the peer has compacted.
    compacted: Revision,
}

/// Requests the `HashKV` at `revision` from the peer `id`. Returns `None` if the peer is disconnected, or gives no
/// hash.
async fn request_peer_hash<R: Runtime>(
    handle: &CheckedMember<R>,
    id: NodeId,
    revision: Revision,
) -> Option<PeerHash> {
    for _ in 0..TRIES_MAX {
        handle.links().active_since(id)?;
        if let Some((hash, compacted)) = handle.links().hash_kv(id, revision).await {
            return Some(PeerHash { id, hash, compacted });
        }
        handle.runtime().clock().sleep(RETRY).await;
    }
    None
}

async fn compare<R: Runtime>(handle: &CheckedMember<R>, revision: Revision) -> Compared {
    let config = Configuration::of_voters(handle.view().roster.voters().map(|member| member.id));
    let peers =
        join_all(handle.others().into_iter().map(|member| request_peer_hash(handle, member.id, revision)));
    let own = handle.hash_revisions(revision, Connection::default());
    let (own, peers) = join(own, peers).await;

    let mut digests = BTreeMap::new();
    if let Ok(own) = own {
        for peer in peers.into_iter().flatten() {
            // Hashes after different compactions cover different revisions.
            if peer.compacted == own.compacted {
                digests.insert(peer.id, u64::from(peer.hash));
            }
        }
        digests.insert(handle.id(), own.hash.into());
    }
    Compared::of(handle.id(), &config, &digests, format!("HashKV at revision {revision}"))
}

/// Runs the check of the feature gate `InitialCorruptCheck`, before the member serves clients. If the member's data
/// differ from the majority's, this stops the member and never returns.
pub(crate) async fn before_serving<R: Runtime>(handle: &CheckedMember<R>) {
    tracing::info!("starting initial corruption check");
    // A member can be ready before its peer links are active, and only active peers are queried.
    for _ in 0..TRIES_MAX {
        if handle.others().iter().all(|member| handle.links().active_since(member.id).is_some()) {
            break;
        }
        handle.runtime().clock().sleep(RETRY).await;
    }
    let compared = compare_newest(handle).await;
    match compared.verdict {
        Verdict::Agreed => tracing::info!("initial corruption checking passed; no corruption"),
        Verdict::Unknown => tracing::warn!("initial corruption check skipped: too few members gave a hash"),
        Verdict::Split => {}
        Verdict::Outvoted => {
            handle.stop_as_outvoted(&compared.what).await;
            // This never completes, so the member serves no clients while it stops.
            std::future::pending::<()>().await;
        }
    }
    handle.act_on_comparison(&compared).await;
}

/// Runs the periodic check of the feature gate `CompactHashCheck`, which compares the hashes that the members computed
/// during their latest compaction.
pub(in super::super) async fn after_compactions<R: Runtime>(handle: CheckedMember<R>) {
    let clock = handle.runtime().clock();
    let options = handle.settings().integrity;
    let mut checked = Revision(0);
    if !options.compact_check {
        return;
    }
    loop {
        clock.sleep(options.compact_check_interval).await;
        let revision = handle.compacted();
        if revision <= checked {
            continue;
        }
        let compared = compare(&handle, revision).await;
        if compared.verdict == Verdict::Agreed {
            handle.stats().checked.compaction.set(clock.unix_millis() / 1000);
        }
        tracing::info!(%revision, result = ?compared.verdict, "finished compaction hash check");
        // A member that has restarted has no compaction hash. A split among the remaining members does not justify an
        // alarm.
        if compared.verdict.is_settled(compared.is_complete, 0) {
            handle.act_on_comparison(&compared).await;
        }
        checked = revision;
    }
}
