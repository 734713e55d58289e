//! The [`Runtime`] of a member on a madsim node.

use std::{path::Path, time::Duration};

use madsim::{rand::RngCore as _, time::TimeHandle};
use tokio::sync::mpsc;

use super::{
    peers::{self, PeerPort, Peers},
    wake_order::WakeOrder,
};
use crate::{
    error::Fault,
    membership::Member,
    runtime::{Clock, Entropy, Local, PeerEvent, Runtime},
    storage::{MemBackend, MemDisk},
    types::{ClusterId, Instant},
};

/// One run of a member, from its start to its crash.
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

    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<Peers, Fault> {
        Ok(Peers::open(self.port.clone(), local.clone(), self.disk.clone(), inbox))
    }

    async fn fetch_cluster(&self, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        self.port.fetch_cluster(urls).await
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        madsim::task::spawn(self.order.clone().run(task));
    }

    fn spawn_worker<T: Send + 'static>(
        &self,
        _: &str,
        mut inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        mut work: impl FnMut(Vec<T>) + Send + 'static,
    ) {
        self.spawn(async move {
            let mut batch = Vec::new();
            while inbox.recv_many(&mut batch, batch_max).await > 0 {
                work(std::mem::take(&mut batch));
            }
        });
    }
}

/// madsim's time and random numbers.
#[derive(Clone, Copy)]
pub(super) struct Seeded;

impl Clock for Seeded {
    fn now(&self) -> Instant {
        peers::now()
    }

    fn unix_millis(&self) -> u64 {
        let since = TimeHandle::current().now_time().duration_since(std::time::UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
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
