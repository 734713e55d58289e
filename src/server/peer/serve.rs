//! The HTTP handlers of the peer port, with etcd's routes and Kontiki's own. Raft streams, messages and snapshots go to
//! the transport. Other requests, such as those about members and leases, go to a [`PeerService`].

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    response::Response,
    routing::any,
};
use bytes::Bytes;
use hyper::{HeaderMap, Method, StatusCode, header::AUTHORIZATION};
use prost::Message as _;
use serde_json::json;

use super::{
    HttpPeers, Shared, checks,
    client::internal,
    dial::{from_hyper_body, to_hyper_body},
};
use crate::{
    error::Refusal,
    membership::{Member, MemberJson},
    server::{
        api::LeaseInfo,
        net::responses::{Versions, go_error, not_allowed, not_found, response_with},
        transport::Refused,
    },
    types::{LeaseId, NodeId, Revision},
    wire::etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
    },
};

/// How long the leader lets a forwarded lease request wait for its committed entries to be applied. It is nearly the
/// follower's own timeout, because a retry would also have to wait for the entries committed in the meantime.
const APPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// The response to `/members/hashkv`: the hash of a member's key-value store, for etcd's corruption check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct HashKv {
    pub hash: u32,
    /// The current revision of the member's store.
    pub revision: Revision,
    /// The store's compact revision, or -1 if it was never compacted, as in the gRPC API.
    pub compact_revision: Revision,
}

/// The member's operations that the peer port needs to serve requests other than Raft messages, such as those for the
/// member list, promotions and leases.
#[tonic::async_trait]
pub trait PeerService: Send + Sync + 'static {
    /// Returns the versions that this member reports at `/version`.
    fn versions(&self) -> Versions;

    /// Returns the cluster's members, as this member knows them, for `/members`.
    fn members(&self) -> Vec<Member>;

    /// Promotes the learner `id` to a voter; peers send this request to the leader. Returns the members after the
    /// change.
    async fn promote(&self, id: NodeId) -> Result<Vec<Member>, Refusal>;

    /// Checks that the auth token of a forwarded request belongs to a user with the root role. Always succeeds while
    /// authentication is disabled.
    async fn require_root(&self, _token: Option<&str>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Checks that a learner is ready to be promoted, without promoting it. Peers send this request to the leader.
    async fn check_promotion(&self, _id: NodeId) -> Result<(), Refusal> {
        Err(Refusal::UnknownMethod)
    }

    /// Renews the leases `ids`; peers send this request to the leader. Returns the TTL of each in seconds: `None` if
    /// the lease does not exist, and 0 if it has expired but is not yet revoked.
    async fn renew_leases(&self, ids: Vec<LeaseId>) -> Result<Vec<Option<i64>>, Refusal>;

    /// Returns the time to live of the lease `id`, with its attached keys if `keys` is set. Peers send this request to
    /// the leader.
    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<LeaseInfo, Refusal>;

    /// Returns the hash of the key-value store up to `revision`, or up to the current revision if that is 0.
    async fn hash_kv(&self, revision: Revision) -> Result<HashKv, Refusal>;

    /// Returns whether a cluster downgrade is in progress, after a linearizable read.
    async fn downgrade_enabled(&self) -> Result<bool, Refusal>;

    /// Handles an encoded request to `/kontiki/call`, for a consistency check or a repair, and returns the encoded
    /// response. `None` means that this service does not support such requests.
    async fn answer_call(&self, _request: Bytes) -> Option<Bytes> {
        None
    }
}

#[derive(Clone)]
struct Port {
    shared: Arc<Shared>,
    service: Arc<dyn PeerService>,
}

