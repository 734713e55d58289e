//! The simulated StatefulSet of a managed-membership run: the pods with their volumes, and a kubelet that restarts
//! them. Each pod runs the production server and membership manager on a simulated disk and network. `episodes`
//! creates, kills and deletes the pods.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

use kontiki::{
    internals::{self, StopReason},
    membership::{
        Member,
        managed::{List, Probe as Request, Report, Urls},
    },
    runtime::LeaderRequest,
    server::{
        Exit,
        api::MemberApi as _,
        managed::{ClientRequest, Manager, Start, Transport},
        settings::MemberOptions,
    },
    storage::{Disk as _, MemBackend, MemDisk, OpenMode},
    types::ClusterId,
};
use tokio::sync::oneshot;

use super::Outcome;
use crate::{
    base::{
        fiber::atomically,
        lock::lock,
        rng::Rng,
        units::{Address, Micros, PEER_PORT, address_of, peer_url},
    },
    check::Exemption,
    cluster::{
        backend::SimBackend,
        clock::{SimClock, TRUE_RATE},
        moments::Moments,
        net::{Net, ResponseFuture, Served},
        pace::Pace,
        probe::Probe,
        seams::SimRuntime,
        simulated::{DATA, End, SimHandle, name},
        threads::Stops,
    },
    drivers::{
        AnyHost,
        host::{Host, Process},
    },
    plan::{ClusterSettings, link::Link, swarm::Swarm},
};

pub(super) const SECOND: Micros = 1_000_000;

/// The marker file in a pod's data directory that blocks normal starts from a request to force a new cluster until that
/// request is done or canceled.
pub(super) const FORCING: &str = "member/kontiki-forcing";

/// The file that the operator creates in a pod's data directory to force a new cluster.
pub(super) const FORCE: &str = "force-new-cluster";

/// How long a deleted pod may take to shut down before it is killed. This is Kubernetes' default.
const TERMINATION_GRACE: Micros = 30 * SECOND;

pub(super) type Handle = SimHandle<AnyHost>;
type PodManager = Arc<Manager<SimRuntime<AnyHost>, Probes>>;

/// The simulated StatefulSet: its pods, their network, and the run's log and violations. Clones share all state.
#[derive(Clone)]
pub(super) struct Pods {
    pub host: AnyHost,
    pub net: Net<AnyHost>,
    pub probe: Probe,
    rng: Rng,
    knobs: Arc<ClusterSettings>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    pods: BTreeMap<Address, Pod>,
    cluster: Option<ClusterId>,
    violations: Vec<String>,
    log: Vec<String>,
}

#[derive(Default)]
struct Pod {
    disk: MemDisk,
    tables: MemBackend,
    /// The number of members on the pod's configured member list, or `None` if the pod does not exist.
    listed_member_count: Option<u32>,
    /// The earliest time at which the kubelet starts the pod, if it is not running.
    starts_at: Micros,
    process: Option<Process>,
    manager: Option<PodManager>,
    /// Whether the pod has no data, and its manager is waiting to bootstrap or join a cluster.
    awaits_cluster: bool,
    /// The handle of the pod's server, while that server serves clients.
    serving: Option<Handle>,
    signal: Option<oneshot::Sender<()>>,
}

/// The manager's `Transport` in the simulator: it sends the probes of the pod `from` to other pods over the simulated
/// network.
struct Probes {
    pods: Pods,
    from: Address,
    /// The upper bound of the random delay before each probe, which stands for name resolution and connecting.
    connect_max: Micros,
}

impl Transport for Probes {
    async fn probe(&self, urls: Urls, probe: Request) -> Option<Report> {
        let net = &self.pods.net;
        let to = address_of(urls.first()?)?;
        self.pods.host.sleep(self.pods.rng.below(self.connect_max)).await;
        let Some(there) = net.passage(self.from, to) else { return std::future::pending().await };
        net.travel(there).await;
        let manager = self.pods.with(to, |pod| pod.manager.clone());
        let report = manager.and_then(|manager| manager.report(&probe));
        let Some(back) = net.passage(to, self.from) else { return std::future::pending().await };
        net.travel(back).await;
        report
    }

