//! The client side of the peer requests other than Raft messages. It fetches a peer's member list and versions, and
//! forwards what only the leader can do: promoting learners, and renewing and reading leases. `serve.rs` has the
//! handlers.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{AUTHORIZATION, HeaderValue},
};
use prost::Message as _;
use serde::Deserialize;
use thiserror::Error;

use super::dial::Connection;
#[cfg(not(fuzzing))]
use crate::runtime::Absence;
use crate::{
    error::Refusal,
    membership::{Member, MemberJson},
    server::{
        api::LeaseInfo,
        net::{Tls, responses::Versions},
        transport::headers,
    },
    types::{ClusterId, LeaseId, NodeId},
    wire::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest},
};

/// The default limit on the size of a peer's response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The protobuf messages for lease requests between members: etcd's `leasepb` wrappers for `/leases/internal`, and
/// Kontiki's batched renewals for `/kontiki/leases`.
pub(super) mod internal {
    use crate::wire::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};

    #[derive(Clone, PartialEq, prost::Message)]
    pub(in super::super) struct LeaseRequest {
        #[prost(message, optional, tag = "1")]
        pub(in super::super) time_to_live: Option<LeaseTimeToLiveRequest>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(in super::super) struct LeaseResponse {
        #[prost(message, optional, tag = "1")]
        pub(in super::super) time_to_live: Option<LeaseTimeToLiveResponse>,
    }

    /// The body of a request to `/kontiki/leases`, which etcd does not have: the ids of the leases to renew.
    #[derive(Clone, PartialEq, prost::Message)]
    pub(in super::super) struct RenewRequest {
        #[prost(int64, repeated, tag = "1")]
        pub(in super::super) ids: Vec<i64>,
    }

    /// The response from `/kontiki/leases`. For each requested lease it has the TTL in seconds, 0 if the lease does not
    /// exist, or -1 if it has expired but is not yet revoked.
    #[derive(Clone, PartialEq, prost::Message)]
    pub(in super::super) struct RenewResponse {
        #[prost(int64, repeated, tag = "1")]
        pub(in super::super) seconds: Vec<i64>,
    }

    impl RenewResponse {
        pub(in super::super) fn new(renewed: Vec<Option<i64>>) -> Self {
            let seconds = renewed
                .into_iter()
                .map(|ttl| match ttl {
                    None => 0,
                    Some(0) => -1,
                    Some(seconds) => seconds,
                })
                .collect();
            Self { seconds }
        }

        pub(in super::super) fn renewed(self) -> Vec<Option<i64>> {
            self.seconds
                .into_iter()
                .map(|seconds| match seconds {
                    0 => None,
                    ..0 => Some(0),
                    1.. => Some(seconds),
                })
                .collect()
        }
    }
}

/// Why a request to another member's peer port failed.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The peer received the request and rejected it with an error response.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// None of the peer's URLs returned a usable response. The fields describe the last attempt.
    #[error("{url}: {error}")]
    Unreachable {
        /// The last peer URL that was tried, or empty if there were no URLs.
        url: String,
        /// The error from the last peer URL that was tried.
        error: io::Error,
    },
}

impl ClientError {
    fn unreachable(url: &str, error: io::Error) -> Self {
        Self::Unreachable { url: url.into(), error }
    }
}

/// Converts the result of a request to the peer `id`: `Some` for a response or a `Refusal`, and `None` if the peer was
/// unreachable, which is logged.
pub(super) fn response_or_log<T>(id: NodeId, result: Result<T, ClientError>) -> Option<Result<T, Refusal>> {
    match result {
        Ok(response) => Some(Ok(response)),
        Err(ClientError::Refused(refusal)) => Some(Err(refusal)),
        Err(ClientError::Unreachable { url, error }) => {
            tracing::debug!(%id, url, %error, "no response from peer");
            None
        }
    }
}

/// The id and member list of a running cluster, as reported by one of its members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The cluster's members, according to the member that responded.
    pub members: Vec<Member>,
}

/// An HTTP response from a peer, with its body fully read.
pub(super) struct PeerResponse {
    pub status: StatusCode,
    headers: HeaderMap,
    pub body: Bytes,
}

