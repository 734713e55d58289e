//! The simulated world: members with their disks, tables and clocks, the network between them, and what they do to
//! be observed.
//!
//! A member is a slot at an address. Its disk, tables and clock outlive its processes; each process is one
//! incarnation of the shipped server, started by `Running::start` on the seams of [`super::seams`].

mod aftershocks;
mod archives;
mod audits;
mod disks;
mod endpoint;
mod ends;
mod flags;
mod ledger;
mod losses;
mod notes;
mod order;
mod peer;
mod planned_loss;
mod power_losses;
mod promises;
pub(crate) mod recovery;
mod repairs;
mod secrets;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use kontiki::{
    internals::{self, StopReason},
    membership::Member,
    raft::Message,
    server::{
        Exit, Handle,
        api::{Api, Connection, MemberApi as _, PerConnection as _},
        settings::MemberOptions,
    },
    storage::{MemBackend, MemDisk},
    types::NodeId,
};

use tokio::sync::{Semaphore, oneshot};

pub use self::ends::End;
pub(crate) use self::{losses::Loss, planned_loss::PlannedLoss};
use self::{peer::Peer, secrets::Remembering};

use super::{
    backend::SimBackend,
    bucket::Bucket,
    clock::{SimClock, TRUE_RATE},
    moments::Moments,
    net::Net,
    observer::Observer,
    pace::Pace,
    probe::{Event, Probe},
    seams::SimRuntime,
    threads::Stops,
};
use crate::{
    base::{
        fiber::atomically,
        lock::lock,
        rng::Rng,
        units::{Address, Micros, PEER_PORT, address_of, peer_url},
    },
    check,
    drivers::host::{Host, Process},
    history::{self, History, MessageFact},
    plan::{ClusterSettings, Extra, Flags, Moment},
};

/// A running member, as the world holds it.
pub type SimHandle<H> = Handle<SimRuntime<H>>;

/// The data directory of each member.
pub const DATA: &str = "/data";

/// The world. Clones are the same one.
#[derive(Clone)]
pub struct World<H: Host> {
    /// What runs the tasks.
    pub host: H,
    /// The network.
    pub net: Net<H>,
    /// What faults wait for.
    pub moments: Moments,
    /// What is seen.
    pub probe: Probe,
    /// Draws that the world makes.
    pub rng: Rng,
    /// The cluster's knobs.
    pub knobs: Arc<ClusterSettings>,
    /// Judges the promises of members.
    pub(crate) observer: Observer,
    /// What was seen of each process of a gRPC proxy.
    pub(crate) proxies: Arc<Mutex<Vec<Arc<Mutex<check::proxy::Observer>>>>>,
    /// Set in the runs that enumerate power losses. It takes the place of the aftershocks.
    pub(crate) planned_loss: Option<Arc<PlannedLoss>>,
    /// Once this is set, no thread of a member is preempted any more.
    pub(crate) stops_ended: Arc<OnceLock<()>>,
    /// Has no permits. It is closed when the clients that stall for good have to leave.
    leaving: Arc<Semaphore>,
    seed: u64,
    extras: Arc<BTreeSet<Extra>>,
    hasher: Arc<Remembering>,
    ledger: Arc<Mutex<check::ledger::Ledger>>,
    state: Arc<Mutex<State<H>>>,
}

struct State<H: Host> {
    slots: BTreeMap<Address, Slot<H>>,
    history: History,
    /// What should never be, found while the run goes.
    failures: Vec<String>,
    /// To which revisions members have compacted.
    compacted: BTreeSet<i64>,
    /// Whether members that start now may grow as large as they want to.
    roomy: bool,
    may_fork: bool,
    has_had_flaw: bool,
    /// The store of the continuous backup, if there is one.
    bucket: Option<Bucket<H>>,
    aftershocks: Option<aftershocks::Aftershocks>,
}

