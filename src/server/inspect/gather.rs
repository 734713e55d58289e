//! Asks the other members for their parts of a response, and answers them.
//!
//! A question is a POST to `/kontiki/inspect/<cluster>/<member>/<question>` on the peer port. Both bodies are protobuf messages.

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

/// How long a member may take to answer.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(1);

const QUESTION_BYTES_MAX: usize = 64 << 10;

/// Why a member gave no response, as the end of a sentence.
pub(super) struct NoResponse {
    pub why: String,
    /// Whether the member does not know the request: it runs etcd or an earlier release.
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
    /// Asks one member.
    pub(super) async fn ask<A: Message + Default>(
        &self,
        member: &Member,
        question: &str,
        body: &impl Message,
        timeout: Duration,
    ) -> Result<A, NoResponse> {
        let path = format!("/kontiki/inspect/{}/{}/{question}", self.member.cluster().0, member.id.0);
        let call =
            peer::call_member(&self.peer_tls, &member.peer_urls, &path, body.encode_to_vec().into(), timeout);
        // The call gives each URL that long.
        let answer = tokio::time::timeout(timeout, call)
            .await
            .map_err(|_| "it did not answer in time".to_owned())??;
        A::decode(answer).map_err(|error| format!("its answer is malformed: {error}").into())
    }

    /// Asks all other members that are `wanted`, at the same time.
    pub(super) async fn gather<A: Message + Default>(
        &self,
        question: &str,
        body: &impl Message,
        wanted: impl Fn(&Member) -> bool,
    ) -> (Vec<A>, Vec<Absent>) {
        let view = self.member.view();
        let others = view.roster.members().filter(|other| other.id != self.member.id() && wanted(other));
        let others: Vec<&Member> = others.collect();
        let answers = join_all(others.iter().map(|other| self.ask(other, question, body, ANSWER_MAX))).await;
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

    /// The route on which the other members ask this one.
    pub fn peer_routes(self: Arc<Self>) -> Router {
        let serve = async move |Path((cluster, to, question)): Path<(u64, u64, String)>, body: Bytes| {
            let handle = &self.member;
            if (cluster, to) != (handle.cluster().0, handle.id().0) {
                let text = format!("this is member {} of cluster {}", handle.id(), handle.cluster());
                return go_error(StatusCode::PRECONDITION_FAILED, &text);
            }
            let part = self.answer_peer(&question, body).await;
            part.map_or_else(not_found, |part| answer(StatusCode::OK, "application/protobuf", part))
        };
        let route = post(serve).layer(DefaultBodyLimit::max(QUESTION_BYTES_MAX));
        Router::new().route("/kontiki/inspect/{cluster}/{member}/{question}", route)
    }
}
