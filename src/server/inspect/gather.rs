//! Collects the other members' parts of a cluster-wide `Overview` or `Usage` response, and serves this member's part to
//! them.
//!
//! A request is a POST to `/kontiki/inspect/<cluster>/<member>/<kind>` on the peer port. The request and response
//! bodies are protobuf messages.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Path},
    routing::post,
};
use bytes::Bytes;
use futures_util::future::join_all;
use hyper::StatusCode;
use prost::Message;

use super::Inspector;
use crate::{
    membership::{Member, Roster},
    runtime::Runtime,
    server::{
        net::{
            Tls,
            answers::{answer, go_error, not_found},
        },
        peer::{ClientError, HttpPeers, kept::KeptConnection},
    },
    sync::{Mutex, lock},
    types::{ClusterId, NodeId},
    wire::kontikipb::Absent,
};

/// The timeout for another member's response to an inspection request.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The reason why another member did not respond to an inspection request. `why` is worded as the end of a sentence.
pub(super) struct NoResponse {
    pub why: String,
    /// Whether the member does not support inspection requests, because it runs etcd or an earlier release of Kontiki.
    pub is_unsupported: bool,
}

impl From<String> for NoResponse {
    fn from(why: String) -> Self {
        Self { why, is_unsupported: false }
    }
}

impl From<ClientError> for NoResponse {
    fn from(error: ClientError) -> Self {
        let is_unsupported = matches!(&error, ClientError::Unreachable { error, .. } if error.kind() == io::ErrorKind::Unsupported);
        let text = error.to_string();
        let why = text.split(" (os error ").next().unwrap_or_default().to_owned();
        Self { why, is_unsupported }
    }
}

/// Sends this member's inspection requests, over one kept connection to each other member.
pub(super) struct Requester {
    cluster: ClusterId,
    links: HttpPeers,
    tls: Arc<Tls>,
    connections: Mutex<BTreeMap<NodeId, Arc<KeptConnection>>>,
}

impl Requester {
    pub fn new(cluster: ClusterId, links: HttpPeers, tls: Arc<Tls>) -> Self {
        Self { cluster, links, tls, connections: Mutex::default() }
    }

    /// Returns the TLS configuration of connections to peers.
    pub fn tls(&self) -> &Arc<Tls> {
        &self.tls
    }

    /// Closes the connections to members that are not in `roster`.
    pub fn retain(&self, roster: &Roster) {
        lock(&self.connections).retain(|id, _| roster.member(*id).is_some());
    }

    /// Sends an inspection request of the kind `question` to the peer port of `member`, and decodes the response.
    pub async fn call<A: Message + Default>(
        &self,
        member: &Member,
        question: &str,
        body: Vec<u8>,
    ) -> Result<A, NoResponse> {
        let path = format!("/kontiki/inspect/{}/{}/{question}", self.cluster.0, member.id.0);
        // The transport knows which of several URLs works.
        let urls =
            self.links.link_status(member.id).map_or_else(|| member.peer_urls.clone(), |link| link.urls);
        let connection = Arc::clone(lock(&self.connections).entry(member.id).or_default());
        let call = connection.post(&self.tls, &urls, &path, body.into(), PEER_TIMEOUT);
        // `post` applies the timeout to each attempt, so limit the total here.
        let answer = tokio::time::timeout(PEER_TIMEOUT, call)
            .await
            .map_err(|_| "it did not answer in time".to_owned())??;
        A::decode(answer).map_err(|error| format!("its answer is malformed: {error}").into())
    }
}

impl<R: Runtime> Inspector<R> {
    /// Sends an inspection request concurrently to every other member for which `wanted` is true. Returns the
    /// responses, and the members that failed to respond, each with the reason.
    pub(super) async fn gather<A: Message + Default>(
        &self,
        question: &str,
        body: &impl Message,
        wanted: impl Fn(&Member) -> bool,
    ) -> (Vec<A>, Vec<Absent>) {
        let view = self.member.view();
        let others = view.roster.members().filter(|other| other.id != self.member.id() && wanted(other));
        let others: Vec<&Member> = others.collect();
        let answers =
            join_all(others.iter().map(|other| self.requester.call(other, question, body.encode_to_vec())))
                .await;
        let mut parts = Vec::new();
        let mut absent = Vec::new();
        for (other, answer) in others.into_iter().zip(answers) {
            match answer {
                Ok(part) => parts.push(part),
                Err(NoResponse { why: reason, .. }) => {
                    absent.push(Absent { member_id: other.id.0, name: other.name.clone(), reason })
                }
            }
        }
        (parts, absent)
    }

    /// Returns the peer-port route on which this member serves the other members' inspection requests.
    pub fn peer_routes(self: Arc<Self>) -> Router {
        let serve = async move |Path((cluster, to, question)): Path<(u64, u64, String)>, body: Bytes| {
            let handle = &self.member;
            if (cluster, to) != (handle.cluster().0, handle.id().0) {
                let text = format!("this is member {} of cluster {}", handle.id(), handle.cluster());
                return go_error(StatusCode::PRECONDITION_FAILED, &text);
            }
            let part = self.serve_peer(&question, body).await;
            part.map_or_else(not_found, |part| answer(StatusCode::OK, "application/protobuf", part))
        };
        let route = post(serve).layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX));
        Router::new().route("/kontiki/inspect/{cluster}/{member}/{question}", route)
    }
}
