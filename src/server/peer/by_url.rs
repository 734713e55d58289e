//! The requests to a peer port that a member makes before it has links. They implement the methods of `Runtime` with their names.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{checks, client};
use crate::{
    membership::Member,
    runtime::Absence,
    server::{net::Tls, settings::config::COMPAT_VERSION},
    types::{ClusterId, NodeId},
};

/// The cluster's id and members, from the first of `urls` that responds.
pub async fn fetch_cluster(dialer: &Arc<Tls>, urls: &[String]) -> Option<(ClusterId, Vec<Member>)> {
    let view = client::cluster_members(dialer, urls, Duration::from_secs(10)).await.ok()?;
    Some((view.cluster, view.members))
}

/// What the member at `urls` knows of the absence of `member`.
pub async fn fetch_absence(
    dialer: &Arc<Tls>,
    urls: &[String],
    cluster: ClusterId,
    member: NodeId,
) -> Option<Absence> {
    client::fetch_absence(dialer, urls, cluster, member, COMPAT_VERSION).await
}

/// Sends a request for a check or a repair to the member at `urls`.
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
