//! etcd's log lines about streams and refused peers. Start scripts wait for them to learn whether a member still belongs
//! to its cluster, so their messages, levels and fields are interface.

use std::io;

use super::{frames::StreamKind, seam::Environment};
use crate::types::{ClusterId, NodeId};

const ESTABLISHED: &str = "established TCP streaming connection with remote peer";

/// Logs for one member.
pub(super) struct StreamLog<'e, E> {
    pub(super) me: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) env: &'e E,
}

impl<E: Environment> StreamLog<'_, E> {
    /// A stream that this member dialled is up.
    pub(super) fn reading(&self, peer: NodeId, kind: StreamKind) {
        let stream_reader_type = kind.logged_name();
        tracing::info!(stream_reader_type, local_member_id = %self.me, remote_peer_id = %peer, "{ESTABLISHED}");
    }

    /// A stream that the peer dialled is up.
    pub(super) fn writing(&self, peer: NodeId, kind: StreamKind) {
        let stream_writer_type = kind.logged_name();
        tracing::info!(stream_writer_type, local_member_id = %self.me, remote_peer_id = %peer, "{ESTABLISHED}");
    }

    /// A stream that this member dialled has broken.
    pub(super) fn lost(&self, peer: NodeId, kind: StreamKind, error: &io::Error) {
        tracing::warn!(
            stream_reader_type = kind.logged_name(), local_member_id = %self.me, remote_peer_id = %peer, %error,
            "lost TCP streaming connection with remote peer"
        );
    }

    /// The member at a peer's URL is of the cluster `theirs`.
    pub(super) fn dialled_other_cluster(&self, peer: NodeId, url: &str, theirs: Option<ClusterId>) {
        tracing::warn!(
            remote_peer_id = %peer,
            remote_peer_cluster_id = theirs.map(|id| id.to_string()),
            local_member_id = %self.me,
            local_member_cluster_id = %self.cluster,
            error = "cluster ID mismatch",
            url,
            advice = "compare --initial-cluster and --initial-cluster-token of both members",
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    }

    /// A request came from the cluster `theirs`.
    pub(super) fn refused_other_cluster(&self, theirs: Option<ClusterId>) {
        if self.env.should_log(&format!("cluster {theirs:?}")) {
            tracing::warn!(
                local_member_id = %self.me,
                local_member_cluster_id = %self.cluster,
                remote_peer_cluster_id = theirs.map(|id| id.to_string()),
                "request cluster ID mismatch"
            );
        }
    }

    /// A member that was removed has dialled.
    pub(super) fn refused_removed(&self, from: NodeId) {
        if self.env.should_log(&format!("removed {from}")) {
            tracing::warn!(
                local_member_id = %self.me, remote_peer_id_from = %from,
                "rejected stream from remote peer because it was removed"
            );
        }
    }

    /// A peer has dialled this member's URL, and expects the member `to` there.
    pub(super) fn refused_other_member(&self, from: NodeId, to: Option<NodeId>) {
        if self.env.should_log(&format!("misdirected {from}")) {
            tracing::warn!(
                local_member_id = %self.me,
                remote_peer_id_header = to.map(|id| id.to_string()),
                remote_peer_id_from = %from,
                cluster_id = %self.cluster,
                "ignored streaming request; ID mismatch"
            );
        }
    }
}
