//! The simulated cluster, [`SimCluster`]: members with their disks, backends and clocks, the network between them, and
//! the recording of what they do. The nemesis, the clients and the checks all act through it.
//!
//! Each member has a slot at one address. Its disk, backend and clock persist across restarts. Each process is one run
//! of the production server, started by `Running::start` on the runtime in [`super::seams`].

mod aftershocks;
mod age;
mod archives;
mod audits;
mod disks;
mod endpoint;
mod ends;
mod flags;
mod invariants;
mod ledger;
mod losses;
mod notes;
mod occasions;
mod order;
mod pauses;
mod peer;
mod phases;
mod planned_loss;
mod power_losses;
pub(crate) mod recovery;
mod repairs;
mod rollback;
mod secrets;
mod starts;
mod transport;
mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use kontiki::{
    internals,
    membership::Member,
    server::{
        Handle,
        api::{Api, Connection, MemberApi as _, PerConnection as _},
        settings::MemberOptions,
    },
    storage::{MemBackend, MemDisk},
    types::NodeId,
};

use tokio::sync::oneshot;

pub use self::ends::End;
pub(crate) use self::{losses::Loss, occasions::Occasion, planned_loss::PlannedLoss};
use self::{occasions::Occasions, phases::Phases, secrets::RecordingHasher};

use super::{
    bucket::Bucket,
    clock::{SimClock, TRUE_RATE},
    moments::Moments,
    net::Net,
    observer::Observer,
    pace::Pace,
    probe::{Event, Probe},
    seams::SimRuntime,
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros, PEER_PORT, address_of, peer_url},
    },
    check,
    drivers::host::{Host, Process},
    history::{self, History},
    plan::{ClusterSettings, Flags, ScenarioOption},
};

/// The server's `Handle` to a running member, instantiated for the simulated runtime.
pub type SimHandle<H> = Handle<SimRuntime<H>>;

/// The path of the data directory on each member's simulated disk.
pub const DATA: &str = "/data";

/// A simulated cluster: its members, their network, and the recorded history of the run. Clones share all state.
#[derive(Clone)]
pub struct SimCluster<H: Host> {
    /// The driver that runs the cluster's tasks and provides virtual time.
    pub host: H,
    /// The simulated network between members and clients.
    pub net: Net<H>,
    /// The trigger events in members, such as votes and snapshots, that faults can wait for.
    pub moments: Moments,
    /// The recorder of the run's trace, event counts and determinism hash.
    pub probe: Probe,
    /// The generator for the cluster's own random choices, such as clock drift and what a crash loses.
    pub rng: Rng,
    /// The cluster's settings from the run's plan.
    pub knobs: Arc<ClusterSettings>,
    /// Checks the members' invariants at each message, response and disk operation.
    pub(crate) observer: Observer,
    /// The oracle state of each gRPC proxy process that the run has started.
    pub(crate) proxies: Arc<Mutex<Vec<Arc<Mutex<check::proxy::Observer>>>>>,
    /// In runs that enumerate power losses, the one power loss to inject. It replaces the random faults during
    /// recovery.
    pub(crate) planned_loss: Option<Arc<PlannedLoss>>,
    /// Once this is set, the members' worker threads are no longer preempted.
    pub(crate) stops_ended: Arc<OnceLock<()>>,
    /// The moments in members that workloads can act on, such as a recovery.
    pub(crate) occasions: Occasions,
    phases: Phases,
    seed: u64,
    scenario_options: Arc<BTreeSet<ScenarioOption>>,
    hasher: Arc<RecordingHasher>,
    ledger: Arc<Mutex<check::ledger::Ledger>>,
    state: Arc<Mutex<State<H>>>,
}

struct State<H: Host> {
    slots: BTreeMap<Address, Slot<H>>,
    history: History,
    /// The violations that were detected during the run, as opposed to those found in the history afterwards.
    failures: Vec<String>,
    /// The revisions at which any member has begun a compaction.
    compacted: BTreeSet<i64>,
    /// Whether members that start from now on have no backend size quota.
    no_quota: bool,
    may_fork: bool,
    has_had_flaw: bool,
    /// The object store of the continuous backup, if the run has one.
    bucket: Option<Bucket<H>>,
    aftershocks: Option<aftershocks::Aftershocks>,
    pauses: pauses::Pauses,
}

