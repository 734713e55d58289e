//! Logs changes to the member list and to the cluster version, with etcd's messages. The apply worker calls it whenever
//! it publishes a new member list.

use crate::{
    membership::Roster,
    types::{ClusterId, NodeId},
};

/// Logs the members that were added, promoted or removed between the member lists `before` and `now`, and the initial
/// cluster version. `me` is the local member's id.
pub(super) fn changes(cluster: ClusterId, me: NodeId, before: &Roster, now: &Roster) {
    for member in now.members() {
        match before.member(member.id) {
            None => tracing::info!(
                cluster_id = %cluster,
                local_member_id = %me,
                added_peer_id = %member.id,
                added_peer_peer_urls = member.peer_urls.join(","),
                added_peer_is_learner = member.learner,
                "added member"
            ),
            Some(old) if old.learner && !member.learner => tracing::info!(
                cluster_id = %cluster, local_member_id = %me, promoted_member_id = %member.id, "promote member"
            ),
            Some(_) => {}
        }
    }
    for member in before.members().filter(|member| now.member(member.id).is_none()) {
        tracing::info!(
            cluster_id = %cluster,
            local_member_id = %me,
            removed_remote_peer_id = %member.id,
            removed_remote_peer_urls = member.peer_urls.join(","),
            "removed member"
        );
    }
    if before.version().is_none()
        && let Some(version) = now.version()
    {
        // etcd logs `3.5` for `3.5.0`.
        let cluster_version = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
        tracing::info!(cluster_id = %cluster, local_member_id = %me, cluster_version, "set initial cluster version");
    }
}
