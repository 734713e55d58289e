//! Implements the `Environment` trait of the production peer transport for one simulated process: its clock, tasks,
//! disk and connections. It also passes each step of a message through the transport on to the transport oracle.

use std::{
    any::type_name_of_val,
    collections::BTreeMap,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kontiki::{
    raft::{Body, Message, Payload},
    runtime::{Clock as _, Local, PeerEvent},
    server::transport::{Count, Environment, Observation},
    storage::MemDisk,
    types::{ClusterId, Index, Instant, NodeId},
};

use super::exchange::Client;
use crate::{
    base::{
        fiber::atomically,
        lock::lock,
        units::{Address, Micros, PEER_PORT, parse_peer_url},
    },
    check::{
        Exemption,
        transport::{Judged, Ledger},
    },
    cluster::{
        clock::SimClock,
        net::{Net, Peers, SimPeers},
        table_files::checksum,
    },
    drivers::{
        holds,
        host::{Host, Process},
    },
    plan::Moment,
};

/// The simulated environment of one member process's peer transport, with the state that the transport checks keep
/// about that process.
pub(crate) struct Site<H: Host> {
    pub(super) net: Net<H>,
    pub(super) address: Address,
    pub(super) process: Process,
    pub(super) id: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) clock: SimClock<H>,
    pub(super) disk: MemDisk,
    pub(super) snap_dir: PathBuf,
    /// The flow-control window during the fault phase: how many bytes that this process wrote to a connection may be
    /// unread.
    pub(super) window: usize,
    port: u16,
    known: Peers,
    /// Whether the process is still running. After it has exited, the side effects of dropping its tasks are not
    /// checked.
    pub(super) alive: AtomicBool,
    /// The connection number of the outgoing Raft stream that is currently being polled for its next chunk.
    pub(super) polled_stream: AtomicU64,
    notes: Mutex<Observations>,
}

/// The URLs of a peer, and the time at which a process was given them.
pub(super) struct PeerUrls {
    pub urls: Vec<String>,
    pub given_at: Micros,
}

/// Observations about one process's peer transport, for the periodic checks in `patrol`.
#[derive(Default)]
pub(super) struct Observations {
    pub peers: BTreeMap<NodeId, PeerUrls>,
    /// For each incoming Raft stream, by connection number, the time at which this process began to read it.
    pub streams: BTreeMap<u64, Micros>,
    /// For each peer, the number of failures of its incoming streams since the last periodic check.
    pub failures: BTreeMap<NodeId, u64>,
    pub is_rejected: bool,
    /// The proposals in the message that was last offered to the transport's send queues.
    offered: Vec<Payload>,
    /// The proposals that a full send queue has dropped, and that the member has not sent again since.
    pub dropped: Vec<Payload>,
    /// The start and end of the latest period during which the process ran without being paused.
    pub ran: Range<Micros>,
    /// The number of the transport's blocking file tasks that are running. `touched_files` records that one has
    /// finished since the last check for leftover files.
    pub file_tasks: u32,
    pub touched_files: bool,
}

impl Observations {
    fn offer(&mut self, message: &Message) {
        self.offered.clear();
        if let Body::Propose { payloads } = &message.body {
            self.dropped.retain(|payload| !payloads.contains(payload));
            self.offered.extend_from_slice(payloads);
        }
    }

    fn drop_offered(&mut self) {
        self.dropped.append(&mut self.offered);
    }
}

impl<H: Host> Site<H> {
    pub(super) fn new(peers: &SimPeers<H>, process: Process, local: &Local, window: usize) -> Self {
        Self {
            net: peers.net.clone(),
            address: peers.me,
            process,
            id: local.id,
            cluster: local.cluster,
            clock: peers.clock.clone(),
            disk: peers.disk.clone(),
            snap_dir: local.snap_dir.clone(),
            window,
            port: local
                .peer_urls
                .iter()
                .find_map(|url| parse_peer_url(url))
                .map_or(PEER_PORT, |(_, port)| port),
            known: peers.peers.clone(),
            alive: AtomicBool::new(true),
            polled_stream: AtomicU64::new(0),
            notes: Mutex::default(),
        }
    }

