//! Serves the peer port: the streams that the others dial, their POSTs, and requests besides raft's messages.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    response::Response,
    routing::any,
};
use bytes::Bytes;
use hyper::{Method, StatusCode, header::AUTHORIZATION};
use prost::Message as _;
use serde_json::json;

use super::{
    HttpPeers, Shared, checks,
    client::internal,
    dial::{incoming, outgoing},
};
use crate::{
    error::Refusal,
    membership::{Member, MemberJson},
    server::{
        api::LeaseInfo,
        net::answers::{Versions, answer, go_error, not_allowed, not_found},
        transport::Refused,
    },
    types::{LeaseId, NodeId, Revision},
    wire::etcdserverpb::{
        LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, ResponseHeader,
    },
};

/// How long a lease request waits for this member to apply what it has committed. It is nearly as long as a follower waits,
/// because a repeated request also waits for the entries that were committed meanwhile.
const APPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// The answer of `/members/hashkv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct HashKv {
    pub hash: u32,
    /// The store's newest revision.
    pub revision: Revision,
    /// As in the API: -1 if nothing was compacted.
    pub compact_revision: Revision,
}

/// Answers what other members ask besides raft's messages.
#[tonic::async_trait]
pub trait PeerService: Send + Sync + 'static {
    /// The answer of `/version`.
    fn versions(&self) -> Versions;

    /// The members.
    fn members(&self) -> Vec<Member>;

    /// Promotes a learner, on the leader. Returns the members after the change.
    async fn promote(&self, id: NodeId) -> Result<Vec<Member>, Refusal>;

    /// Refuses a forwarded request unless its token is that of a user with the role root. All pass while authorization
    /// is off.
    async fn require_root(&self, _token: Option<&str>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Checks on the leader that a learner is ready to be promoted. Changes nothing.
    async fn check_promotion(&self, _id: NodeId) -> Result<(), Refusal> {
        Err(Refusal::UnknownMethod)
    }

    /// Renews leases, on the leader. Returns the seconds that each has, None for a lease that does not exist, and 0 for one
    /// that is over and not revoked yet.
    async fn renew_leases(&self, ids: Vec<LeaseId>) -> Result<Vec<Option<i64>>, Refusal>;

    /// A lease's time to live, on the leader.
    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<LeaseInfo, Refusal>;

    /// The hash of the store up to a revision; 0 is the newest.
    async fn hash_kv(&self, revision: Revision) -> Result<HashKv, Refusal>;

    /// Whether a downgrade is under way, after a linearizable read.
    async fn downgrade_enabled(&self) -> Result<bool, Refusal>;

    /// Answers a call about checks or repairs. None if this service has none.
    async fn answer_call(&self, _request: Bytes) -> Option<Bytes> {
        None
    }
}

#[derive(Clone)]
struct Port {
    shared: Arc<Shared>,
    service: Arc<dyn PeerService>,
}

/// The service of the peer port, for [`crate::server::ports::listen::serve`].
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
    /// Adds the header that all raft answers have.
    fn marked(&self, mut response: Response) -> Response {
        self.shared.mark(response.headers_mut());
        response
    }

    /// The response to a raft request that has nothing to return.
    fn taken(&self, result: Result<(), Refused>) -> Response {
        self.marked(result.map_or_else(|(status, text)| go_error(status, &text), |()| no_content()))
    }

    async fn read(&self, request: Request) -> Option<Bytes> {
        self.shared.read_body(incoming(request.into_body())).await
    }
}

fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

async fn stream(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let mut response = match port.shared.open_stream(request.uri().path(), request.headers()) {
        Ok(body) => Response::new(outgoing(body)),
        Err((status, text)) => go_error(status, &text),
    };
    port.shared.mark_stream(response.headers_mut());
    port.marked(response)
}

async fn post(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    port.taken(port.shared.receive_message(&head.headers, incoming(body)).await)
}