    async fn last_entry(&self, urls: Urls) -> Option<kontiki::membership::managed::LogReport> {
        let net = &self.pods.net;
        let to = address_of(urls.first()?)?;
        net.travel(net.passage(self.from, to)?).await;
        self.pods.with(to, |pod| pod.manager.clone())?.last_entry()
    }

    async fn request(&self, _: Vec<String>, request: ClientRequest) -> Result<(), String> {
        self.pods
            .fail(format!("exits: m{} uses the client API among managed members: {request:?}", self.from));
        Err("it has no credentials".into())
    }
}

struct PeerPort(Handle);

impl Served for PeerPort {
    fn answer(&self, request: LeaderRequest) -> ResponseFuture {
        let handle = self.0.clone();
        Box::pin(async move { handle.serve_as_leader(&request).await })
    }

    fn cluster(&self) -> (ClusterId, Vec<Member>) {
        (self.0.header().cluster, self.0.members_known())
    }
}

impl Pods {
    pub fn new(host: AnyHost, seed: u64) -> Self {
        let rng = Rng::of(seed, "managed pods");
        let clock = host.clone();
        let probe = Probe::new(move || clock.now(), false);
        let knobs = Swarm { fair_weather: true, ..Swarm::default() }.plan(seed).knobs;
        let link = Link { delay: (100, rng.log_between(500, 40_000)), ..Link::default() };
        let draws = Rng::of(seed, "managed network");
        let net = Net::new(host.clone(), draws, probe.clone(), link, Arc::new(|_| {}), Moments::default());
        Self { host, net, probe, rng, knobs: Arc::new(knobs), state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn with<T>(&self, address: Address, act: impl FnOnce(&mut Pod) -> T) -> T {
        act(self.state().pods.entry(address).or_default())
    }

    pub fn log(&self, text: String) {
        let now = self.host.now();
        self.state().log.push(format!("{:>4}.{:03} {text}", now / SECOND, now % SECOND / 1_000));
    }

    pub fn fail(&self, violation: String) {
        self.log(format!("VIOLATION {violation}"));
        self.state().violations.push(violation);
    }

    pub fn has_failed(&self) -> bool {
        !self.state().violations.is_empty()
    }

    /// Creates a pod whose member list names the pods 1 to `listed`. The kubelet starts it after `delay`.
    pub fn create(&self, address: Address, listed: u32, delay: Micros) {
        self.log(format!("m{address} is created with a list of {listed}"));
        let starts_at = self.host.now() + delay;
        self.with(address, |pod| {
            pod.listed_member_count = Some(listed);
            pod.starts_at = starts_at;
        });
    }

    /// Deletes a pod: signals it to shut down, waits for at most `TERMINATION_GRACE`, and then kills it. The pod's
    /// volume is kept.
    pub async fn delete(&self, address: Address) {
        self.log(format!("m{address} is deleted"));
        let signal = self.with(address, |pod| {
            pod.listed_member_count = None;
            pod.signal.take()
        });
        let until = self.host.now() + TERMINATION_GRACE;
        let signalled = signal.is_some_and(|signal| signal.send(()).is_ok());
        while signalled && self.process(address).is_some() && self.host.now() < until {
            self.host.sleep(10_000).await;
        }
        self.kill(address, End::Kill, 0);
    }

    /// Kills a pod's process, with or without a power loss as `end` says. If the pod still exists, the kubelet restarts
    /// it after `delay`.
    pub fn kill(&self, address: Address, end: End, delay: Micros) {
        let starts_at = self.host.now() + delay;
        // `_held` keeps the manager, the handle and the signal alive until the process has been killed.
        let (process, _held) = self.with(address, |pod| {
            pod.starts_at = starts_at;
            (pod.process.take(), (pod.manager.take(), pod.serving.take(), pod.signal.take()))
        });
        let Some(process) = process else { return };
        self.net.close(address);
        self.host.kill(process);
        self.with(address, |pod| {
            if end == End::Power || pod.disk.is_off() {
                pod.disk.crash(|choices| self.rng.below(choices));
            } else {
                pod.disk.disown();
            }
            let surviving = self.rng.below(pod.tables.unflushed() as u64 + 1) as usize;
            pod.tables = pod.tables.crash(surviving);
        });
    }

    /// Kills a pod and replaces its volume with an empty one. The kubelet restarts the pod after `delay`.
    pub fn lose_volume(&self, address: Address, delay: Micros) {
        self.log(format!("m{address} loses its volume"));
        self.kill(address, End::Kill, delay);
        self.with(address, |pod| {
            pod.disk = MemDisk::new();
            pod.tables = MemBackend::new();
        });
    }

    /// Runs `utl force-new-cluster` in a pod, with `--cancel` if `cancels` is true. Returns the member's response, or
    /// `None` if there is none within 30 s.
    pub async fn run_force_command(&self, address: Address, cancels: bool) -> Option<Result<(), String>> {
        self.log(format!("the operator runs force-new-cluster at m{address}, with --cancel={cancels}"));
        let mut command = None;
        for _ in 0..300 {
            // The simulated disk drops all file locks when the member restarts, so the command may have to be sent
            // again.
            match command.as_ref().map(internals::ForceCommand::response) {
                Some(Ok(Some(response))) => return Some(response),
                Some(Ok(None)) => {}
                Some(Err(_)) | None => {
                    drop(command.take());
                    command = internals::ForceCommand::send(self.disk(address), Path::new(DATA), cancels)
                        .ok()
                        .flatten();
                }
            }
            self.host.sleep(SECOND / 10).await;
        }
        None
    }

    /// Creates the file `force-new-cluster` in a pod's data directory, as an operator does to force a new cluster.
    pub fn force_new_cluster(&self, address: Address) -> io::Result<()> {
        self.log(format!("the operator forces a new cluster at m{address}"));
        let disk = self.disk(address);
        let data = Path::new(DATA);
        disk.open(&data.join(FORCE), OpenMode::Create).and_then(|_| disk.sync_dir(data))
    }

    /// Whether a pod's data directory contains a file or directory at the relative path `name`.
    pub fn has_file(&self, address: Address, name: &str) -> bool {
        self.disk(address).exists(&Path::new(DATA).join(name)).expect("the disk works between episodes")
    }

    pub fn disk(&self, address: Address) -> MemDisk {
        self.with(address, |pod| pod.disk.clone())
    }

    pub fn listed(&self, address: Address) -> Option<u32> {
        self.with(address, |pod| pod.listed_member_count)
    }

    pub fn process(&self, address: Address) -> Option<Process> {
        self.with(address, |pod| pod.process)
    }

    pub fn serving(&self, address: Address) -> Option<Handle> {
        self.with(address, |pod| pod.serving.clone())
    }

    pub fn waiting_for(&self, address: Address) -> Option<String> {
        self.with(address, |pod| pod.manager.clone())?.waiting_for()
    }

    /// Acts as the kubelet: keeps starting each pod that exists but is not running. Never returns.
    pub async fn kubelet(self) {
        loop {
            let addresses: Vec<Address> = self.state().pods.keys().copied().collect();
            for address in addresses {
                if self.disk(address).is_off() && self.process(address).is_some() {
                    self.log(format!("m{address} loses power in a disk operation"));
                    self.kill(address, End::Power, 0);
                }
                self.dial_from_members(address);
                let now = self.host.now();
                let due = self.with(address, |pod| {
                    if pod.process.is_none() && pod.starts_at <= now { pod.listed_member_count } else { None }
                });
                if let Some(listed) = due {
                    let process = self.host.start(address);
                    self.with(address, |pod| pod.process = Some(process));
                    self.host.spawn(process, Box::pin(self.clone().run_container(address, process, listed)));
                }
            }
            self.host.sleep(self.rng.between(20_000, 200_000)).await;
        }
    }

    /// If the pod at `address` is waiting without data, reports to its manager each serving member that would dial it.
    /// In production the peer transport dials a missing member ten times a second, and the waiting process learns the
    /// members' URLs from those requests.
    fn dial_from_members(&self, address: Address) {
        let waiting = self.with(address, |pod| if pod.awaits_cluster { pod.manager.clone() } else { None });
        let Some(manager) = waiting else { return };

        let callers: Vec<Address> = self.state().pods.keys().copied().collect();
        for caller in callers {
            let Some(handle) = self.serving(caller) else { continue };
            let dials = handle
                .members()
                .iter()
                .flat_map(|member| &member.peer_urls)
                .any(|url| address_of(url) == Some(address));
            if dials && self.net.passage(caller, address).is_some() {
                self.probe.count("waiting pod dialed by a member");
                manager.note_caller(vec![peer_url(caller)]);
            }
        }
    }

    fn runtime(&self, address: Address, process: Process) -> SimRuntime<AnyHost> {
        let bits = self.rng.bits();
        let stops = Stops::new(Rng::of(bits, "stops"), 0, 0);
        let pace = Pace::new(&self.knobs);
        let tables = self.with(address, |pod| pod.tables.clone());
        SimRuntime {
            host: self.host.clone(),
            process,
            address,
            disk: self.disk(address),
            backend: SimBackend::new(tables, Arc::new(|_| {}), stops.clone(), 0, pace.clone()),
            clock: SimClock::new(self.host.clone(), 0, TRUE_RATE),
            pace,
            net: self.net.clone(),
            rng: Rng::of(bits, "member"),
            stops,
            ports: [PEER_PORT].into(),
        }
    }

    fn options(&self, address: Address, listed: u32) -> MemberOptions {
        MemberOptions {
            peer_urls: vec![peer_url(address)],
            client_urls: vec![format!("http://10.0.0.{address}:2379")],
            cluster: (1..=listed).map(|other| (name(other), vec![peer_url(other)])).collect::<List>(),
            pre_vote: self.knobs.pre_vote,
            snapshot_entries: self.knobs.snapshot_entries,
            catchup_entries: self.knobs.catchup_entries,
            segment_bytes: 64 << 10,
            ..MemberOptions::new(&name(address), PathBuf::from(DATA))
        }
    }

    /// Runs a pod's process from start to exit, with the same steps as `kontiki managed`. Reports a violation if it
    /// exits with a fatal error although its disk works.
    async fn run_container(self, address: Address, process: Process, listed: u32) {
        let options = self.options(address, listed);
        let connect_max = *self.rng.pick(&[1_000, 1_000, 1_000, 50_000, 3 * SECOND]);
        let manager = Manager::new(
            self.runtime(address, process),
            Probes { pods: self.clone(), from: address, connect_max },
            &options,
        );
        let reason = match self.serve(address, process, options, &manager).await {
            Ok(reason) => reason,
            Err(failed_start) => Some(failed_start),
        };
        let starts_over = match &reason {
            Some(reason) => internals::starts_over(&manager, reason),
            None => Ok(false),
        };

        let exit = reason.map(Exit::from);
        self.log(format!("m{address} exits: {exit:?}, starts over: {starts_over:?}"));
        judge::judged!("exits");
        match (&exit, &starts_over) {
            (Some(Exit::Fault(fault)), Ok(false)) | (_, Err(fault)) if !self.disk(address).is_off() => {
                self.fail(format!("exits: m{address} stopped: {fault}"));
            }
            (Some(Exit::Removed), Ok(_)) => self.probe.count("data of a removed member moved aside"),
            _ => {}
        }

        let restart_delay = if matches!(starts_over, Ok(true)) { 0 } else { SECOND };
        self.kill(address, End::Kill, restart_delay);
    }

    /// Restarts, bootstraps or joins as the manager decides, and serves until the server stops. Returns the reason for
    /// the stop, or `Ok(None)` after a shutdown signal. An error means that the start failed.
    async fn serve(
        &self,
        address: Address,
        process: Process,
        mut options: MemberOptions,
        manager: &PodManager,
    ) -> Result<Option<StopReason>, StopReason> {
        let start = manager.prepare()?;
        self.with(address, |pod| {
            pod.manager = Some(manager.clone());
            pod.awaits_cluster = false;
        });
        let start = match start {
            Some(start) => start,
            None => {
                // In production the backend is in the data directory, so a pod without data has no backend either.
                self.with(address, |pod| pod.tables = MemBackend::new());
                self.with(address, |pod| pod.awaits_cluster = true);
                let start = manager.wait_for_cluster().await;
                self.with(address, |pod| pod.awaits_cluster = false);
                start
            }
        };
        let (what, existing) = match start {
            Start::Restart { force_new_cluster } => {
                options.force_new_cluster = internals::wait_for_restart(manager, force_new_cluster).await?;
                ("restarts", true)
            }
            Start::Bootstrap(list) => {
                options.cluster = list;
                ("bootstraps", false)
            }
            Start::Join(list) => {
                options.cluster = list;
                ("joins", true)
            }
        };
        self.probe.count(what);

        // A real start takes a while, during which the pod responds to no probe.
        self.host.sleep(self.rng.log_between(1_000, SECOND)).await;
        let runtime = self.runtime(address, process);
        let settings = runtime.settings(MemberOptions { existing, ..options });
        let mut running = internals::start(runtime, settings).await?;
        let handle = running.handle.clone();
        self.log(format!("m{address} {what} as {}", handle.header().member));
        manager.attach(&handle)?;
        self.net.serve(address, Arc::new(PeerPort(handle.clone())));
        let (signal, signalled) = oneshot::channel();
        self.with(address, |pod| pod.signal = Some(signal));
        self.host.spawn(
            process,
            Box::pin(self.clone().open_client_port(address, handle.clone(), manager.clone())),
        );
        self.host.spawn(process, Box::pin(self.clone().keep_auditing(address, handle.clone())));

        tokio::select! {
            biased;
            exit = internals::stopped(&mut running) => return Ok(Some(exit)),
            Ok(()) = signalled => {}
        }
        manager.leave().await;
        handle.transfer_leadership().await;
        running.stop().await;
        handle.close().await;
        Ok(None)
    }

    async fn keep_auditing(self, address: Address, handle: Handle) {
        let rng = Rng::of(self.rng.bits(), "audits");
        loop {
            let pods = self.clone();
            // The audit fails only if the member stops.
            let _ = internals::audit(&handle, move |audit| {
                judge::judged!("derived");
                pods.probe.count("memory audited");
                let audited = atomically(|| {
                    let copy = pods.with(address, |pod| pod.tables.crash(usize::MAX));
                    audit(copy)
                });
                if let Err(fault) = audited {
                    pods.fail(format!("derived: the backend of m{address} can't be loaded: {fault}"));
                }
            })
            .await;
            Exemption::LockedNode.applies(internals::audit_node(&handle).await == Ok(false));
            self.host.sleep(rng.log_between(SECOND / 10, 30 * SECOND)).await;
        }
    }

    async fn open_client_port(self, address: Address, handle: Handle, manager: PodManager) {
        handle.ready().await;
        manager.settled().await;
        let cluster = handle.header().cluster;
        let first = *self.state().cluster.get_or_insert(cluster);
        judge::judged!("one-cluster");
        if cluster != first {
            self.fail(format!("one-cluster: m{address} serves cluster {cluster}, others served {first}"));
        }
        self.log(format!("m{address} serves"));
        self.with(address, |pod| pod.serving = Some(handle));
    }

    /// Kills all pods, and returns the run's violations, log and counts.
    pub fn end(&self) -> Outcome {
        let addresses: Vec<Address> = self.state().pods.keys().copied().collect();
        for address in addresses {
            self.kill(address, End::Kill, 0);
        }
        let State { violations, log, .. } = std::mem::take(&mut *self.state());
        Outcome { violations, log, counts: self.probe.counts_with_exemptions(), hash: self.probe.hash() }
    }
}
