//! Requests to a peer port that a member sends by URL, before it has links to its peers, such as when it joins a
//! cluster or repairs itself. Each function implements the `Runtime` method of the same name.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::StatusCode;

use super::{checks, client};
use crate::{
    membership::Member,
    runtime::Absence,
    server::{net::Tls, settings::config::COMPAT_VERSION},
    types::{ClusterId, NodeId},
};

/// Fetches the cluster's id and member list from the first of the peer `urls` that responds. Returns `None` if none
/// does.
pub async fn fetch_cluster(dialer: &Arc<Tls>, urls: &[String]) -> Option<(ClusterId, Vec<Member>)> {
    let view = client::cluster_members(dialer, urls, Duration::from_secs(10)).await.ok()?;
    Some((view.cluster, view.members))
}

/// Asks the member at `urls` why `member` is missing from its member list: removed, or never known. Returns `None` if
/// no response gives either reason.
pub async fn fetch_absence(
    dialer: &Arc<Tls>,
    urls: &[String],
    cluster: ClusterId,
    member: NodeId,
) -> Option<Absence> {
    client::fetch_absence(dialer, urls, cluster, member, COMPAT_VERSION).await
}

/// Returns whether the member at `urls` serves a linearizable read, which proves that it has a leader.
///
/// No route of etcd's peer port names the leader, but this one responds only after such a read.
pub async fn has_leader(dialer: &Arc<Tls>, urls: &[String]) -> bool {
    let request = client::PeerRequest::get("/downgrade/enabled");
    let timeout = Duration::from_secs(5);
    let status = client::request_any(dialer, urls, request, timeout, |response| Ok(response.status)).await;
    matches!(status, Ok(StatusCode::OK))
}

/// Sends an encoded request for a consistency check or a repair to the member at `urls`, and returns the encoded
/// response.
pub async fn call_member(
    dialer: &Arc<Tls>,
    urls: &[String],
    request: Bytes,
    timeout: Duration,
) -> Result<Bytes, String> {
    super::call_member(dialer, urls, checks::CALL_PATH, request, timeout)
        .await
        .map_err(|error| error.to_string())
}
