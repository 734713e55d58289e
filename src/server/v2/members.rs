//! The handlers for `/v2/members`, which lists, adds, updates and removes cluster members, and for `/v2/machines`,
//! which lists their client URLs. Membership changes use the same member operations as the v3 API.

use axum::body::Body;
use hyper::{Method, Response, StatusCode, header};
use serde::Serialize;
use serde_json::Value;

use super::{
    Api,
    call::Call,
    failure::{Failure, Outcome},
    json::{self, Fields, JSON, Mismatch, response},
};
use crate::{
    error::Refusal,
    go,
    membership::{Member, urls},
    runtime::Runtime,
    server::{
        api::LocalMember as _,
        gateway::syntax,
        net::responses::{TEXT, go_error, response_with},
    },
    types::NodeId,
};

#[derive(Serialize)]
struct MemberJson {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl From<Member> for MemberJson {
    fn from(Member { id, name, peer_urls, client_urls, .. }: Member) -> Self {
        Self { id: id.to_string(), name, peer_urls, client_urls }
    }
}

#[derive(Serialize)]
struct MembersJson {
    members: Vec<MemberJson>,
}

impl<R: Runtime> Api<R> {
    pub(super) fn machines(&self) -> Response<Body> {
        let mut urls: Vec<_> =
            self.host.member.members().into_iter().flat_map(|member| member.client_urls).collect();
        urls.sort();
        response_with(StatusCode::OK, TEXT, urls.join(", "))
    }

    /// Handles a request under `/v2/members`. `rest` is the remainder of the path: a member id, `leader`, or empty.
    pub(super) async fn members(&self, call: &Call, rest: &str, body: Body) -> Outcome {
        let member = &self.host.member;
        match (&call.head.method, rest) {
            (&Method::GET, "") => {
                let members = member.members().into_iter().map(MemberJson::from).collect();
                Ok(response(StatusCode::OK, &MembersJson { members }))
            }
            (&Method::GET, "leader") => {
                let id = *member.leader().borrow();
                let Some(leader) = member.members().into_iter().find(|member| Some(member.id) == id) else {
                    return Err(Failure::Message(StatusCode::SERVICE_UNAVAILABLE, "During election".into()));
                };
                Ok(response(StatusCode::OK, &MemberJson::from(leader)))
            }
            (&Method::GET, _) => Err(Failure::Message(StatusCode::NOT_FOUND, "Not found".into())),
            (&Method::POST, _) => {
                let peer_urls = read_peer_urls(call, body).await?;
                self.add_member(peer_urls).await
            }
            (_, "") => Ok(go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")),
            (method, id) => {
                let id = go::unsigned(id, 16).map(NodeId).map_err(|_| no_such_member(id))?;
                let peer_urls =
                    if method == Method::PUT { Some(read_peer_urls(call, body).await?) } else { None };
                self.change_member(id, peer_urls).await
            }
        }
    }

    async fn add_member(&self, peer_urls: Vec<String>) -> Outcome {
        self.require_no_v3_auth()?;
        let (added, _) = self.host.member.member_add(peer_urls, false).await.map_err(conflict)?;
        Ok(response(StatusCode::CREATED, &added.map(MemberJson::from)))
    }

    /// Sets the peer URLs of the member `id`, or removes that member if `peer_urls` is `None`.
    async fn change_member(&self, id: NodeId, peer_urls: Option<Vec<String>>) -> Outcome {
        self.require_no_v3_auth()?;
        let member = &self.host.member;
        let removes = peer_urls.is_none();
        let changed = match peer_urls {
            Some(peer_urls) => member.member_update(id, peer_urls).await,
            None => member.member_remove(id).await,
        };
        match changed {
            Ok(_) => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::NO_CONTENT;
                Ok(response)
            }
            Err(Refusal::MemberNotFound) if !member.view().roster.is_removed(id) => Err(no_such_member(id)),
            Err(Refusal::MemberNotFound) if removes => {
                Err(Failure::Message(StatusCode::GONE, format!("Member permanently removed: {id}")))
            }
            Err(refusal) => Err(conflict(refusal)),
        }
    }

    /// Rejects a membership change through the v2 API while v3 authentication is enabled, as etcd does. Only the v3
    /// role `root` may change members then, and a v2 request has no v3 user.
    fn require_no_v3_auth(&self) -> Result<(), Failure> {
        let cause =
            "v3 authentication is enabled, so the v2 API can't change members: use the v3 API as root";
        if self.host.member.auth_revision().is_some() {
            return Err(Failure::Internal(cause.into()));
        }
        Ok(())
    }
}

fn no_such_member(id: impl std::fmt::Display) -> Failure {
    Failure::Message(StatusCode::NOT_FOUND, format!("No such member: {id}"))
}

fn conflict(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::MemberExists => Failure::Message(StatusCode::CONFLICT, "membership: ID exists".into()),
        Refusal::PeerUrlExists => Failure::Message(StatusCode::CONFLICT, "membership: peerURL exists".into()),
        other => other.into(),
    }
}

/// Reads the peer URLs from a JSON request body such as `{"peerURLs":["http://10.0.0.1:2380"]}`.
async fn read_peer_urls(call: &Call, body: Body) -> Result<Vec<String>, Failure> {
    let content_type = String::from_utf8_lossy(call.header(header::CONTENT_TYPE));
    let media_type = match content_type.split_once(';') {
        Some((media_type, _)) => media_type.trim().to_lowercase(),
        None => content_type.to_string(),
    };
    if media_type != JSON {
        let message = format!("Bad Content-Type {media_type}, accept {JSON}");
        return Err(Failure::Message(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let body = call.read(body, json::BODY_BYTES_MAX, Failure::bad_request).await?;
    parse_peer_urls(&body).map_err(Failure::bad_request)
}

/// Parses and normalizes the `peerURLs` list in a JSON body. The error texts match those of Go's JSON decoder.
fn parse_peer_urls(body: &[u8]) -> Result<Vec<String>, String> {
    let value: Value = serde_json::from_slice(body)
        .map_err(|error| syntax::document_error_text(body).unwrap_or_else(|| error.to_string()))?;
    let fields = Fields::of(&value).map_err(|Mismatch { found, .. }| {
        format!(r#"json: cannot unmarshal {found} into Go value of type struct {{ PeerURLs []string "json:\"peerURLs\"" }}"#)
    })?;
    let peer_urls = fields.list("peerURLs").map_err(|Mismatch { found, expected }| {
        format!("json: cannot unmarshal {found} into Go struct field .peerURLs of type {expected}")
    })?;
    urls::normalize(&peer_urls.unwrap_or_default()).map_err(|error| error.to_string())
}