struct Slot<H: Host> {
    disk: MemDisk,
    tables: MemBackend,
    clock: SimClock<H>,
    pace: Pace,
    /// The member's `--initial-cluster`, as peer URLs by name. `existing` is `--initial-cluster-state=existing`.
    initial_cluster: BTreeMap<String, Vec<String>>,
    existing: bool,
    /// The ports on which the member listens for its peers. The highest is the one in its advertised peer URL.
    ports: BTreeSet<u16>,
    /// Flags that override the cluster-wide ones for this member.
    flags: Option<Flags>,
    started_with: Option<MemberOptions>,
    /// The member's id. `None` until its first start has completed.
    id: Option<NodeId>,
    /// The number of earlier processes of this member, which identifies its current process. Reset when the disk is
    /// wiped.
    incarnation: u32,
    process: Option<Process>,
    up: Option<SimHandle<H>>,
    /// The member's gRPC services, while it is serving.
    api: Option<Api<SimHandle<H>>>,
    /// The continuous-backup status of the member's latest process, and the time at which that process began to serve.
    backup: Option<(internals::Backup, Micros)>,
    /// Whether the member may exit or fail to start without failing the run, usually because of an injected disk fault.
    is_exempt: bool,
    /// Whether an injected disk fault may have made the member lose votes or entries that it had acknowledged.
    forgets: bool,
    /// Whether the member's disk is temporarily replaced by an empty one.
    unmounted: bool,
    /// Whether the member is no longer expected to serve, because it was removed or is beyond repair.
    given_up: bool,
    /// Asks the member's process to shut down gracefully. `None` once that has been requested.
    stop: Option<oneshot::Sender<()>>,
    /// The reason for which the member's last process exited by itself, if it did.
    exit_reason: Option<String>,
    health: repairs::Health,
    /// The crash or error that is scheduled for a future operation of the member's disk, if any.
    armed: Option<aftershocks::Armed>,
    /// Whether the member starts with `--force-new-cluster`.
    forced: bool,
}

/// Returns the name of the member at `address`, such as `m1`.
pub fn name(address: Address) -> String {
    format!("m{address}")
}

/// Starts and inspects members. No lock of the `SimCluster` is held while a member's code runs.
impl<H: Host> SimCluster<H> {
    /// Creates a simulated cluster of `knobs.members` members, none of which has been started yet.
    pub fn new(host: H, knobs: ClusterSettings, seed: u64, keep_trace: bool) -> Self {
        Self::with_scenario_options(host, knobs, seed, BTreeSet::new(), keep_trace)
    }

    /// Creates a simulated cluster of members that have not been started yet, with the scenario options `options`.
    pub(crate) fn with_scenario_options(
        host: H,
        knobs: ClusterSettings,
        seed: u64,
        mut options: BTreeSet<ScenarioOption>,
        keep_trace: bool,
    ) -> Self {
        if host.has_wire() {
            options.insert(ScenarioOption::Transport);
        }
        let rng = Rng::of(seed, "world");
        let clock = host.clone();
        let probe = Probe::new(move || clock.now(), keep_trace);
        let state = State {
            slots: BTreeMap::new(),
            history: History::default(),
            failures: Vec::new(),
            compacted: BTreeSet::new(),
            no_quota: false,
            may_fork: false,
            has_had_flaw: false,
            bucket: None,
            aftershocks: None,
            pauses: pauses::Pauses::default(),
        };
        let state = Arc::new(Mutex::new(state));
        let ledger = Arc::<Mutex<check::ledger::Ledger>>::default();

        let on_message = notes::on_message(host.clone(), probe.clone(), state.clone(), ledger.clone());
        let moments = Moments::default();
        let network_rng = Rng::of(seed, "network");
        let net = Net::new(host.clone(), network_rng, probe.clone(), knobs.link, on_message, moments.clone());
        let clock = host.clone();
        let observer = Observer::new(move || clock.now(), probe.clone(), 2 * knobs.drift_ppm);
        net.observe(observer.clone());

        let cluster = Self {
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
            occasions: Occasions::default(),
            phases: Phases::default(),
            seed,
            scenario_options: Arc::new(options),
            hasher: Arc::default(),
            ledger,
            state,
        };
        cluster.choose_network();
        cluster.add_initial_members();
        cluster
    }

