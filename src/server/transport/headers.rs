//! Builds and parses the HTTP headers of the peer protocol. etcd's headers identify the sender, its cluster and its
//! version. Kontiki's own headers announce its additional capabilities, its history id, its leader priority and its
//! relay key.

use bytes::Buf as _;
use http::{
    HeaderMap, Method, Request,
    header::{self, HeaderName, HeaderValue},
};
use sha2::{Digest as _, Sha256};

use super::Options;
use crate::{
    runtime::{PeerCapabilities, SnapshotForm},
    types::{ClusterId, NodeId},
};

pub(crate) const FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(crate) const VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) const MIN_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(crate) const URLS: HeaderName = HeaderName::from_static("x-peerurls");
pub(crate) const TO: HeaderName = HeaderName::from_static("x-raft-to");
/// The header that marks the sender as a Kontiki member, which accepts Kontiki's snapshot formats. Its value is the
/// sender's protocol level.
pub(crate) const KONTIKI: HeaderName = HeaderName::from_static("x-kontiki-snapshot");
/// Kontiki's header for the sender's history id, in hex. That id changes when a cluster is bootstrapped again or
/// restored.
pub(crate) const ORIGIN: HeaderName = HeaderName::from_static("x-kontiki-origin");
/// Kontiki's headers for the sender's leader priority and relay key, which make up a [`Greeting`].
const PRIORITY: HeaderName = HeaderName::from_static("x-kontiki-leader-priority");
pub(crate) const RELAY_KEY: HeaderName = HeaderName::from_static("x-kontiki-relay-key");
/// The peer protocol level of this release, sent as the value of the [`KONTIKI`] header. [`capabilities`] maps each
/// level to features.
pub(crate) const KONTIKI_LEVEL: HeaderValue = HeaderValue::from_static("7");

/// The oldest etcd cluster version that this member can be part of.
pub(crate) const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The leader priority and relay key that a member sends to a peer. They are sent only when it dials a stream, and
/// therefore only to URLs in its member list.
#[derive(Clone, Default)]
pub(crate) struct Greeting {
    pub leader_priority: i64,
    /// In a greeting from a peer, the key that authenticates client requests relayed to that peer. In this member's own
    /// greeting, the secret from which it derives a key for each peer.
    pub relay_key: Option<HeaderValue>,
}

impl Greeting {
    pub(super) fn read(headers: &HeaderMap) -> Self {
        let leader_priority = text(headers, PRIORITY).and_then(|text| text.parse().ok()).unwrap_or(0);
        Self { leader_priority, relay_key: headers.get(RELAY_KEY).cloned() }
    }

    /// Derives the relay key for `peer` from this member's secret. The key reveals nothing about the keys of other
    /// peers.
    pub(crate) fn relay_key_for(&self, peer: NodeId) -> Option<HeaderValue> {
        let digest = Sha256::new()
            .chain_update(self.relay_key.as_ref()?)
            .chain_update(peer.0.to_be_bytes())
            .finalize();
        format!("{:032x}", digest.as_slice().get_u128()).parse().ok()
    }

    pub(super) fn write(&self, peer: NodeId, headers: &mut HeaderMap) {
        if self.leader_priority != 0 {
            headers.insert(PRIORITY, self.leader_priority.into());
        }
        if let Some(key) = self.relay_key_for(peer) {
            headers.insert(RELAY_KEY, key);
        }
    }
}

/// Returns the constant headers of every transport request to a peer: this member's id, versions, cluster id, peer URLs
/// and protocol level.
pub(super) fn own_headers(local: &Options) -> HeaderMap {
    HeaderMap::from_iter([
        (FROM, value_or_empty(&local.id.to_string())),
        (VERSION, value_or_empty(&local.server_version)),
        (MIN_VERSION, HeaderValue::from_static(MIN_CLUSTER_VERSION)),
        (CLUSTER, value_or_empty(&local.cluster.to_string())),
        (URLS, value_or_empty(&local.peer_urls.join(","))),
        (KONTIKI, KONTIKI_LEVEL),
    ])
}

/// Converts `text` into a header value, which is empty if `text` has a character that headers don't allow.
fn value_or_empty(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""))
}

/// Returns the member id in the header `name`, if it is present and valid.
pub(super) fn member_id(headers: &HeaderMap, name: HeaderName) -> Option<NodeId> {
    text(headers, name)?.parse().ok()
}

