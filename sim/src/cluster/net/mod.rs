//! The simulated network: encoded messages, snapshots and questions between members, each link with faults of its
//! own.
//!
//! A link is one direction between two addresses. What travels is what production sends: the encoded `raftpb`
//! message, and a snapshot's body beside it. A link may be cut, lose, duplicate, delay and so reorder; what is on
//! its way when a link is cut, or when its sender dies, still arrives or is lost with it. An *echo* is a copy that comes
//! in long after, whatever became of the link and of both ends meanwhile: what raft has to bear, though no connection
//! does it.
//!
//! In some runs, messages and snapshots go through the shipped transport instead, on connections over these links
//! (`transport/`).

mod bandwidth;
mod bulk;
mod calls;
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
    runtime::{Local, PeerAnswer, PeerEvent, Question},
    storage::MemDisk,
    types::{ClusterId, NodeId, Revision},
    wire,
};
use tokio::sync::mpsc;

use bulk::Transfer;
pub use peers::SimPeers;
pub(crate) use relay::ServeRelayed;
pub(crate) use serving::Serving;

use super::{
    clock::SimClock,
    moments::{Moments, Output},
    observer::Observer,
    probe::Probe,
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros, PEER_PORT},
    },
    check::promises::applied_index,
    drivers::host::{Host, Process},
    plan::{Moment, link::Link},
};

/// What a member serves to its peers besides raft.
pub trait Served: Send + Sync {
    /// Answers what only a leader can.
    fn answer(&self, question: Question) -> Answering;
    /// Its cluster and who is in it.
    fn cluster(&self) -> (ClusterId, Vec<Member>);
    /// Answers a call about checks or repairs.
    fn call(&self, _request: Bytes) -> Coming<Bytes> {
        Box::pin(std::future::ready(None))
    }
    /// Its `HashKV`, and the revision that it has compacted to.
    fn hash_kv(&self, _at: Revision) -> Coming<(u32, Revision)> {
        Box::pin(std::future::ready(None))
    }
}

/// A response on its way, if there is one.
pub type Coming<T> = Pin<Box<dyn Future<Output = Option<T>> + Send>>;

/// An answer on its way.
pub type Answering = Pin<Box<dyn Future<Output = Result<PeerAnswer, Refusal>> + Send>>;

struct Endpoint {
    process: Process,
    /// At which ports it listens.
    ports: BTreeSet<u16>,
    id: NodeId,
    since: Micros,
    inbox: mpsc::Sender<PeerEvent>,
    disk: MemDisk,
    snap_dir: PathBuf,
    peers: Peers,
    served: Option<Arc<dyn Served>>,
    serve_relayed: Option<ServeRelayed>,
    observer: Option<Observer>,
}

impl Endpoint {
    /// A full inbox drops.
    fn tell(&self, event: PeerEvent) {
        self.observer.iter().for_each(|observer| observer.comes(self.id, &event));
        let _ = self.inbox.try_send(event);
    }
}

type Peers = Arc<Mutex<Known>>;

/// Whom a member's links know.
#[derive(Default)]
struct Known {
    /// Where its peers are.
    places: BTreeMap<NodeId, (Address, u16)>,
    /// Who was removed, and is told so.
    removed: BTreeSet<NodeId>,
}

/// Where a member is on the network, and which of its processes is there.
pub struct Place {
    /// Its address.
    pub address: Address,
    /// The ports at which it listens.
    pub ports: BTreeSet<u16>,
    /// The process.
    pub process: Process,
}

/// The network. Clones are the same one.
#[derive(Clone)]
pub struct Net<H: Host>(Arc<Shared<H>>);

/// Each message on its way holds it.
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

/// Hears of each message that a member sends.
pub type OnMessage = Arc<dyn Fn(&Message) + Send + Sync>;

#[derive(Default)]
struct Inner {
    endpoints: BTreeMap<Address, Endpoint>,
    links: BTreeMap<(Address, Address), Link>,
    usual: Link,
    /// Since when a link that was cut is whole again.
    healed: BTreeMap<(Address, Address), Micros>,
    /// What stays on its way: by link, the messages with their numbers.
    held: BTreeMap<(Address, Address), Vec<Held>>,
    /// When all links were healed: echoes of what was sent until then come no more, and what was late comes soon.
    calm_from: Option<Micros>,
    /// What was sent until then on a link is lost: it was cut.
    lost: BTreeMap<(Address, Address), Micros>,
    /// What was sent until then from an address is lost: its process ended.
    died: BTreeMap<Address, Micros>,
    /// Whether what is on its way now is lost with what ends now, and when that was drawn.
    drawn: (Micros, bool),
    /// Who has another state than all others from which index on, by what is told of state hashes.
    apart: Option<(Address, u64)>,
    /// Judges what members hand to their links, by what was put into their inboxes.
    observer: Option<Observer>,
    /// Whether snapshots are sent as etcd's database.
    etcd_snapshots: bool,
    /// When the peers notice that the process at an address has ended. They never do if its machine has vanished.
    refuses_from: BTreeMap<Address, Micros>,
    leader_priorities: BTreeMap<NodeId, i64>,
    /// Until when the process at an address has had a relay target.
    relayed_until: BTreeMap<Address, Micros>,
    /// The address, if any, that receives only so many bytes a second from its peers.
    narrow: Option<bandwidth::Narrow>,
}