    fn add_initial_members(&self) {
        let addresses = 1..=self.knobs.members;
        let initial_cluster: BTreeMap<_, _> =
            addresses.clone().map(|n| (name(n), vec![peer_url(n)])).collect();
        for address in addresses {
            self.add_slot(address, initial_cluster.clone(), false);
        }
    }

    /// Returns whether the scenario option `option` is enabled in this run.
    pub(crate) fn has(&self, option: ScenarioOption) -> bool {
        self.scenario_options.contains(&option)
    }

    /// Returns the scenario options that are enabled in this run.
    pub(crate) fn scenario_options(&self) -> BTreeSet<ScenarioOption> {
        BTreeSet::clone(&self.scenario_options)
    }

    fn lock(&self) -> MutexGuard<'_, State<H>> {
        lock(&self.state)
    }

    fn slot<T>(&self, address: Address, act: impl FnOnce(&mut Slot<H>) -> T) -> Option<T> {
        self.lock().slots.get_mut(&address).map(act)
    }

    /// Adds a stopped member with an empty disk at `address`. `initial_cluster` is its `--initial-cluster`, and with
    /// `existing` it joins.
    pub fn add_slot(&self, address: Address, initial_cluster: BTreeMap<String, Vec<String>>, existing: bool) {
        let drift = self.knobs.drift_ppm;
        let rate = TRUE_RATE - drift / 2 + self.rng.below(drift + 1);
        let slot = Slot {
            disk: MemDisk::new(),
            tables: MemBackend::new(),
            clock: SimClock::new(self.host.clone(), self.rng.below(1_000_000_000), rate),
            pace: Pace::new(&self.knobs),
            initial_cluster,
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
            is_exempt: false,
            forgets: false,
            unmounted: false,
            given_up: false,
            exit_reason: None,
            health: repairs::Health::default(),
            armed: None,
            forced: false,
        };
        self.lock().slots.insert(address, slot);
    }

    /// Returns the addresses of all members, including those that are down or were removed.
    pub fn addresses(&self) -> Vec<Address> {
        self.lock().slots.keys().copied().collect()
    }

    /// Returns the address of a random member, which may be down or removed. Returns `None` after the run has ended.
    pub fn anywhere(&self, rng: &Rng) -> Option<Address> {
        let addresses = self.addresses();
        if addresses.is_empty() { None } else { Some(*rng.pick(&addresses)) }
    }

    /// Returns the addresses of the members that are still expected to serve, whether or not they are running now.
    pub fn living(&self) -> Vec<Address> {
        let state = self.lock();
        state.slots.iter().filter(|(_, slot)| !slot.given_up).map(|(address, _)| *address).collect()
    }

    /// Returns the addresses of the voters according to the leader, or to any serving member if there is no leader.
    pub fn voters(&self) -> Vec<Address> {
        if let Some(leader) = self.leader() {
            return self.voters_known_to(leader);
        }
        match self.living().into_iter().find(|address| self.handle(*address).is_some()) {
            Some(serving) => self.voters_known_to(serving),
            None => Vec::new(),
        }
    }

    /// Returns the addresses of the voters according to the member at `address`; empty if that member is not serving.
    pub fn voters_known_to(&self, address: Address) -> Vec<Address> {
        Self::voters_among(self.handle(address).map(|handle| handle.members()))
    }

    /// Returns the addresses of the voters that the member at `address` will know once it has applied the log it
    /// started with.
    pub(crate) fn voters_after_replay(&self, address: Address) -> Vec<Address> {
        Self::voters_among(self.handle(address).map(|handle| handle.members_known()))
    }

    fn voters_among(members: Option<Vec<Member>>) -> Vec<Address> {
        let voters = members.unwrap_or_default().into_iter().filter(|member| !member.learner);
        voters.filter_map(|member| member.peer_urls.iter().find_map(|url| address_of(url))).collect()
    }

    /// Returns an address that no member has used yet.
    pub fn free_address(&self) -> Address {
        self.lock().slots.keys().next_back().map_or(1, |last| last + 1)
    }

    /// Returns the server handle of the member at `address`, or `None` if that member is not serving.
    pub fn handle(&self, address: Address) -> Option<SimHandle<H>> {
        self.slot(address, |slot| slot.up.clone()).flatten()
    }

    /// Returns whether the member at `address` is serving and considers itself a learner.
    pub fn learns(&self, address: Address) -> bool {
        self.handle(address).is_some_and(|handle| handle.is_learner())
    }

    /// Returns the process and gRPC services of the member at `address`, or `None` unless it is serving with its own
    /// disk.
    pub fn api(&self, address: Address) -> Option<(Process, Api<SimHandle<H>>)> {
        let state = self.lock();
        let slot = state.slots.get(&address)?;
        if slot.up.is_none() || slot.unmounted {
            return None;
        }
        let api = slot.api.as_ref()?;
        Some((slot.process?, api.over(&Connection::default())))
    }

    /// Returns whether the member at `address` has a process, even one that is not serving yet.
    pub fn runs(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.process.is_some()).unwrap_or(false)
    }

    /// Returns the id of the member at `address`, or `None` if it has never completed a start.
    pub fn id(&self, address: Address) -> Option<NodeId> {
        self.slot(address, |slot| slot.id).flatten()
    }

    /// Returns the address of the member that believes it is the leader. If several do, the one with the highest term
    /// wins.
    pub fn leader(&self) -> Option<Address> {
        // The handles are collected first, because no lock of the `SimCluster` may be held while a member's code runs.
        let handles: Vec<_> = {
            let state = self.lock();
            state.slots.iter().filter_map(|(address, slot)| Some((*address, slot.up.clone()?))).collect()
        };
        let leaders =
            handles.iter().filter(|(_, handle)| *handle.leader().borrow() == Some(handle.header().member));
        leaders.max_by_key(|(_, handle)| handle.header().term).map(|(address, _)| *address)
    }

    /// Returns the simulated disk of the member at `address`.
    pub fn disk(&self, address: Address) -> Option<MemDisk> {
        self.slot(address, |slot| slot.disk.clone())
    }

    /// Returns the simulated clock of the member at `address`.
    pub fn clock(&self, address: Address) -> Option<SimClock<H>> {
        self.slot(address, |slot| slot.clock.clone())
    }

    /// Returns the disk and worker latencies of the member at `address`, through which faults slow it down.
    pub fn pace(&self, address: Address) -> Option<Pace> {
        self.slot(address, |slot| slot.pace.clone())
    }

    /// Returns the current process of the member at `address`, or `None` if the member is down.
    pub fn process(&self, address: Address) -> Option<Process> {
        self.slot(address, |slot| slot.process).flatten()
    }

    /// Marks the member at `address` as no longer expected to serve, which excludes it from [`Self::living`].
    pub fn give_up(&self, address: Address) {
        self.slot(address, |slot| slot.given_up = true);
    }

    /// Returns the current Raft term of the member at `address`, or `None` if that member is not serving.
    pub fn term(&self, address: Address) -> Option<u64> {
        self.handle(address).map(|handle| handle.header().term.0)
    }

    /// Marks the member at `address` as expected to serve again. Undoes [`Self::give_up`].
    pub fn take_back(&self, address: Address) {
        self.slot(address, |slot| slot.given_up = false);
    }

    /// Records a violation with the message `what`, which makes the run fail.
    pub fn fail(&self, what: String) {
        self.probe.event(|| Event::Fault { member: 0, text: format!("FAILURE: {what}") });
        self.lock().failures.push(what);
    }

    /// Records the violation `wrong`, if there is one, which makes the run fail.
    pub fn fail_if(&self, wrong: Option<String>) {
        if let Some(wrong) = wrong {
            self.fail(wrong);
        }
    }

    /// Returns the violations that have been detected during the run so far, starting with any broken invariant.
    pub fn failures(&self) -> Vec<String> {
        self.observer.broken().into_iter().chain(self.lock().failures.clone()).collect()
    }

    /// Calls `write` with the run's recorded history, which the oracles check, to read or extend it.
    pub fn record<T>(&self, write: impl FnOnce(&mut History) -> T) -> T {
        write(&mut self.lock().history)
    }

    /// Removes and returns the run's recorded history, leaving an empty one.
    pub fn take_history(&self) -> History {
        std::mem::take(&mut self.lock().history)
    }

    /// Returns the current virtual time as a timestamp for the recorded history.
    pub fn time(&self) -> history::Micros {
        history::Micros(self.host.now())
    }

    /// Sleeps until the virtual time `at`.
    pub async fn until(&self, at: Micros) {
        self.host.sleep_until(at).await;
    }
}
