//! Has the leader drop proposals that may still be on a degraded member's link, so that they can't follow its relayed writes.
//!
//! ```text
//!   degraded member ── request ids ──▶ relay target ── request ids ──▶ leader
//! ```
//!
//! A proposal that has already arrived is ahead of all later ones. One for an earlier leader is bound to that leader's term.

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

pub(crate) const WITHDRAW_PATH: &str = "/kontiki/withdraw";

/// Request ids, separated by commas.
const IDS: HeaderName = HeaderName::from_static("x-kontiki-proposals");

/// How often the request may still be passed on.
const HOPS: HeaderName = HeaderName::from_static("x-kontiki-hops");

/// So many ids fit into the headers of one request.
const IDS_MAX: usize = 512;

impl<R: Runtime> Relay<R> {
    /// Returns whether the leader, at most `hops` members beyond `link`, will drop the proposals with these request ids.
    pub(super) async fn withdraw(&self, link: &Arc<dyn RelayLink>, ids: &[u64], hops: u16) -> bool {
        for ids in ids.chunks(IDS_MAX) {
            let listed = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
            let mut request = Request::new(Body::empty());
            *request.uri_mut() = Uri::from_static(WITHDRAW_PATH);
            request
                .headers_mut()
                .extend([(IDS, listed.parse().expect("it is printable")), (HOPS, hops.into())]);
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

    /// Responds to another member's [`Self::withdraw`].
    pub async fn answer_withdrawal(&self, request: &Parts) -> Result<HeaderMap, StatusCode> {
        request.extensions.get::<Relayed>().ok_or(StatusCode::FORBIDDEN)?;
        let text = |name| request.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let ids: Vec<u64> = text(IDS)
            .split(',')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .or(Err(StatusCode::BAD_REQUEST))?;
        let is_first_hop = text(HOPS) == "1";
        // After a read barrier, this member knows the leader to which the proposals were sent, or a later one.
        if is_first_hop {
            self.member.catch_up().await.or(Err(StatusCode::SERVICE_UNAVAILABLE))?;
        }
        let is_done = match self.member.known_leader() {
            Some(leader) if leader == self.member.id() => self.member.drop_proposals(&ids),
            Some(leader) if is_first_hop && let Some(link) = self.links.to(leader) => {
                self.withdraw(&link, &ids, 0).await
            }
            _ => false,
        };
        is_done.then(HeaderMap::new).ok_or(StatusCode::SERVICE_UNAVAILABLE)
    }
}
