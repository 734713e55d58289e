//! Contacts the other members for an overview: fetches their reports over kept connections, and checks now and then
//! that a new connection would work.
//!
//! A member sends its own report along with each periodic request. So a member that can dial out, but can't be dialled,
//! is still diagnosed by the others.
#![allow(clippy::disallowed_types, reason = "tokio's Instant")]

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use prost::Message as _;
use tokio::time::{Instant, timeout};

use super::members::Contact;
use crate::{
    go,
    membership::{Member, Roster},
    runtime::PeerNet as _,
    server::{
        inspect::gather::{NoResponse, PEER_TIMEOUT, Requester},
        net::{TlsCause, TlsFailure},
        peer::{
            HttpPeers,
            kept::{ConnectError, check_connection},
        },
        settings::config::COMPAT_VERSION,
    },
    sync::{Mutex, lock},
    types::{self, NodeId},
    wire::kontikipb::{LinkState, MemberReport, ReportRequest, link_state::Rejected},
};

/// The kind of inspection request that fetches another member's [`MemberReport`]. Its body is a [`ReportRequest`].
pub(in crate::server::inspect) const REQUEST_KIND: &str = "overview";

/// How often a new connection to a peer is tried while nothing changes.
const CHECK_EVERY: Duration = Duration::from_secs(300);

/// For how long a report that a peer has sent by itself stands in for one that can't be fetched. It covers two samples.
const SENT_REPORT_LASTS: Duration = Duration::from_secs(12);

/// What may change the outcome of a new connection to a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Circumstances {
    /// Since when the peer's Raft streams have been up.
    connected_since: Option<types::Instant>,
    own_tls_version: u64,
    peer_tls_version: u64,
}

/// The outcome of trying a new connection.
struct Check {
    at: Instant,
    circumstances: Circumstances,
    failure: Option<CheckFailure>,
}

/// Why a new connection has failed.
#[derive(Clone, Default)]
struct CheckFailure {
    text: String,
    /// Whose certificate has caused the failure, if any.
    rejected: Rejected,
}

/// What this member remembers about one peer between overviews.
#[derive(Default)]
struct Peer {
    check: Option<Check>,
    /// The version of the peer's TLS files in its last report.
    tls_version: u64,
    /// Whether the last request for its report has failed.
    is_silent: bool,
    /// The last report that the peer has sent by itself while this member had no streams from it, and when.
    sent_report: Option<(Instant, MemberReport)>,
}

/// This member's contacts with the other members.
pub(super) struct Peers {
    links: HttpPeers,
    requester: Arc<Requester>,
    known: Mutex<BTreeMap<NodeId, Peer>>,
}

impl Peers {
    pub fn new(links: HttpPeers, requester: Arc<Requester>) -> Self {
        Self { links, requester, known: Mutex::default() }
    }

    /// Forgets the members that are not in `roster`.
    pub fn retain(&self, roster: &Roster) {
        lock(&self.known).retain(|id, _| roster.member(*id).is_some());
        self.requester.retain(roster);
    }

    /// Keeps the `report` that the member `sender` has sent with its request, if this member can't fetch one.
    pub fn note_sent_report(&self, sender: NodeId, report: MemberReport) {
        let is_disconnected = self.links.active_since(sender).is_none();
        if let Some(peer) = lock(&self.known).get_mut(&sender) {
            peer.sent_report = if is_disconnected { Some((Instant::now(), report)) } else { None };
        }
    }

    /// Fetches the report of `member`. `own_tls_version` is the version of this member's peer TLS files.
    pub async fn contact(&self, member: &Member, request: &ReportRequest, own_tls_version: u64) -> Contact {
        let capabilities = self.links.capabilities(member.id);
        let etcd_version =
            capabilities.etcd_version.map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
        let fetch = async {
            // etcd has no report, and would close a kept connection between two requests.
            if etcd_version.is_some() {
                return Err(NoResponse { why: "it runs etcd".into(), is_unsupported: true });
            }
            self.requester.call::<MemberReport>(member, REQUEST_KIND, request.encode_to_vec()).await
        };
        let (report, ()) = tokio::join!(fetch, self.check_if_due(member.id, own_tls_version));
        let has_new_tls_files = self.note_response(member.id, &report);
        if has_new_tls_files {
            self.check_if_due(member.id, own_tls_version).await;
        }

        let link = self.links.link_status(member.id);
        let is_connected = link.as_ref().is_some_and(|link| link.connected_since.is_some());
        let mut contact = match report {
            Ok(report) => Contact::reported(report, COMPAT_VERSION.to_owned()),
            Err(error) if is_connected => Contact::connected(error, etcd_version),
            Err(error) => self.unreachable(member.id, error, etcd_version),
        };
        contact.was_stopped = !is_connected && link.is_some_and(|link| link.was_stopped);
        contact
    }

    /// Returns whether this member, `me`, reaches itself at the peer URLs that the cluster has for it.
    pub async fn reaches_itself(&self, me: &Member) -> bool {
        self.requester.call::<MemberReport>(me, REQUEST_KIND, Vec::new()).await.is_ok()
    }

