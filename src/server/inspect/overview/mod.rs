//! The problem list, and the gRPC service `Overview`, which returns it with the state of each member. The service also
//! transfers leadership on request.
//!
//! ```text
//!   metrics, disk, process, certificates, names ──▶ report ─┐                 ┌─ on request ─▶ doctor, top, console
//!                                                           ├─▶ members ──▶ problems
//!   peers: the other members' reports, links ───────────────┘                 └─ every 5 s ──▶ tracker ─▶ log, gauge
//! ```
//!
//! Invariants:
//! - `Get` needs no quorum, and waits about a second for a member that hangs;
//! - a caller who is not root gets only what `/metrics` and `/debug/vars` show to anybody, and causes no requests to
//!   other members;
//! - an evaluation of a healthy cluster opens no connection, except one to each peer every few minutes.
//!
//! `forecast`, `history`, `members`, `problems`, `replication` and `tracker` are pure.

mod certificates;
mod forecast;
mod history;
mod lookups;
mod members;
mod monitor;
mod peers;
mod problems;
mod replication;
mod report;
mod tracker;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

pub(super) use self::peers::REQUEST_KIND;
pub(crate) use self::report::Sources;
use self::{
    certificates::Certificates,
    members::Contact,
    peers::Peers,
    problems::{Detail, Finding},
    report::Reporter,
    tracker::Tracker,
};
use super::{Inspection, Inspector, gather::Requester};
use crate::{
    error::Refusal,
    membership::Member,
    raft::{Body, Message},
    runtime::{Clock as _, PeerNet as _, Runtime},
    server::{
        api::{LocalMember as _, convert},
        metrics::ProblemMetrics,
        net::Tls,
        peer::HttpPeers,
        settings::config::COMPAT_VERSION,
    },
    sync::{Mutex, lock},
    types::NodeId,
    wire::{
        etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse},
        kontikipb::{
            MemberReport, OverviewRequest, OverviewResponse, ReportRequest, overview_server::Overview,
        },
    },
};

/// The timeout for authorizing an overview request, after which the caller gets the restricted response. Validating a
/// token that this member does not know yet waits for the Raft log, which may never advance.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_millis(400);

/// A member's state for the problem list.
pub(super) struct OverviewState<R: Runtime> {
    reporter: Reporter<R>,
    tracker: Mutex<Tracker>,
    gauges: ProblemMetrics,
}

impl<R: Runtime> OverviewState<R> {
    pub fn new(
        sources: Sources<R>,
        links: HttpPeers,
        requester: Arc<Requester>,
        client_tls: Arc<Tls>,
    ) -> Self {
        let gauges = sources.metrics.add_problems();
        let certificates = Certificates::new(client_tls, Arc::clone(requester.tls()), gauges.clone());
        let reporter = Reporter::new(sources, certificates, Peers::new(links, requester), gauges.clone());
        Self { reporter, tracker: Mutex::default(), gauges }
    }

    /// Serves another member's request for this member's report.
    pub async fn serve_report(&self, request: ReportRequest) -> MemberReport {
        match request.sender_report {
            Some(report) => self.reporter.peers.note_sent_report(NodeId(request.sender_id), report),
            // An operator asks, and may just have replaced a certificate.
            None => self.reporter.certificates.refresh().await,
        }
        self.reporter.report(request.history_seconds).await
    }
}

/// For whom the cluster is diagnosed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A caller with the role root.
    Root,
    /// Any other caller.
    Restricted,
    /// This member's log and metrics.
    Monitor,
}

