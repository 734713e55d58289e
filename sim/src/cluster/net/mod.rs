//! The simulated network between members. It carries encoded Raft messages, snapshots and peer requests, over links
//! that fail independently.
//!
//! A link is one direction between two addresses. It carries what production sends: the encoded `raftpb` message, and
//! for a snapshot also its body. A link can be cut, and can lose, duplicate, delay and thereby reorder messages. When a
//! link is cut or a sender dies, the messages in flight either all arrive or are all lost. An *echo* is a copy of a
//! message that arrives much later, whatever has happened to the link and its ends meanwhile. No real connection does
//! that, but Raft must tolerate it.
//!
//! In some runs, messages and snapshots go through the production peer transport instead, on simulated connections over
//! these links (`transport/`).

mod bandwidth;
mod bulk;
mod calls;
mod delivery;
mod greetings;
mod peers;
mod relay;
mod serving;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    ops::Deref,
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use bytes::Bytes;
use kontiki::{
    error::Refusal,
    membership::Member,
    raft::{Body, Message},
    runtime::{Absence, Headroom, LeaderRequest, LeaderResponse, Local, PeerEvent},
    storage::MemDisk,
    types::{ClusterId, NodeId, Revision},
};
use tokio::sync::mpsc;

use bulk::Transfer;
pub use peers::SimPeers;
pub(crate) use relay::ServeRelayed;
pub(crate) use serving::Serving;

use super::{clock::SimClock, moments::Moments, observer::Observer, probe::Probe};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    check::invariants::applied_index,
    drivers::host::{Host, Process},
    plan::link::Link,
};

pub use crate::deprecated::renamed::net::*;

/// The requests, other than Raft messages, that a member serves for its peers on the simulated network.
pub trait Served: Send + Sync {
    /// Handles a peer's request that only the leader can serve, such as a lease renewal.
    fn answer(&self, request: LeaderRequest) -> ResponseFuture;
    /// Returns the id of the member's cluster and its member list.
    fn cluster(&self) -> (ClusterId, Vec<Member>);
    /// Handles a peer's encoded request about consistency checks or self-repair. The default gives no response.
    fn call(&self, _request: Bytes) -> Coming<Bytes> {
        Box::pin(std::future::ready(None))
    }
    /// Serves a linearizable read, and responds only if it succeeds. The default gives no response.
    fn read(&self) -> Coming<()> {
        Box::pin(std::future::ready(None))
    }
    /// Returns the member's `HashKV` checksum at the given revision, and its compact revision. The default gives no
    /// response.
    fn hash_kv(&self, _at: Revision) -> Coming<(u32, Revision)> {
        Box::pin(std::future::ready(None))
    }
}

/// A future for a peer's response. It yields `None` if the peer does not respond.
pub type Coming<T> = Pin<Box<dyn Future<Output = Option<T>> + Send>>;

/// A future for the leader's response to a peer request, or for the error with which the request is rejected.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<LeaderResponse, Refusal>> + Send>>;

struct Endpoint {
    process: Process,
    /// The ports on which the member listens for its peers.
    ports: BTreeSet<u16>,
    id: NodeId,
    attached_at: Micros,
    inbox: mpsc::Sender<PeerEvent>,
    disk: MemDisk,
    snap_dir: PathBuf,
    peers: Peers,
    served: Option<Arc<dyn Served>>,
    serve_relayed: Option<ServeRelayed>,
    observer: Option<Observer>,
}

impl Endpoint {
    /// Puts `event` into the member's inbox, or drops it if the inbox is full.
    fn notify(&self, event: PeerEvent) {
        if let Some(observer) = &self.observer {
            observer.received_event(self.id, &event);
        }
        let _ = self.inbox.try_send(event);
    }
}

type Peers = Arc<Mutex<KnownPeers>>;

/// One member's view of its peers: where they listen, and which of them were removed.
#[derive(Default)]
struct KnownPeers {
    /// The address and port of each peer, as far as this member knows.
    locations: BTreeMap<NodeId, (Address, u16)>,
    /// The members that were removed from the cluster. If one of them connects, it is rejected and learns of its
    /// removal.
    removed: BTreeSet<NodeId>,
}