struct Slot<H: Host> {
    disk: MemDisk,
    tables: MemBackend,
    clock: SimClock<H>,
    pace: Pace,
    /// `--initial-cluster`, and whether the cluster is there already.
    cluster: BTreeMap<String, Vec<String>>,
    existing: bool,
    /// The ports at which it listens for its peers; the last one is where it is to be found.
    ports: BTreeSet<u16>,
    /// Flags of its own.
    flags: Option<Flags>,
    started_with: Option<MemberOptions>,
    /// Known after the first start.
    id: Option<NodeId>,
    /// How often the member of this id was started.
    incarnation: u32,
    process: Option<Process>,
    up: Option<SimHandle<H>>,
    /// Its services.
    api: Option<Api<SimHandle<H>>>,
    /// The backup of its last process, and when that began to serve.
    backup: Option<(internals::Backup, Micros)>,
    /// A fault of its disk was injected: it may stop by itself, and refuse to start.
    excused: bool,
    /// It may start without what it had promised.
    forgets: bool,
    /// Its disk is not there: an empty one is in its place.
    unmounted: bool,
    /// Out of the cluster, or beyond repair.
    given_up: bool,
    /// Asks its process to stop.
    stop: Option<oneshot::Sender<()>>,
    /// Why its last process ended by itself, if it did.
    last_words: Option<String>,
    health: repairs::Health,
    /// The aftershock that waits in its disk.
    armed: Option<aftershocks::Armed>,
    /// `--force-new-cluster`.
    forced: bool,
}

/// How a member's name is made from its address.
pub fn name(address: Address) -> String {
    format!("m{address}")
}

/// What a member's process tells of itself; holds no lock of the world while the member's code runs.
impl<H: Host> World<H> {
    /// A world with `knobs.members` slots, none of which is up.
    pub fn new(host: H, knobs: ClusterSettings, seed: u64, keep_trace: bool) -> Self {
        Self::with_extras(host, knobs, seed, BTreeSet::new(), keep_trace)
    }

    /// Likewise, for a run with extras.
    pub(crate) fn with_extras(
        host: H,
        knobs: ClusterSettings,
        seed: u64,
        mut extras: BTreeSet<Extra>,
        keep_trace: bool,
    ) -> Self {
        extras.extend(host.has_wire().then_some(Extra::Transport));
        let rng = Rng::of(seed, "world");
        let clock = host.clone();
        let probe = Probe::new(move || clock.now(), keep_trace);
        let state = State {
            slots: BTreeMap::new(),
            history: History::default(),
            failures: Vec::new(),
            compacted: BTreeSet::new(),
            roomy: false,
            may_fork: false,
            has_had_flaw: false,
            bucket: None,
            aftershocks: None,
        };
        let state = Arc::new(Mutex::new(state));
        let (seen, clock) = (state.clone(), host.clone());
        let on_message = move |message: &Message| {
            if let Some(fact) = MessageFact::of(history::Micros(clock.now()), message) {
                notes::look_at_campaign(&seen, &fact);
                order::push_message(&mut lock(&seen).history, fact);
            }
        };
        let draws = Rng::of(seed, "network");
        let moments = Moments::default();
        let net = Net::new(
            host.clone(),
            draws,
            probe.clone(),
            knobs.link,
            Arc::new(move |message| atomically(|| on_message(message))),
            moments.clone(),
        );
        let clock = host.clone();
        let observer = Observer::new(move || clock.now(), probe.clone(), 2 * knobs.drift_ppm);
        net.observe(observer.clone());
        let world = Self {
            host,
            net,
            moments,
            probe,
            rng,
            knobs: Arc::new(knobs),
            observer,
            proxies: Arc::default(),
            planned_loss: None,
            stops_ended: Arc::default(),
            leaving: Arc::new(Semaphore::new(0)),
            seed,
            extras: Arc::new(extras),
            hasher: Arc::default(),
            ledger: Arc::default(),
            state,
        };
        world.choose_network();
        let cluster: BTreeMap<_, _> =
            (1..=world.knobs.members).map(|n| (name(n), vec![peer_url(n)])).collect();
        for address in 1..=world.knobs.members {
            world.add_slot(address, cluster.clone(), false);
        }
        world
    }

    /// Whether the run has an extra.
    pub(crate) fn has(&self, extra: Extra) -> bool {
        self.extras.contains(&extra)
    }

