//! Kontiki's own gRPC services (`kontikipb`), which let an operator inspect and manage a running cluster. The web
//! console and `ctl` commands such as `ctl top` and `ctl doctor` use them.
//!
//! ```text
//!   client ──▶ Usage, Overview ──▶ this member's part
//!                     └─ gather ─▶ the other members' parts, over their peer ports
//! ```
//!
//! Invariants:
//! - a request has the permissions of its user and no others, as in `api`;
//! - a member that does not respond delays a response by at most a second, and the response names that member;
//! - every response is bounded in size, whatever the number of keys, leases, watches and clients.

mod archive;
mod browse;
mod gather;
mod machine;
mod overview;
mod quotas;
mod usage;

use std::{ops::Deref, sync::Arc};

use futures_util::FutureExt as _;
use prost::Message;
use tonic::{
    body::Body,
    codegen::{CompressionEncoding, Service as _},
};

use crate::{
    auth::Need,
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{
            LocalMember as _,
            call::{OwnServices, Responding},
            client::{Client, OnLearner},
        },
        backup::Feed,
        member::Handle,
        net::Tls,
        peer::HttpPeers,
        startup::Startup,
    },
    wire::kontikipb::{
        archive_server::ArchiveServer, browse_server::BrowseServer, overview_server::OverviewServer,
        quotas_server::QuotasServer, usage_server::UsageServer,
    },
};

pub(crate) use self::{machine::memory_limit, overview::Sources, usage::UsageState};

/// Serves Kontiki's own gRPC services (`kontikipb`) on one member, and holds the state that their requests share.
pub(crate) struct Inspector<R: Runtime> {
    member: Handle<R>,
    backup: Option<Arc<Feed>>,
    startup: Startup,
    requester: Arc<gather::Requester>,
    overview: overview::OverviewState<R>,
    usage: Arc<UsageState>,
}

impl<R: Runtime> Inspector<R> {
    pub fn new(
        sources: Sources<R>,
        links: HttpPeers,
        peer_tls: Arc<Tls>,
        client_tls: Arc<Tls>,
        usage: Arc<UsageState>,
        startup: Startup,
    ) -> Arc<Self> {
        let member = Handle::clone(&sources.member);
        let backup = sources.backup.clone();
        let requester = Arc::new(gather::Requester::new(member.cluster(), links.clone(), peer_tls));
        let overview = overview::OverviewState::new(sources, links, requester.clone(), client_tls);
        Arc::new(Self { member, backup, startup, requester, overview, usage })
    }

    /// Handles another member's request of the given `kind`, and returns this member's encoded part of the
    /// cluster-wide response. Returns `None` if the kind is unknown or `body` is malformed.
    async fn serve_peer(&self, kind: &str, body: bytes::Bytes) -> Option<Vec<u8>> {
        match kind {
            overview::REQUEST_KIND => {
                let request = Message::decode(body).ok()?;
                let report = self.overview.serve_report(request).await;
                Some(report.encode_to_vec())
            }
            _ => self.serve_usage(kind, body).await,
        }
    }
}

/// The handler for one `kontikipb` request: the member's shared `Inspector`, paired with the calling client.
struct Inspection<R: Runtime> {
    inspector: Arc<Inspector<R>>,
    client: Client,
}

impl<R: Runtime> Deref for Inspection<R> {
    type Target = Inspector<R>;

    fn deref(&self) -> &Inspector<R> {
        &self.inspector
    }
}

impl<R: Runtime> Inspection<R> {
    /// Runs the admission checks for the request, and returns the calling client if they pass. A learner also serves
    /// these requests.
    fn admit(&self) -> Result<&Client, Refusal> {
        self.client.admit(OnLearner::Serve)?;
        Ok(&self.client)
    }

    /// Rejects the request unless its user has the role `root`, or auth is disabled.
    async fn require_root(&self) -> Result<(), Refusal> {
        self.admit()?.authorize(&[Need::Root]).await?;
        Ok(())
    }
}

impl<R: Runtime> OwnServices for Inspector<R> {
    fn serve(
        self: Arc<Self>,
        service: &str,
        client: Client,
        request: http::Request<Body>,
    ) -> Option<Responding> {
        let message_bytes_max = self.member.limits().message_bytes_max();
        let handler = Inspection { inspector: self, client };
        // A macro is needed because the generated servers share these methods, but no trait.
        macro_rules! serve {
            ($server:ident) => {
                $server::new(handler)
                    .max_decoding_message_size(message_bytes_max)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .send_compressed(CompressionEncoding::Gzip)
                    .call(request)
            };
        }
        let responding = match service {
            "kontikipb.Archive" => serve!(ArchiveServer),
            "kontikipb.Browse" => serve!(BrowseServer),
            "kontikipb.Overview" => serve!(OverviewServer),
            "kontikipb.Quotas" => serve!(QuotasServer),
            "kontikipb.Usage" => serve!(UsageServer),
            _ => return None,
        };
        Some(responding.map(|Ok(response)| response).boxed())
    }
}