impl KnownPeers {
    /// Returns why `id` is not a peer, or `None` if it is one.
    fn absence(&self, id: NodeId) -> Option<Absence> {
        if self.removed.contains(&id) {
            Some(Absence::Removed)
        } else if self.locations.contains_key(&id) {
            None
        } else {
            Some(Absence::Unknown)
        }
    }
}

/// A member's location on the simulated network, and the process that listens there.
pub struct Place {
    /// The member's network address.
    pub address: Address,
    /// The ports on which the member listens for its peers.
    pub ports: BTreeSet<u16>,
    /// The member's current process.
    pub process: Process,
}

/// A handle to the simulated network. Clones share the network.
#[derive(Clone)]
pub struct Net<H: Host>(Arc<Shared<H>>);

/// The state that all clones of a [`Net`] share. It is behind one `Arc` because each message in flight holds a clone.
#[doc(hidden)]
pub struct Shared<H: Host> {
    host: H,
    rng: Rng,
    probe: Probe,
    on_message: OnMessage,
    moments: Moments,
    inner: Mutex<Inner>,
    transports: OnceLock<transport::Transports<H>>,
}

impl<H: Host> Deref for Net<H> {
    type Target = Shared<H>;

    fn deref(&self) -> &Shared<H> {
        &self.0
    }
}

/// A callback that is invoked for each Raft message that a member sends.
pub type OnMessage = Arc<dyn Fn(&Message) + Send + Sync>;

#[derive(Default)]
struct Inner {
    endpoints: BTreeMap<Address, Endpoint>,
    links: BTreeMap<(Address, Address), Link>,
    usual: Link,
    /// For each link (from, to) that was cut, the time at which it was last restored.
    healed_at: BTreeMap<(Address, Address), Micros>,
    /// The messages and snapshots that are withheld on each link (from, to) until the link releases them.
    withheld: BTreeMap<(Address, Address), Vec<Held>>,
    /// When all links were healed. Traffic sent before that has no more late duplicates, and any delayed part arrives
    /// promptly.
    calm_from: Option<Micros>,
    /// For each link (from, to), the time of the last cut that dropped traffic in flight. Anything sent until then is
    /// lost.
    lost_by_cut_until: BTreeMap<(Address, Address), Micros>,
    /// For each address, the time of the last crash that dropped its traffic in flight. Anything sent from there until
    /// then is lost.
    lost_by_crash_until: BTreeMap<Address, Micros>,
    /// Whether the cuts and crashes at one instant drop their traffic in flight: the latest random decision.
    in_flight_decision: InFlightDecision,
    /// A member that is made to appear diverged, and the index above which state hashes in its heartbeats are
    /// falsified.
    apart: Option<(Address, u64)>,
    /// Checks the invariants of each message that a member sends, given the messages that were delivered to that
    /// member.
    observer: Option<Observer>,
    /// Whether members send snapshots in the format of etcd's database file.
    etcd_snapshots: bool,
    /// When peers notice that the exited process at each address refuses connections. No entry if its whole machine
    /// vanished.
    refuses_from: BTreeMap<Address, Micros>,
    leader_priorities: BTreeMap<NodeId, i64>,
    /// The members that have last reported less than ample headroom on their disks.
    short_of_space: BTreeMap<NodeId, Headroom>,
    /// For each address, the time until which its member had a relay target. It is `Micros::MAX` while the member still
    /// has one.
    relayed_until: BTreeMap<Address, Micros>,
    /// For each address, the last time at which its member gave up a relay target.
    left_target_at: BTreeMap<Address, Micros>,
    /// For each address, the time until which some of its member's relay connections are reset.
    relay_resets_until: BTreeMap<Address, Micros>,
    /// The bandwidth limit on one member's incoming peer traffic, if there is such a limit.
    narrow: Option<bandwidth::BandwidthLimit>,
}