    fn lock(&self) -> MutexGuard<'_, State<H>> {
        lock(&self.state)
    }

    fn slot<T>(&self, address: Address, act: impl FnOnce(&mut Slot<H>) -> T) -> Option<T> {
        self.lock().slots.get_mut(&address).map(act)
    }

    /// Makes a place for a member that starts with this `--initial-cluster`, on an empty disk.
    pub fn add_slot(&self, address: Address, cluster: BTreeMap<String, Vec<String>>, existing: bool) {
        let drift = self.knobs.drift_ppm;
        let rate = TRUE_RATE - drift / 2 + self.rng.below(drift + 1);
        let slot = Slot {
            disk: MemDisk::new(),
            tables: MemBackend::new(),
            clock: SimClock::new(self.host.clone(), self.rng.below(1_000_000_000), rate),
            pace: Pace::new(&self.knobs),
            cluster,
            existing,
            ports: BTreeSet::from([PEER_PORT]),
            flags: None,
            started_with: None,
            id: None,
            incarnation: 0,
            process: None,
            up: None,
            api: None,
            backup: None,
            stop: None,
            excused: false,
            forgets: false,
            unmounted: false,
            given_up: false,
            last_words: None,
            health: repairs::Health::default(),
            armed: None,
            forced: false,
        };
        self.lock().slots.insert(address, slot);
    }

    /// The addresses at which a member is or was.
    pub fn addresses(&self) -> Vec<Address> {
        self.lock().slots.keys().copied().collect()
    }

    /// Some address at which a member is or was; none when the run has ended and there is nobody left to ask.
    pub fn anywhere(&self, rng: &Rng) -> Option<Address> {
        let addresses = self.addresses();
        (!addresses.is_empty()).then(|| *rng.pick(&addresses))
    }

    /// The addresses whose members are part of the cluster.
    pub fn living(&self) -> Vec<Address> {
        let state = self.lock();
        state.slots.iter().filter(|(_, slot)| !slot.given_up).map(|(address, _)| *address).collect()
    }

    /// The addresses of the members that vote, as the leader knows them, or any other.
    pub fn voters(&self) -> Vec<Address> {
        let knows = self
            .leader()
            .or_else(|| self.living().into_iter().find(|address| self.handle(*address).is_some()));
        knows.map(|address| self.voters_known_to(address)).unwrap_or_default()
    }

    /// The addresses of the members that vote, as the one at an address knows them; none if it does not serve.
    pub fn voters_known_to(&self, address: Address) -> Vec<Address> {
        Self::voters_among(self.handle(address).map(|handle| handle.members()))
    }

    /// The same, once it has applied the log that it has started with.
    pub(crate) fn voters_after_replay(&self, address: Address) -> Vec<Address> {
        Self::voters_among(self.handle(address).map(|handle| handle.members_known()))
    }

    fn voters_among(members: Option<Vec<Member>>) -> Vec<Address> {
        let voters = members.unwrap_or_default().into_iter().filter(|member| !member.learner);
        voters.filter_map(|member| member.peer_urls.iter().find_map(|url| address_of(url))).collect()
    }

    /// An address where nobody has been.
    pub fn free_address(&self) -> Address {
        self.lock().slots.keys().next_back().map_or(1, |last| last + 1)
    }

    /// The member at an address, if it serves.
    pub fn handle(&self, address: Address) -> Option<SimHandle<H>> {
        self.slot(address, |slot| slot.up.clone()).flatten()
    }

    /// Whether the member at an address serves, and takes itself for a learner.
    pub fn learns(&self, address: Address) -> bool {
        self.handle(address).is_some_and(|handle| handle.is_learner())
    }

    /// Its services. A server opens its client port only when the member takes part.
    pub fn api(&self, address: Address) -> Option<(Process, Api<SimHandle<H>>)> {
        self.slot(address, |slot| {
            let api = slot.api.as_ref().filter(|_| slot.up.is_some() && !slot.unmounted)?;
            Some((slot.process?, api.over(&Connection::default())))
        })?
    }

    /// Whether a process runs at an address, serving or not.
    pub fn runs(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.process.is_some()).unwrap_or(false)
    }

    /// The id of the member at an address, once it has been up.
    pub fn id(&self, address: Address) -> Option<NodeId> {
        self.slot(address, |slot| slot.id).flatten()
    }

    /// The address of the member that leads, as far as members believe: the one of the newest term.
    pub fn leader(&self) -> Option<Address> {
        let ups: Vec<_> = {
            let state = self.lock();
            state.slots.iter().filter_map(|(address, slot)| Some((*address, slot.up.clone()?))).collect()
        };
        let leads =
            ups.iter().filter(|(_, handle)| *handle.leader().borrow() == Some(handle.header().member));
        leads.max_by_key(|(_, handle)| handle.header().term).map(|(address, _)| *address)
    }

    /// The disk at an address.
    pub fn disk(&self, address: Address) -> Option<MemDisk> {
        self.slot(address, |slot| slot.disk.clone())
    }

    /// The clock at an address.
    pub fn clock(&self, address: Address) -> Option<SimClock<H>> {
        self.slot(address, |slot| slot.clock.clone())
    }

    /// The disk's speed at an address.
    pub fn pace(&self, address: Address) -> Option<Pace> {
        self.slot(address, |slot| slot.pace.clone())
    }

    /// The process at an address.
    pub fn process(&self, address: Address) -> Option<Process> {
        self.slot(address, |slot| slot.process).flatten()
    }

    /// It is not counted on any more.
    pub fn give_up(&self, address: Address) {
        self.slot(address, |slot| slot.given_up = true);
    }

    /// The term that the member at an address is in, if it serves.
    pub fn term(&self, address: Address) -> Option<u64> {
        self.handle(address).map(|handle| handle.header().term.0)
    }

    /// It is counted on again.
    pub fn take_back(&self, address: Address) {
        self.slot(address, |slot| slot.given_up = false);
    }

    /// Notes what should never be.
    pub fn fail(&self, what: String) {
        self.probe.event(|| Event::Fault { member: 0, text: format!("FAILURE: {what}") });
        self.lock().failures.push(what);
    }

    /// Notes what should never be, if there is something.
    pub fn fail_if(&self, wrong: Option<String>) {
        wrong.into_iter().for_each(|wrong| self.fail(wrong));
    }

    /// What should never be and was.
    pub fn failures(&self) -> Vec<String> {
        self.observer.broken().into_iter().chain(self.lock().failures.clone()).collect()
    }

    /// Writes into the history.
    pub fn record<T>(&self, write: impl FnOnce(&mut History) -> T) -> T {
        write(&mut self.lock().history)
    }

    /// The history so far; it is empty afterwards.
    pub fn take_history(&self) -> History {
        std::mem::take(&mut self.lock().history)
    }

    /// The time, as histories have it.
    pub fn time(&self) -> history::Micros {
        history::Micros(self.host.now())
    }

    /// Starts the member at an address, unless it runs. What becomes of it shows later.
    pub fn start(&self, address: Address) {
        let bits = self.seed ^ self.rng.bits();
        let ClusterSettings { stops: (chance, span_max), read, .. } = *self.knobs;
        let stops = Stops::new(Rng::of(bits, "stops"), chance, span_max).until(self.stops_ended.clone());
        let roomy = self.lock().roomy;
        let bucket = self.bucket();
        let started = self.slot(address, |slot| {
            if slot.process.is_some() {
                return None;
            }
            let process = self.host.start(address);
            slot.process = Some(process);
            slot.last_words = None;
            let backend = SimBackend::new(
                slot.tables.clone(),
                self.on_batch(address, slot.incarnation),
                stops.clone(),
                read,
                slot.pace.clone(),
            )
            .noting(self.on_rows(address))
            .with_files_on(self.has(Extra::TableFiles).then(|| slot.disk.clone()))
            .limited(self.has(Extra::SmallLimits).then_some(self.seed))
            .checked(self.integrity(), slot.health.flawed.clone());
            let runtime = SimRuntime {
                host: self.host.clone(),
                process,
                address,
                disk: slot.disk.clone(),
                backend: Self::archiving(bucket, address, slot, backend),
                clock: slot.clock.clone(),
                pace: slot.pace.clone(),
                net: self.net.clone(),
                rng: Rng::of(bits, "member"),
                stops,
                ports: slot.ports.clone(),
            };
            let options = self.options(address, slot, roomy);
            slot.started_with = Some(options.clone());
            Some((runtime, options))
        });
        if let Some((runtime, options)) = started.flatten() {
            self.probe.event(|| Event::Start { member: address });
            self.note_repair(address);
            self.note_recovered_log(address);
            self.follow_start(address);
            let (world, process) = (self.clone(), runtime.process);
            self.host.spawn(process, Box::pin(async move { world.live(address, runtime, options).await }));
        }
    }

    /// A member's life: it boots, serves, and may end by itself.
    async fn live(self, address: Address, runtime: SimRuntime<H>, options: MemberOptions) {
        let settings = runtime.settings(options);
        let mut running = match internals::start(runtime, settings).await {
            Ok(running) => running,
            Err(reason) => return self.ended(address, format!("it can't start: {}", reason.into_fault())),
        };
        let handle = running.handle.clone();
        let id = handle.header().member;
        self.note_repair(address);
        self.note_boot_after_damage(address, id);
        self.note_founders(address, &handle);
        self.observe(address, &handle);
        self.net.serve(address, Arc::new(Peer(handle.clone())));
        let (serving, (stop, asked)) = (self.open_endpoint(address, &handle), oneshot::channel());
        self.slot(address, |slot| {
            slot.id = Some(id);
            slot.up = Some(handle.clone());
            slot.api = Some(serving.api.clone());
            slot.stop = Some(stop);
            slot.backup = internals::Backup::of(&running).map(|backup| (backup, self.host.now()));
        });
        let at = self.time();
        self.record(|history| history.ups.push(history::Up { at, member: address, node: id.0 }));
        self.probe.event(|| Event::Up { member: address, id: id.to_string() });
        let watching = self.clone();
        let process = self.process(address).unwrap_or(Process::WORLD);
        if let Some((_, api)) = self.api(address) {
            self.host.serve(process, address, api);
        }
        self.host.spawn(process, Box::pin(async move { watching.watch_leader(address, handle).await }));
        self.keep_auditing(address);
        let may_serve = running.may_serve();
        self.host.spawn(process, Box::pin(may_serve));
        let reason = tokio::select! {
            biased;
            reason = internals::stopped(&mut running) => reason,
            Ok(()) = asked => return self.stop_cleanly(address, running, serving).await,
        };
        let awaits_repair = matches!(reason, StopReason::Repair { .. });
        match Exit::from(reason) {
            Exit::Fault(fault) if awaits_repair => self.restart_for_repair(address, fault.to_string()),
            Exit::Removed => {
                let wrong = self.record(|history| check::members::removed(history, address, id.0));
                self.fail_if(wrong);
                self.probe.event(|| Event::Exit { member: address, why: "it was removed".into() });
                self.give_up(address);
                self.clear(address, None);
            }
            Exit::Fault(fault) => self.ended(address, fault.to_string()),
            Exit::Stopped => self.ended(address, "it stopped".into()),
        }
    }

    /// Shows whom a member takes for the leader.
    async fn watch_leader(&self, address: Address, handle: SimHandle<H>) {
        let mut leader = handle.leader().clone();
        loop {
            let now = *leader.borrow_and_update();
            let header = handle.header();
            let (term, leads) = (header.term.0, now == Some(header.member));
            self.probe.fold(&[address as u8, leads.into()]);
            if now.is_some() {
                self.probe.event(|| Event::Lead { member: address, term, leads });
            }
            if leads {
                self.moments.come(Moment::Leads, address);
                self.probe.count("leader elected");
            }
            if leader.changed().await.is_err() {
                return;
            }
        }
    }

    /// Tells the clients that stall for good to close their streams, so that members can release what these hold.
    pub(crate) fn let_clients_leave(&self) {
        self.leaving.close();
    }

    pub(crate) fn have_clients_left(&self) -> bool {
        self.leaving.is_closed()
    }

    /// Waits for [`Self::let_clients_leave`].
    pub(crate) async fn until_clients_leave(&self) {
        drop(self.leaving.acquire().await);
    }

    /// Moves on when a time has come.
    pub async fn until(&self, at: Micros) {
        self.host.sleep_until(at).await;
    }
}