async fn post_snapshot(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    port.taken(port.shared.receive_snapshot(&head.headers, incoming(body)).await)
}

/// Kontiki's own requests: a snapshot as table files.
async fn post_table_files(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let (head, body) = request.into_parts();
    port.marked(match port.shared.receive_table_files(&head, incoming(body)).await {
        Ok(json) if json.is_empty() => no_content(),
        Ok(json) => answer(StatusCode::OK, "application/json", json),
        Err((status, text)) => go_error(status, &text),
    })
}

#[allow(clippy::disallowed_types)] // the time is only shown; nothing depends on it
async fn probing() -> Response {
    let now = prost_types::Timestamp::from(std::time::SystemTime::now()).to_string();
    answer(StatusCode::OK, "text/plain; charset=utf-8", format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
}

async fn version(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    answer(StatusCode::OK, "application/json", port.service.versions().to_json())
}

fn members_json(mut members: Vec<Member>) -> String {
    members.sort_by_key(|member| member.id);
    let list: Vec<MemberJson> = members.iter().map(Into::into).collect();
    let mut text = json!([]).to_string();
    if let Ok(json) = serde_json::to_string(&list) {
        text = json;
    }
    text.push('\n');
    text
}

async fn members(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let body = members_json(port.service.members());
    port.marked(answer(StatusCode::OK, "application/json", body))
}

async fn promote(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let id = request.uri().path().trim_start_matches("/members/promote/").to_owned();
    let Ok(id) = id.parse::<u64>() else {
        let text = format!("member {id} not found in cluster");
        return port.marked(go_error(StatusCode::NOT_FOUND, &text));
    };
    // A value that is not text counts as an invalid token, not as a missing one.
    let token = request.headers().get(AUTHORIZATION).filter(|value| !value.is_empty());
    let token = token.map(|value| value.to_str().unwrap_or_default());
    let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).to_owned());
    let promoted = async {
        if token.is_some() || !port.shared.has_tokenless_peer() {
            port.service.require_root(token.as_deref()).await?;
        }
        port.service.promote(NodeId(id)).await
    };
    let response = match promoted.await {
        Ok(members) => answer(StatusCode::OK, "application/json", members_json(members)),
        Err(refusal) => {
            let (status, text) = promote_refusal(refusal);
            go_error(status, &text)
        }
    };
    port.marked(response)
}

/// Kontiki's own request: whether a learner is ready to be promoted. A refusal is sent as its text.
async fn check_promotion(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let Ok(id) = request.uri().path().trim_start_matches("/kontiki/promotable/").parse() else {
        return not_found();
    };
    port.marked(match port.service.check_promotion(NodeId(id)).await {
        Ok(()) => no_content(),
        Err(refusal) => go_error(StatusCode::PRECONDITION_FAILED, &refusal.to_string()),
    })
}

/// The texts that etcd's members send each other. etcd's code looks for them.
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
    // etcd answers 500 here too, and its members treat both alike. Kontiki's pass the reason on to their client.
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
    let bad = |text| go_error(StatusCode::BAD_REQUEST, text);
    let Some(body) = port.read(request).await else {
        return bad("error reading body");
    };
    let Ok(question) = serde_json::from_slice::<serde_json::Value>(&body) else {
        return bad("error unmarshalling request");
    };
    let revision = question.get("revision").and_then(serde_json::Value::as_i64).unwrap_or(0);
    match port.service.hash_kv(Revision(revision)).await {
        Ok(found) => port.marked(answer(StatusCode::OK, "application/json", hash_json(&found))),
        // etcd's members look for the store's own text. It is the API's text without its prefix.
        Err(refusal) => bad(refusal.to_string().trim_start_matches("etcdserver: ")),
    }
}