/// Builds the router with all HTTP routes of the peer port, to pass to [`crate::server::ports::listen::serve`].
pub fn peer_router(peers: &HttpPeers, service: Arc<dyn PeerService>) -> Router {
    let port = Port { shared: Arc::clone(&peers.shared), service };
    Router::new()
        .route("/raft", any(post))
        .route("/raft/probing", any(probing))
        .route("/raft/snapshot", any(post_snapshot))
        .route("/raft/stream", any(stream))
        .route("/raft/stream/", any(stream))
        .route("/raft/stream/{*rest}", any(stream))
        .route("/members", any(members))
        .route("/members/promote/", any(promote))
        .route("/members/promote/{id}", any(promote))
        .route("/members/hashkv", any(hash_kv))
        .route("/downgrade/enabled", any(downgrade_enabled))
        .route("/leases", any(renew_lease))
        .route("/leases/internal", any(lease_info))
        .route(checks::CALL_PATH, any(call))
        .route("/kontiki/leases", any(renew_leases))
        .route("/kontiki/promotable/{id}", any(check_promotion))
        .route("/kontiki/snapshot/{*step}", any(post_table_files))
        .route("/version", any(version))
        .fallback(async || not_found())
        .with_state(port)
}

impl Port {
    /// Adds the cluster id header, which all responses of the Raft transport carry.
    fn with_cluster_id(&self, mut response: Response) -> Response {
        self.shared.add_cluster_header(response.headers_mut());
        response
    }

    /// Builds the response to a posted Raft message or snapshot: 204 if it was accepted, and otherwise the error's
    /// status and text.
    fn empty_response(&self, result: Result<(), Refused>) -> Response {
        let response = match result {
            Ok(()) => no_content(),
            Err((status, text)) => go_error(status, &text),
        };
        self.with_cluster_id(response)
    }

    async fn read(&self, request: Request) -> Option<Bytes> {
        self.shared.read_body(from_hyper_body(request.into_body())).await
    }
}

fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn bad_request(text: &str) -> Response {
    go_error(StatusCode::BAD_REQUEST, text)
}

async fn stream(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let mut response = match port.shared.open_stream(request.uri().path(), request.headers()) {
        Ok(body) => Response::new(to_hyper_body(body)),
        Err((status, text)) => go_error(status, &text),
    };
    port.shared.add_stream_headers(response.headers_mut());
    port.with_cluster_id(response)
}

async fn post(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    let result = port.shared.receive_message(&head.headers, from_hyper_body(body)).await;
    port.empty_response(result)
}

async fn post_snapshot(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    let result = port.shared.receive_snapshot(&head.headers, from_hyper_body(body)).await;
    port.empty_response(result)
}

/// Handles `/kontiki/snapshot/…`, the requests with which a Kontiki leader sends a snapshot as RocksDB table files.
async fn post_table_files(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    let response = match port.shared.receive_table_files(&head, from_hyper_body(body)).await {
        Ok(json) if json.is_empty() => no_content(),
        Ok(json) => response_with(StatusCode::OK, "application/json", json),
        Err((status, text)) => go_error(status, &text),
    };
    port.with_cluster_id(response)
}