impl Inner {
    /// Whether what was sent at a moment is lost by now.
    fn has_lost(&self, from: Address, to: Address, sent: Micros) -> bool {
        let ends = self.lost.get(&(from, to)).into_iter().chain(self.died.get(&from));
        ends.into_iter().any(|until| sent <= *until)
    }

    fn as_told(&self, from: Address, to: Address, mut message: Message) -> Message {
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

/// What stays on its way.
enum Held {
    /// A message with its number.
    Message(u64, Vec<u8>),
    /// A snapshot.
    Bulk(Transfer),
}

/// How often it is looked whether what is long on its way comes in sooner.
const LOOK_EVERY: Micros = 500_000;

/// How often a member whose peer does not answer dials it.
const DIAL_EVERY: Micros = 1_000_000;

impl<H: Host> Net<H> {
    /// A network without endpoints.
    pub fn new(
        host: H,
        rng: Rng,
        probe: Probe,
        usual: Link,
        on_message: OnMessage,
        moments: Moments,
    ) -> Self {
        let (inner, transports) = (Mutex::new(Inner { usual, ..Inner::default() }), OnceLock::new());
        Self(Arc::new(Shared { host, rng, probe, on_message, moments, inner, transports }))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Members that start from now on are observed.
    pub(crate) fn observe(&self, observer: Observer) {
        self.lock().observer = Some(observer);
    }

    /// How the link from one address to another behaves now.
    pub fn link(&self, from: Address, to: Address) -> Link {
        let inner = self.lock();
        inner.links.get(&(from, to)).copied().unwrap_or(inner.usual)
    }

    /// Changes one link.
    pub fn set_link(&self, from: Address, to: Address, change: impl FnOnce(&mut Link)) {
        let now = self.host.now();
        let mut inner = self.lock();
        let usual = inner.usual;
        let link = inner.links.entry((from, to)).or_insert(usual);
        let was_cut = link.cut;
        change(link);
        let (healed, goes_on) = (was_cut && !link.cut, !link.held);
        let is_cut = !was_cut && link.cut;
        if healed {
            inner.healed.insert((from, to), now);
        }
        if is_cut && self.takes_along(&mut inner) {
            inner.lost.insert((from, to), now);
        }
        drop(inner);
        if goes_on {
            self.release(from, to);
        }
        self.resume_connections(from, to);
    }

    /// Whether what ends now takes along what is on its way: one draw for all that ends at a moment.
    fn takes_along(&self, inner: &mut Inner) -> bool {
        let now = self.host.now();
        if inner.drawn.0 != now {
            inner.drawn = (now, self.rng.chance(500_000));
        }
        inner.drawn.1
    }

    /// What was held on a link goes on, in any order.
    fn release(&self, from: Address, to: Address) {
        let held = self.lock().held.remove(&(from, to)).unwrap_or_default();
        let link = self.link(from, to);
        for held in held {
            let delay = self.delay(link) + self.rng.below(link.spread);
            match held {
                Held::Message(number, bytes) => self.carry(from, to, number, bytes, delay),
                Held::Bulk(transfer) => self.carry_bulk(transfer, delay),
            }
        }
    }

    fn carry(&self, from: Address, to: Address, number: u64, bytes: Vec<u8>, delay: Micros) {
        let (net, sent) = (self.clone(), self.host.now());
        let arrive = move || {
            if net.lock().has_lost(from, to, sent) {
                return net.probe.lost(number);
            }
            net.deliver(from, to, number, &bytes);
        };
        self.arrive(sent, sent + delay, Box::new(arrive));
    }

    /// When something comes in that was sent at one moment and was to come in at another. What was late is soon there
    /// when the links are healed, as a connection sends again what did not get through.
    pub fn due(&self, sent: Micros, at: Micros) -> Micros {
        let inner = self.lock();
        let calm = inner.calm_from.filter(|calm| sent <= *calm);
        calm.map_or(at, |calm| at.min(calm + inner.usual.delay.1))
    }

    /// Does something when what was sent at one moment, and is to come in at another, does so.
    fn arrive(&self, sent: Micros, at: Micros, act: Box<dyn FnOnce() + Send>) {
        let look = self.host.now() + LOOK_EVERY;
        if at <= look {
            return self.host.at(at, act);
        }
        let net = self.clone();
        self.host.at(look, Box::new(move || net.arrive(sent, net.due(sent, at).max(look), act)));
    }

    /// Waits while something is on its way that is sent now and takes so long.
    pub async fn travel(&self, delay: Micros) {
        let sent = self.host.now();
        let mut at = sent + delay;
        while self.host.now() < at {
            self.host.sleep_until(at.min(self.host.now() + LOOK_EVERY)).await;
            at = self.due(sent, at);
        }
    }

    /// A copy of what was sent now comes in long after, if so drawn.
    fn echo(&self, link: Link, arrive: impl FnOnce(&Self) + Send + 'static) {
        if self.rng.chance(link.echoes) {
            let (net, sent) = (self.clone(), self.host.now());
            let again = move || {
                if net.lock().calm_from.is_none_or(|calm| sent > calm) {
                    arrive(&net);
                }
            };
            let after = self.rng.log_between(link.echo_after.0, link.echo_after.1);
            self.host.at(sent + after, Box::new(again));
        }
    }

    /// What links are like of which nobody has said anything else.
    pub fn usual(&self) -> Link {
        self.lock().usual
    }

    /// Makes all links what they usually are, and that something else from now on.
    pub fn heal(&self, usual: Link) {
        for (from, to) in self.mend(usual) {
            self.release(from, to);
        }
        self.heal_connections();
    }

    /// Makes all links what they are to be; gives those on which something is held.
    fn mend(&self, usual: Link) -> Vec<(Address, Address)> {
        let now = self.host.now();
        let mut inner = self.lock();
        let inner = &mut *inner;
        for (ends, _) in std::mem::take(&mut inner.links).into_iter().filter(|(_, link)| link.cut) {
            inner.healed.insert(ends, now);
        }
        inner.usual = usual;
        inner.calm_from = Some(now);
        inner.held.keys().copied().collect()
    }

    /// A member's process has an address now; gives its links.
    pub fn open(
        &self,
        Place { address, ports, process }: Place,
        local: &Local,
        inbox: mpsc::Sender<PeerEvent>,
        disk: MemDisk,
        clock: SimClock<H>,
    ) -> SimPeers<H> {
        let (peers, observer) = (Peers::default(), self.lock().observer.clone());
        let endpoint = Endpoint {
            process,
            ports,
            id: local.id,
            since: self.host.now(),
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
        let (net, known, id) = (self.clone(), peers.clone(), local.id);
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

    /// As a member's streams do: it dials its peers again and again, and one that has removed it says so.
    async fn dial(self, address: Address, id: NodeId, peers: Peers) {
        loop {
            self.host.sleep(DIAL_EVERY).await;
            let known = lock(&peers).places.clone();
            let reached = |(_, (peer, port)): &(NodeId, (Address, u16))| {
                !self.link(address, *peer).cut && !self.link(*peer, address).cut && self.listens(*peer, *port)
            };
            for (by, (peer, _)) in known.into_iter().filter(reached) {
                if self.turns_away(peer, id) {
                    self.tell(address, PeerEvent::TurnedAwayBy(by));
                }
            }
        }
    }

    /// Whether the member at an address tells `id`, should it dial, that it was removed.
    pub fn turns_away(&self, address: Address, id: NodeId) -> bool {
        let theirs = self.lock().endpoints.get(&address).map(|endpoint| endpoint.peers.clone());
        theirs.is_some_and(|theirs| lock(&theirs).removed.contains(&id))
    }

    /// Whether a port is one at which whoever is at an address listens, if somebody is.
    fn listens(&self, address: Address, port: u16) -> bool {
        self.lock().endpoints.get(&address).is_none_or(|endpoint| endpoint.ports.contains(&port))
    }

    /// Whether the member at one address knows where to dial the one at another.
    fn dialled(&self, from: Address, to: Address) -> bool {
        let peers = self.lock().endpoints.get(&from).map(|endpoint| endpoint.peers.clone());
        peers.is_some_and(|peers| {
            let known: Vec<(Address, u16)> = lock(&peers).places.values().copied().collect();
            known.into_iter().any(|(address, port)| address == to && self.listens(address, port))
        })
    }

    /// The member at an address serves its peers.
    pub fn serve(&self, address: Address, served: Arc<dyn Served>) {
        if let Some(endpoint) = self.lock().endpoints.get_mut(&address) {
            endpoint.served = Some(served);
        }
    }

    /// Nobody is at an address any more.
    pub fn close(&self, address: Address) {
        let mut inner = self.lock();
        let endpoint = inner.endpoints.remove(&address);
        inner.relayed_until.entry(address).and_modify(|until| *until = self.host.now().min(*until));
        let vanished = endpoint.is_some() && self.takes_along(&mut inner);
        if vanished {
            inner.died.insert(address, self.host.now());
        }
        drop(inner);
        if let Some(ended) = endpoint.filter(|_| !vanished) {
            self.refuse_at(address, ended.id);
        }
        self.close_links(address, vanished);
    }

    fn delay(&self, link: Link) -> Micros {
        let (low, high) = link.delay;
        let usual = self.rng.between(low, high);
        if self.rng.chance(link.late) { usual * self.rng.between(2, 100) } else { usual }
    }

    /// How long one thing is on its way over a link now; None if it never arrives.
    pub fn passage(&self, from: Address, to: Address) -> Option<Micros> {
        let link = self.link(from, to);
        (!link.cut && !self.rng.chance(link.loss)).then(|| self.delay(link))
    }

    /// All hashes of states beyond an index say from now on that this member's is another than that of the others.
    pub fn set_apart(&self, member: Address, beyond: u64) {
        self.lock().apart = Some((member, beyond));
    }

    /// A member that was set apart has stopped for a repair, so its hashes are told as they are again.
    pub(crate) fn end_apart(&self, member: Address) {
        self.lock().apart.take_if(|(apart, _)| *apart == member);
    }

    /// Tells those who watch that a member sends a message. Returns its number.
    fn announce(&self, from: Address, to: Address, message: &Message) -> u64 {
        let number = self.probe.sent(from, to, message);
        (self.on_message)(message);
        self.moments.output(from, Output::Message);
        match message.body {
            Body::Vote { pre: false, .. } => self.moments.come(Moment::Campaigns, from),
            Body::VoteReply { pre: false, granted: true } => self.moments.come(Moment::Votes, from),
            Body::TimeoutNow => self.moments.come(Moment::HandsOver, from),
            Body::Snapshot(_) => self.moments.come(Moment::SendsSnapshot, from),
            _ => {}
        }
        number
    }

    /// One message goes into a link.
    fn send(&self, from: Address, to: Address, message: &Message, bytes: Vec<u8>) {
        let (link, number) = (self.link(from, to), self.announce(from, to, message));
        // A connection never delivers twice. What raft promises to bear comes twice all the same; a proposal that did
        // would be two.
        let once = matches!(message.body, Body::Propose { .. });
        if !link.cut && !once && link.echoes > 0 {
            // Also of what is lost: then it is a message that takes very long.
            let bytes = bytes.clone();
            self.echo(link, move |net| net.deliver(from, to, number, &bytes));
        }
        if link.cut || self.rng.chance(link.loss) {
            self.probe.lost(number);
            // A link that is down is noticed, if not at once.
            if link.cut && self.rng.chance(500_000) {
                self.tell(from, PeerEvent::Unreachable(message.to));
            }
            return;
        }
        let put = |bytes| {
            if link.held {
                self.lock().held.entry((from, to)).or_default().push(Held::Message(number, bytes));
            } else if self.is_narrow(to) {
                self.carry_narrowly(from, to, number, bytes, matches!(message.body, Body::Append { .. }));
            } else {
                self.carry(from, to, number, bytes, self.delay(link));
            }
        };
        if !once && self.rng.chance(link.twice) {
            put(bytes.clone());
        }
        put(bytes);
    }

    fn deliver(&self, from: Address, to: Address, number: u64, bytes: &[u8]) {
        // What can't be decoded is dropped, as a real link drops it.
        let Ok(message) = wire::raft::decode_message(bytes) else { return self.probe.lost(number) };
        let inner = self.lock();
        let sender = inner.endpoints.get(&from);
        let Some(receiver) = inner.endpoints.get(&to) else { return self.probe.lost(number) };
        let mut known = lock(&receiver.peers);
        if known.removed.contains(&message.from) {
            self.probe.lost(number);
            // Who sent it may be gone, and another be at its address.
            if let Some(sender) = sender.filter(|sender| sender.id == message.from) {
                sender.tell(PeerEvent::TurnedAwayBy(message.to));
            }
            return;
        }
        if message.to != receiver.id {
            return self.probe.lost(number);
        }
        // As the peer port does by the sender's `X-PeerURLs`: one that is not known yet, or elsewhere, can be answered.
        let port = || sender.and_then(|sender| sender.ports.last().copied()).unwrap_or(PEER_PORT);
        if known.places.get(&message.from).is_none_or(|(address, _)| *address != from) {
            known.places.insert(message.from, (from, port()));
        }
        self.probe.delivered(number, to, bytes);
        receiver.tell(PeerEvent::Message(inner.as_told(from, to, message)));
    }

    /// A message comes in at an address, whoever sent it.
    pub fn bring(&self, to: Address, message: Message) {
        self.tell(to, PeerEvent::Message(message));
    }

    fn tell(&self, to: Address, event: PeerEvent) {
        if let Some(endpoint) = self.lock().endpoints.get(&to) {
            endpoint.tell(event);
        }
    }
}
