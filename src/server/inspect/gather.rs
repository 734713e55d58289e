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
            responses::{go_error, not_found, response_with},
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
        let is_unsupported = match &error {
            ClientError::Unreachable { error, .. } => error.kind() == io::ErrorKind::Unsupported,
            _ => false,
        };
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

    /// Sends an inspection request of the given `kind` to the peer port of `member`, and decodes the response.
    pub async fn call<A: Message + Default>(
        &self,
        member: &Member,
        kind: &str,
        body: Vec<u8>,
    ) -> Result<A, NoResponse> {
        let path = format!("/kontiki/inspect/{}/{}/{kind}", self.cluster.0, member.id.0);
        // The transport knows which of several URLs works.
        let urls = match self.links.link_status(member.id) {
            Some(link) => link.urls,
            None => member.peer_urls.clone(),
        };
        let connection = Arc::clone(lock(&self.connections).entry(member.id).or_default());
        let call = connection.post(&self.tls, &urls, &path, body.into(), PEER_TIMEOUT);
        // `post` applies the timeout to each attempt, so limit the total here.
        let Ok(result) = tokio::time::timeout(PEER_TIMEOUT, call).await else {
            return Err("it did not answer in time".to_owned().into());
        };
        A::decode(result?).map_err(|error| format!("its answer is malformed: {error}").into())
    }
}

impl<R: Runtime> Inspector<R> {
    /// Sends an inspection request concurrently to every other member for which `wanted` is true. Returns the
    /// responses, and the members that failed to respond, each with the reason.
    pub(super) async fn gather<A: Message + Default>(
        &self,
        kind: &str,
        body: &impl Message,
        wanted: impl Fn(&Member) -> bool,
    ) -> (Vec<A>, Vec<Absent>) {
        let view = self.member.view();
        let others: Vec<&Member> =
            view.roster.members().filter(|other| other.id != self.member.id() && wanted(other)).collect();
        let calls = others.iter().map(|other| self.requester.call(other, kind, body.encode_to_vec()));
        let responses = join_all(calls).await;

        let mut parts = Vec::new();
        let mut absent = Vec::new();
        for (other, response) in others.into_iter().zip(responses) {
            match response {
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
        let serve = async move |Path((cluster, to, kind)): Path<(u64, u64, String)>, body: Bytes| {
            let handle = &self.member;
            if cluster != handle.cluster().0 || to != handle.id().0 {
                let text = format!("this is member {} of cluster {}", handle.id(), handle.cluster());
                return go_error(StatusCode::PRECONDITION_FAILED, &text);
            }
            match self.serve_peer(&kind, body).await {
                Some(part) => response_with(StatusCode::OK, "application/protobuf", part),
                None => not_found(),
            }
        };
        let route = post(serve).layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX));
        Router::new().route("/kontiki/inspect/{cluster}/{member}/{question}", route)
    }
}
