//! Implements the `Host` trait on madsim. Each member's address is one madsim node, which is restarted for each
//! process, and the clients and faults run on a node of their own.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use kontiki::{
    server::api::{Api, MemberApi},
    wire::etcdserverpb as pb,
};
use madsim::{
    Config,
    runtime::{Handle, NodeHandle, Runtime},
    time::TimeHandle,
};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    drivers::{
        calls,
        host::{Host, Process, Proof, Renewed, Work, connection_reset, with_proof},
        streams::{Opening, Parts},
    },
    history::{Call, Reply},
};

/// Runs `main` to completion on the current thread, in a fresh madsim runtime that is seeded with `seed`.
pub fn run<T>(seed: u64, main: impl Future<Output = T>) -> T {
    Runtime::with_seed_and_config(seed, Config::default()).block_on(main)
}

/// The madsim driver: a `Host` that runs each simulated process on a madsim node. Clones share the nodes.
#[derive(Clone)]
pub struct MadsimHost {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    cluster: NodeHandle,
    /// The madsim node of each address. A node is restarted for each process at its address.
    nodes: BTreeMap<Address, NodeHandle>,
    /// The address of each process that has not been killed.
    processes: BTreeMap<Process, Address>,
    next: u32,
}

fn node(name: &str, ip: [u8; 4]) -> NodeHandle {
    Handle::current().create_node().name(name).ip(ip.into()).build()
}

impl Default for MadsimHost {
    fn default() -> Self {
        Self::new()
    }
}

impl MadsimHost {
    /// Creates the driver, with a madsim node for the clients. It must be called inside a madsim runtime.
    pub fn new() -> Self {
        let inner = Inner {
            cluster: node("clients", [10, 0, 1, 1]),
            nodes: BTreeMap::new(),
            processes: BTreeMap::new(),
            next: 1,
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Makes a call in the clients' process, which owns the connections. Dropping the future cancels the call.
    async fn as_client<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let task = self.lock().cluster.spawn(call).cancel_on_drop();
        task.await.unwrap_or_else(|| Err(connection_reset()))
    }

    fn node_of(&self, process: Process) -> Option<NodeHandle> {
        let inner = self.lock();
        let address = inner.processes.get(&process)?;
        inner.nodes.get(address).cloned()
    }
}

impl Host for MadsimHost {
    const CONNECTS_FOR_EACH_CALL: bool = false;

    fn has_wire(&self) -> bool {
        true
    }

    fn now(&self) -> Micros {
        TimeHandle::current().elapsed().as_micros() as Micros
    }

    #[allow(clippy::manual_async_fn, reason = "an async fn would borrow the host for as long")]
    fn sleep_until(&self, at: Micros) -> impl Future<Output = ()> + Send + 'static {
        async move {
            let now = TimeHandle::current().elapsed().as_micros() as Micros;
            if at > now {
                madsim::time::sleep(Duration::from_micros(at - now)).await;
            }
        }
    }

    fn at(&self, at: Micros, act: Box<dyn FnOnce() + Send>) {
        let sleep = self.sleep_until(at);
        self.spawn(
            Process::SIMULATOR,
            Box::pin(async move {
                sleep.await;
                act();
            }),
        );
    }

    fn start(&self, address: Address) -> Process {
        let mut inner = self.lock();
        let process = Process(inner.next);
        inner.next += 1;
        let known = inner.nodes.get(&address).map(NodeHandle::id);
        let fresh = match known {
            // Get a fresh handle: one from before the restart would spawn tasks on the killed node.
            Some(id) => {
                Handle::current().kill(id);
                Handle::current().restart(id);
                Handle::current().get_node(id).expect("nodes are never removed")
            }
            None => node(&format!("m{address}"), [10, 0, 0, address as u8]),
        };
        inner.nodes.insert(address, fresh);
        inner.processes.insert(process, address);
        process
    }

    fn spawn(&self, process: Process, work: Work) {
        let node = if process == Process::SIMULATOR {
            Some(self.lock().cluster.clone())
        } else {
            self.node_of(process)
        };
        if let Some(node) = node {
            drop(node.spawn(work));
        }
    }

    fn kill(&self, process: Process) {
        if let Some(node) = self.node_of(process) {
            self.lock().processes.remove(&process);
            Handle::current().kill(node.id());
        }
    }

    fn pause(&self, process: Process, paused: bool) {
        if let Some(node) = self.node_of(process) {
            let runtime = Handle::current();
            if paused { runtime.pause(node.id()) } else { runtime.resume(node.id()) }
        }
    }

    async fn call<M: MemberApi>(
        &self,
        _process: Process,
        _address: Address,
        api: Api<M>,
        call: Call,
        proof: Option<Proof>,
    ) -> Result<Reply, Status> {
        let call = async move { calls::dispatch(&api, call, with_proof((), proof.as_ref())).await };
        self.as_client(call).await
    }

    async fn renew<M: MemberApi>(
        &self,
        _process: Process,
        _address: Address,
        api: Api<M>,
        leases: Vec<i64>,
        proof: Option<Proof>,
    ) -> Result<Renewed, Status> {
        let renew = async move { calls::renew(&api, leases, with_proof((), proof.as_ref())).await };
        self.as_client(renew).await
    }

    fn watch<M: MemberApi>(
        &self,
        _process: Process,
        _address: Address,
        api: Api<M>,
        proof: Option<Proof>,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
        responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    ) {
        self.spawn(Process::SIMULATOR, Box::pin(calls::serve_watch(api, proof, requests, responses)));
    }

    fn open<M: MemberApi>(
        &self,
        _process: Process,
        _address: Address,
        api: Api<M>,
        opening: Opening,
        envelope: tonic::Request<()>,
        parts: Parts,
    ) {
        self.spawn(Process::SIMULATOR, Box::pin(calls::open(api, opening, envelope, parts)));
    }
}