impl PeerResponse {
    /// Returns an error that shows this response's status and body, for a response that the caller did not expect.
    pub fn unexpected(&self) -> io::Error {
        let text = String::from_utf8_lossy(&self.body);
        io::Error::other(format!("{}: {}", self.status, text.trim_end()))
    }

    /// Interprets the response body as the text of a `Refusal`. The response is unusable if no `Refusal` has that text.
    fn parse_error(&self) -> ResponseError {
        match Refusal::of_text(String::from_utf8_lossy(&self.body).trim_end()) {
            Some(refusal) => ResponseError::Refused(refusal),
            None => ResponseError::Unusable(self.unexpected()),
        }
    }
}

/// Why a peer's response yields no value, which decides whether [`request_any`] tries another URL.
#[derive(Debug, Error)]
pub(super) enum ResponseError {
    /// The peer has rejected the request, so no other URL is tried.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The response is unexpected or malformed, so the next URL is tried.
    #[error(transparent)]
    Unusable(#[from] io::Error),
}

/// An HTTP request to a peer port, held in a form that can be sent repeatedly, such as to each of the peer's URLs.
pub(super) struct PeerRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub response_bytes_max: usize,
}

impl<'a> PeerRequest<'a> {
    pub fn get(path: &'a str) -> Self {
        Self {
            method: Method::GET,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            response_bytes_max: RESPONSE_BYTES_MAX,
        }
    }

    pub fn post(path: &'a str, body: Bytes) -> Self {
        Self { method: Method::POST, body, ..Self::get(path) }
    }
}

async fn send_to(
    tls: &Arc<Tls>,
    url: &str,
    request: &PeerRequest<'_>,
    timeout: Duration,
) -> io::Result<PeerResponse> {
    let exchange = async {
        let mut connection = Connection::open(tls, url, timeout).await?;
        request_on(&mut connection, request, timeout).await
    };
    tokio::time::timeout(timeout, exchange).await?
}

/// Sends `request` on an open connection to a peer and reads the whole response. After a success the connection can be
/// reused.
pub(super) async fn request_on(
    connection: &mut Connection,
    request: &PeerRequest<'_>,
    timeout: Duration,
) -> io::Result<PeerResponse> {
    let PeerRequest { method, path, headers, body, response_bytes_max } = request;
    let content_type = if body.is_empty() { None } else { Some("application/protobuf") };
    let request =
        headers::build_request(method.clone(), path, headers.clone(), content_type, Body::from(body.clone()));

    let (head, body) = connection.send(request, timeout).await?.into_parts();
    let body = Limited::new(body, *response_bytes_max).collect().await.map_err(io::Error::other)?.to_bytes();
    Ok(PeerResponse { status: head.status, headers: head.headers, body })
}

/// Sends `request` to each of a peer's `urls` in turn, until `read` finds a value or a `Refusal` in a response.
/// `timeout` applies to each URL.
pub(super) async fn request_any<T>(
    tls: &Arc<Tls>,
    urls: &[String],
    request: PeerRequest<'_>,
    timeout: Duration,
    read: impl Fn(&PeerResponse) -> Result<T, ResponseError>,
) -> Result<T, ClientError> {
    let mut last_error =
        ClientError::Unreachable { url: String::new(), error: io::ErrorKind::NotFound.into() };
    for url in urls {
        let error = match send_to(tls, url, &request, timeout).await {
            Err(error) => error,
            Ok(response) => match read(&response) {
                Ok(value) => return Ok(value),
                Err(ResponseError::Refused(refusal)) => return Err(ClientError::Refused(refusal)),
                Err(ResponseError::Unusable(error)) => error,
            },
        };
        last_error = ClientError::Unreachable { url: url.clone(), error };
    }
    Err(last_error)
}

/// Fetches the cluster's id and member list from the first of the peer `urls` that responds. `timeout` applies to each
/// URL.
pub async fn cluster_members(
    tls: &Arc<Tls>,
    urls: &[String],
    timeout: Duration,
) -> Result<ClusterView, ClientError> {
    request_any(tls, urls, PeerRequest::get("/members"), timeout, |response| {
        Ok(decode_cluster_view(response)?)
    })
    .await
}