/// Whether the cuts and crashes at the time `at` drop their traffic in flight.
#[derive(Default)]
struct InFlightDecision {
    at: Micros,
    drops: bool,
}

impl Inner {
    /// Returns whether traffic that was sent on this link at the time `sent` has since been dropped by a cut or by its
    /// sender's crash.
    fn has_lost(&self, from: Address, to: Address, sent: Micros) -> bool {
        let lost_by_cut = self.lost_by_cut_until.get(&(from, to)).is_some_and(|until| sent <= *until);
        let lost_by_crash = self.lost_by_crash_until.get(&from).is_some_and(|until| sent <= *until);
        lost_by_cut || lost_by_crash
    }

    fn falsify_hash(&self, from: Address, to: Address, mut message: Message) -> Message {
        let Some((apart, beyond)) = self.apart else { return message };
        if let Body::Heartbeat { state: Some(state_hash), .. }
        | Body::HeartbeatReply { state: Some(state_hash), .. } = &mut message.body
            && (from == apart || to == apart)
            && applied_index(Some(*state_hash)) > beyond
        {
            state_hash.hash = !state_hash.hash;
        }
        message
    }
}

/// Traffic that a link withholds until it is released.
enum Held {
    /// A Raft message: its sequence number in the trace, and its encoded bytes.
    Message(u64, Vec<u8>),
    /// A snapshot transfer.
    Bulk(Transfer),
}

/// How often traffic with a long delay checks whether the network has healed, which makes it arrive sooner.
const POLL_INTERVAL: Micros = 500_000;

/// How often a connection retransmits data while its link is down.
pub(crate) const RETRANSMIT_EVERY: Micros = 200_000;

