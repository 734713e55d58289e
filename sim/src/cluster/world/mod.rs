//! The simulated cluster, [`World`]: members with their disks, backends and clocks, the network between them, and the recording of what
//! they do. The nemesis, the clients and the checks all act through it.
//!
//! Each member has a slot at one address. Its disk, backend and clock persist across restarts. Each process is one run of the production
//! server, started by `Running::start` on the runtime in [`super::seams`].

mod aftershocks;
mod age;
mod archives;
mod audits;
mod disks;
mod endpoint;
mod ends;
mod flags;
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
mod promises;
pub(crate) mod recovery;
mod repairs;
mod rollback;
mod secrets;
mod transport;
mod volumes;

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

use tokio::sync::oneshot;

pub use self::ends::End;
pub(crate) use self::{losses::Loss, occasions::Occasion, planned_loss::PlannedLoss};
use self::{occasions::Occasions, peer::Peer, phases::Phases, secrets::RecordingHasher};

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
    plan::{ClusterSettings, Flags, ScenarioOption},
};

/// The server's `Handle` to a running member, instantiated for the simulated runtime.
pub type SimHandle<H> = Handle<SimRuntime<H>>;

/// The path of the data directory on each member's simulated disk.
pub const DATA: &str = "/data";

/// A simulated cluster: its members, their network, and the recorded history of the run. Clones share all state.
#[derive(Clone)]
pub struct World<H: Host> {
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
    /// In runs that enumerate power losses, the one power loss to inject. It replaces the random faults during recovery.
    pub(crate) planned_loss: Option<Arc<PlannedLoss>>,
    /// Once this is set, the members' worker threads are no longer preempted.
    pub(crate) stops_ended: Arc<OnceLock<()>>,
    /// The moments in members that workloads can act on, such as a recovery.
    pub(crate) occasions: Occasions,
    phases: Phases,
    seed: u64,
    extras: Arc<BTreeSet<ScenarioOption>>,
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
    cluster: BTreeMap<String, Vec<String>>,
    existing: bool,
    /// The ports on which the member listens for its peers. The highest is the one in its advertised peer URL.
    ports: BTreeSet<u16>,
    /// Flags that override the cluster-wide ones for this member.
    flags: Option<Flags>,
    started_with: Option<MemberOptions>,
    /// The member's id. `None` until its first start has completed.
    id: Option<NodeId>,
    /// The number of earlier processes of this member, which identifies its current process. Reset when the disk is wiped.
    incarnation: u32,
    process: Option<Process>,
    up: Option<SimHandle<H>>,
    /// The member's gRPC services, while it is serving.
    api: Option<Api<SimHandle<H>>>,
    /// The continuous-backup status of the member's latest process, and the time at which that process began to serve.
    backup: Option<(internals::Backup, Micros)>,
    /// Whether the member may exit or fail to start without failing the run, usually because of an injected disk fault.
    excused: bool,
    /// Whether an injected disk fault may have made the member lose votes or entries that it had acknowledged.
    forgets: bool,
    /// Whether the member's disk is temporarily replaced by an empty one.
    unmounted: bool,
    /// Whether the member is no longer expected to serve, because it was removed or is beyond repair.
    given_up: bool,
    /// Asks the member's process to shut down gracefully. `None` once that has been requested.
    stop: Option<oneshot::Sender<()>>,
    /// The reason for which the member's last process exited by itself, if it did.
    last_words: Option<String>,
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

/// Starts and inspects members. No lock of the `World` is held while a member's code runs.
impl<H: Host> World<H> {
    /// Creates a simulated cluster of `knobs.members` members, none of which has been started yet.
    pub fn new(host: H, knobs: ClusterSettings, seed: u64, keep_trace: bool) -> Self {
        Self::with_extras(host, knobs, seed, BTreeSet::new(), keep_trace)
    }

    /// Creates a simulated cluster of members that have not been started yet, with the scenario options `extras`.
    pub(crate) fn with_extras(
        host: H,
        knobs: ClusterSettings,
        seed: u64,
        mut extras: BTreeSet<ScenarioOption>,
        keep_trace: bool,
    ) -> Self {
        extras.extend(host.has_wire().then_some(ScenarioOption::Transport));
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
        let seen = state.clone();
        let clock = host.clone();
        let events = probe.clone();
        let ledger = Arc::<Mutex<check::ledger::Ledger>>::default();
        let proposals = ledger.clone();
        let on_message = move |message: &Message| {
            lock(&proposals).note_message(history::Micros(clock.now()), message);
            if let Some(fact) = MessageFact::of(history::Micros(clock.now()), message) {
                notes::check_campaign(&seen, &fact);
                if notes::is_vote_of_non_member(&seen, &fact) {
                    events.count("vote of a member that does not list itself");
                }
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
            occasions: Occasions::default(),
            phases: Phases::default(),
            seed,
            extras: Arc::new(extras),
            hasher: Arc::default(),
            ledger,
            state,
        };
        world.choose_network();
        world.add_founders();
        world
    }

    fn add_founders(&self) {
        let founders = 1..=self.knobs.members;
        let cluster: BTreeMap<_, _> = founders.clone().map(|n| (name(n), vec![peer_url(n)])).collect();
        for address in founders {
            self.add_slot(address, cluster.clone(), false);
        }
    }

    /// Returns whether the scenario option `extra` is enabled in this run.
    pub(crate) fn has(&self, extra: ScenarioOption) -> bool {
        self.extras.contains(&extra)
    }

    /// Returns the scenario options that are enabled in this run.
    pub(crate) fn scenario_options(&self) -> BTreeSet<ScenarioOption> {
        BTreeSet::clone(&self.extras)
    }

    fn lock(&self) -> MutexGuard<'_, State<H>> {
        lock(&self.state)
    }