fn decode_cluster_view(response: &PeerResponse) -> io::Result<ClusterView> {
    if response.status != StatusCode::OK {
        return Err(response.unexpected());
    }
    let cluster = headers::cluster_id(&response.headers)
        .ok_or_else(|| io::Error::other("response has no cluster ID"))?;
    Ok(ClusterView { cluster, members: decode_members(&response.body)? })
}

fn decode_members(json: &[u8]) -> io::Result<Vec<Member>> {
    let members: Vec<MemberJson> = serde_json::from_slice(json)?;
    Ok(members.into_iter().map(Into::into).collect())
}

/// Asks a peer why `member` is missing from its member list. Returns `None` if no response gives a reason.
///
/// etcd reveals the reason only by how it rejects a Raft stream from that member, so this requests one. The request
/// names no recipient and no URLs, so it neither opens a stream nor adds a link.
#[cfg(not(fuzzing))]
pub(crate) async fn fetch_absence(
    tls: &Arc<Tls>,
    urls: &[String],
    cluster: ClusterId,
    member: NodeId,
    own_version: &'static str,
) -> Option<Absence> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let path = format!("/raft/stream/message/{member}");
    let mut request = PeerRequest::get(&path);
    request.headers.insert(headers::VERSION, HeaderValue::from_static(own_version));
    headers::set_cluster(&mut request.headers, cluster);
    request_any(tls, urls, request, TIMEOUT, |response| Ok(decode_absence(response, cluster))).await.ok()?
}

/// Returns the reason that a peer's rejection of a stream request gives for the sender's absence from `cluster`.
#[cfg(not(fuzzing))]
fn decode_absence(response: &PeerResponse, cluster: ClusterId) -> Option<Absence> {
    let unknown_sender = crate::server::transport::UNKNOWN_SENDER.as_bytes();
    match response.status {
        StatusCode::NOT_FOUND if response.body.starts_with(unknown_sender) => Some(Absence::Unknown),
        StatusCode::GONE if headers::cluster_id(&response.headers) == Some(cluster) => Some(Absence::Removed),
        _ => None,
    }
}

/// Posts `body` to `path` at one peer URL. Returns the status and the body of the response.
pub(crate) async fn post_to(
    tls: &Arc<Tls>,
    url: &str,
    path: &str,
    body: Bytes,
    timeout: Duration,
) -> io::Result<(StatusCode, Bytes)> {
    let response = send_to(tls, url, &PeerRequest::post(path, body), timeout).await?;
    Ok((response.status, response.body))
}

/// Fetches a peer's server, cluster and storage versions from `/version`, trying each of its `urls` in turn.
pub async fn version_of(tls: &Arc<Tls>, urls: &[String], timeout: Duration) -> Result<Versions, ClientError> {
    request_any(tls, urls, PeerRequest::get("/version"), timeout, |response| Ok(decode_versions(response)?))
        .await
}

fn decode_versions(response: &PeerResponse) -> io::Result<Versions> {
    #[derive(Deserialize)]
    struct Json {
        etcdserver: String,
        #[serde(default)]
        etcdcluster: String,
        storage: Option<String>,
    }

    if response.status != StatusCode::OK {
        return Err(response.unexpected());
    }
    let json: Json = serde_json::from_slice(&response.body)?;
    let cluster = match json.etcdcluster.as_str() {
        "" | "not_decided" => None,
        _ => Some(json.etcdcluster),
    };
    Ok(Versions { server: json.etcdserver, cluster, storage: json.storage })
}

/// Asks the leader, by its peer URLs, to promote a learner. Returns the members after the change.
#[deprecated = "it carries no token; use `PeerNet::ask_with_token`"]
pub async fn promote_on(
    tls: &Arc<Tls>,
    urls: &[String],
    id: NodeId,
    timeout: Duration,
) -> Result<Vec<Member>, ClientError> {
    promote_with_token(tls, urls, id, None, timeout).await
}

