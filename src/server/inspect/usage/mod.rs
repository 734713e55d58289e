//! Implements the gRPC service `Usage`, which shows root the largest key prefixes, the clients that cause the load, and
//! the watches, leases and locks in use.
//!
//! | data | source |
//! |---|---|
//! | sizes, locks | a scan of this member's key index (`survey`) |
//! | load, slow requests, the holders of leases | each member's per-client statistics (`api::observe::accounts`) |
//! | watches | each member's watch hub |

mod leases;
mod load;
mod locks;
mod metrics;
mod sizes;
mod survey;
mod timeline;
mod watches;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use self::{locks::Queues, sizes::Largest, survey::Surveys, timeline::Timeline};
use super::{Inspection, Inspector};
use crate::{
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{
            LocalMember as _, convert,
            observe::accounts::{Caller, UsageStats},
        },
        member::{Handle, WeakHandle},
        metrics::Metrics,
    },
    sync::{Mutex, MutexGuard, lock},
    wire::kontikipb::{self as pb, usage_server::Usage},
};

/// The interval at which the store's current revision is recorded, so that the age of a key can be estimated from its
/// revision.
const TICK: Duration = Duration::from_secs(1);

/// A member's state for the `Usage` service: per-client statistics, cached scans of the key index, and the times of
/// past revisions.
pub(crate) struct UsageState {
    pub(super) stats: Arc<UsageStats>,
    sizes: Surveys<Largest>,
    locks: Surveys<Queues>,
    timeline: Mutex<Timeline>,
}

impl UsageState {
    /// Creates the state and spawns the tasks that record the member's revisions and update its usage metrics. The
    /// tasks exit when the result is dropped. `prefixes` is how many of the largest key prefixes to export as metrics.
    pub fn start<R: Runtime>(
        member: &Handle<R>,
        stats: Arc<UsageStats>,
        metrics: &Metrics,
        prefixes: Option<usize>,
    ) -> Arc<Self> {
        let timeline = Mutex::new(Timeline::new(member.state().store().revision(), Instant::now()));
        let state = Arc::new(Self { stats, sizes: Surveys::default(), locks: Surveys::default(), timeline });
        let weak = Arc::downgrade(&state);
        member.runtime().spawn(record_revisions(member.downgrade(), weak.clone()));
        member.runtime().spawn(metrics::feed(member, weak, metrics, prefixes));
        state
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        lock(&self.timeline)
    }
}

async fn record_revisions<R: Runtime>(member: WeakHandle<R>, state: Weak<UsageState>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(handle) = member.upgrade() else { return };
        let Some(state) = state.upgrade() else { return };
        state.timeline().record(handle.state().store().revision(), Instant::now());
    }
}

fn caller(caller: &Caller) -> pb::Caller {
    pb::Caller { user: caller.user.clone(), host: caller.host.clone(), agent: caller.agent.clone() }
}

impl<R: Runtime> Inspector<R> {
    pub(super) async fn serve_usage(&self, kind: &str, body: Bytes) -> Option<Vec<u8>> {
        Some(match kind {
            load::REQUEST_KIND => self.own_load().encode_to_vec(),
            watches::REQUEST_KIND => self.own_watches().await.ok()?.encode_to_vec(),
            leases::REQUEST_KIND => {
                let request = Message::decode(body).ok()?;
                self.own_holders(&request).encode_to_vec()
            }
            _ => return None,
        })
    }

    /// Collects the responses to an inspection request from the members in `scope`; `own` computes this member's.
    /// Returns the responses, and the members that failed to respond.
    async fn parts<A: Message + Default>(
        &self,
        kind: &str,
        scope: Option<pb::Scope>,
        own: impl Future<Output = Result<A, Refusal>>,
    ) -> Result<(Vec<A>, Vec<pb::Absent>), Refusal> {
        let handle = &self.member;
        let member_id = scope.unwrap_or_default().member_id;
        let wants_all = member_id == 0;
        if !wants_all && handle.view().roster.members().all(|member| member.id.0 != member_id) {
            return Err(Refusal::MemberNotFound);
        }
        let (mut parts, absent) = self.gather(kind, &(), |other| wants_all || other.id.0 == member_id).await;
        if wants_all || handle.id().0 == member_id {
            parts.push(own.await?);
        }
        Ok((parts, absent))
    }
}

#[tonic::async_trait]
impl<R: Runtime> Usage for Inspection<R> {
    async fn sizes(&self, request: Request<pb::SizesRequest>) -> Result<Response<pb::SizesResponse>, Status> {
        self.require_root().await?;
        let prefix = &request.get_ref().prefix;
        let connection = self.client.connection().clone();
        let found = self.usage.sizes.get(&self.member, prefix, survey::ON_REQUEST, connection).await?;
        let prefixes = found.result.clone();
        let age_seconds = found.age().as_secs_f64();
        Ok(Response::new(pb::SizesResponse {
            header: Some(convert::response_header(self.member.header())),
            prefixes,
            age_seconds,
        }))
    }

    async fn load(&self, request: Request<pb::LoadRequest>) -> Result<Response<pb::LoadResponse>, Status> {
        self.require_root().await?;
        let own = async { Ok(self.own_load()) };
        let (parts, absent) = self.parts(load::REQUEST_KIND, request.get_ref().scope, own).await?;
        Ok(Response::new(pb::LoadResponse {
            header: Some(convert::response_header(self.member.header())),
            absent,
            ..load::merge(parts)
        }))
    }

    async fn watches(
        &self,
        request: Request<pb::WatchesRequest>,
    ) -> Result<Response<pb::WatchesResponse>, Status> {
        self.require_root().await?;
        let (parts, absent) =
            self.parts(watches::REQUEST_KIND, request.get_ref().scope, self.own_watches()).await?;
        Ok(Response::new(pb::WatchesResponse {
            header: Some(convert::response_header(self.member.header())),
            absent,
            ..watches::merge(parts)
        }))
    }

    async fn leases(
        &self,
        request: Request<pb::LeasesRequest>,
    ) -> Result<Response<pb::LeasesResponse>, Status> {
        self.require_root().await?;
        Ok(Response::new(self.lease_page(request.into_inner()).await?))
    }

    async fn locks(&self, _: Request<pb::LocksRequest>) -> Result<Response<pb::LocksResponse>, Status> {
        self.require_root().await?;
        Ok(Response::new(self.lock_list(self.client.connection().clone()).await?))
    }
}