/// Returns the value of the header `name`, or `None` if it is missing or not visible ASCII.
pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Checks that a request comes from a member of this cluster, and that the versions are compatible.
pub(crate) fn check(headers: &HeaderMap, local: &Options) -> Result<(), Mismatch> {
    let sender_version = parse_major_minor(text(headers, VERSION).unwrap_or("2.0.0"));
    let sender_min_version = parse_major_minor(text(headers, MIN_VERSION).unwrap_or("2.0.0"));
    if sender_version < parse_major_minor(MIN_CLUSTER_VERSION)
        || sender_min_version > parse_major_minor(&local.server_version)
    {
        return Err(Mismatch::Version);
    }
    if cluster_id(headers) != Some(local.cluster) {
        return Err(Mismatch::Cluster);
    }
    Ok(())
}

/// Why [`check`] rejects a peer's request: its version is incompatible, or it belongs to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    Version,
    Cluster,
}

impl Mismatch {
    /// Returns the error text that etcd's protocol specifies for this mismatch, as the body of a 412 response.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Version => "incompatible version",
            Self::Cluster => "cluster ID mismatch",
        }
    }
}

/// Returns the sender's cluster id from the `X-Etcd-Cluster-ID` header, if it is present and valid.
pub(crate) fn cluster_id(headers: &HeaderMap) -> Option<ClusterId> {
    text(headers, CLUSTER)?.parse().ok()
}

/// Sets the `X-Etcd-Cluster-ID` header to `cluster`.
pub(crate) fn set_cluster(headers: &mut HeaderMap, cluster: ClusterId) {
    if let Ok(value) = HeaderValue::from_str(&cluster.to_string()) {
        headers.insert(CLUSTER, value);
    }
}

/// Returns the sender's history id from `headers`, which identifies the bootstrap or restore that its log descends
/// from. Returns `None` if the sender did not send one.
pub(super) fn origin(headers: &HeaderMap) -> Option<u64> {
    u64::from_str_radix(text(headers, ORIGIN)?, 16).ok()
}

/// Parses a version string into its major and minor numbers. Unparsable parts count as 0, so an invalid string is older
/// than any version.
fn parse_major_minor(text: &str) -> (u32, u32) {
    let mut parts = text.split('.').map(|part| part.parse().unwrap_or(0));
    let major = parts.next().unwrap_or(0);
    let minor = parts.next().unwrap_or(0);
    (major, minor)
}

/// Returns the sender's etcd version as major, minor and patch. Returns `None` if the sender runs Kontiki, or sent no
/// valid version.
fn etcd_version(headers: &HeaderMap) -> Option<[u32; 3]> {
    if headers.contains_key(KONTIKI) {
        return None;
    }
    // A version may have a suffix, as in 3.6.0-rc.1.
    let mut parts = text(headers, VERSION)?.split(['.', '-', '+']);
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    let patch = parts.next()?.parse().ok()?;
    Some([major, minor, patch])
}

/// Returns the features that a peer supports, according to the protocol level and version in the `headers` that it
/// sent.
pub(crate) fn capabilities(headers: &HeaderMap) -> PeerCapabilities {
    let level: u8 = text(headers, KONTIKI).and_then(|level| level.parse().ok()).unwrap_or(0);
    let runs_kontiki = headers.contains_key(KONTIKI);
    let snapshots = if !runs_kontiki {
        SnapshotForm::EtcdDatabase
    } else if level < 4 {
        SnapshotForm::Rows
    } else {
        SnapshotForm::TableFiles
    };
    PeerCapabilities {
        runs_kontiki,
        etcd_version: etcd_version(headers),
        snapshots,
        answers_calls: level >= 5,
        lacks_v2_store: matches!(level, 1 | 2),
        forwards_no_token: level == 1,
        lacks_quotas: matches!(level, 1..=5),
        takes_bound_proposals: level >= 7,
        leader_priority: 0,
    }
}

/// Builds an HTTP request to a peer.
pub(crate) fn build_request<B>(
    method: Method,
    path: &str,
    headers: HeaderMap,
    content_type: Option<&'static str>,
    body: B,
) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().unwrap_or_default();
    *request.headers_mut() = headers;
    if let Some(content_type) = content_type {
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    request
}
