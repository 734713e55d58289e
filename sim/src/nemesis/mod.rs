//! The nemesis, which injects the faults of a plan into the simulated cluster and acts as its operators. Each fault is
//! a task that breaks something, waits, and then heals it.
//!
//! **Limits on damage.** A fault that can destroy a member's durable data (bit rot, a wiped disk) is injected only
//! while the rest of the cluster holds all committed data. Damaged members repair themselves, are replaced, or stay
//! down, and are always fewer than half of the voters. `nemesis/rot` defines which parts of a disk may be damaged. All
//! other faults may overlap as the plan schedules them.

mod atlas;
mod backups;
mod flaws;
mod lost_responses;
mod name_servers;
mod operators;
mod rollback;
mod rot;
mod takeover;
mod tasks;
mod unsafe_requests;
mod upkeep;

use std::{
    collections::BTreeSet,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use futures_util::FutureExt as _;
use kontiki::{runtime::Clock as _, types::NodeId, wire::etcdserverpb as pb};

use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, CLIENTS, Micros},
    },
    clients::{
        burst::{self, Burst},
        client::Client,
    },
    cluster::{
        clock::TRUE_RATE,
        probe::Event,
        simulated::{End, SimCluster},
    },
    drivers::host::{Host, Process},
    history::Op,
    plan::{Fault, Moment, Plan, ScenarioOption, Who, link::Link},
};

/// How long after the end of the fault phase simulated operators keep working on a change that they have begun.
pub const OPERATOR_MAX: Micros = 7_000_000;

/// The timeout for each call that a simulated operator makes.
const CALL_TIMEOUT: Micros = 3_000_000;

#[derive(Default)]
struct PickedFollower {
    at: Micros,
    member: Address,
}

/// Injects the faults of a plan into a simulated cluster, and performs operator actions such as membership changes.
#[derive(Clone)]
pub struct Nemesis<H: Host> {
    cluster: SimCluster<H>,
    operator: Client<H>,
    rng: Rng,
    /// The end of the fault phase. No fault lasts beyond this time.
    calm_from: Micros,
    /// The members that an operator is currently adding, replacing or removing. Two changes of one member never
    /// overlap, and some runs allow only one change at a time.
    changing: Arc<Mutex<BTreeSet<Address>>>,
    /// The members whose removal an operator has requested. It may take effect at any time.
    leaving: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The learners whose promotion an operator has requested. It may take effect at any time.
    promoting: Arc<Mutex<BTreeSet<NodeId>>>,
    /// When a follower was last picked as a fault's target, and which one, so that simultaneous faults hit the same
    /// follower.
    picked_follower: Arc<Mutex<PickedFollower>>,
    /// For a fault that waited for a trigger event, the member in which that event occurred.
    triggered_in: Option<Address>,
    /// The address of the member that a fault hit most recently.
    last_hit: Arc<AtomicU32>,
    /// The number of backups that have been restored in this run.
    restore_count: Arc<AtomicU32>,
    /// The number of fault and operator tasks that have not finished yet.
    in_flight: Arc<AtomicU32>,
}

impl<H: Host> Nemesis<H> {
    /// Creates the nemesis for one run of `plan`. It injects nothing until [`Self::unleash`] is called.
    pub fn new(cluster: SimCluster<H>, plan: &Plan) -> Self {
        let operator = Client::new(cluster.clone(), Op::OPERATOR, CALL_TIMEOUT).as_root();
        let rng = Rng::of(plan.seed, "nemesis");
        Self {
            operator,
            rng,
            calm_from: plan.calm_from,
            cluster,
            changing: Arc::default(),
            leaving: Arc::default(),
            promoting: Arc::default(),
            picked_follower: Arc::default(),
            triggered_in: None,
            last_hit: Arc::default(),
            restore_count: Arc::default(),
            in_flight: Arc::default(),
        }
    }

