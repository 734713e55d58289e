//! A relay target: the healthy member to which a degraded one sends its clients' calls.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture};
use http::{Method, Request, Response, StatusCode, header::AUTHORIZATION};
use http_body_util::{BodyStream, Full, StreamBody};
use hyper::body::{Body as _, Frame};
use tonic::{Status, body::Body};

use super::{
    headers,
    link::{Lane, RelayLink},
};
use crate::{
    auth::Who,
    error::Refusal,
    server::{
        api::{LocalMember, RequestContext, call::Responding, token},
        member::probe::{Probe, Probed},
    },
    types::NodeId,
    wire::grpc::framed,
};

pub(crate) const PROBE_PATH: &str = "/kontiki/stand-in";

/// Finds the user of a simple token on this member.
pub(super) type Tokens = Box<dyn Fn(&str) -> Option<Who> + Send + Sync>;

pub(super) struct Target {
    pub id: NodeId,
    pub link: Arc<dyn RelayLink>,
    /// The member that relays.
    pub local: Arc<dyn LocalMember>,
    pub tokens: Tokens,
    pub probe_timeout: Duration,
}

impl Target {
    /// Relays a call with its client's identity. If the link breaks, the call ends with a timeout.
    pub fn forward(&self, lane: Lane, request: Request<Body>) -> Responding {
        let (mut head, body) = request.into_parts();
        head.headers = headers::of_call(&head, token(&head.headers).and_then(&self.tokens));
        (head.method, head.extensions) = (Method::POST, Default::default());
        let (id, sent) = (self.id, self.link.clone().send(lane, Request::from_parts(head, body)));
        Box::pin(async move {
            match sent.await {
                Ok(response) if response.status() == StatusCode::OK => response.map(ending_with_status),
                failed => {
                    tracing::debug!(remote_peer_id = %id, ?failed, "failed to relay a request");
                    lost()
                }
            }
        })
    }

    /// Relays a call with one `message`, for the client of a request that waits on this member.
    pub fn repeat(
        &self,
        context: &RequestContext,
        path: &'static str,
        message: &[u8],
        proposal: Option<u64>,
    ) -> Responding {
        let mut request = context.request(path, Body::new(Full::new(framed(message))));
        request.extensions_mut().insert(headers::Extra { proposal, password: None });
        self.forward(Lane::Client(context.connection.id()), request)
    }
}

impl Probe for Target {
    fn probe(self: Arc<Self>, token: Option<&str>) -> BoxFuture<'static, Option<Probed>> {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(PROBE_PATH);
        request.headers_mut().extend(token.and_then(|token| Some((AUTHORIZATION, token.parse().ok()?))));
        Box::pin(async move {
            tokio::select! {
                biased;
                response = self.link.clone().send(Lane::Probes, request) => headers::probed(response.ok()?.headers()),
                () = self.local.sleep(self.probe_timeout) => None,
            }
        })
    }
}

/// Turns the failure of a body into trailers, so that the client sees a status and not a reset.
fn ending_with_status(body: Body) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let ended = |_| Frame::trailers(lost().into_parts().0.headers);
    Body::new(StreamBody::new(
        BodyStream::new(body).map(move |frame| Ok::<_, Infallible>(frame.unwrap_or_else(ended))),
    ))
}

/// The response to a call whose outcome is not known.
fn lost() -> Response<Body> {
    Status::from(Refusal::Timeout).into_http()
}
