//! The production implementation of `Runtime`, on tokio, OS threads, real files, RocksDB, and HTTP between peers.
//!
//! Only this module may use the system's clocks, threads and random numbers. All other code gets them through the
//! runtime, so that the simulator can replace them.
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

use std::{
    future::Future,
    ops::RangeInclusive,
    panic::AssertUnwindSafe,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::mpsc;

use super::threads::Threads;
use crate::{
    error::Fault,
    membership::{Member, resolved::Resolved},
    runtime::{Absence, Clock, Entropy, Local, MemoryBudget, Part, PeerEvent, Runtime},
    server::{
        discovery,
        member::Handle,
        metrics::Metrics,
        net::Tls,
        peer::{self, HttpPeers},
        ports::files::table_files_max,
        settings::ReportedVersion,
    },
    storage::{OsDisk, Paths, RocksBackend, RocksOptions, SyncOption},
    types::{ClusterId, Instant, NodeId},
};

/// The allowed range for the size, in bytes, of a RocksDB memtable that holds revisions. Larger memtables make nothing
/// faster and take longer to flush; smaller ones create too many files.
const MEMTABLE_BYTES: RangeInclusive<usize> = 2 << 20..=64 << 20;

/// The `Runtime` of a real server: tokio, OS threads, the system's clocks and files, RocksDB, and HTTP between peers.
#[derive(Clone)]
pub struct Production {
    clock: WallClock,
    election_timeout: Duration,
    extensive_metrics: bool,
    peer_tls: Arc<Tls>,
    disk: SyncOption<OsDisk>,
    memory: MemoryBudget,
    reported_version: ReportedVersion,
    metrics: Arc<OnceLock<Arc<Metrics>>>,
    pub(super) threads: Arc<Threads>,
}

impl Production {
    /// Creates a runtime whose monotonic clock starts now. `election` is the election timeout, within which a
    /// connection to a peer must be established. `peer_tls` is the TLS configuration for those connections.
    #[must_use]
    pub fn new(
        election_timeout: Duration,
        extensive_metrics: bool,
        peer_tls: Arc<Tls>,
        disk: SyncOption<OsDisk>,
    ) -> Self {
        let clock = WallClock { start: std::time::Instant::now() };
        Self {
            clock,
            election_timeout,
            extensive_metrics,
            peer_tls,
            disk,
            memory: MemoryBudget::default(),
            reported_version: ReportedVersion::default(),
            metrics: Arc::default(),
            threads: Arc::default(),
        }
    }

    /// Makes the runtime register its worker threads in `threads`, so that the caller can join them.
    pub(super) fn with_threads(self, threads: Arc<Threads>) -> Self {
        Self { threads, ..self }
    }

    pub(super) fn with_memory(self, memory: MemoryBudget) -> Self {
        Self { memory, ..self }
    }

    pub(super) fn with_reported_version(self, reported_version: ReportedVersion) -> Self {
        Self { reported_version, ..self }
    }

    /// Returns the size, in bytes, to which a memtable for revisions grows in a large store. Three such memtables fill
    /// the memtables' share of the memory budget.
    fn memtable_bytes_max(&self) -> usize {
        (self.memory.share(Part::Memtables) / 3).clamp(*MEMTABLE_BYTES.start(), *MEMTABLE_BYTES.end())
    }

    pub(super) fn rocks_options(&self) -> RocksOptions {
        RocksOptions {
            block_cache_max: self.memory.share(Part::BlockCache),
            write_buffer_max: self.memtable_bytes_max(),
            open_files_max: table_files_max(),
            ..RocksOptions::default()
        }
    }

    /// Returns the Prometheus metrics of the member `id`. They are created by the first call, and shared by all later
    /// calls.
    pub fn metrics(&self, id: NodeId) -> Arc<Metrics> {
        self.metrics
            .get_or_init(|| {
                Arc::new(Metrics::new(id, self.reported_version.as_str(), self.extensive_metrics))
            })
            .clone()
    }
}

impl Handle<Production> {
    /// Returns the member's HTTP transport to its peers.
    pub fn peers(&self) -> &HttpPeers {
        self.links()
    }

    /// Returns the member's Prometheus metrics.
    pub fn metrics(&self) -> Arc<Metrics> {
        self.runtime().metrics(self.id())
    }
}

impl Runtime for Production {
    type Clock = WallClock;
    type Entropy = OsEntropy;
    type PeerNet = HttpPeers;
    type Disk = SyncOption<OsDisk>;
    type Backend = RocksBackend;

    fn clock(&self) -> WallClock {
        self.clock.clone()
    }

    fn entropy(&self) -> OsEntropy {
        OsEntropy
    }

    fn disk(&self) -> SyncOption<OsDisk> {
        self.disk
    }

    fn open_backend(&self, dir: &Path) -> Result<RocksBackend, Fault> {
        RocksBackend::open_for_member(dir, &self.rocks_options())
    }

    fn read_backend(&self, dir: &Path) -> Result<Option<RocksBackend>, Fault> {
        let tables = RocksBackend::open_read_only(dir, &self.rocks_options())?;
        if let Some(tables) = &tables {
            tables.check_openable()?;
        }
        Ok(tables)
    }

    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<HttpPeers, Fault> {
        let link_settings =
            peer::Local::of(local, self.election_timeout, Arc::clone(&self.peer_tls), self.clock());
        let peers = HttpPeers::new(link_settings, inbox, self.metrics(local.id));
        peers.use_table_files(
            Paths::backend_beside(&local.snap_dir),
            |disk, from, to| disk.link(from, to),
            |_, dir, last| RocksBackend::check_files(dir, last),
        );
        Ok(peers)
    }

    async fn fetch_cluster(&self, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        peer::by_url::fetch_cluster(&self.peer_tls, &urls).await
    }

    async fn fetch_absence(&self, urls: Vec<String>, cluster: ClusterId, member: NodeId) -> Option<Absence> {
        peer::by_url::fetch_absence(&self.peer_tls, &urls, cluster, member).await
    }

    async fn has_leader(&self, urls: Vec<String>) -> bool {
        peer::by_url::has_leader(&self.peer_tls, &urls).await
    }

    async fn call_member(
        &self,
        urls: Vec<String>,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, String> {
        peer::by_url::call_member(&self.peer_tls, &urls, request, timeout).await
    }

    async fn resolve_hosts(&self, hosts: Vec<String>) -> Resolved {
        discovery::resolve_concurrently(hosts).await
    }

    async fn look_up_ahead(&self, urls: Vec<String>) {
        discovery::look_up_ahead(&urls).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let alarm = self.threads.panic_alarm();
        let watched = AssertUnwindSafe(task).catch_unwind().map(move |ended| alarm.check(ended));
        // Boxed, a task is compiled once, and not for each kind of runtime.
        tokio::spawn(watched.boxed());
    }

    fn spawn_worker<T: Send + 'static>(
        &self,
        name: &str,
        mut inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        mut work: impl FnMut(Vec<T>) + Send + 'static,
    ) {
        let started = self.threads.spawn(name, move |mut stop| {
            while let Some(first) = stop.recv(&mut inbox) {
                let mut batch = vec![first];
                while batch.len() < batch_max
                    && let Ok(next) = inbox.try_recv()
                {
                    batch.push(next);
                }
                work(batch);
            }
        });
        started.expect("failed to start a worker thread");
    }
}

/// The production `Clock`. It measures monotonic time from the creation of the runtime, and reads wall-clock time from
/// the system.
#[derive(Clone, Debug)]
pub struct WallClock {
    start: std::time::Instant,
}

impl Clock for WallClock {
    fn now(&self) -> Instant {
        Instant(self.start.elapsed().as_millis() as u64)
    }

    fn micros(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    fn unix_millis(&self) -> u64 {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        since_epoch.unwrap_or_default().as_millis() as u64
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

/// The production source of random numbers, seeded by the operating system.
#[derive(Clone, Copy, Debug)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn next_u64(&self) -> u64 {
        rand::random()
    }
}
