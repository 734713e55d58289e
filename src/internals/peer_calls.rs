//! The requests to a peer port that a member makes before it has links.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    runtime::Absence,
    server::{net::Tls, peer, settings::config::COMPAT_VERSION},
    types::{ClusterId, NodeId},
};

pub async fn fetch_absence(
    dialer: &Arc<Tls>,
    urls: &[String],
    cluster: ClusterId,
    member: NodeId,
) -> Option<Absence> {
    peer::fetch_absence(dialer, urls, cluster, member, COMPAT_VERSION).await
}

pub async fn call_member(
    dialer: &Arc<Tls>,
    urls: &[String],
    request: Bytes,
    timeout: Duration,
) -> Result<Bytes, String> {
    peer::call_member(dialer, urls, peer::CALL_PATH, request, timeout)
        .await
        .map_err(|error| error.to_string())
}