/// Asks the leader at `urls` to promote the learner `id`, and returns the members after the change. `token` is the
/// client's auth token, which the leader checks if authentication is enabled.
pub(super) async fn promote_with_token(
    tls: &Arc<Tls>,
    urls: &[String],
    id: NodeId,
    token: Option<&str>,
    timeout: Duration,
) -> Result<Vec<Member>, ClientError> {
    let path = format!("/members/promote/{}", id.0);
    let mut request = PeerRequest::post(&path, Bytes::new());
    if let Some(token) = token {
        let mut value = HeaderValue::from_str(token).map_err(|_| Refusal::InvalidAuthToken)?;
        value.set_sensitive(true);
        request.headers.insert(AUTHORIZATION, value);
    }

    request_any(tls, urls, request, timeout, |response| {
        let text = String::from_utf8_lossy(&response.body);
        match response.status {
            StatusCode::OK => Ok(decode_members(&response.body)?),
            StatusCode::NOT_FOUND => Err(Refusal::MemberNotFound.into()),
            StatusCode::REQUEST_TIMEOUT => Err(Refusal::Timeout.into()),
            StatusCode::PRECONDITION_FAILED if text.contains("in sync with leader") => {
                Err(Refusal::LearnerNotReady.into())
            }
            StatusCode::PRECONDITION_FAILED if text.contains("can only promote a learner") => {
                Err(Refusal::MemberNotLearner.into())
            }
            StatusCode::FORBIDDEN => Err(response.parse_error()),
            _ => Err(ResponseError::Unusable(response.unexpected())),
        }
    })
    .await
}

/// Asks the leader at `urls` whether the learner `id` is ready to be promoted; a `Refusal` says why not. The leader
/// must run Kontiki.
pub(super) async fn check_promotion_on(
    tls: &Arc<Tls>,
    urls: &[String],
    id: NodeId,
    timeout: Duration,
) -> Result<(), ClientError> {
    let path = format!("/kontiki/promotable/{}", id.0);
    request_any(tls, urls, PeerRequest::get(&path), timeout, |response| match response.status {
        StatusCode::NO_CONTENT => Ok(()),
        _ => Err(response.parse_error()),
    })
    .await
}

/// A client that forwards lease renewals and lease lookups to the leader, and keeps its connection open for the next
/// request.
#[derive(Default)]
pub struct Renewer {
    tls: Arc<Tls>,
    idle_connection: Option<(String, Connection)>,
}

impl Renewer {
    /// Creates a lease client that will connect to the leader with `tls` on its first request.
    pub fn new(tls: Arc<Tls>) -> Self {
        Self { tls, idle_connection: None }
    }

    /// Asks the leader at the peer `url` to renew the leases `ids`. Returns the TTL of each in seconds: `None` if the
    /// lease does not exist, and 0 if it has expired but is not yet revoked.
    ///
    /// A leader that runs Kontiki accepts many leases in one request (`/kontiki/leases`). For one that runs etcd, `ids`
    /// must hold a single lease.
    ///
    /// # Errors
    /// Fails if the leader is unreachable or rejects the request. The leases may have been renewed even then.
    pub async fn renew(
        &mut self,
        url: &str,
        ids: &[LeaseId],
        timeout: Duration,
    ) -> Result<Vec<Option<i64>>, ClientError> {
        let (path, body) = match ids {
            [id] => ("/leases", LeaseKeepAliveRequest { id: id.0 }.encode_to_vec()),
            ids => {
                let ids = ids.iter().map(|id| id.0).collect();
                ("/kontiki/leases", internal::RenewRequest { ids }.encode_to_vec())
            }
        };
        let response = self
            .send_to(url, path, body.into(), timeout)
            .await
            .map_err(|error| ClientError::unreachable(url, error))?;

        match lease_status(&response) {
            Err(Refusal::LeaseNotFound) if ids.len() == 1 => return Ok(vec![None]),
            // etcd returns 404 for this path. An etcd member may have replaced the Kontiki one at this URL.
            Err(Refusal::LeaseNotFound) => return Err(ClientError::unreachable(url, response.unexpected())),
            status => status?,
        }
        decode_renewals(&response, ids).map_err(|error| ClientError::unreachable(url, error))
    }