impl<H: Host> Net<H> {
    /// Creates a network with no members attached. `usual` is the default behaviour of every link.
    pub fn new(
        host: H,
        rng: Rng,
        probe: Probe,
        usual: Link,
        on_message: OnMessage,
        moments: Moments,
    ) -> Self {
        let inner = Mutex::new(Inner { usual, ..Inner::default() });
        let transports = OnceLock::new();
        Self(Arc::new(Shared { host, rng, probe, on_message, moments, inner, transports }))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Installs `observer`, which checks the peer messages of all members that start from now on.
    pub(crate) fn observe(&self, observer: Observer) {
        self.lock().observer = Some(observer);
    }

    /// Returns the current behaviour of the link from one address to another.
    pub fn link(&self, from: Address, to: Address) -> Link {
        let inner = self.lock();
        inner.links.get(&(from, to)).copied().unwrap_or(inner.usual)
    }

    /// Applies `change` to the link from one address to another, and drops or releases its traffic in flight
    /// accordingly.
    pub fn set_link(&self, from: Address, to: Address, change: impl FnOnce(&mut Link)) {
        let now = self.host.now();
        let mut inner = self.lock();
        let usual = inner.usual;
        let link = inner.links.entry((from, to)).or_insert(usual);
        let was_cut = link.cut;
        change(link);
        let healed = was_cut && !link.cut;
        let is_released = !link.held;
        let is_cut = !was_cut && link.cut;
        if healed {
            inner.healed_at.insert((from, to), now);
        }
        if is_cut && self.drops_in_flight(&mut inner) {
            inner.lost_by_cut_until.insert((from, to), now);
        }
        drop(inner);

        if is_released {
            self.release_withheld(from, to);
        }
        self.resume_connections(from, to);
    }

    /// Decides at random whether a cut or crash now drops the traffic in flight. All those at one instant share the
    /// decision.
    fn drops_in_flight(&self, inner: &mut Inner) -> bool {
        let now = self.host.now();
        if inner.in_flight_decision.at != now {
            inner.in_flight_decision = InFlightDecision { at: now, drops: self.rng.chance(500_000) };
        }
        inner.in_flight_decision.drops
    }

    /// Sends on the traffic that a link has withheld, with random delays that may reorder it.
    fn release_withheld(&self, from: Address, to: Address) {
        let held = self.lock().withheld.remove(&(from, to)).unwrap_or_default();
        let link = self.link(from, to);
        for held in held {
            let delay = self.delay(link) + self.rng.below(link.spread);
            match held {
                Held::Message(number, bytes) => self.carry(from, to, number, bytes, delay),
                Held::Bulk(transfer) => self.deliver_snapshot(transfer, delay),
            }
        }
    }

    fn carry(&self, from: Address, to: Address, number: u64, bytes: Vec<u8>, delay: Micros) {
        let net = self.clone();
        let sent = self.host.now();
        let arrive = move || {
            if net.lock().has_lost(from, to, sent) {
                net.probe.lost(number);
                return;
            }
            net.deliver(from, to, number, &bytes);
        };
        self.schedule_arrival(sent, sent + delay, Box::new(arrive));
    }

    /// Returns the arrival time of traffic that was sent at `sent` and scheduled to arrive at `at`. Once the network
    /// has healed, delayed traffic arrives promptly, as it would when a connection retransmits.
    pub fn due(&self, sent: Micros, at: Micros) -> Micros {
        let inner = self.lock();
        match inner.calm_from {
            Some(healed_at) if sent <= healed_at => at.min(healed_at + inner.usual.delay.1),
            _ => at,
        }
    }

    /// Runs `act` when traffic that was sent at `sent` arrives: at the time `at`, or earlier if the network heals
    /// first.
    fn schedule_arrival(&self, sent: Micros, at: Micros, act: Box<dyn FnOnce() + Send>) {
        let poll_at = self.host.now() + POLL_INTERVAL;
        if at <= poll_at {
            self.host.at(at, act);
            return;
        }
        let net = self.clone();
        let poll = move || {
            let due = net.due(sent, at).max(poll_at);
            net.schedule_arrival(sent, due, act);
        };
        self.host.at(poll_at, Box::new(poll));
    }

    /// Waits for the network delay `delay` of traffic that is sent now. The wait is cut short if the network heals.
    pub async fn travel(&self, delay: Micros) {
        let sent = self.host.now();
        let mut at = sent + delay;
        while self.host.now() < at {
            self.host.sleep_until(at.min(self.host.now() + POLL_INTERVAL)).await;
            at = self.due(sent, at);
        }
    }

    /// With the probability `link.echoes`, schedules `arrive` to deliver a duplicate of the current message much later.
    /// The duplicate is dropped if the network heals first.
    fn maybe_duplicate(&self, link: Link, arrive: impl FnOnce(&Self) + Send + 'static) {
        if !self.rng.chance(link.echoes) {
            return;
        }
        let net = self.clone();
        let sent = self.host.now();
        let arrive_unless_healed = move || {
            if net.lock().calm_from.is_none_or(|healed_at| sent > healed_at) {
                arrive(&net);
            }
        };
        let delay = self.rng.log_between(link.echo_after.0, link.echo_after.1);
        self.host.at(sent + delay, Box::new(arrive_unless_healed));
    }

    /// Returns the default behaviour of a link, which applies wherever no fault has changed it.
    pub fn usual(&self) -> Link {
        self.lock().usual
    }

    /// Ends all network faults: resets every link to `usual`, which becomes the default, and releases all withheld
    /// traffic.
    pub fn heal(&self, usual: Link) {
        for (from, to) in self.reset_links(usual) {
            self.release_withheld(from, to);
        }
        self.heal_connections();
    }

    /// Resets every link to `usual`, and returns the links (from, to) that still have withheld traffic.
    fn reset_links(&self, usual: Link) -> Vec<(Address, Address)> {
        let now = self.host.now();
        let mut inner = self.lock();
        let inner = &mut *inner;
        for (ends, link) in std::mem::take(&mut inner.links) {
            if link.cut {
                inner.healed_at.insert(ends, now);
            }
        }
        inner.usual = usual;
        inner.calm_from = Some(now);
        inner.withheld.keys().copied().collect()
    }

    /// Attaches a member's process to the network, and returns the interface through which it reaches its peers.
    pub fn open(
        &self,
        Place { address, ports, process }: Place,
        local: &Local,
        inbox: mpsc::Sender<PeerEvent>,
        disk: MemDisk,
        clock: SimClock<H>,
    ) -> SimPeers<H> {
        let peers = Peers::default();
        let observer = self.lock().observer.clone();
        let endpoint = Endpoint {
            process,
            ports,
            id: local.id,
            attached_at: self.host.now(),
            inbox: inbox.clone(),
            disk: disk.clone(),
            snap_dir: local.snap_dir.clone(),
            peers: peers.clone(),
            served: None,
            serve_relayed: None,
            observer: observer.clone(),
        };
        self.lock().endpoints.insert(address, endpoint);
        self.lock().refuses_from.remove(&address);
        self.set_headroom(local.id, Headroom::Ample);

        let net = self.clone();
        let known = peers.clone();
        let id = local.id;
        let mut peers = SimPeers {
            net: self.clone(),
            me: address,
            id,
            disk,
            clock,
            peers,
            observer,
            carrier: peers::Carrier::Messages,
        };
        if let Some(http) = self.open_http_peers(&peers, process, local, &inbox) {
            peers.carrier = peers::Carrier::Http(http);
        } else if let Some(links) = transport::Links::open(&peers, process, local, inbox) {
            peers.carrier = peers::Carrier::Transport(links);
        }
        if self.transports.get().is_none() {
            self.host.spawn(process, Box::pin(async move { net.dial(address, id, known).await }));
        }
        peers
    }

    /// Registers `served` as the handler of peer requests for the member at `address`.
    pub fn serve(&self, address: Address, served: Arc<dyn Served>) {
        if let Some(endpoint) = self.lock().endpoints.get_mut(&address) {
            endpoint.served = Some(served);
        }
    }

    /// Detaches the process at `address` from the network. At random, either its port refuses connections, or its
    /// machine vanishes and its traffic in flight is lost.
    pub fn close(&self, address: Address) {
        let mut inner = self.lock();
        let endpoint = inner.endpoints.remove(&address);
        if let Some(until) = inner.relayed_until.get_mut(&address) {
            *until = self.host.now().min(*until);
        }
        let vanished = endpoint.is_some() && self.drops_in_flight(&mut inner);
        if vanished {
            inner.lost_by_crash_until.insert(address, self.host.now());
        }
        drop(inner);
        if let Some(ended) = endpoint
            && !vanished
        {
            self.refuse_at(address, ended.id);
        }
        self.close_links(address, vanished);
    }

    fn delay(&self, link: Link) -> Micros {
        let (low, high) = link.delay;
        let usual = self.rng.between(low, high);
        if self.rng.chance(link.late) { usual * self.rng.between(2, 100) } else { usual }
    }

    /// Draws the delay of one message on the link from one address to another. Returns `None` if the message is lost.
    pub fn passage(&self, from: Address, to: Address) -> Option<Micros> {
        let link = self.link(from, to);
        if link.cut || self.rng.chance(link.loss) {
            return None;
        }
        Some(self.delay(link))
    }

    /// Makes `member` appear diverged, by falsifying the state hashes above the index `beyond` in heartbeats to and
    /// from it.
    pub fn set_apart(&self, member: Address, beyond: u64) {
        self.lock().apart = Some((member, beyond));
    }

    /// Stops falsifying state hashes for `member`, which has stopped to repair itself. Undoes [`Self::set_apart`].
    pub(crate) fn end_apart(&self, member: Address) {
        self.lock().apart.take_if(|(apart, _)| *apart == member);
    }

    /// Injects `message` directly into the inbox of the member at `to`, bypassing the links.
    pub fn bring(&self, to: Address, message: Message) {
        self.notify(to, PeerEvent::Message(message));
    }

    fn notify(&self, to: Address, event: PeerEvent) {
        if let Some(endpoint) = self.lock().endpoints.get(&to) {
            endpoint.notify(event);
        }
    }
}