    /// Spawns `task` in the member's process. Pauses may be injected at its await points.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.net.host.spawn(self.process, holds::task(&self.net.host, type_name_of_val(&task), task));
    }

    pub(super) fn is_alive(&self) -> bool {
        self.alive.load(Relaxed)
    }

    pub(super) fn observations(&self) -> MutexGuard<'_, Observations> {
        lock(&self.notes)
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.net.shared().ledger)
    }

    pub(super) fn fail_if(&self, wrong: Option<String>) {
        if let Some(wrong) = wrong
            && self.is_alive()
        {
            (self.net.shared().on_violation)(format!("{wrong}, at member {}", self.address), None);
        }
    }

    /// Calls `step` with the transport oracle and this process's number. If it reports a violation, fails the run and
    /// returns `None`.
    pub(super) fn judge<T>(&self, step: impl FnOnce(&mut Ledger, u32) -> Judged<T>) -> Option<T> {
        let judged = step(&mut self.ledger(), self.process.0);
        match judged {
            Ok(value) => Some(value),
            Err(wrong) => {
                self.fail_if(Some(wrong));
                None
            }
        }
    }

    /// Records in the trace that the messages with these numbers are lost. It skips 0, which stands for a message to an
    /// unknown member.
    pub(super) fn record_lost(&self, numbers: Vec<u64>) {
        for number in numbers {
            if number > 0 {
                self.net.probe.lost(number);
            }
        }
    }

    pub(super) fn address_of(&self, id: NodeId) -> Option<Address> {
        lock(&self.known).locations.get(&id).map(|(address, _)| *address)
    }

    pub(super) fn has_removed(&self, id: NodeId) -> bool {
        lock(&self.known).removed.contains(&id)
    }

    /// Learns the address of a peer from its request, unless the peer is already known, was removed, or belongs to
    /// another cluster.
    pub(super) fn note_sender(&self, sender: &Self) {
        if !self.has_removed(sender.id) && sender.cluster == self.cluster {
            lock(&self.known).locations.entry(sender.id).or_insert((sender.address, sender.port));
        }
    }

    pub(super) fn note_urls(&self, id: NodeId, urls: Option<&[String]>) {
        let peers = &mut self.observations().peers;
        let Some(urls) = urls else {
            peers.remove(&id);
            return;
        };
        if peers.get(&id).is_none_or(|known| known.urls != urls) {
            peers.insert(id, PeerUrls { urls: urls.to_vec(), given_at: self.net.host.now() });
        }
    }

    pub(super) fn note_stream(&self, number: u64) {
        self.net.probe.count("peer stream opened");
        self.observations().streams.insert(number, self.net.host.now());
    }

    pub(super) fn on_snapshot_confirmed(&self, by: NodeId) {
        let judged = lock(&self.net.shared().snapshots).confirmed(self.process.0, by);
        self.fail_if(judged.err());
    }

    pub(super) fn on_snapshot_reported(&self, to: NodeId, ok: bool) {
        self.net.probe.count(if ok { "snapshot transferred" } else { "snapshot transfer failed" });
        let judged = lock(&self.net.shared().snapshots).reported(self.process.0, to, ok);
        self.fail_if(judged.err());
    }

    /// Checks a snapshot that the transport reports as received: its `body` must equal what was sent, and must survive
    /// a power loss.
    fn snapshot_arrived(&self, message: &Message, body: &Path) -> Judged {
        let mut snapshots = lock(&self.net.shared().snapshots);
        let number = snapshots.arrived(message)?;
        // The member may just have discarded an earlier body of the same name.
        let is_gone = self.disk.is_off() || checksum(&self.disk, body).is_err();
        if !Exemption::DiscardedSnapshot.applies(is_gone) {
            let disk = self.disk.fork();
            disk.crash(|_| 0);
            let index = self.snapshot_index(message);
            let is_intact = match checksum(&disk, body) {
                Ok(sum) => snapshots.has_body(|sent: &Message| self.snapshot_index(sent) == index, sum),
                Err(_) => false,
            };
            if !is_intact {
                return Err(format!(
                    "transport/snapshot: {} is not durable, or not what was sent",
                    body.display()
                ));
            }
        }
        drop(snapshots);
        self.net.probe.delivered(number, self.address, &[]);
        self.net.moments.come(Moment::GetsSnapshot, self.address);
        Ok(())
    }

    /// Returns the index of the snapshot in `message`, or `None` unless it is a snapshot for this member.
    fn snapshot_index(&self, message: &Message) -> Option<Index> {
        match &message.body {
            Body::Snapshot(snapshot) if message.to == self.id => Some(snapshot.meta.last.index),
            _ => None,
        }
    }

    fn on_peer_event(&self, event: &PeerEvent) {
        match event {
            PeerEvent::Unreachable(id) => _ = self.judge(|ledger, process| ledger.unreachable(process, *id)),
            PeerEvent::SnapshotReceived { from, term, snapshot, body } => {
                let message =
                    Message { from: *from, to: self.id, term: *term, body: Body::Snapshot(snapshot.clone()) };
                let judged = atomically(|| self.snapshot_arrived(&message, body));
                self.fail_if(judged.err());
            }
            PeerEvent::TurnedAwayBy(_) => self.observations().is_rejected = true,
            PeerEvent::SnapshotSent { .. } | PeerEvent::Message(_) => {}
        }
    }
}

