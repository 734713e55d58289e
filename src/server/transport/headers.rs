//! The headers that members send each other.

use http::{
    HeaderMap, Method, Request,
    header::{self, HeaderName, HeaderValue},
};

use super::Options;
use crate::types::ClusterId;

pub(crate) const FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(crate) const VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) const MIN_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
pub(crate) const URLS: HeaderName = HeaderName::from_static("x-peerurls");
pub(crate) const TO: HeaderName = HeaderName::from_static("x-raft-to");
/// Kontiki's own header: the sender accepts Kontiki's snapshot bodies, or this body is one.
pub(crate) const KONTIKI: HeaderName = HeaderName::from_static("x-kontiki-snapshot");
/// Kontiki's own header: the origin of the sender's history, in hex.
pub(crate) const ORIGIN: HeaderName = HeaderName::from_static("x-kontiki-origin");
/// The value of [`KONTIKI`]. Releases that send 1 forward a promotion without the client's token, and those
/// that send 1 or 2 have no v2 store.
pub(crate) const KONTIKI_LEVEL: HeaderValue = HeaderValue::from_static("5");
/// From this level on, a member takes a snapshot as table files.
pub(crate) const TABLE_FILES_LEVEL: u8 = 4;
/// From this level on, a member takes part in checks and repairs.
pub(crate) const CALLS_LEVEL: u8 = 5;

/// The oldest cluster that this version can be part of.
pub(crate) const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The headers of each request that never change.
pub(super) fn own_headers(local: &Options) -> HeaderMap {
    let value = |text: &str| HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(""));
    HeaderMap::from_iter([
        (FROM, value(&local.id.to_string())),
        (VERSION, value(&local.server_version)),
        (MIN_VERSION, HeaderValue::from_static(MIN_CLUSTER_VERSION)),
        (CLUSTER, value(&local.cluster.to_string())),
        (URLS, value(&local.peer_urls.join(","))),
        (KONTIKI, KONTIKI_LEVEL),
    ])
}

/// A header's text.
pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Checks that a request comes from a member of this cluster, and that the versions are compatible. The error is
/// the body of the answer 412.
pub(crate) fn check(headers: &HeaderMap, local: &Options) -> Result<(), &'static str> {
    let theirs = version(text(headers, VERSION).unwrap_or("2.0.0"));
    let their_min = version(text(headers, MIN_VERSION).unwrap_or("2.0.0"));
    if theirs < version(MIN_CLUSTER_VERSION) || their_min > version(&local.server_version) {
        return Err("incompatible version");
    }
    if cluster(headers) != Some(local.cluster) {
        return Err(OTHER_CLUSTER);
    }
    Ok(())
}

/// Why [`check`] refuses a member of another cluster.
pub(crate) const OTHER_CLUSTER: &str = "cluster ID mismatch";

/// The cluster that the sender of these headers belongs to.
pub(crate) fn cluster(headers: &HeaderMap) -> Option<ClusterId> {
    text(headers, CLUSTER)?.parse().ok()
}

/// The origin of the history that the sender of these headers has, if it knows that.
pub(super) fn origin(headers: &HeaderMap) -> Option<u64> {
    u64::from_str_radix(text(headers, ORIGIN)?, 16).ok()
}

/// Returns the major and minor version. A text that is no version counts as older than all.
fn version(text: &str) -> (u32, u32) {
    let mut parts = text.split('.').map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

/// The version of etcd that sent these headers. None if Kontiki did.
pub(crate) fn etcd_version(headers: &HeaderMap) -> Option<[u32; 3]> {
    let text = text(headers, VERSION).filter(|_| !headers.contains_key(KONTIKI))?;
    // A version may go on, as in 3.6.0-rc.1.
    let mut parts = text.split(['.', '-', '+']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}

/// The value of [`KONTIKI`] in these headers; 0 if etcd sent them.
pub(crate) fn level(headers: &HeaderMap) -> u8 {
    let level = text(headers, KONTIKI).and_then(|level| level.parse().ok()).unwrap_or(0);
    level.max(u8::from(headers.contains_key(KONTIKI)))
}

/// Whether a release of Kontiki sent these headers that checks a promotion's user itself, and forwards no token.
pub(crate) fn forwards_no_token(headers: &HeaderMap) -> bool {
    text(headers, KONTIKI) == Some("1")
}

/// Whether a release of Kontiki sent these headers that skips the entries of the v2 API.
pub(crate) fn lacks_v2_store(headers: &HeaderMap) -> bool {
    matches!(text(headers, KONTIKI), Some("1" | "2"))
}

/// Builds a request. `kind` is its content type.
pub(crate) fn request<B>(
    method: Method,
    path: &str,
    headers: HeaderMap,
    kind: Option<&'static str>,
    body: B,
) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().unwrap_or_default();
    *request.headers_mut() = headers;
    if let Some(kind) = kind {
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    }
    request
}
