//! Kontiki's own gRPC services (`kontikipb`), which show a running cluster from the inside. The console and `ctl top` use them.
//!
//! ```text
//!   client ──▶ Usage, Overview ──▶ this member's part
//!                     └─ gather ─▶ the other members' parts, over their peer ports
//! ```
//!
//! Invariants:
//! - a request has the permissions of its user and no others, as in `api`;
//! - a member that does not answer delays a response by a second at most, and the response names it;
//! - every response has a limit, whatever the number of keys, leases, watches and clients.

mod archive;
mod browse;
mod gather;
mod overview;
mod quotas;
mod usage;

use std::{fmt, sync::Arc};

use prost::Message;
use tonic::{
    Request,
    body::Body,
    codegen::{Service as _, http},
};

use crate::{
    auth::Need,
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{
            Answering, Connection, MemberApi as _, OwnServices,
            client::{Client, OnLearner},
            serve,
        },
        backup::Feed,
        member::Handle,
        metrics::Metrics,
        net::Tls,
        running::Running,
    },
    wire::kontikipb::{
        archive_server::ArchiveServer, browse_server::BrowseServer, overview_server::OverviewServer,
        quotas_server::QuotasServer, usage_server::UsageServer,
    },
};

pub(crate) use usage::UsageState;

/// The services of one member.
pub(crate) struct Inspector<R: Runtime> {
    member: Handle<R>,
    backup: Option<Arc<Feed>>,
    metrics: Arc<Metrics>,
    peer_tls: Arc<Tls>,
    reporter: overview::Reporter<R>,
    usage: Arc<UsageState>,
}

impl<R: Runtime> Inspector<R> {
    pub fn new(
        running: &Running<R>,
        metrics: Arc<Metrics>,
        peer_tls: Arc<Tls>,
        client_tls: Arc<Tls>,
        usage: Arc<UsageState>,
    ) -> Arc<Self> {
        let reporter = overview::Reporter::new(running, &metrics, client_tls);
        Arc::new(Self {
            member: running.handle.clone(),
            backup: running.backup.clone(),
            metrics,
            peer_tls,
            reporter,
            usage,
        })
    }

    /// The client that sent a request. Learners serve it, too.
    fn admit<T>(&self, request: &Request<T>) -> Result<Client<'_, Handle<R>>, Refusal> {
        Client::admit(&self.member, request, OnLearner::Serve)
    }

    /// Refuses a request unless its user has the role root, or auth is off.
    async fn require_root<T: Sync>(&self, request: &Request<T>) -> Result<(), Refusal> {
        self.admit(request)?.need(&[Need::Root]).await.map(drop)
    }

    /// This member's part of the response to `question`, for another member. None if the question is unknown or malformed.
    async fn answer_peer(&self, question: &str, body: bytes::Bytes) -> Option<Vec<u8>> {
        match question {
            overview::QUESTION => Some(self.report(Message::decode(body).ok()?).await.encode_to_vec()),
            _ => self.answer_usage(question, body).await,
        }
    }
}

impl<R: Runtime> OwnServices for Inspector<R> {
    fn serve(self: Arc<Self>, service: &str, request: http::Request<Body>) -> Option<Answering> {
        let message_bytes_max = self.member.limits().message_bytes_max();
        match service {
            "kontikipb.Archive" => Some(serve!(ArchiveServer, self, request, message_bytes_max)),
            "kontikipb.Browse" => Some(serve!(BrowseServer, self, request, message_bytes_max)),
            "kontikipb.Overview" => Some(serve!(OverviewServer, self, request, message_bytes_max)),
            "kontikipb.Quotas" => Some(serve!(QuotasServer, self, request, message_bytes_max)),
            "kontikipb.Usage" => Some(serve!(UsageServer, self, request, message_bytes_max)),
            _ => None,
        }
    }
}

impl<R: Runtime> fmt::Debug for Inspector<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Inspector").field(&self.member.id()).finish()
    }
}

/// The connection that a request came over.
fn connection<T>(request: &Request<T>) -> Connection {
    request.extensions().get::<Connection>().cloned().unwrap_or_default()
}