#[allow(clippy::disallowed_types)] // the time is only shown; nothing depends on it
async fn probing() -> Response {
    let now = prost_types::Timestamp::from(std::time::SystemTime::now()).to_string();
    response_with(StatusCode::OK, "text/plain; charset=utf-8", format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
}

async fn version(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    response_with(StatusCode::OK, "application/json", port.service.versions().to_json())
}

fn members_json(mut members: Vec<Member>) -> String {
    members.sort_by_key(|member| member.id);
    let list: Vec<MemberJson> = members.iter().map(Into::into).collect();
    let mut text = serde_json::to_string(&list).unwrap_or_else(|_| "[]".to_owned());
    text.push('\n');
    text
}

async fn members(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let body = members_json(port.service.members());
    port.with_cluster_id(response_with(StatusCode::OK, "application/json", body))
}

async fn promote(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let id = request.uri().path().trim_start_matches("/members/promote/").to_owned();
    let Ok(id) = id.parse::<u64>() else {
        let text = format!("member {id} not found in cluster");
        return port.with_cluster_id(go_error(StatusCode::NOT_FOUND, &text));
    };

    let token = auth_token(request.headers());
    let promoted = async {
        // An earlier release forwards promotions without the client's token, so none is required while a peer runs it.
        if token.is_some() || !port.shared.has_tokenless_peer() {
            port.service.require_root(token.as_deref()).await?;
        }
        port.service.promote(NodeId(id)).await
    };
    let response = match promoted.await {
        Ok(members) => response_with(StatusCode::OK, "application/json", members_json(members)),
        Err(refusal) => {
            let (status, text) = promote_refusal(refusal);
            go_error(status, &text)
        }
    };
    port.with_cluster_id(response)
}

/// Returns the auth token in the `Authorization` header, or `None` if that is missing or empty.
fn auth_token(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(AUTHORIZATION)?;
    if value.is_empty() {
        return None;
    }
    // A value that is not text counts as an invalid token, not as a missing one.
    let text = value.to_str().unwrap_or_default();
    let token = text.strip_prefix("Bearer ").unwrap_or(text);
    Some(token.to_owned())
}

/// Handles `/kontiki/promotable/{id}`, which etcd does not have. Responds with 204 if the learner is ready to be
/// promoted, and otherwise with 412 and the text of the `Refusal`.
async fn check_promotion(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let Ok(id) = request.uri().path().trim_start_matches("/kontiki/promotable/").parse() else {
        return not_found();
    };
    let response = match port.service.check_promotion(NodeId(id)).await {
        Ok(()) => no_content(),
        Err(refusal) => go_error(StatusCode::PRECONDITION_FAILED, &refusal.to_string()),
    };
    port.with_cluster_id(response)
}

/// Returns the HTTP status and text for a failed promotion. The texts must be etcd's, because etcd members match on
/// them.
fn promote_refusal(refusal: Refusal) -> (StatusCode, String) {
    if refusal == Refusal::MemberNotFound {
        return (StatusCode::NOT_FOUND, "membership: ID not found".into());
    }
    if refusal == Refusal::MemberNotLearner {
        return (StatusCode::PRECONDITION_FAILED, "membership: can only promote a learner member".into());
    }
    if refusal == Refusal::LearnerNotReady {
        return (StatusCode::PRECONDITION_FAILED, refusal.to_string());
    }
    // etcd responds with 500 here, and its members treat 403 alike. Kontiki members pass the reason on to the client.
    if matches!(
        refusal,
        Refusal::UserEmpty
            | Refusal::UserNotFound
            | Refusal::InvalidAuthToken
            | Refusal::AuthOldRevision
            | Refusal::PermissionDenied
    ) {
        return (StatusCode::FORBIDDEN, refusal.to_string());
    }
    (StatusCode::INTERNAL_SERVER_ERROR, json!({"message": "Internal Server Error"}).to_string())
}

async fn hash_kv(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let Some(body) = port.read(request).await else {
        return bad_request("error reading body");
    };
    let Ok(request) = serde_json::from_slice::<serde_json::Value>(&body) else {
        return bad_request("error unmarshalling request");
    };
    let revision = request.get("revision").and_then(serde_json::Value::as_i64).unwrap_or(0);
    match port.service.hash_kv(Revision(revision)).await {
        Ok(hash_kv) => {
            port.with_cluster_id(response_with(StatusCode::OK, "application/json", hash_json(&hash_kv)))
        }
        // etcd's members look for the store's own text. It is the API's text without its prefix.
        Err(refusal) => bad_request(refusal.to_string().trim_start_matches("etcdserver: ")),
    }
}

/// Handles `/kontiki/call`, which carries Kontiki's own requests for consistency checks and repairs.
async fn call(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let Some(body) = port.read(request).await else {
        return bad_request("error reading body");
    };
    match port.service.answer_call(body).await {
        Some(response) => response_with(StatusCode::OK, "application/octet-stream", response),
        None => not_found(),
    }
}

/// Encodes the response to `/members/hashkv` as Go's JSON encoder does, omitting zero fields. Its `header` has only the
/// revision.
fn hash_json(hash_kv: &HashKv) -> String {
    let header = match hash_kv.revision.0 {
        0 => String::new(),
        revision => format!("\"revision\":{revision}"),
    };
    let mut fields = vec![format!("\"header\":{{{header}}}")];
    if hash_kv.hash != 0 {
        fields.push(format!("\"hash\":{}", hash_kv.hash));
    }
    if hash_kv.compact_revision.0 != 0 {
        fields.push(format!("\"compact_revision\":{}", hash_kv.compact_revision.0));
    }
    format!("{{{}}}", fields.join(","))
}

async fn downgrade_enabled(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let response = match port.service.downgrade_enabled().await {
        Ok(enabled) => response_with(StatusCode::OK, "text/plain", enabled.to_string()),
        Err(refusal) => go_error(StatusCode::INTERNAL_SERVER_ERROR, &refusal.to_string()),
    };
    port.with_cluster_id(response)
}

/// Returns the 405 response of the lease routes, which has no `Allow` header.
fn post_only() -> Response {
    go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
}

fn protobuf_response(message: &impl prost::Message) -> Response {
    response_with(StatusCode::OK, "application/protobuf", message.encode_to_vec())
}

fn lease_refusal(refusal: Refusal) -> Response {
    if refusal == Refusal::LeaseNotFound {
        return go_error(StatusCode::NOT_FOUND, "lease not found");
    }
    go_error(StatusCode::BAD_REQUEST, &refusal.to_string())
}

fn lease_timeout() -> Response {
    go_error(StatusCode::REQUEST_TIMEOUT, "waiting for node to catch up its applied index has timed out")
}

async fn renew_lease(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return post_only();
    }
    let Some(body) = port.read(request).await else {
        return bad_request("error reading body");
    };
    let Ok(request) = LeaseKeepAliveRequest::decode(body) else {
        return bad_request("error unmarshalling request");
    };
    let renewed = port.service.renew_leases(vec![LeaseId(request.id)]);
    match tokio::time::timeout(APPLY_TIMEOUT, renewed).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(renewed)) => match renewed[..] {
            // The lease has expired, but is not yet revoked.
            [Some(0)] => lease_timeout(),
            [Some(ttl)] => {
                protobuf_response(&LeaseKeepAliveResponse { id: request.id, ttl, ..Default::default() })
            }
            _ => lease_refusal(Refusal::LeaseNotFound),
        },
    }
}

