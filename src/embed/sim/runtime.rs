//! The [`Runtime`] on which the members of `embed::sim::Cluster` run. It provides madsim's clock, random numbers and
//! network, with an in-memory disk and backend.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use madsim::{rand::RngCore as _, time::TimeHandle};
use tokio::sync::mpsc;

use super::{
    peers::{self, PeerPort, Peers},
    wake_order::WakeOrder,
};
use crate::{
    error::Fault,
    membership::{Member, resolved::Resolved},
    runtime::{Absence, Clock, Entropy, Local, PeerEvent, Runtime, task::work_in_batches},
    storage::{MemBackend, MemDisk},
    types::{ClusterId, Instant, NodeId},
};

/// The [`Runtime`] of a member on a madsim node. Each start of the member creates one, which lasts until the member
/// crashes.
#[derive(Clone)]
pub(super) struct Simulated {
    disk: MemDisk,
    backend: MemBackend,
    port: PeerPort,
    order: WakeOrder,
}

impl Simulated {
    pub fn new(disk: MemDisk, backend: MemBackend, port: PeerPort, order: WakeOrder) -> Self {
        Self { disk, backend, port, order }
    }
}

impl Runtime for Simulated {
    type Clock = Seeded;
    type Entropy = Seeded;
    type PeerNet = Peers;
    type Disk = MemDisk;
    type Backend = MemBackend;

    fn clock(&self) -> Seeded {
        Seeded
    }

    fn entropy(&self) -> Seeded {
        Seeded
    }

    fn disk(&self) -> MemDisk {
        self.disk.clone()
    }

    fn open_backend(&self, _: &Path) -> Result<MemBackend, Fault> {
        Ok(self.backend.clone())
    }

    fn read_backend(&self, dir: &Path) -> Result<Option<MemBackend>, Fault> {
        self.open_backend(dir).map(Some)
    }

    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<Peers, Fault> {
        Ok(Peers::open(self.port.clone(), local.clone(), self.disk.clone(), inbox))
    }

    async fn fetch_cluster(&self, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        self.port.fetch_cluster(urls).await
    }

    async fn fetch_absence(&self, urls: Vec<String>, cluster: ClusterId, member: NodeId) -> Option<Absence> {
        self.port.fetch_absence(urls, cluster, member).await
    }

    async fn has_leader(&self, urls: Vec<String>) -> bool {
        self.port.has_leader(urls).await
    }

    async fn call_member(
        &self,
        urls: Vec<String>,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, String> {
        self.port.call_member(urls, request, timeout).await.ok_or_else(|| "it did not respond".into())
    }

    /// Resolves nothing, because the URLs of simulated members contain only IP addresses.
    async fn resolve_hosts(&self, _: Vec<String>) -> Resolved {
        Resolved::new()
    }

    async fn look_up_ahead(&self, _: Vec<String>) {}

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        madsim::task::spawn(self.order.clone().run(task));
    }

    fn spawn_worker<T: Send + 'static>(
        &self,
        _: &str,
        inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        work: impl FnMut(Vec<T>) + Send + 'static,
    ) {
        self.spawn(work_in_batches(inbox, batch_max, work));
    }
}

/// A clock and a source of random numbers that use madsim, and so are determined by the simulation's seed.
#[derive(Clone, Copy)]
pub(super) struct Seeded;

impl Clock for Seeded {
    fn now(&self) -> Instant {
        peers::now()
    }

    fn unix_millis(&self) -> u64 {
        let since_epoch = TimeHandle::current().now_time().duration_since(std::time::UNIX_EPOCH);
        since_epoch.unwrap_or_default().as_millis() as u64
    }

    async fn sleep(&self, duration: Duration) {
        madsim::time::sleep(duration).await;
    }
}

impl Entropy for Seeded {
    fn next_u64(&self) -> u64 {
        madsim::rand::thread_rng().next_u64()
    }
}
