//! The workload for etcd's v2 API. Its clients run beside the plan's clients, and call a member's v2 store directly,
//! bypassing HTTP. Their calls go into a separate history, which the oracle in `check::v2` checks.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt as _, future::join_all};
use kontiki::{
    runtime::Clock as _,
    server::api::{V2Api as _, V2Error},
    table::{Table, Tables as _},
    v2::{Error, ErrorCode, Event, KEYS, Method, Request, Timestamp},
};

use super::{
    client::Client,
    workload::{Setup, Workload},
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    check,
    cluster::{
        clock::BEGAN_UNIX_MS,
        probe,
        simulated::{SimCluster, SimHandle},
    },
    drivers::{
        host::{Host, Process},
        reach::{Options, Rpc},
    },
    history::v2::{V2Op, V2Response},
    plan::{Fault, Plan, ScenarioOption},
};

/// The v2 directory that contains all nodes of this workload.
const TOP: &str = "/1/t";
/// The v2 paths that the clients use. Each may become a key or a directory, and some are nested in others.
const PATHS: [&str; 6] = ["/1/t/a", "/1/t/b", "/1/t/d", "/1/t/d/a", "/1/t/d/b", "/1/t/d/b/a"];
/// Paths of hidden v2 nodes, whose names start with `_`, and of a node inside a hidden directory.
const HIDDEN: [&str; 3] = ["/1/t/_h", "/1/t/d/_h", "/1/t/d/_h/a"];
const CLIENTS: u32 = 3;
/// The number of the first v2 client in traces.
const FIRST_CLIENT: u32 = 800;
/// The minimum and maximum pause between two calls of a v2 client. The pauses are long enough that all events fit into
/// the v2 store's event history.
const PAUSE: (Micros, Micros) = (20_000, 800_000);
const TIMEOUT: Micros = 3_000_000;
/// The interval between reads of the v2 store in the liveness phase. After `READ_FOR`, the store is emptied.
const READ_EVERY: Micros = 500_000;
const READ_FOR: Micros = 15_000_000;
/// The factor by which the clients' pauses and `READ_FOR` are shortened in a run with [`ScenarioOption::V2`].
const SPEEDUP: Micros = 12;
/// How long after the fault phase the v2 history is checked in a run with `ScenarioOption::V2`, which ends early.
const CHECKED_AFTER: Micros = 6_000_000;

/// Returns whether the run of `seed` has v2 clients. Runs without them show that an unused v2 store stays idle.
pub(crate) fn are_in<H: Host>(cluster: &SimCluster<H>, seed: u64) -> bool {
    if cluster.has(ScenarioOption::V2) {
        return true;
    }
    if cluster.has(ScenarioOption::EarlyEnd) {
        return false;
    }
    seed % 7 == 3 || (cluster.has(ScenarioOption::EveryOption) && seed % 3 == 2)
}

/// The workload of the v2 API.
pub(crate) struct V2Clients<H: Host> {
    cluster: SimCluster<H>,
    /// The time until which a run that ends early must wait for the v2 oracle's verdict.
    early_end: Micros,
}

impl<H: Host> Workload<H> for V2Clients<H> {
    fn start(&Setup { cluster, plan, settled_at, .. }: &Setup<'_, H>) -> Option<Self> {
        if !are_in(cluster, plan.seed) {
            return None;
        }
        let early_end = plan.calm_from + CHECKED_AFTER;
        let end = if cluster.has(ScenarioOption::V2) { early_end } else { settled_at };
        cluster.host.spawn(Process::SIMULATOR, Box::pin(run(cluster.clone(), plan.clone(), end)));
        Some(Self { cluster: cluster.clone(), early_end })
    }

    async fn check(self) {
        self.cluster.until(self.early_end).await;
    }
}

/// Runs the v2 clients until `end`, and then fails the run for each violation that the v2 oracle finds in their
/// history.
async fn run<H: Host>(cluster: SimCluster<H>, plan: Plan, end: Micros) {
    let jumps = plan.faults.iter().map(|fault| match *fault.what.inner_fault() {
        Fault::WallJump { by_ms, .. } => by_ms.max(0),
        _ => 0,
    });
    let speedup = if cluster.has(ScenarioOption::V2) { SPEEDUP } else { 1 };
    let clients = Clients { cluster, plan: &plan, speedup, ahead_ms: jumps.sum(), ops: Arc::default() };
    let work = async {
        join_all((0..CLIENTS).map(|number| clients.work(number))).await;
        if clients.cluster.has(ScenarioOption::V2) {
            clients.wake_watchers().await;
        }
        clients.read_and_empty().await;
    };
    tokio::select! {
        biased;
        () = clients.cluster.until(end) => {}
        _ = futures_util::future::join3(work, clients.witness(), clients.read_stored_events()) => {}
    }

    let (violations, judged) = check::v2::check(&lock(&clients.ops));
    for violation in &violations {
        clients.cluster.fail(violation.to_string());
    }
    for _ in 0..judged {
        clients.cluster.probe.count("v2 response judged");
    }
}