/// Handles `/kontiki/leases`, which etcd does not have: renews many leases in one request.
async fn renew_leases(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return post_only();
    }
    let Some(body) = port.read(request).await else {
        return bad_request("error reading body");
    };
    let Ok(request) = internal::RenewRequest::decode(body) else {
        return bad_request("error unmarshalling request");
    };
    let renewed = port.service.renew_leases(request.ids.into_iter().map(LeaseId).collect());
    match tokio::time::timeout(APPLY_TIMEOUT, renewed).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(renewed)) => protobuf_response(&internal::RenewResponse::new(renewed)),
    }
}

async fn lease_info(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return post_only();
    }
    let Some(body) = port.read(request).await else {
        return bad_request("error reading body");
    };
    let Ok(internal::LeaseRequest { time_to_live: Some(request) }) = internal::LeaseRequest::decode(body)
    else {
        return bad_request("error unmarshalling request");
    };
    let lookup = port.service.lease_info(LeaseId(request.id), request.keys);
    match tokio::time::timeout(APPLY_TIMEOUT, lookup).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(info)) => {
            let response = LeaseTimeToLiveResponse {
                header: Some(ResponseHeader::default()),
                id: request.id,
                ttl: info.ttl,
                granted_ttl: info.granted,
                keys: info.keys,
            };
            protobuf_response(&internal::LeaseResponse { time_to_live: Some(response) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_encoded_as_etcd_encodes_them() {
        let member = |id, name: &str, learner| Member {
            id: NodeId(id),
            name: name.into(),
            peer_urls: vec!["http://127.0.0.1:2580".into()],
            client_urls: if name.is_empty() { vec![] } else { vec!["http://127.0.0.1:2579".into()] },
            learner,
        };
        let text = members_json(vec![member(7, "", true), member(3_290_535_873_941_082_471, "h1", false)]);
        let expected = concat!(
            r#"[{"id":7,"peerURLs":["http://127.0.0.1:2580"],"isLearner":true},"#,
            r#"{"id":3290535873941082471,"peerURLs":["http://127.0.0.1:2580"],"name":"h1","#,
            r#""clientURLs":["http://127.0.0.1:2579"]}]"#,
            "\n"
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn no_members_are_an_empty_list() {
        assert_eq!(members_json(vec![]), "[]\n");
    }
}
