//! Writes etcd's log lines about Raft streams and rejected peers, for the transport. Start scripts wait for these lines
//! to learn whether a member still belongs to its cluster, so their messages and fields must not change.

use std::io;

use super::{frames::StreamKind, seam::Environment};
use crate::types::{ClusterId, NodeId};

const ESTABLISHED: &str = "established TCP streaming connection with remote peer";
const LOST: &str = "lost TCP streaming connection with remote peer";

/// Writes etcd-compatible log lines about peer streams, with the local member's id and cluster id.
pub(super) struct StreamLog<'e, E> {
    pub(super) me: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) env: &'e E,
}

impl<E: Environment> StreamLog<'_, E> {
    /// Logs that a stream that this member dialled, to receive messages from `peer`, is established.
    pub(super) fn reader_established(&self, peer: NodeId, kind: StreamKind) {
        let stream_reader_type = kind.logged_name();
        tracing::info!(stream_reader_type, local_member_id = %self.me, remote_peer_id = %peer, "{ESTABLISHED}");
    }

    /// Logs that a stream that `peer` dialled, to receive messages from this member, is established.
    pub(super) fn writer_established(&self, peer: NodeId, kind: StreamKind) {
        let stream_writer_type = kind.logged_name();
        tracing::info!(stream_writer_type, local_member_id = %self.me, remote_peer_id = %peer, "{ESTABLISHED}");
    }

    /// Logs that a stream that this member dialled to `peer` has ended with `error`. That is no warning if it
    /// `is_expected`, because the peer has announced its stop.
    pub(super) fn reader_lost(&self, peer: NodeId, kind: StreamKind, error: &io::Error, is_expected: bool) {
        let stream_reader_type = kind.logged_name();
        if is_expected {
            tracing::info!(stream_reader_type, local_member_id = %self.me, remote_peer_id = %peer, %error, "{LOST}");
        } else {
            tracing::warn!(stream_reader_type, local_member_id = %self.me, remote_peer_id = %peer, %error, "{LOST}");
        }
    }

    /// Logs that the member at the `url` of `peer` belongs to another cluster, whose id is `peer_cluster`.
    pub(super) fn dialled_other_cluster(&self, peer: NodeId, url: &str, peer_cluster: Option<ClusterId>) {
        tracing::warn!(
            remote_peer_id = %peer,
            remote_peer_cluster_id = peer_cluster.map(|id| id.to_string()),
            local_member_id = %self.me,
            local_member_cluster_id = %self.cluster,
            error = "cluster ID mismatch",
            url,
            advice = "compare --initial-cluster and --initial-cluster-token of both members",
            "request sent was ignored by remote peer due to cluster ID mismatch"
        );
    }

    /// Logs, subject to rate limiting, that a request was rejected because it came from another cluster, whose id is
    /// `peer_cluster`.
    pub(super) fn refused_other_cluster(&self, peer_cluster: Option<ClusterId>) {
        if self.env.should_log(&format!("cluster {peer_cluster:?}")) {
            tracing::warn!(
                local_member_id = %self.me,
                local_member_cluster_id = %self.cluster,
                remote_peer_cluster_id = peer_cluster.map(|id| id.to_string()),
                "request cluster ID mismatch"
            );
        }
    }

    /// Logs, subject to rate limiting, that a stream request was rejected because its sender `from` was removed from
    /// the cluster.
    pub(super) fn refused_removed(&self, from: NodeId) {
        if self.env.should_log(&format!("removed {from}")) {
            tracing::warn!(
                local_member_id = %self.me, remote_peer_id_from = %from,
                "rejected stream from remote peer because it was removed"
            );
        }
    }

    /// Logs, subject to rate limiting, that a stream request from `from` was rejected because it was addressed to
    /// another member, `to`.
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