struct Clients<'a, H: Host> {
    cluster: SimCluster<H>,
    plan: &'a Plan,
    /// The divisor for the clients' pauses: [`SPEEDUP`] in a run with `ScenarioOption::V2`, otherwise 1.
    speedup: Micros,
    /// An upper bound, in milliseconds, on how far the plan's clock jumps can set a member's wall clock ahead.
    ahead_ms: i64,
    ops: Arc<Mutex<Vec<V2Op>>>,
}

impl<H: Host> Clients<'_, H> {
    async fn work(&self, number: u32) {
        let rng = Rng::of(self.plan.seed, &format!("v2 client {number}"));
        let mut last = None;
        for step in 0.. {
            self.cluster.host.sleep(rng.log_between(PAUSE.0, PAUSE.1) / self.speedup).await;
            if self.cluster.host.now() >= self.plan.calm_from {
                return;
            }
            let mut request = self.draw(&rng, format!("{number}.{step}"), last.as_ref());
            if self.cluster.has(ScenarioOption::EveryOption) && rng.chance(500_000) {
                self.randomize_options(&rng, &mut request, format!("{number}.{step}"));
            }
            if self.cluster.has(ScenarioOption::Revisits) && rng.chance(50_000) {
                self.revisit(number, &rng).await;
            }
            if let Some(Ok(event)) = self.call(number, &rng, request).await {
                last = Some(event);
            }
        }
    }

    /// Generates a random v2 request. `last` is the event of the client's last successful call, which supplies the
    /// values and indices for conditional writes and watches.
    fn draw(&self, rng: &Rng, value: String, last: Option<&Event>) -> Request {
        let known = last.and_then(|event| event.node.as_ref());
        let mut request = Request::new(Method::Put, *rng.pick(&PATHS));
        match (rng.below(14), known) {
            (0 | 1, _) => request.prev_exist = Some(rng.chance(500_000)),
            (2, _) => {
                request.dir = true;
                request.prev_exist = Some(false);
            }
            (3, _) => request.method = Method::Post,
            (4 | 5, _) => {
                request.method = Method::Delete;
                request.dir = rng.chance(500_000);
                request.recursive = rng.chance(300_000);
            }
            (6..=8, _) => {
                request.method = Method::Get;
                request.quorum = rng.chance(500_000);
                request.recursive = rng.chance(500_000);
            }
            (9, Some(node)) => {
                request = Request::new(Method::Get, *rng.pick(&[TOP, PATHS[0], PATHS[2]]));
                request.wait = true;
                request.since = rng.between(1, node.modified_index + 1);
                request.recursive = request.path == TOP || rng.chance(500_000);
            }
            (10 | 11, Some(node)) => {
                let method = *rng.pick(&[Method::Put, Method::Put, Method::Delete]);
                request = Request::new(method, &node.key);
                if let Some(value) = &node.value
                    && !value.is_empty()
                    && rng.chance(500_000)
                {
                    request.prev_value = value.clone();
                } else {
                    request.prev_index = node.modified_index;
                }
            }
            _ => {}
        }
        if matches!(request.method, Method::Put | Method::Post) {
            request.value = if request.dir { String::new() } else { value };
            if rng.chance(250_000) {
                request.expiration = Some(self.wall_clock(0).after_seconds(rng.below(5)));
            }
        }
        request
    }

    /// Sets random options on a v2 request, including ones that its method must ignore.
    fn randomize_options(&self, rng: &Rng, request: &mut Request, value: String) {
        if rng.chance(200_000) {
            *request = Request::new(Method::Get, TOP);
            request.wait = true;
            request.recursive = true;
            request.since = rng.below(2);
        }
        let Request { dir, recursive, sorted, hidden, quorum, stream, refresh, .. } = request;
        for flag in [dir, recursive, sorted, hidden, quorum, stream, refresh] {
            *flag |= rng.chance(300_000);
        }
        // Sometimes use a large value: a member keeps the value of a large event only in its backend.
        let padding = if rng.chance(50_000) { 3_000 } else { 0 };
        request.value = value + &" ".repeat(padding);

        for option in 0..9 {
            if !rng.chance(200_000) {
                continue;
            }
            match option {
                0 => request.path = (*rng.pick(&[&PATHS[..], &[TOP]].concat())).into(),
                1 => request.path = (*rng.pick(&HIDDEN)).into(),
                2 => request.prev_exist = Some(rng.chance(700_000)),
                3 => request.prev_value = "0.1".into(),
                4 => request.prev_index = rng.log_between(1, 100),
                5 => request.since = rng.below(2) * rng.log_between(1, 100),
                6 => request.expiration = Some(self.wall_clock(0).after_seconds(rng.below(5))),
                7 => request.time = self.wall_clock(3_600_000),
                _ if !request.wait && rng.chance(200_000) => request.method = Method::Sync,
                _ => {}
            }
        }
        if request.wait && request.stream && rng.chance(700_000) {
            request.since = 0;
        }
        // If the top directory became a key, most other requests would fail.
        request.dir |= request.path == TOP;
    }

    /// Picks a v2 node that was deleted, replaced or has expired, and sends a request for its old version to every
    /// member.
    async fn revisit(&self, number: u32, rng: &Rng) {
        let mut gone = Vec::new();
        for op in lock(&self.ops).iter() {
            if let Some(response) = &op.response
                && let Ok(event) = &response.result
            {
                gone.extend(event.prev_node.clone());
            }
        }
        if gone.is_empty() {
            return;
        }

        let node = rng.pick(&gone);
        let mut request = Request::new(*rng.pick(&[Method::Get, Method::Put, Method::Delete]), &node.key);
        request.prev_index = node.modified_index;
        request.refresh = true;
        request.quorum = rng.chance(500_000);
        let members = self.cluster.addresses();
        join_all(members.into_iter().map(|member| self.call_at(number, member, request.clone()))).await;
    }

    /// Periodically copies the v2 events from the most advanced member's backend into the history, for the oracle.
    /// Watches alone would miss TTL refreshes and some changes of hidden keys.
    async fn read_stored_events(&self) {
        let cluster = &self.cluster;
        let mut since = 1;
        while cluster.has(ScenarioOption::EveryOption) {
            cluster.host.sleep(READ_EVERY).await;
            let most_advanced = cluster
                .addresses()
                .into_iter()
                .filter_map(|member| Some((cluster.handle(member)?.v2_header().etcd_index, member)))
                .max();
            let Some((newest, member)) = most_advanced else { continue };
            if newest < since {
                continue;
            }

            let Some(tables) = cluster.copy_of_tables(member) else { continue };
            let unread = since..=newest;
            for index in unread {
                let key = [&b"kontiki_v2/event"[..], &index.to_be_bytes()].concat();
                let Ok(Some(row)) = tables.get(Table::Meta, &key) else { continue };
                let event = serde_json::from_slice(&row).expect("an event's row is JSON");
                let event = V2Response::new(cluster.time(), self.wall_clock(self.ahead_ms), Ok(event));
                lock(&self.ops).push(V2Op::stored(since, event));
                since = index + 1;
            }
        }
    }

    /// Watches all v2 keys with one long poll per event, as etcd's v2 clients do, so that the oracle sees the sequence
    /// of events.
    async fn witness(&self) {
        let rng = Rng::of(self.plan.seed, "v2 witness");
        let mut request = Request::new(Method::Get, KEYS);
        request.wait = true;
        request.recursive = true;
        request.since = 1;
        loop {
            let response = self.call(CLIENTS, &rng, request.clone()).await;
            if let Some(Ok(event)) = response
                && let Some(node) = event.node
            {
                request.since = node.modified_index + 1;
            } else {
                self.cluster.host.sleep(READ_EVERY).await;
            }
        }
    }

    /// Checks that a write wakes all watchers of its key. The `witness` watch can't detect a lost wake-up, because
    /// after its timeout it finds the event in the store's event history.
    async fn wake_watchers(&self) {
        let cluster = &self.cluster;
        let path = format!("{TOP}/woken");
        // Use the leader, because installing a snapshot ends a follower's watches.
        let Some(leader) = cluster.leader() else { return };
        let term = cluster.term(leader);
        let mut watch = Request::new(Method::Get, &path);
        let mut put = Request::new(Method::Put, &path);
        watch.wait = true;
        put.value = "woken".into();
        let write = async {
            cluster.host.sleep(READ_EVERY).await;
            let written = self.call_at(CLIENTS, leader, put).await;
            cluster.host.sleep(READ_EVERY).await;
            matches!(written, Some(Ok(_)))
        };
        let watches = join_all((0..CLIENTS).map(|number| self.call_at(number, leader, watch.clone())));
        let mut are_woken = false;
        let watching = async {
            are_woken = watches.await.iter().all(Option::is_some);
            std::future::pending().await
        };
        let is_written = tokio::select! { biased; never = watching => never, written = write => written };
        if is_written && !are_woken && cluster.term(leader) == term {
            cluster.fail(format!("v2/watch: a write at member {leader} has not woken all its watchers"));
        }
    }

    /// Reads the v2 store repeatedly after the faults, so that the oracle sees which keys survived and that they
    /// expire. Then deletes all keys, so that the Raft log stops growing.
    async fn read_and_empty(&self) {
        let rng = Rng::of(self.plan.seed, "v2 reader");
        let mut read = Request::new(Method::Get, TOP);
        read.recursive = true;
        read.hidden = self.cluster.has(ScenarioOption::EveryOption);
        while self.cluster.host.now() < self.plan.calm_from + READ_FOR / self.speedup {
            for quorum in [true, false] {
                read.quorum = quorum;
                self.call(0, &rng, read.clone()).await;
            }
            self.cluster.host.sleep(READ_EVERY).await;
        }
        let mut delete = Request::new(Method::Delete, TOP);
        delete.recursive = true;
        while self.call(0, &rng, delete.clone()).await.is_none() {
            self.cluster.host.sleep(READ_EVERY).await;
        }
    }

    /// Sends a v2 request to a random member, and records it in the v2 history. Returns `None` if the v2 store did not
    /// respond.
    async fn call(&self, number: u32, rng: &Rng, request: Request) -> Option<Result<Event, Error>> {
        self.call_at(number, self.cluster.anywhere(rng)?, request).await
    }

    async fn call_at(&self, number: u32, member: Address, request: Request) -> Option<Result<Event, Error>> {
        let cluster = &self.cluster;
        let client = FIRST_CLIENT + number;
        let position = {
            let mut ops = lock(&self.ops);
            ops.push(V2Op::new(request.clone(), cluster.time()));
            ops.len() - 1
        };
        let wall_min = if cluster.host.now() > self.plan.calm_from { self.slowest_wall() } else { None };
        cluster.probe.event(|| probe::Event::Watch { client, text: format!("v2 at {member}: {request:?}") });

        let sender = Client::new(cluster.clone(), client, TIMEOUT);
        let rpc = Rpc::with_options(|| Options::of_v2(&request));
        let served = sender.in_member(member, |handle| serve(cluster.host.clone(), handle, request));
        let Served { result, start_index, further } = served.await.flatten()?;
        rpc.ended(result.is_ok());
        cluster.probe.fold(format!("{result:?}").as_bytes());
        cluster.probe.event(|| probe::Event::Watch { client, text: format!("v2 at {member}: {result:?}") });

        let mut response = V2Response::new(cluster.time(), self.wall_clock(self.ahead_ms), result.clone());
        response.wall_min = wall_min;
        response.start_index = start_index;
        response.further = further;
        lock(&self.ops)[position].response = Some(response);
        Some(result)
    }

    /// Returns the true wall-clock time of the simulation, plus `ahead_ms` milliseconds.
    fn wall_clock(&self, ahead_ms: i64) -> Timestamp {
        Timestamp((BEGAN_UNIX_MS + ahead_ms) * 1_000_000 + self.cluster.host.now() as i64 * 1_000)
    }

    fn slowest_wall(&self) -> Option<Timestamp> {
        let clocks = self.cluster.living().into_iter().filter_map(|member| self.cluster.clock(member));
        clocks.map(|clock| Timestamp(clock.unix_millis() as i64 * 1_000_000)).min()
    }
}

/// The fields of a [`V2Response`] that the member produces, without the client's timestamps.
struct Served {
    result: Result<Event, Error>,
    start_index: Option<u64>,
    further: Vec<Event>,
}

/// Executes a v2 request or watch inside the member's process. Returns `None` for an error that does not depend on the
/// store's contents, such as a Raft failure.
async fn serve<H: Host>(host: H, handle: SimHandle<H>, request: Request) -> Option<Served> {
    let mut start_index = None;
    let mut further = Vec::new();
    let is_stream = request.stream;
    let result = if request.wait {
        match handle.watch(request).await {
            Ok(mut watch) => {
                let first = watch.events.next().await?;
                start_index = Some(watch.start_index);
                if is_stream {
                    further = watch.events.take_until(host.sleep(TIMEOUT / 3)).collect().await;
                }
                Ok(first)
            }
            Err(error) => Err(error),
        }
    } else {
        handle.request(request).await
    };
    let result = match result {
        Ok(event) => Ok(event),
        Err(V2Error::Store(error)) if error.code != ErrorCode::RAFT_INTERNAL => Err(error),
        Err(_) => return None,
    };
    Some(Served { result, start_index, further })
}