#[tonic::async_trait]
impl<R: Runtime> Overview for Inspection<R> {
    async fn get(&self, request: Request<OverviewRequest>) -> Result<Response<OverviewResponse>, Status> {
        self.admit()?;
        // A starting member may not know yet that authentication is enabled.
        let is_starting = !self.startup.admits_operators();
        let is_root = !is_starting && timeout(TOKEN_CHECK_TIMEOUT, self.require_root()).await == Ok(Ok(()));
        let purpose = if is_root { Purpose::Root } else { Purpose::Restricted };

        let (response, mut findings) = self.diagnose(purpose, request.get_ref().history_seconds).await;
        if !is_root {
            problems::add_kinds(&mut findings, lock(&self.overview.tracker).active());
        }
        let problems = findings.into_iter().map(|finding| finding.problem).collect();
        Ok(Response::new(OverviewResponse { is_starting, problems, ..response }))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        self.require_root().await?;
        let handle = &self.member;
        let target = NodeId(request.get_ref().target_id);
        if handle.view().roster.member(target).is_none_or(|member| member.learner) {
            return Err(Refusal::BadLeaderTransferee.into());
        }
        // The leader accepts no writes during a transfer, so do not start one that must fail.
        if target != handle.id() && handle.links().active_since(target).is_none() {
            let text = format!("member {target} is not connected; start it first");
            return Err(Status::failed_precondition(text));
        }
        self.transfer_leadership(target).await?;
        Ok(Response::new(MoveLeaderResponse { header: Some(convert::response_header(self.member.header())) }))
    }
}

impl<R: Runtime> Inspector<R> {
    /// Collects the members' reports, and finds the cluster's problems. The caller adds them to the response.
    async fn diagnose(&self, purpose: Purpose, history_seconds: u32) -> (OverviewResponse, Vec<Finding>) {
        let handle = &self.member;
        let restricted = purpose == Purpose::Restricted;
        let view = handle.view();
        self.overview.reporter.peers.retain(&view.roster);
        let contacts = self.contact_members(view.roster.members().collect(), purpose, history_seconds).await;
        let leader = handle.known_leader();
        let mut members = members::states(contacts, leader, &view.alarms);
        if restricted {
            members::restrict(&mut members, handle.id());
        }

        let response = OverviewResponse {
            header: Some(convert::response_header(handle.header())),
            restricted,
            quotas: if restricted { Vec::new() } else { super::quotas::list(handle) },
            backup: members::backup(&members),
            members,
            leader_id: leader.unwrap_or_default().0,
            cluster_version: view.roster.version().unwrap_or_default().to_owned(),
            unix_seconds: (handle.runtime().clock().unix_millis() / 1000) as i64,
            sample_seconds: history::SAMPLE_SECONDS,
            ..OverviewResponse::default()
        };
        let detail = if purpose == Purpose::Monitor { Detail::WithoutKeys } else { Detail::WithKeys };
        let findings = problems::find(&response, &view.alarms, detail);
        (response, findings)
    }

    /// Returns each of `members`, which may include this member, with what it reports.
    async fn contact_members<'m>(
        &self,
        members: Vec<&'m Member>,
        purpose: Purpose,
        history_seconds: u32,
    ) -> Vec<(&'m Member, Contact)> {
        let reporter = &self.overview.reporter;
        let me = self.member.id();
        if purpose == Purpose::Root {
            reporter.certificates.refresh().await;
        }
        let mut own = reporter.report(history_seconds).await;

        let sender_report = if purpose == Purpose::Monitor { Some(own.clone()) } else { None };
        let request = &ReportRequest { history_seconds, sender_id: me.0, sender_report };
        let tls_version = reporter.certificates.peer_tls_version();
        let others = members.iter().filter(|member| member.id != me).map(async |member| {
            let contact = if purpose == Purpose::Restricted {
                Contact::of_link(self.member.links().active_since(member.id).is_some())
            } else {
                reporter.peers.contact(member, request, tls_version).await
            };
            (*member, contact)
        });
        let mut contacts = join_all(others).await;

        if let Some(member) = members.iter().find(|member| member.id == me) {
            // The contacts have just checked the links, and may have taken long enough for an election.
            own.leader_id = self.member.known_leader().unwrap_or_default().0;
            own.links = reporter.links();
            contacts.push((member, Contact::reported(own, COMPAT_VERSION.to_owned())));
        }
        contacts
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

        let limit = Duration::from_millis(handle.settings().request_timeout_ms());
        match timeout(limit, leaders.wait_for(|leader| *leader == Some(target))).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Refusal::Stopped),
            Err(_) => Err(Refusal::LeaderTransferTimeout),
        }
    }
}
