//! What the simulator and the tests need of the private inside. This is no public API: it changes without notice.
#![allow(missing_docs, reason = "each function is the private one of its name")]

mod endpoint;
#[cfg(madsim)]
pub mod wire;

pub use endpoint::Endpoint;
pub use tonic::body::Body;

pub use crate::knob::draw_knobs;
pub use crate::runtime::task::{behind_others, work_in_batches};
#[cfg(not(fuzzing))]
pub use crate::server::peer::by_url::{call_member, fetch_absence, fetch_cluster};
pub use crate::server::{
    member::stop_reason::StopReason,
    relay::link::{Lane, RelayLink, RelayLinks},
    settings::member::Settings,
};
pub use crate::storage::snapshot_dir::{outgoing as outgoing_snapshot, received as received_snapshot};
use crate::{
    archive::{Catalog, Point, Timeline, UnixMillis},
    error::{Fault, Refusal},
    mvcc::QuotaLimits,
    runtime::{MemoryBudget, Part, Runtime},
    server::{
        Handle, Running,
        api::{Api, Destination},
        managed::{Manager, Transport},
    },
    state::QuotaChange,
    storage::{Disk, MemBackend, Paths, wal},
};

pub async fn start<R: Runtime>(runtime: R, settings: Settings) -> Result<Running<R>, StopReason> {
    Running::start(runtime, settings, Default::default()).await
}

pub async fn stopped<R: Runtime>(running: &mut Running<R>) -> StopReason {
    running.stopped().await
}

pub fn is_evicted(connection: &crate::server::api::Connection) -> bool {
    futures_util::FutureExt::now_or_never(connection.evicted()).is_some()
}

/// Gives a member a budget of any size.
pub fn set_memory(settings: &mut Settings, bytes: u64) {
    settings.memory = MemoryBudget::unchecked(bytes);
    settings.options.limits.range_bytes_max = settings.memory.share(Part::Requests);
}

/// Has the apply worker call `run` between two runs of entries. `run` gets the audit, which takes a copy of the member's tables,
/// and panics if the member holds something else in memory.
pub async fn audit<R: Runtime>(
    member: &Handle<R>,
    run: impl FnOnce(&dyn Fn(MemBackend) -> Result<(), Fault>) + Send + 'static,
) -> Result<(), Refusal> {
    let audited = member.clone();
    member.look(move |machine| run(&|copy| audited.audit(machine, copy))).await
}

pub async fn audit_node<R: Runtime>(member: &Handle<R>) -> Result<bool, Refusal> {
    member.audit_node().await.map(|waiting| waiting.is_some())
}

/// The name and the amount of each resource that a member and its `api` hold for requests in flight. None if they can't be
/// read now.
pub async fn resources<R: Runtime>(
    member: &Handle<R>,
    api: &Api<Handle<R>>,
) -> Option<Vec<(&'static str, usize)>> {
    let mut held = member.resources().await?;
    if let Destination::Router(grpc) = &api.0 {
        held.push(("bytes of the memory budget", grpc.router.services().budget.used()));
    }
    Some(held)
}

pub use crate::server::managed::request::ForceCommand;

pub async fn wait_for_restart<R: Runtime, T: Transport>(
    manager: &Manager<R, T>,
    is_asked: bool,
) -> Result<bool, Fault> {
    manager.wait_for_restart(is_asked).await
}

#[deprecated(note = "use `wait_for_restart`")]
pub async fn confirm_force<R: Runtime, T: Transport>(
    manager: &Manager<R, T>,
    is_asked: bool,
) -> Result<bool, Fault> {
    wait_for_restart(manager, is_asked).await
}

pub fn starts_over<R: Runtime, T: Transport>(
    manager: &Manager<R, T>,
    reason: &StopReason,
) -> Result<bool, Fault> {
    manager.starts_over(reason)
}

pub fn wal_identity(disk: &impl Disk, dir: &std::path::Path) -> Option<wal::Identity> {
    wal::identity(disk, dir)
}

/// What `archive restore` adds to the directory of a member that it has restored from `timeline`.
pub fn write_parent(
    disk: &impl Disk,
    paths: &Paths,
    timeline: &Timeline,
    (at, bump): (Point, u64),
    now: UnixMillis,
) -> std::io::Result<()> {
    timeline.branch(at, bump, now).write(disk, paths)
}

/// A member's view of its continuous backup.
#[derive(Clone)]
pub struct Backup(std::sync::Arc<crate::server::backup::Feed>);

impl Backup {
    pub fn of<R: Runtime>(running: &Running<R>) -> Option<Self> {
        running.backup.clone().map(Self)
    }

    /// `kontiki_backup_age_seconds`, in milliseconds.
    pub fn age(&self, now: crate::types::Instant) -> u64 {
        self.0.age(now)
    }

    pub fn gaps(&self) -> u64 {
        self.0.gaps.get()
    }

    /// The timeline that `undo --archive` reads.
    pub fn owned<'a>(&self, catalog: &'a Catalog) -> Option<&'a Timeline> {
        catalog.owned(self.0.known().owned?)
    }
}

/// A prefix with its limits and with what it uses: keys, then bytes.
pub type Quota = (bytes::Bytes, [Option<u64>; 2], [u64; 2]);

pub fn quotas<R: Runtime>(member: &Handle<R>) -> Vec<Quota> {
    let quotas = member.state().store().quotas().into_iter();
    quotas
        .map(|(prefix, of)| (prefix, [of.limits.keys, of.limits.bytes], [of.used.keys, of.used.bytes]))
        .collect()
}

pub async fn change_quota<R: Runtime>(
    member: &Handle<R>,
    prefix: bytes::Bytes,
    [keys, bytes]: [Option<u64>; 2],
) -> Result<(), Refusal> {
    member.change_quota(&QuotaChange { prefix, limits: QuotaLimits { keys, bytes } }).await
}