    /// Records the response of the peer `id`. Returns whether it shows that the peer has loaded other TLS files.
    fn note_response(&self, id: NodeId, response: &Result<MemberReport, NoResponse>) -> bool {
        let mut known = lock(&self.known);
        let peer = known.entry(id).or_default();
        peer.is_silent = response.as_ref().is_err_and(|error| !error.is_unsupported);
        let Ok(report) = response else { return false };
        peer.sent_report = None;
        let has_changed = peer.tls_version != report.peer_tls_version;
        peer.tls_version = report.peer_tls_version;
        has_changed
    }

    /// Describes a peer that has neither responded nor has open Raft streams.
    fn unreachable(&self, id: NodeId, error: NoResponse, etcd_version: Option<String>) -> Contact {
        let mut known = lock(&self.known);
        let peer = known.entry(id).or_default();
        let reason = match &peer.check {
            Some(Check { failure: Some(failure), .. }) => failure.text.clone(),
            Some(Check { failure: None, .. }) => {
                format!("a server responds at its peer URL, but has no link to this member; {}", error.why)
            }
            None => error.why,
        };
        peer.sent_report.take_if(|(at, _)| at.elapsed() > SENT_REPORT_LASTS);
        let sent_report = peer.sent_report.as_ref().map(|(_, report)| report.clone());
        Contact::unreachable(reason, etcd_version, sent_report)
    }

    /// Tries a new connection to the peer `id`, unless one has worked recently and nothing has changed since.
    async fn check_if_due(&self, id: NodeId, own_tls_version: u64) {
        let Some(link) = self.links.link_status(id) else { return };
        let Some(url) = link.urls.first() else { return };
        let Some(circumstances) = self.due_check(id, link.connected_since, own_tls_version) else { return };
        let check = check_connection(self.requester.tls(), url, PEER_TIMEOUT);
        let failure = match timeout(PEER_TIMEOUT, check).await {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(describe(url, error)),
            Err(_) => {
                Some(CheckFailure { text: format!("{url}: no response in time"), rejected: Rejected::None })
            }
        };
        lock(&self.known).entry(id).or_default().check =
            Some(Check { at: Instant::now(), circumstances, failure });
    }

    /// Returns the present circumstances if a new connection to the peer `id` must be tried.
    fn due_check(
        &self,
        id: NodeId,
        connected_since: Option<types::Instant>,
        own_tls_version: u64,
    ) -> Option<Circumstances> {
        let mut known = lock(&self.known);
        let peer = known.entry(id).or_default();
        let now = Circumstances { connected_since, own_tls_version, peer_tls_version: peer.tls_version };
        let still_holds = peer.check.as_ref().is_some_and(|check| {
            check.failure.is_none() && check.circumstances == now && check.at.elapsed() < CHECK_EVERY
        });
        if still_holds && connected_since.is_some() { None } else { Some(now) }
    }

    /// Describes this member's link to the peer `id` for its report, apart from the lookups of names.
    pub fn link_state(&self, id: NodeId) -> Option<LinkState> {
        let link = self.links.link_status(id)?;
        let known = lock(&self.known);
        let peer = known.get(&id);
        // Streams that were opened after a failed check prove that connections work again.
        let failure = match peer.and_then(|peer| peer.check.as_ref()) {
            Some(check) if check.circumstances.connected_since == link.connected_since => {
                check.failure.clone()
            }
            _ => None,
        };
        let CheckFailure { text: connect_error, rejected } = failure.unwrap_or_default();
        Some(LinkState {
            member_id: id.0,
            is_connected: link.connected_since.is_some(),
            is_silent: peer.is_some_and(|peer| peer.is_silent),
            round_trip_seconds: link.round_trips.iter().map(Duration::as_secs_f64).collect(),
            clock_ahead_seconds: link.clock_ahead_seconds,
            connect_error,
            rejected: rejected.into(),
            lookups: Vec::new(),
            crashes: link.crashes as u64,
        })
    }
}

/// Returns the text of a failed connection to `url`, and whose certificate has caused the failure.
fn describe(url: &str, error: ConnectError) -> CheckFailure {
    let was_closed = matches!(&error, ConnectError::Closed(error) if error.kind() != io::ErrorKind::TimedOut);
    let (ConnectError::Dial(error) | ConnectError::Closed(error) | ConnectError::Unexpected(error)) = error;
    let text = format!("{url}: {}", go::io_text(&error));
    let rejected = match TlsFailure::cause_of(&error) {
        Some(TlsCause::RemoteCertificate) => Rejected::Peer,
        Some(TlsCause::OwnCertificate) => Rejected::Own,
        Some(TlsCause::OwnCertificateExpired) => Rejected::OwnAsExpired,
        // A member checks the address that a connection comes from after the handshake, and sends no alert. An alert
        // that arrives before the request is sent is lost, too.
        None if was_closed && url.starts_with("https:") => {
            let why = "closed after the handshake; the log of that member says why";
            return CheckFailure { text: format!("{url}: {why}"), rejected: Rejected::Own };
        }
        Some(TlsCause::Protocol) | None => Rejected::None,
    };
    CheckFailure { text, rejected }
}