/// Kontiki's own request: a call about checks or repairs.
async fn call(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return not_allowed("POST");
    }
    let Some(body) = port.read(request).await else {
        return go_error(StatusCode::BAD_REQUEST, "error reading body");
    };
    let response = port.service.answer_call(body).await;
    response.map_or_else(not_found, |response| answer(StatusCode::OK, "application/octet-stream", response))
}

/// Writes the answer as Go's JSON: without fields that are zero. The header has only what the store knows.
fn hash_json(found: &HashKv) -> String {
    let field = |name: &str, value: i64| (value != 0).then(|| format!("\"{name}\":{value}"));
    let header = field("revision", found.revision.0).unwrap_or_default();
    let fields = [
        Some(format!("\"header\":{{{header}}}")),
        field("hash", found.hash.into()),
        field("compact_revision", found.compact_revision.0),
    ];
    format!("{{{}}}", fields.into_iter().flatten().collect::<Vec<_>>().join(","))
}

async fn downgrade_enabled(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::GET {
        return not_allowed("GET");
    }
    let response = match port.service.downgrade_enabled().await {
        Ok(enabled) => answer(StatusCode::OK, "text/plain", enabled.to_string()),
        Err(refusal) => go_error(StatusCode::INTERNAL_SERVER_ERROR, &refusal.to_string()),
    };
    port.marked(response)
}

/// On the lease paths, 405 does not name the allowed method.
fn post_only() -> Response {
    go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
}

fn protobuf(message: &impl prost::Message) -> Response {
    answer(StatusCode::OK, "application/protobuf", message.encode_to_vec())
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
    let bad = |text| go_error(StatusCode::BAD_REQUEST, text);
    let Some(body) = port.read(request).await else {
        return bad("error reading body");
    };
    let Ok(question) = LeaseKeepAliveRequest::decode(body) else { return bad("error unmarshalling request") };
    let renewed = port.service.renew_leases(vec![LeaseId(question.id)]);
    match tokio::time::timeout(APPLY_TIMEOUT, renewed).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(renewed)) => match renewed[..] {
            [Some(0)] => lease_timeout(),
            [Some(ttl)] => protobuf(&LeaseKeepAliveResponse { id: question.id, ttl, ..Default::default() }),
            _ => lease_refusal(Refusal::LeaseNotFound),
        },
    }
}

/// Kontiki's own request: renews many leases at once.
async fn renew_leases(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return post_only();
    }
    let bad = |text| go_error(StatusCode::BAD_REQUEST, text);
    let Some(body) = port.read(request).await else {
        return bad("error reading body");
    };
    let Ok(question) = internal::RenewRequest::decode(body) else {
        return bad("error unmarshalling request");
    };
    let renewed = port.service.renew_leases(question.ids.into_iter().map(LeaseId).collect());
    match tokio::time::timeout(APPLY_TIMEOUT, renewed).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(renewed)) => protobuf(&internal::RenewResponse::new(renewed)),
    }
}

async fn lease_info(State(port): State<Port>, request: Request) -> Response {
    if request.method() != Method::POST {
        return post_only();
    }
    let bad = |text| go_error(StatusCode::BAD_REQUEST, text);
    let Some(body) = port.read(request).await else {
        return bad("error reading body");
    };
    let question = internal::LeaseRequest::decode(body).ok().and_then(|question| question.time_to_live);
    let Some(question) = question else { return bad("error unmarshalling request") };
    let asked = port.service.lease_info(LeaseId(question.id), question.keys);
    match tokio::time::timeout(APPLY_TIMEOUT, asked).await {
        Err(_) | Ok(Err(Refusal::Timeout)) => lease_timeout(),
        Ok(Err(refusal)) => lease_refusal(refusal),
        Ok(Ok(info)) => {
            let found = LeaseTimeToLiveResponse {
                header: Some(ResponseHeader::default()),
                id: question.id,
                ttl: info.ttl,
                granted_ttl: info.granted,
                keys: info.keys,
            };
            protobuf(&internal::LeaseResponse { time_to_live: Some(found) })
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