/// A wrapper of [`Site`] that implements the peer transport's `Environment` trait.
pub(crate) struct SimEnvironment<H: Host>(pub(super) Arc<Site<H>>);

impl<H: Host> Environment for SimEnvironment<H> {
    type Connection = Client<H>;
    type Disk = MemDisk;
    type PeerState = NodeId;

    fn now(&self) -> Instant {
        self.0.clock.now()
    }

    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now().0)
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        self.0.clock.timer(duration)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(task);
    }

    fn spawn_blocking(&self, task: impl Future<Output = ()> + Send + 'static) {
        let site = self.0.clone();
        site.observations().file_tasks += 1;
        let counted = async move {
            task.await;
            let mut notes = site.observations();
            notes.file_tasks -= 1;
            notes.touched_files = true;
        };
        let host = &self.0.net.host;
        host.spawn_thread(self.0.process, holds::task(host, type_name_of_val(&counted), counted));
    }

    async fn connect(&self, url: &str, write_timeout: Duration) -> io::Result<Client<H>> {
        Client::connect(&self.0, url, write_timeout).await
    }

    fn disk(&self) -> MemDisk {
        self.0.disk.clone()
    }

    fn peer_state(&self, id: NodeId) -> NodeId {
        id
    }

    fn count(&self, peer: &NodeId, count: Count) {
        if count == Count::ReceiveFailed {
            *self.0.observations().failures.entry(*peer).or_default() += 1;
        }
    }

    fn observe(&self, observation: Observation<'_>) {
        let site = &self.0;
        if !site.is_alive() {
            return;
        }
        match observation {
            Observation::Offered(message) => {
                site.observations().offer(message);
                site.judge(|ledger, process| ledger.offered(process, message));
            }
            Observation::Dropped => {
                site.net.probe.count("message dropped by a full queue");
                site.observations().drop_offered();
                if let Some(number) = site.judge(Ledger::dropped) {
                    site.record_lost(vec![number]);
                }
            }
            Observation::Dequeued(message, kind) => {
                let stream = if kind.is_some() { Some(site.polled_stream.load(Relaxed)) } else { None };
                site.judge(|ledger, process| ledger.dequeued(process, stream, message));
            }
            Observation::Received(message, kind) => {
                if let Some(number) = site.judge(|ledger, process| ledger.received(process, kind, message)) {
                    site.net.probe.delivered(number, site.address, &[]);
                }
            }
            Observation::Reported(event) => site.on_peer_event(event),
            _ => {}
        }
    }

    fn should_log(&self, _refusal: &str) -> bool {
        false
    }
}
