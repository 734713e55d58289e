//! Implements the server's `Runtime` trait for a simulated member. Through this trait the production code gets its
//! clock, randomness, disk, backend, peer network and threads, so it runs unchanged in the simulator.

use std::{
    any::type_name_of_val,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use kontiki::{
    error::Fault,
    internals::Settings,
    membership::Member,
    runtime::{Absence, Entropy, Local, PeerEvent, Runtime},
    server::settings::MemberOptions,
    storage::MemDisk,
    types::{ClusterId, NodeId},
};
use tokio::sync::mpsc;

use super::{
    backend::SimBackend,
    clock::SimClock,
    knobs, limits,
    net::{Net, Place, SimPeers},
    pace::Pace,
    table_files,
    threads::{Stops, Thread, Work},
};
use crate::{
    base::{
        effort,
        fiber::Turn,
        rng::Rng,
        units::{Address, Micros},
    },
    drivers::{
        holds,
        host::{Host, Process},
    },
};

/// How often a worker thread that waits for a slow disk checks whether the disk has recovered.
const POLL_INTERVAL: Micros = 500_000;

/// The `Runtime` of one process of a simulated member. Each restart of the member creates another one.
#[derive(Clone)]
pub struct SimRuntime<H: Host> {
    /// The driver that runs the member's tasks and provides virtual time.
    pub host: H,
    /// The simulated process to which the member's tasks belong.
    pub process: Process,
    /// The member's address on the simulated network.
    pub address: Address,
    /// The member's disk, which persists across restarts.
    pub disk: MemDisk,
    /// The member's key-value backend.
    pub backend: SimBackend,
    /// The member's clock, which may drift and jump.
    pub clock: SimClock<H>,
    /// The latencies of the member's disk and worker threads.
    pub pace: Pace,
    /// The simulated network that connects the member to its peers.
    pub net: Net<H>,
    /// The source of the member's random numbers, derived from the run's seed.
    pub rng: Rng,
    /// Decides when the member's worker threads are preempted.
    pub stops: Stops,
    /// The ports on which the member listens for its peers.
    pub ports: BTreeSet<u16>,
}

impl<H: Host> SimRuntime<H> {
    /// Builds the server settings for this process from `options`, adding the run's archive, integrity options and
    /// randomized limits.
    pub(crate) fn settings(&self, options: MemberOptions) -> Settings {
        let mut settings = Settings::from(options);
        let limits = self.backend.limits;
        settings.archive = self.backend.archive();
        settings.integrity = self.backend.integrity;
        settings.lower_limits = Arc::new(move |mut node| {
            if let Some(seed) = limits {
                limits::lower(&mut node, seed);
            }
            node
        });
        knobs::draw_memory(&mut settings);
        settings
    }
}

impl<H: Host> Runtime for SimRuntime<H> {
    type Clock = SimClock<H>;
    type Entropy = SimEntropy;
    type PeerNet = SimPeers<H>;
    type Disk = MemDisk;
    type Backend = SimBackend;

    fn clock(&self) -> SimClock<H> {
        // A preemption point: the apply worker gets the clock before it writes, and between publishing and reporting.
        self.stops.here(Work::Apply);
        self.clock.clone()
    }

    fn entropy(&self) -> SimEntropy {
        SimEntropy(self.rng.clone())
    }

    fn disk(&self) -> MemDisk {
        self.disk.clone()
    }

    fn open_backend(&self, dir: &Path) -> Result<SimBackend, Fault> {
        self.backend.open(dir)
    }

    fn read_backend(&self, dir: &Path) -> Result<Option<SimBackend>, Fault> {
        self.backend.read(dir).map(Some)
    }

    fn open_peers(&self, local: &Local, inbox: mpsc::Sender<PeerEvent>) -> Result<SimPeers<H>, Fault> {
        let disk = self.disk.clone();
        let clock = self.clock.clone();
        let place = Place { address: self.address, ports: self.ports.clone(), process: self.process };
        let peers = self.net.open(place, local, inbox, disk, clock);
        if self.backend.has_files() {
            peers.use_table_files(table_files::backend_dir(&local.snap_dir));
        }
        Ok(peers)
    }

    async fn fetch_cluster(&self, urls: Vec<String>) -> Option<(ClusterId, Vec<Member>)> {
        self.net.fetch_cluster(self.address, urls).await
    }

    async fn fetch_absence(&self, urls: Vec<String>, cluster: ClusterId, member: NodeId) -> Option<Absence> {
        self.net.fetch_absence(self.address, &urls, cluster, member).await
    }

    async fn has_leader(&self, urls: Vec<String>) -> bool {
        self.net.has_leader(self.address, &urls).await
    }

    async fn call_member(
        &self,
        urls: Vec<String>,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, String> {
        self.net.call_member(self.address, &urls, request, timeout).await
    }

    /// Resolves nothing, because simulated URLs contain IP addresses and no host names.
    async fn resolve_hosts(&self, _: Vec<String>) -> BTreeMap<String, Result<Vec<String>, String>> {
        BTreeMap::new()
    }

    async fn look_up_ahead(&self, urls: Vec<String>) {
        self.net.look_up_ahead(self.address, &urls).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn(self.process, holds::task(&self.host, type_name_of_val(&task), task));
    }

    fn spawn_worker<T: Send + 'static>(
        &self,
        name: &str,
        mut inbox: mpsc::UnboundedReceiver<T>,
        batch_max: usize,
        act: impl FnMut(Vec<T>) + Send + 'static,
    ) {
        let work = match name {
            "log" => Work::Log,
            "keeper" => Work::Keep,
            "applier" => Work::Apply,
            "watch" => Work::Watch,
            _ => Work::Other,
        };
        let host = self.host.clone();
        let pace = self.pace.clone();
        let rng = self.rng.clone();
        let worker = async move {
            let mut thread = Thread::new(work, act);
            let mut batch = Vec::new();
            let mut spared_until = 0;
            while inbox.recv_many(&mut batch, batch_max).await > 0 {
                // Let the job's drawn duration pass before it runs: its effects would not be visible any earlier
                // anyway.
                wait_for_job(&host, &pace, &rng, work).await;

                thread.give(std::mem::take(&mut batch));
                let mut spent_since_pause = 0;
                holds::run(&host, &mut spared_until, |spared| {
                    // Discard what other code has charged, so that only this thread's own work counts.
                    effort::take();
                    thread.set_exempt_from_pauses(spared);
                    let pause = thread.go_on();
                    let spent = effort::take();
                    match pause {
                        Some(span) => Turn::Stopped(span + spent),
                        None => {
                            spent_since_pause = spent;
                            Turn::Done
                        }
                    }
                })
                .await;
                host.sleep(spent_since_pause).await;
            }
        };
        self.host.spawn_thread(self.process, Box::pin(worker));
    }
}

/// Draws the duration of the next job of the worker `work`, and waits for that long.
async fn wait_for_job<H: Host>(host: &H, pace: &Pace, rng: &Rng, work: Work) {
    let Some((low, high, not_before)) = pace.of(work) else { return };
    let mut done_at = (host.now() + rng.between(low, high)).max(not_before);
    while host.now() < done_at {
        host.sleep_until(done_at.min(host.now() + POLL_INTERVAL)).await;
        // Once a slow disk has recovered, a job in progress takes no longer than a fresh one would.
        if let Some((_, high, not_before)) = pace.of(work) {
            let fresh_done_at = (host.now() + high).max(not_before);
            done_at = done_at.min(fresh_done_at);
        }
    }
}

/// A simulated member's source of random numbers, derived from the run's seed.
#[derive(Clone, Debug)]
pub struct SimEntropy(Rng);

impl Entropy for SimEntropy {
    fn next_u64(&self) -> u64 {
        self.0.bits()
    }

    /// Its value has no effect, so it takes nothing from the seed's numbers.
    fn secret_key(&self) -> [u8; 32] {
        [1; 32]
    }
}
