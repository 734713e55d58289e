//! Implements the gRPC service `Overview`, which reports the state of each member and the cluster's problems, and
//! transfers leadership on request.
//!
//! ```text
//!   metrics ── every 5 s ──▶ history ──▶ report ─┐
//!   the other members' reports and /version ─────┴─▶ members ──▶ problems
//! ```
//!
//! Invariants:
//! - `Get` needs no quorum, and waits for no member longer than [`PEER_TIMEOUT`];
//! - a caller who is not root gets only what `/metrics` and `/debug/vars` show to anybody, and causes no requests to
//!   other members.
//!
//! `history`, `members` and `problems` are pure.

mod history;
mod members;
mod problems;
mod report;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use self::members::Contact;
pub(super) use self::report::Reporter;
use super::{Inspection, Inspector, gather::PEER_TIMEOUT};
use crate::{
    error::Refusal,
    membership::Member,
    raft::{Body, Message},
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{
        api::{LocalMember as _, convert},
        peer,
        settings::config::COMPAT_VERSION,
    },
    types::NodeId,
    wire::{
        etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse},
        kontikipb::{MemberReport, OverviewRequest, OverviewResponse, overview_server::Overview},
    },
};

/// The kind of inspection request that fetches another member's [`MemberReport`]. The request body is an
/// [`OverviewRequest`].
pub(super) const REQUEST_KIND: &str = "overview";

/// The timeout for authorizing an overview request, after which the caller gets the restricted response. Validating a
/// token that this member does not know yet waits for the Raft log, which may never advance.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_millis(400);

#[tonic::async_trait]
impl<R: Runtime> Overview for Inspection<R> {
    async fn get(&self, request: Request<OverviewRequest>) -> Result<Response<OverviewResponse>, Status> {
        self.admit()?;
        let restricted = timeout(TOKEN_CHECK_TIMEOUT, self.require_root()).await != Ok(Ok(()));
        let (handle, request) = (&self.member, request.into_inner());
        let view = handle.view();
        let contacts = view.roster.members().map(async |member| {
            let contact = match (member.id == handle.id(), restricted) {
                (true, _) => Contact::reported(self.report(request).await, COMPAT_VERSION.to_owned()),
                (false, true) => Contact::of_link(handle.links().active_since(member.id).is_some()),
                (false, false) => self.contact(member, request).await,
            };
            (member, contact)
        });
        let contacts = join_all(contacts).await;
        let leader = handle.known_leader();
        let mut members = members::states(contacts, leader, &view.alarms);
        if restricted {
            members::restrict(&mut members, handle.id());
        }
        let mut response = OverviewResponse {
            header: convert::now(self.member.header()),
            restricted,
            problems: Vec::new(),
            quotas: if restricted { Vec::new() } else { super::quotas::of(handle) },
            backup: members::backup(&members),
            members,
            leader_id: leader.unwrap_or_default().0,
            cluster_version: view.roster.version().unwrap_or_default().to_owned(),
            unix_seconds: (handle.runtime().clock().unix_millis() / 1000) as i64,
            sample_seconds: history::SAMPLE_SECONDS,
        };
        response.problems = problems::find(&response, &view.alarms);
        Ok(Response::new(response))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        self.require_root().await?;
        let (handle, target) = (&self.member, NodeId(request.get_ref().target_id));
        if handle.view().roster.member(target).is_none_or(|member| member.learner) {
            return Err(Refusal::BadLeaderTransferee.into());
        }
        // The leader accepts no writes during a transfer, so do not start one that must fail.
        if target != handle.id() && handle.links().active_since(target).is_none() {
            let text = format!("member {target} is not connected; start it first");
            return Err(Status::failed_precondition(text));
        }
        self.transfer_leadership(target).await?;
        Ok(Response::new(MoveLeaderResponse { header: convert::now(self.member.header()) }))
    }
}

impl<R: Runtime> Inspector<R> {
    /// Requests the report and the `/version` of another member. Members that run etcd or an earlier release of Kontiki
    /// have no report, but do serve `/version`.
    async fn contact(&self, member: &Member, request: OverviewRequest) -> Contact {
        let peers = self.member.links();
        let (report, versions) = tokio::join!(
            self.call_peer::<MemberReport>(member, REQUEST_KIND, &request, PEER_TIMEOUT),
            timeout(PEER_TIMEOUT, peer::version_of(&self.peer_tls, &member.peer_urls, PEER_TIMEOUT)),
        );
        let version = versions.ok().and_then(Result::ok).map(|versions| versions.server);
        let etcd = peers
            .capabilities(member.id)
            .etcd_version
            .map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
        Contact::of_responses(report, version, etcd, peers.active_since(member.id).is_some())
    }

    /// Transfers leadership to `target`, and waits until `target` leads. A follower forwards the request to the leader
    /// as a Raft message, which also works if the leader runs etcd.
    async fn transfer_leadership(&self, target: NodeId) -> Result<(), Refusal> {
        let handle = &self.member;
        let mut leaders = handle.leaders();
        let leader = leaders.borrow().ok_or(Refusal::NoLeader)?;
        if leader == handle.id() {
            return self.member.move_leader(target).await;
        }
        if leader != target {
            let body = Body::TransferLeader { target };
            handle.links().send(vec![Message { from: handle.id(), to: leader, term: handle.term(), body }]);
        }
        let moved = async { leaders.wait_for(|leader| *leader == Some(target)).await.map(drop) };
        let limit = Duration::from_millis(handle.settings().request_timeout_ms());
        timeout(limit, moved).await.map_err(|_| Refusal::LeaderTransferTimeout)?.map_err(|_| Refusal::Stopped)
    }
}
