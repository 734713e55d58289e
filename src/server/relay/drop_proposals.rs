//! Asks the leader to drop proposals that may still be in transit on a degraded member's link, so that they can't be
//! committed after that member's later, relayed writes. `writes` does this before it switches the route to a relay
//! target.
//!
//! ```text
//!   degraded member ── request ids ──▶ relay target ── request ids ──▶ leader
//! ```
//!
//! A proposal that has already reached the leader is ordered before all later writes. A proposal that was sent to an
//! earlier leader is valid only in that leader's term.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, Request, StatusCode, Uri, request::Parts};
use tonic::body::Body;

use super::{
    link::{Lane, RelayLink},
    monitor::Relay,
};
use crate::{
    runtime::Runtime,
    server::api::{LocalMember as _, Relayed},
};

pub(crate) const DROP_PROPOSALS_PATH: &str = "/kontiki/withdraw";

/// The header that lists the request ids of the proposals that the leader should drop, separated by commas.
const IDS: HeaderName = HeaderName::from_static("x-kontiki-proposals");

/// The header with the number of times that a request to drop proposals may still be forwarded on its way to the
/// leader.
const HOPS: HeaderName = HeaderName::from_static("x-kontiki-hops");

/// The maximum number of proposal ids per request to drop proposals, so that they fit in the request's headers.
const IDS_MAX: usize = 512;

impl<R: Runtime> Relay<R> {
    /// Asks the peer on `link` to have the leader drop the proposals with the request `ids`; the request may be
    /// forwarded `hops` more times. Returns whether the leader has agreed.
    pub(super) async fn drop_proposals(&self, link: &Arc<dyn RelayLink>, ids: &[u64], hops: u16) -> bool {
        for ids in ids.chunks(IDS_MAX) {
            let listed = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = Uri::from_static(DROP_PROPOSALS_PATH);
            request.headers_mut().insert(IDS, listed.parse().expect("it is printable"));
            request.headers_mut().insert(HOPS, hops.into());

            let response = tokio::select! {
                biased;
                response = link.clone().send(Lane::Probes, request) => response.ok(),
                () = self.member.sleep(self.election_timeout()) => None,
            };
            if response.is_none_or(|response| response.status() != StatusCode::OK) {
                return false;
            }
        }
        true
    }

    /// Handles another member's request to drop its proposals, sent by [`Self::drop_proposals`]. The leader drops them
    /// itself; a follower forwards the request to the leader.
    pub async fn respond_to_drop_request(&self, request: &Parts) -> Result<HeaderMap, StatusCode> {
        if request.extensions.get::<Relayed>().is_none() {
            return Err(StatusCode::FORBIDDEN);
        }
        let ids: Vec<u64> = header_text(request, IDS)
            .split(',')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .or(Err(StatusCode::BAD_REQUEST))?;
        let is_first_hop = header_text(request, HOPS) == "1";

        // After a read barrier, this member knows the leader to which the proposals were sent, or a later one.
        if is_first_hop {
            self.member.catch_up().await.or(Err(StatusCode::SERVICE_UNAVAILABLE))?;
        }
        let is_done = match self.member.known_leader() {
            Some(leader) if leader == self.member.id() => self.member.drop_proposals(&ids),
            Some(leader) if is_first_hop && let Some(link) = self.links.to(leader) => {
                self.drop_proposals(&link, &ids, 0).await
            }
            _ => false,
        };
        if is_done { Ok(HeaderMap::new()) } else { Err(StatusCode::SERVICE_UNAVAILABLE) }
    }
}

/// Returns the value of the header `name`, or an empty string if it is missing or is not text.
fn header_text(request: &Parts, name: HeaderName) -> &str {
    request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
