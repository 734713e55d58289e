//! Exposes private items of the crate to this repository's simulator and tests, behind the feature `internals`. This is
//! not public API, and changes without notice.
#![allow(missing_docs, reason = "each function is the private one of its name")]

mod endpoint;
#[cfg(madsim)]
pub mod wire;

pub use endpoint::{Endpoint, map_responses};
pub use tonic::body::Body;

pub use crate::archive::{
    key_id::KeyId,
    keys::{Filter, Key},
};
pub use crate::knob::draw_knobs;
pub use crate::runtime::task::{behind_others, work_in_batches};
#[cfg(not(fuzzing))]
pub use crate::server::peer::by_url::{call_member, fetch_absence, fetch_cluster, has_leader};
pub use crate::server::{
    member::{forcing::REACH_TIMEOUT as FORCE_REACH_TIMEOUT, stop_reason::StopReason},
    net::lookups::{LookupError, Lookups},
    relay::link::{Lane, RelayLink, RelayLinks},
    settings::member::Settings,
};
pub use crate::storage::snapshot_dir::{outgoing as outgoing_snapshot, received as received_snapshot};
use crate::{
    archive::{BackupKeys, Catalog, Point, Timeline, UnixMillis},
    error::{Fault, Refusal},
    mvcc::QuotaLimits,
    runtime::{MemoryBudget, Part, Runtime},
    server::{
        Handle, Running,
        api::{Api, Destination},
        managed::{Manager, Transport},
        startup::Startup,
    },
    state::QuotaChange,
    storage::{Disk, MemBackend, Paths, wal},
};

pub async fn start<R: Runtime>(runtime: R, settings: Settings) -> Result<Running<R>, StopReason> {
    Running::start(runtime, settings, Startup::default()).await
}

pub async fn stopped<R: Runtime>(running: &mut Running<R>) -> StopReason {
    running.stopped().await
}

pub fn backup_keys(keys: Vec<std::sync::Arc<dyn Key>>) -> BackupKeys {
    BackupKeys::new(keys)
}

pub fn is_evicted(connection: &crate::server::api::Connection) -> bool {
    futures_util::FutureExt::now_or_never(connection.evicted()).is_some()
}

/// Sets a member's memory budget to `bytes` without validating the size, and updates the share of that budget that
/// requests may use.
pub fn set_memory(settings: &mut Settings, bytes: u64) {
    settings.memory = MemoryBudget::unchecked(bytes);
    settings.options.limits.range_bytes_max = settings.memory.share(Part::Requests);
}

/// Calls `run` on the member's apply worker, between two apply batches. `run` receives an audit function, which takes a
/// copy of the member's backend, and panics if the member's in-memory state differs from the state loaded from that
/// copy.
pub async fn audit<R: Runtime>(
    member: &Handle<R>,
    run: impl FnOnce(&dyn Fn(MemBackend) -> Result<(), Fault>) + Send + 'static,
) -> Result<(), Refusal> {
    let audited = member.clone();
    member.inspect_machine(move |machine| run(&|copy| audited.audit(machine, copy))).await
}

pub async fn audit_node<R: Runtime>(member: &Handle<R>) -> Result<bool, Refusal> {
    member.audit_node().await.map(|waiting| waiting.is_some())
}

/// Returns the name and amount of each resource that a member and its `api` hold for in-flight requests. Returns `None`
/// if the member is stopping, or if another thread has locked its Raft node.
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
    is_requested: bool,
) -> Result<bool, Fault> {
    manager.wait_for_restart(is_requested).await
}

#[deprecated(note = "use `wait_for_restart`")]
pub async fn confirm_force<R: Runtime, T: Transport>(
    manager: &Manager<R, T>,
    is_requested: bool,
) -> Result<bool, Fault> {
    wait_for_restart(manager, is_requested).await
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

/// Records in a restored member's data directory that its history branches from the archived `timeline` at the point
/// `at`, with the revision raised by `bump`. `archive restore` writes the same record.
pub fn write_parent(
    disk: &impl Disk,
    paths: &Paths,
    timeline: &Timeline,
    (at, bump): (Point, u64),
    now: UnixMillis,
) -> std::io::Result<()> {
    timeline.branch(at, bump, now).write(disk, paths)
}

/// A handle to the state of a member's continuous backup, through which tests read its age, gaps and timeline.
#[derive(Clone)]
pub struct Backup(std::sync::Arc<crate::server::backup::Feed>);

impl Backup {
    pub fn of<R: Runtime>(running: &Running<R>) -> Option<Self> {
        running.backup.clone().map(Self)
    }

    /// Returns for how many milliseconds a write may have been missing from the continuous backup. The metric
    /// `kontiki_backup_age_seconds` reports the same value in seconds.
    pub fn age(&self, now: crate::types::Instant) -> u64 {
        self.0.age(now)
    }

    pub fn gaps(&self) -> u64 {
        self.0.gaps.get()
    }

    /// Returns the timeline in `catalog` that holds the continuous backup of this member's cluster, if there is one.
    /// `undo --archive` reads this timeline.
    pub fn owned<'a>(&self, catalog: &'a Catalog) -> Option<&'a Timeline> {
        catalog.owned(self.0.summary().owned?)
    }
}

/// A quota on a key prefix, as `(prefix, [key limit, byte limit], [keys used, bytes used])`.
pub type Quota = (bytes::Bytes, [Option<u64>; 2], [u64; 2]);

pub fn quotas<R: Runtime>(member: &Handle<R>) -> Vec<Quota> {
    let mut quotas = Vec::new();
    for (prefix, quota) in member.state().store().quotas() {
        let limits = [quota.limits.keys, quota.limits.bytes];
        let used = [quota.used.keys, quota.used.bytes];
        quotas.push((prefix, limits, used));
    }
    quotas
}

pub fn evict_values<R: Runtime>(member: &Handle<R>, bytes_max: usize) {
    member.state().store().evict_values(bytes_max);
}

pub async fn change_quota<R: Runtime>(
    member: &Handle<R>,
    prefix: bytes::Bytes,
    [keys, bytes]: [Option<u64>; 2],
) -> Result<(), Refusal> {
    member.change_quota(&QuotaChange { prefix, limits: QuotaLimits { keys, bytes } }).await
}
