//! Collects the other members' parts of a cluster-wide `Overview` or `Usage` response, and serves this member's part to
//! them.
//!
//! A request is a POST to `/kontiki/inspect/<cluster>/<member>/<kind>` on the peer port. The request and response
//! bodies are protobuf messages.

use std::{io, sync::Arc, time::Duration};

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
    membership::Member,
    runtime::Runtime,
    server::{
        net::answers::{answer, go_error, not_found},
        peer::{self, ClientError},
    },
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
        Self { why: error.to_string(), is_unsupported }
    }
}

impl<R: Runtime> Inspector<R> {
    /// Sends an inspection request of the kind `question` to the peer port of `member`, and decodes the response.
    pub(super) async fn call_peer<A: Message + Default>(
        &self,
        member: &Member,
        question: &str,
        body: &impl Message,
        timeout: Duration,
    ) -> Result<A, NoResponse> {
        let path = format!("/kontiki/inspect/{}/{}/{question}", self.member.cluster().0, member.id.0);
        let call =
            peer::call_member(&self.peer_tls, &member.peer_urls, &path, body.encode_to_vec().into(), timeout);
        // `call_member` applies the timeout to each URL, so limit the total here.
        let answer = tokio::time::timeout(timeout, call)
            .await
            .map_err(|_| "it did not answer in time".to_owned())??;
        A::decode(answer).map_err(|error| format!("its answer is malformed: {error}").into())
    }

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
            join_all(others.iter().map(|other| self.call_peer(other, question, body, PEER_TIMEOUT))).await;
        let (mut parts, mut absent) = (Vec::new(), Vec::new());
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