    /// Asks the leader at `url` for a lease's time to live, like [`lease_info_on`], but reuses this client's
    /// connection.
    pub(super) async fn lease_info(
        &mut self,
        url: &str,
        id: LeaseId,
        keys: bool,
        timeout: Duration,
    ) -> Result<LeaseInfo, ClientError> {
        let response = self
            .send_to(url, LEASE_INFO_PATH, lease_info_request(id, keys), timeout)
            .await
            .map_err(|error| ClientError::unreachable(url, error))?;
        lease_status(&response)?;
        decode_lease_info(&response, id).map_err(|error| ClientError::unreachable(url, error))
    }

    async fn send_to(
        &mut self,
        url: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> io::Result<PeerResponse> {
        let request = PeerRequest::post(path, body);
        tokio::time::timeout(timeout, self.exchange(url, request, timeout)).await?
    }

    async fn exchange(
        &mut self,
        url: &str,
        request: PeerRequest<'_>,
        timeout: Duration,
    ) -> io::Result<PeerResponse> {
        if let Some((connected_url, mut connection)) = self.idle_connection.take()
            && connected_url == url
            // If the connection has been closed meanwhile, send again: renewing twice does no harm.
            && let Ok(response) = request_on(&mut connection, &request, timeout).await
        {
            self.idle_connection = Some((connected_url, connection));
            return Ok(response);
        }

        let mut connection = Connection::open(&self.tls, url, timeout).await?;
        let response = request_on(&mut connection, &request, timeout).await?;
        self.idle_connection = Some((url.into(), connection));
        Ok(response)
    }
}

/// Decodes the leader's response to a renewal of `ids` into the TTL of each lease, in seconds. `None` marks a lease
/// that does not exist.
fn decode_renewals(response: &PeerResponse, ids: &[LeaseId]) -> io::Result<Vec<Option<i64>>> {
    if response.status != StatusCode::OK {
        return Err(response.unexpected());
    }
    if let [id] = ids {
        let decoded = LeaseKeepAliveResponse::decode(response.body.clone()).map_err(io::Error::other)?;
        if decoded.id != id.0 {
            return Err(io::Error::other("lease ID mismatch in response"));
        }
        return Ok(vec![Some(decoded.ttl)]);
    }

    let decoded = internal::RenewResponse::decode(response.body.clone()).map_err(io::Error::other)?;
    if decoded.seconds.len() != ids.len() {
        return Err(io::Error::other("lease ID mismatch in response"));
    }
    Ok(decoded.renewed())
}

/// Asks the leader, by its peer URLs, for a lease's time to live.
pub async fn lease_info_on(
    tls: &Arc<Tls>,
    urls: &[String],
    id: LeaseId,
    keys: bool,
    timeout: Duration,
) -> Result<LeaseInfo, ClientError> {
    let request = PeerRequest::post(LEASE_INFO_PATH, lease_info_request(id, keys));
    request_any(tls, urls, request, timeout, |response| {
        lease_status(response)?;
        Ok(decode_lease_info(response, id)?)
    })
    .await
}

const LEASE_INFO_PATH: &str = "/leases/internal";

fn lease_info_request(id: LeaseId, keys: bool) -> Bytes {
    internal::LeaseRequest { time_to_live: Some(LeaseTimeToLiveRequest { id: id.0, keys }) }
        .encode_to_vec()
        .into()
}

fn decode_lease_info(response: &PeerResponse, id: LeaseId) -> io::Result<LeaseInfo> {
    if response.status != StatusCode::OK {
        return Err(response.unexpected());
    }
    let decoded = internal::LeaseResponse::decode(response.body.clone()).map_err(io::Error::other)?;
    match decoded.time_to_live {
        Some(lease) if lease.id == id.0 => {
            Ok(LeaseInfo { ttl: lease.ttl, granted: lease.granted_ttl, keys: lease.keys })
        }
        _ => Err(io::Error::other("lease ID mismatch in response")),
    }
}

/// Returns the `Refusal` that the HTTP status of a lease response stands for: 404 for a missing lease, and 408 for a
/// timeout. Any other status gives `Ok`.
fn lease_status(response: &PeerResponse) -> Result<(), Refusal> {
    match response.status {
        StatusCode::NOT_FOUND => Err(Refusal::LeaseNotFound),
        StatusCode::REQUEST_TIMEOUT => Err(Refusal::Timeout),
        _ => Ok(()),
    }
}