    /// Schedules all faults of `plan`, and those of the run's scenario options, as background tasks.
    pub fn unleash(&self, plan: &Plan) {
        if self.cluster.has(ScenarioOption::Aftershocks) {
            self.cluster.begin_aftershocks(Rng::of(plan.seed, "aftershocks"), plan.calm_from);
        }
        if self.cluster.has(ScenarioOption::Takeovers) {
            self.plan_takeovers(plan);
        }
        if self.cluster.has(ScenarioOption::LostResponses) {
            self.plan_lost_responses(plan);
        }
        if self.cluster.has(ScenarioOption::NameServerFaults) {
            self.plan_name_server_faults(plan);
        }
        if self.cluster.has(ScenarioOption::EtcdSnapshots) && !self.cluster.has(ScenarioOption::Transport) {
            self.cluster.net.send_etcd_snapshots(true);
        }
        for fault in &plan.faults {
            let nemesis = self.clone();
            let fault = fault.clone();
            let host = self.cluster.host.clone();
            let work = async move {
                host.sleep_until(fault.at).await;
                if host.now() < nemesis.calm_from {
                    nemesis.inject_fault(fault.what).await;
                }
            };
            self.spawn(work);
        }
        if plan.knobs.quota_bytes > 0 {
            let nemesis = self.clone();
            self.spawn(async move { nemesis.watch_quota().await });
        }
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let in_flight = self.in_flight.clone();
        in_flight.fetch_add(1, Relaxed);
        let counted = work.map(move |()| _ = in_flight.fetch_sub(1, Relaxed));
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(counted));
    }

    /// Returns whether all faults and operator actions have finished. Operators may still be busy in the liveness
    /// phase.
    pub(crate) fn is_done(&self) -> bool {
        self.in_flight.load(Relaxed) == 0
    }

    /// Returns the member that `who` names at this moment, or `None` if no such member is expected to serve.
    fn resolve_target(&self, who: Who) -> Option<Address> {
        let living = self.cluster.living();
        let leader = self.cluster.leader();
        match who {
            Who::At(address) if living.contains(&address) => Some(address),
            Who::At(_) => None,
            Who::Struck => {
                let address = self.triggered_in.unwrap_or(self.last_hit.load(Relaxed));
                if living.contains(&address) { Some(address) } else { None }
            }
            Who::Leader => leader.or_else(|| living.first().copied()),
            // Addresses are assigned in ascending order.
            Who::Newest => living.last().copied(),
            Who::Follower => {
                let followers: Vec<Address> = living.into_iter().filter(|a| Some(*a) != leader).collect();
                let mut picked = lock(&self.picked_follower);
                let now = self.cluster.host.now();
                if followers.is_empty() {
                    return None;
                }
                if now > picked.at + 1 || !followers.contains(&picked.member) {
                    *picked = PickedFollower { at: now, member: *self.rng.pick(&followers) };
                }
                Some(picked.member)
            }
        }
    }

    /// Returns the time at which a fault ends that begins now, and lasts for `span` or to the end of the fault phase.
    fn end_after(&self, span: Micros) -> Micros {
        (self.cluster.host.now() + span).min(self.calm_from)
    }

    async fn wait(&self, span: Micros) {
        self.cluster.host.sleep_until(self.end_after(span)).await;
    }

    fn note(&self, member: Address, fault: &Fault) {
        self.cluster.probe.count(fault.name());
        self.cluster.probe.hit(fault.name(), self.state_of(member));
        self.cluster.probe.event(|| Event::Fault { member, text: format!("{fault:?}") });
    }

    /// Returns the state of `member` for the coverage report, such as "leader" or "down". Address 0 gives "all".
    fn state_of(&self, member: Address) -> &'static str {
        match self.cluster.handle(member) {
            _ if member == 0 => "all",
            None if self.cluster.runs(member) => "starting",
            None => "down",
            Some(_) if self.cluster.learns(member) => "learner",
            Some(_) if self.cluster.leader() == Some(member) => "leader",
            Some(_) => "follower",
        }
    }

    fn note_end(&self, member: Address, fault: &Fault) {
        self.cluster.probe.event(|| Event::Fault { member, text: format!("end of {}", fault.name()) });
    }

    /// Returns a boxed future that injects `fault`. Boxing allows the recursion when one fault contains another.
    fn inject_boxed(self, fault: Fault) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async move { self.inject_fault(fault).await })
    }

    /// Injects `fault`, and returns when it has ended.
    pub(crate) async fn inject_fault(&self, fault: Fault) {
        let Some(who) = fault.who() else {
            self.inject_cluster_fault(&fault).await;
            return;
        };
        let Some(member) = self.resolve_target(who) else { return };

        if !matches!(fault, Fault::Rush { .. }) {
            self.last_hit.store(member, Relaxed);
        }
        self.note(member, &fault);
        self.inject_member_fault(&fault, member).await;
        self.note_end(member, &fault);
    }

    /// Injects a fault that does not target one existing member, such as a partition or the crash of all members.
    async fn inject_cluster_fault(&self, fault: &Fault) {
        match fault {
            Fault::CrashAll { power, down } => self.crash_all(fault, *power, *down).await,
            Fault::Split { side, span } => self.partition_for(fault, side, *span).await,
            Fault::Seesaw { rounds, span, back } => {
                for _ in 0..*rounds {
                    let old_leader = self.cluster.leader();
                    self.partition_for(fault, &self.minority_of_the_leader(), *span).await;
                    if *back {
                        self.transfer_back(old_leader);
                        self.wait(*span / 2).await;
                    }
                }
            }
            Fault::CutLink { from, to, span } => {
                self.note(0, fault);
                self.cluster.net.set_link(*from, *to, |link| link.cut = true);
                self.wait(*span).await;
                self.cluster.net.set_link(*from, *to, |link| link.cut = false);
            }
            Fault::Trap { on, skip, after, what } => {
                self.wait_for(*on, *skip, *after, (**what).clone()).await
            }
            Fault::Weather { link, span } => self.degrade_all_links(fault, *link, *span).await,
            Fault::MoveLeader { to } => self.move_leader(fault, *to).await,
            Fault::Join { learner, promote } => {
                let address = self.cluster.free_address();
                self.run_exclusively(address, self.join(fault, address, *learner, *promote)).await;
            }
            one => unreachable!("{one:?} is one member's"),
        }
    }

    /// Injects a fault that targets `member`, and returns when the fault has ended.
    async fn inject_member_fault(&self, fault: &Fault, member: Address) {
        let cluster = &self.cluster;
        match fault {
            Fault::Crash { power, down, .. } => {
                // Lose power in the middle of a disk write, if there is one.
                if *power && self.rng.chance(400_000) {
                    if let Some(disk) = cluster.disk(member) {
                        disk.crash_at(disk.operations() + self.rng.below(3));
                    }
                    self.wait(self.rng.log_between(100, 20_000)).await;
                }
                cluster.crash(member, if *power { End::Power } else { End::Kill });
                self.wait(*down).await;
                // Another operator must not replace the member meanwhile.
                self.run_exclusively(member, self.start_without_disk(member)).await;
                cluster.start(member);
            }
            Fault::CrashLoop { rounds, up, .. } => self.crash_loop(member, *rounds, *up).await,
            Fault::Pause { span, .. } => {
                if let Some(process) = cluster.process(member) {
                    cluster.host.pause(process, true);
                    self.wait(*span).await;
                    cluster.resume(process);
                }
            }
            Fault::Isolate { inbound, outbound, span, .. } => {
                self.isolate(member, *inbound, *outbound, true);
                self.wait(*span).await;
                self.isolate(member, *inbound, *outbound, false);
            }
            Fault::ClockRate { rate, span, .. } => {
                if let Some(clock) = cluster.clock(member) {
                    clock.set_rate(*rate);
                    self.wait(*span).await;
                    clock.set_rate(TRUE_RATE);
                }
            }
            Fault::WallJump { by_ms, .. } => {
                if let Some(clock) = cluster.clock(member) {
                    clock.jump_wall(*by_ms);
                }
            }
            Fault::Replace { learner, down, .. } => {
                self.run_exclusively(member, self.replace(member, *learner, *down)).await;
            }
            Fault::Leave { linger, .. } => self.run_exclusively(member, self.leave(member, *linger)).await,
            Fault::Update { .. } => self.run_exclusively(member, self.update_peer_urls(member)).await,
            Fault::Move { down, .. } => self.run_exclusively(member, self.move_away(member, *down)).await,
            Fault::Flags { down, flags, .. } => self.change_flags(member, *flags, *down).await,
            Fault::Backup { pause, .. } => self.back_up(member, *pause).await,
            Fault::Hold { inbound, outbound, span, bulk, spread, .. } => {
                let ways = (*inbound, *outbound);
                self.set_links(member, ways, |link| {
                    *link = Link { held: true, bulk: *bulk, spread: *spread, ..*link }
                });
                self.wait(*span).await;
                self.set_links(member, ways, |link| link.held = false);
                self.set_links(member, ways, |link| link.spread = 0);
            }
            Fault::Lag { inbound, outbound, link, span, .. } => {
                self.degrade_links_of(member, (*inbound, *outbound), *link, *span).await;
            }
            Fault::Rush { pause, span, looks, leases, .. } => {
                let until = self.end_after(*span);
                let burst = Burst { hit: member, looks: *looks, leases: *leases, pause: *pause, until };
                burst::burst(cluster.clone(), self.rng.clone(), burst).await;
            }
            other => self.inject_disk_fault(other, member).await,
        }
    }

    /// Injects a fault into the disk of `member`. A fault that could destroy data is skipped unless the other members
    /// hold that data.
    async fn inject_disk_fault(&self, fault: &Fault, member: Address) {
        let cluster = &self.cluster;
        let Some(disk) = cluster.disk(member) else { return };
        let Some(pace) = cluster.pace(member) else { return };
        match fault {
            Fault::CrashInDisk { operation, down, .. } => {
                disk.crash_at(disk.operations() + operation);
                self.wait(*down).await;
                cluster.crash(member, End::Power);
                cluster.start(member);
            }
            Fault::Stall { span, .. } => pace.stall(self.end_after(*span)),
            Fault::SlowDisk { sync, span, .. } => {
                pace.set_sync(*sync);
                self.wait(*span).await;
                pace.set_sync(cluster.knobs.sync);
            }
            Fault::DiskError { operation, errno, down, .. } if self.may_lose(member) => {
                // The member may exit, but all that it has acknowledged is on the disk; only the failed write is not.
                let was_sound = !cluster.exempt_members().contains(&member);
                cluster.exempt_from_starting(member);
                cluster.set_faulty_disk(member, true);
                if self.rng.chance(300_000) {
                    pace.set_full(true);
                } else {
                    disk.fail_at(disk.operations() + operation, *errno);
                }
                self.wait(*down).await;
                // A power loss discards what the page cache keeps of the failed write.
                cluster.crash(member, End::Power);
                disk.heal();
                pace.set_full(false);
                cluster.set_faulty_disk(member, false);
                if was_sound {
                    // The failed write was never acknowledged, so the member is intact and must not exit again.
                    cluster.forgive(member);
                }
                cluster.start(member);
            }
            Fault::Rot { file, offset, mask, down, .. } => {
                self.rot(member, (*file, *offset, *mask), *down).await;
            }
            Fault::Misdirect { from, to, down, .. } => {
                self.damage(member, rot::misdirect(*from, *to), *down).await;
            }
            Fault::LoseTables { down, .. } => {
                self.damage(member, rot::lose_tables(cluster.clone(), member), *down).await
            }
            // Skip the fault if the other members can't do without this member's data.
            Fault::DiskError { .. } => {}
            other => unreachable!("{other:?} is not of a disk"),
        }
    }

    async fn crash_loop(&self, member: Address, rounds: u8, up: Micros) {
        let cluster = &self.cluster;
        let Some(clock) = cluster.clock(member) else { return };
        let began = clock.unix_millis();
        for _ in 0..rounds {
            if cluster.host.now() >= self.calm_from || !cluster.living().contains(&member) {
                return;
            }
            let loses_power = cluster.has(ScenarioOption::VariedFaults) && self.rng.chance(400_000);
            cluster.crash(member, if loses_power { End::Power } else { End::Kill });
            clock.jump_wall(began as i64 - clock.unix_millis() as i64);
            cluster.start(member);
            self.wait(up).await;
        }
    }

    async fn crash_all(&self, fault: &Fault, power: bool, down: Micros) {
        self.note(0, fault);
        for member in self.cluster.living() {
            self.cluster.crash(member, if power { End::Power } else { End::Kill });
        }
        self.wait(down).await;
        for member in self.cluster.living() {
            self.cluster.start(member);
        }
    }

    fn isolate(&self, member: Address, inbound: bool, outbound: bool, cut: bool) {
        let others = self.cluster.addresses().into_iter().filter(|other| *other != member);
        for other in others.chain([CLIENTS]) {
            // A member that is cut off from its peers often remains reachable for clients.
            if other == CLIENTS {
                // The chance is drawn even when the links are being restored, where it has no effect. Skipping that
                // draw would change the runs of pinned plans.
                let cuts_clients = inbound && outbound && self.rng.chance(500_000);
                if cut && !cuts_clients {
                    continue;
                }
            }
            if inbound {
                self.cluster.net.set_link(other, member, |link| link.cut = cut);
            }
            if outbound {
                self.cluster.net.set_link(member, other, |link| link.cut = cut);
            }
        }
    }

    /// Applies `change` to the links from all other members to `member` if `inbound` is set, and to the reverse links
    /// if `outbound` is set.
    fn set_links(&self, member: Address, (inbound, outbound): (bool, bool), change: impl Fn(&mut Link)) {
        for other in self.cluster.addresses().into_iter().filter(|other| *other != member) {
            if inbound {
                self.cluster.net.set_link(other, member, &change);
            }
            if outbound {
                self.cluster.net.set_link(member, other, &change);
            }
        }
    }

    async fn degrade_links_of(&self, member: Address, ways: (bool, bool), worse: Link, span: Micros) {
        self.set_links(member, ways, |link| *link = Link { cut: link.cut, ..worse });
        self.wait(span).await;
        let usual = self.cluster.net.usual();
        self.set_links(member, ways, |link| *link = Link { cut: link.cut, ..usual });
    }

    /// Waits for the trigger event `on`, ignoring the first `skip` occurrences, and injects the fault `what` after a
    /// further `after` microseconds. Does nothing if the fault phase ends first.
    async fn wait_for(&self, on: Moment, skip: u64, after: Micros, what: Fault) {
        let trigger = self.cluster.moments.next(on, skip);
        let triggered_in = tokio::select! {
            biased;
            member = trigger => member.ok(),
            () = self.cluster.host.sleep_until(self.calm_from) => None,
        };
        let Some(member) = triggered_in else { return };

        self.wait(after).await;
        if self.cluster.host.now() < self.calm_from {
            self.cluster.probe.count("fault at a moment");
            let triggered = Self { triggered_in: Some(member), ..self.clone() };
            triggered.inject_boxed(what).await;
        }
    }

    async fn partition_for(&self, fault: &Fault, side: &[Address], span: Micros) {
        self.note(0, fault);
        self.set_partition(side, true);
        self.wait(span).await;
        self.set_partition(side, false);
        self.note_end(0, fault);
    }

    /// Cuts or restores all links between the members in `side` and the other members.
    fn set_partition(&self, side: &[Address], cut: bool) {
        let all = self.cluster.addresses();
        for &a in all.iter().filter(|a| side.contains(a)) {
            for &b in all.iter().filter(|b| !side.contains(b)) {
                self.cluster.net.set_link(a, b, |link| link.cut = cut);
                self.cluster.net.set_link(b, a, |link| link.cut = cut);
            }
        }
    }

    /// Picks one side of a partition: the leader and a random set of other members, as long as they stay a minority.
    /// Empty if there is no leader.
    fn minority_of_the_leader(&self) -> Vec<Address> {
        let Some(leader) = self.cluster.leader() else { return Vec::new() };
        let mut side = vec![leader];
        for member in self.cluster.living().into_iter().filter(|member| *member != leader) {
            if (side.len() + 1) * 2 < self.cluster.living().len() && self.rng.chance(500_000) {
                side.push(member);
            }
        }
        side
    }

    /// Asks the current leader to transfer leadership back to `old_leader`, without waiting for the response.
    fn transfer_back(&self, old_leader: Option<Address>) {
        let Some(leader) = self.cluster.leader() else { return };
        let Some(old_leader) = old_leader else { return };
        let Some(NodeId(target_id)) = self.cluster.id(old_leader) else { return };
        if old_leader == leader {
            return;
        }

        let operator = self.operator.clone();
        let transfer = async move { drop(operator.call(leader, pb::MoveLeaderRequest { target_id }).await) };
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(transfer));
    }

    async fn degrade_all_links(&self, fault: &Fault, worse: Link, span: Micros) {
        self.note(0, fault);
        let ends: Vec<Address> = self.cluster.addresses().into_iter().chain([CLIENTS]).collect();
        self.set_link_quality(&ends, worse);
        self.wait(span).await;
        // Read the default again: if the liveness phase has begun meanwhile, it is better than before.
        self.set_link_quality(&ends, self.cluster.net.usual());
        self.note_end(0, fault);
    }

    /// Gives all links between `ends` the settings of `quality`. Links that are cut stay cut.
    fn set_link_quality(&self, ends: &[Address], quality: Link) {
        for &from in ends {
            for &to in ends.iter().filter(|to| **to != from) {
                self.cluster.net.set_link(from, to, |link| *link = Link { cut: link.cut, ..quality });
            }
        }
    }

    async fn move_leader(&self, fault: &Fault, to: Address) {
        let Some(leader) = self.cluster.leader() else { return };
        // Don't ask the leader to transfer leadership to itself.
        let others: Vec<Address> =
            self.cluster.living().into_iter().filter(|other| *other != leader).collect();
        let to = if to == leader && !others.is_empty() { *self.rng.pick(&others) } else { to };
        if let Some(NodeId(target_id)) = self.cluster.id(to) {
            self.note(leader, fault);
            self.operator.call(leader, pb::MoveLeaderRequest { target_id }).await;
        }
    }
}