    fn slot<T>(&self, address: Address, act: impl FnOnce(&mut Slot<H>) -> T) -> Option<T> {
        self.lock().slots.get_mut(&address).map(act)
    }

    /// Adds a stopped member with an empty disk at `address`. `cluster` is its `--initial-cluster`, and with `existing` it joins.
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

    /// Returns the addresses of all members, including those that are down or were removed.
    pub fn addresses(&self) -> Vec<Address> {
        self.lock().slots.keys().copied().collect()
    }

    /// Returns the address of a random member, which may be down or removed. Returns `None` after the run has ended.
    pub fn anywhere(&self, rng: &Rng) -> Option<Address> {
        let addresses = self.addresses();
        (!addresses.is_empty()).then(|| *rng.pick(&addresses))
    }

    /// Returns the addresses of the members that are still expected to serve, whether or not they are running now.
    pub fn living(&self) -> Vec<Address> {
        let state = self.lock();
        state.slots.iter().filter(|(_, slot)| !slot.given_up).map(|(address, _)| *address).collect()
    }

    /// Returns the addresses of the voters according to the leader, or to any serving member if there is no leader.
    pub fn voters(&self) -> Vec<Address> {
        let knows = self
            .leader()
            .or_else(|| self.living().into_iter().find(|address| self.handle(*address).is_some()));
        knows.map(|address| self.voters_known_to(address)).unwrap_or_default()
    }

    /// Returns the addresses of the voters according to the member at `address`; empty if that member is not serving.
    pub fn voters_known_to(&self, address: Address) -> Vec<Address> {
        Self::voters_among(self.handle(address).map(|handle| handle.members()))
    }

    /// Returns the addresses of the voters that the member at `address` will know once it has applied the log it started with.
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

    /// Returns the process and gRPC services of the member at `address`, or `None` unless it is serving with its own disk.
    pub fn api(&self, address: Address) -> Option<(Process, Api<SimHandle<H>>)> {
        self.slot(address, |slot| {
            let api = slot.api.as_ref().filter(|_| slot.up.is_some() && !slot.unmounted)?;
            Some((slot.process?, api.over(&Connection::default())))
        })?
    }

    /// Returns whether the member at `address` has a process, even one that is not serving yet.
    pub fn runs(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.process.is_some()).unwrap_or(false)
    }

    /// Returns the id of the member at `address`, or `None` if it has never completed a start.
    pub fn id(&self, address: Address) -> Option<NodeId> {
        self.slot(address, |slot| slot.id).flatten()
    }

    /// Returns the address of the member that believes it is the leader. If several do, the one with the highest term wins.
    pub fn leader(&self) -> Option<Address> {
        let ups: Vec<_> = {
            let state = self.lock();
            state.slots.iter().filter_map(|(address, slot)| Some((*address, slot.up.clone()?))).collect()
        };
        let leads =
            ups.iter().filter(|(_, handle)| *handle.leader().borrow() == Some(handle.header().member));
        leads.max_by_key(|(_, handle)| handle.header().term).map(|(address, _)| *address)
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
        wrong.into_iter().for_each(|wrong| self.fail(wrong));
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

    /// Starts a process for the member at `address`, unless it has one. The member boots in the background, and may fail to.
    pub fn start(&self, address: Address) {
        let bits = self.seed ^ self.rng.bits();
        let ClusterSettings { stops: (chance, span_max), read, .. } = *self.knobs;
        let stops = Stops::new(Rng::of(bits, "stops"), chance, span_max).until(self.stops_ended.clone());
        let no_quota = self.lock().no_quota;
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
            .with_write_log(self.on_rows(address))
            .pausing(self.before_publication(address, Rng::of(bits, "publications")))
            .with_files_on(self.has(ScenarioOption::TableFiles).then(|| slot.disk.clone()))
            .limited(self.has(ScenarioOption::SmallLimits).then_some(self.seed))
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
            let options = self.options(address, slot, no_quota);
            slot.started_with = Some(options.clone());
            Some((runtime, options))
        });
        if let Some((runtime, options)) = started.flatten() {
            self.probe.event(|| Event::Start { member: address });
            self.note_repair(address);
            self.note_recovered_log(address);
            self.follow_start(address);
            let world = self.clone();
            let process = runtime.process;
            self.host.spawn(process, Box::pin(async move { world.live(address, runtime, options).await }));
        }
    }

    /// The main task of a member's process: boots the server, lets it serve, and handles its shutdown or exit.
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
        self.note_initial_config(address, &handle);
        self.observe(address, &handle);
        self.net.serve(address, Arc::new(Peer(handle.clone())));
        let serving = self.open_endpoint(address, &handle);
        let (stop, asked) = oneshot::channel();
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
        self.occasions.report(address, Occasion::Recovered);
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
        if let StopReason::OutOfSpace(fault) = &reason {
            return self.restart_for_space(address, fault);
        }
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

    /// Sleeps until the virtual time `at`.
    pub async fn until(&self, at: Micros) {
        self.host.sleep_until(at).await;
    }
}
