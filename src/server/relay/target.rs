//! The client side of a relay target, the healthy member to which a degraded one sends its clients' calls. It forwards
//! calls with the client's identity, and probes the target's health, over a `RelayLink`.

use std::{convert::Infallible, io, pin::pin, sync::Arc, time::Duration};

use async_stream::stream;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use http::{HeaderValue, Method, Request, Response, StatusCode, header::AUTHORIZATION};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Body as _, Frame};
use tonic::{Status, body::Body};

use super::{
    floor::Floor,
    headers,
    link::{Lane, RelayLink},
};
use crate::{
    auth::Who,
    error::Refusal,
    server::{
        api::{RequestContext, call::Responding, token},
        member::probe::{Probe, Probed},
    },
    types::NodeId,
    wire::grpc::framed,
};

pub(crate) const PROBE_PATH: &str = "/kontiki/stand-in";

/// A callback that resolves a simple auth token to its user on this member.
pub(super) type Tokens = Box<dyn Fn(&str) -> Option<Who> + Send + Sync>;

pub(super) struct Target {
    pub id: NodeId,
    pub link: Arc<dyn RelayLink>,
    /// Tracks the log position that the relaying member has acknowledged to clients. Forwarded requests carry it, and
    /// their responses raise it.
    pub floor: Arc<Floor>,
    pub tokens: Tokens,
    pub probe_timeout: Duration,
}

impl Target {
    pub fn lane(&self, context: &RequestContext) -> Lane {
        self.link.lane(context.connection.id())
    }

    /// Forwards a call to the relay target, along with its client's identity. If the link breaks, the client gets a
    /// timeout error.
    pub fn forward(&self, lane: Lane, request: Request<Body>) -> Responding {
        let forwarding = self.try_forward(lane, request);
        Box::pin(forwarding.map(|response| response.unwrap_or_else(|_| timeout_response())))
    }

    /// Forwards a call like [`Self::forward`], but returns an I/O error if the link breaks before the response begins.
    pub fn try_forward(
        &self,
        lane: Lane,
        request: Request<Body>,
    ) -> BoxFuture<'static, io::Result<Response<Body>>> {
        let (mut head, body) = request.into_parts();
        let floor = self.floor.clone();
        let user = token(&head.headers).and_then(&self.tokens);
        head.headers = headers::encode_call(&head, user, floor.member.header(), floor.for_target());
        head.method = Method::POST;
        head.extensions = Default::default();

        let id = self.id;
        let sent = self.link.clone().send(lane, Request::from_parts(head, body));
        Box::pin(async move {
            let mut response = sent.await.inspect_err(|error| {
                tracing::debug!(remote_peer_id = %id, %error, "failed to relay a request");
            })?;
            match response.status() {
                StatusCode::OK => {}
                // The target has restarted or has removed this member, and has not read the call.
                StatusCode::FORBIDDEN => return Err(io::ErrorKind::NotConnected.into()),
                status => return Err(io::Error::other(status.to_string())),
            }
            if let Some((index, auth_revision)) = headers::take_floor(response.headers_mut()) {
                floor.raise(index, auth_revision);
            }
            Ok(response.map(|body| ending_with_status(body, std::future::pending())))
        })
    }

    /// Probes the relay target's health over `lane`, and returns `None` if it is unhealthy or does not respond in time.
    /// The probe arrives after everything that was sent on that lane earlier.
    pub async fn probe_on(&self, lane: Lane, token: Option<HeaderValue>) -> Option<Probed> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(PROBE_PATH);
        if let Some(token) = token {
            request.headers_mut().insert(AUTHORIZATION, token);
        }

        tokio::select! {
            biased;
            response = self.link.clone().send(lane, request) => headers::parse_probe_response(response.ok()?.headers()),
            () = self.floor.member.sleep(self.probe_timeout) => None,
        }
    }
}

/// Builds the request that retries at the relay target a call that is waiting on this member, with the call's `message`
/// and credentials. If `proposal` is set, the target only looks up the result of that proposal.
pub(super) fn retry_request(
    context: &RequestContext,
    path: &'static str,
    message: &[u8],
    proposal: Option<u64>,
) -> Request<Body> {
    let mut request = context.request(path, Body::new(Full::new(framed(message))));
    let queued_at = context.progress().queued_at;
    request.extensions_mut().insert(headers::RelayFields { proposal, queued_at, password: None });
    request
}

impl Probe for Target {
    fn probe(self: Arc<Self>, token: Option<&str>) -> BoxFuture<'static, Option<Probed>> {
        let token = token.and_then(|token| token.parse().ok());
        Box::pin(async move { self.probe_on(Lane::Probes, token).await })
    }
}

/// Wraps a relayed response body so that it ends with a gRPC timeout status if it fails, or once `cut` completes. The
/// client then sees a status instead of a stream reset.
pub(super) fn ending_with_status(body: Body, cut: impl Future<Output = ()> + Send + 'static) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let frames = stream! {
        let mut body = body;
        let mut cut = pin!(cut);
        loop {
            let next = tokio::select! {
                biased;
                () = &mut cut => break,
                frame = body.frame() => frame,
            };
            match next {
                Some(Ok(frame)) => yield frame,
                Some(Err(_)) => break,
                None => return,
            }
        }
        drop(body);

        let (timeout, _) = timeout_response().into_parts();
        yield Frame::trailers(timeout.headers);
    };
    Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)))
}

/// Returns the response for a relayed call whose outcome is unknown: etcd's timeout error.
pub(super) fn timeout_response() -> Response<Body> {
    Status::from(Refusal::Timeout).into_http()
}

pub(super) fn has_failed(response: &Response<Body>) -> bool {
    response.headers().contains_key(Status::GRPC_STATUS)
}

/// Returns whether `response` is the "server stopped" error, which means that the serving member shut down during the
/// call.
pub(super) fn has_stopped(response: &Response<Body>) -> bool {
    refusal_of(response) == Some(Refusal::Stopped)
}

/// Returns the error of `response`, if it is one of etcd's.
pub(super) fn refusal_of(response: &Response<Body>) -> Option<Refusal> {
    let status = Status::from_header_map(response.headers())?;
    Refusal::of_text(status.message())
}
