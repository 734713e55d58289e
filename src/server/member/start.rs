//! Starts and stops a member that `boot` has opened. It creates the member's shared state and channels, and spawns the
//! driver, the workers and the background tasks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot};

use super::{
    admission::InitialMember,
    apply_worker::{ApplyWorker, update_peer_links},
    background,
    backups::Backups,
    blocking_pool::Readers,
    boot::Booted,
    bootstrap,
    context::{Facts, Handle, Shared, View},
    deferred_reads::DeferredReads,
    disk::{self, DiskGuard, FreeSpace, status::DiskStatus},
    driver::{Core, Driver},
    heartbeat_read::HeartbeatRead,
    hooks::{BackupHooks, IntegrityHooks},
    jobs::{BackupJob, Waiter},
    log_worker::{LogWorker, SnapshotFiles},
    maintenance::MaintenanceWorker,
    quorum_watch,
    quota_writes::QuotaWrites,
    sessions::Sessions,
    stats::Stats,
    stop_reason::{Exits, StopReason},
    v2_api,
    watch_worker::{self, HubJob, HubWorker},
    write_window::WriteWindow,
};
use crate::{
    error::Fault,
    knob::Knob,
    lease::ExpirerOptions,
    node::{CATCH_UP_SHARE, Event, Node, NodeOptions, Start},
    raft::{RaftOptions, Restored},
    runtime::{Clock, Entropy, Local, MemoryBudget, Part, PeerEvent, PeerNet as _, Runtime, Task},
    server::{
        api::{LocalMember as _, LogLimit},
        settings::{MemberOptions, Settings},
    },
    state::{AlarmKind, Current, Machine},
    storage::{
        Disk, Paths,
        wal::{EndMark, Wal},
    },
    sync::Mutex,
    types::{Index, NodeId},
    watch::{Hub, HubOptions},
    wire,
};

/// The tasks and workers of a running member. Its owner uses this to wait for the member to stop, or to stop it.
pub(crate) struct Workers<R: Runtime> {
    pub handle: Handle<R>,
    /// The background tasks, which are aborted when the member stops.
    pub tasks: Vec<Task>,
    exits: mpsc::UnboundedReceiver<StopReason>,
    /// Whether the member was removed from the cluster. It then keeps running only until its peers have learned of the
    /// removal.
    leaving: bool,
    stop: oneshot::Sender<()>,
    driver: Task,
}

impl<R: Runtime> Workers<R> {
    /// Waits until the member stops by itself, and returns the reason. A removed leader keeps leading until its peers
    /// have learned of the removal, because they need its vote until then. A removed member then runs a moment longer,
    /// to respond to its clients. This future may be dropped and the method called again.
    pub async fn stopped(&mut self) -> StopReason {
        if !self.leaving {
            match self.exits.recv().await {
                Some(StopReason::Removed) => self.leaving = true,
                Some(reason) => return self.handle.shared.prepare_repair(reason),
                None => return StopReason::Stopped,
            }
        }
        let shared = &self.handle.shared;
        let mut leader = shared.facts.leader.subscribe();
        // The sender lives as long as the member.
        let _ = leader.wait_for(|leader| *leader != Some(shared.me)).await;
        self.handle.sleep(STOP_DELAY_AFTER_REMOVAL).await;
        StopReason::Removed
    }

    /// Stops the member gracefully: it accepts no new requests, and sends the WAL writes that are still pending to the
    /// log worker.
    pub async fn stop(self) {
        for task in self.tasks {
            task.abort();
        }
        self.handle.shared.v2.end_watches();
        let _ = self.stop.send(());
        // When the driver exits, the workers' queues close, except for senders that the handle still holds.
        self.driver.ended().await;
        self.handle.end_watches();
    }
}

/// How long a member keeps running after its removal from the cluster. etcd uses the same value.
const STOP_DELAY_AFTER_REMOVAL: Duration = Duration::from_secs(1);

/// The capacity of the queue of peer events for the driver. When it is full, the peer links wait.
const PEER_EVENTS_MAX: usize = 16 * 1024;

/// The maximum number of jobs that the log worker handles in one batch. The constants after it do the same for the
/// other workers.
const LOG_BATCH_MAX: usize = 1024;
const APPLY_BATCH_MAX: Knob<usize> = Knob::new("start.apply_batch_max", 1024, 2..=16);
const MAINTENANCE_BATCH_MAX: usize = 1;
const BACKUP_BATCH_MAX: usize = 1;
const HUB_BATCH_MAX: Knob<usize> = Knob::new("start.hub_batch_max", 4096, 4..=64);

/// Starts the workers of a member that has booted.
pub(crate) fn start<R: Runtime>(
    runtime: R,
    settings: Settings,
    paths: Paths,
    booted: Booted<R>,
    integrity: Arc<dyn IntegrityHooks<R, Handle<R>>>,
    backup: Option<Arc<dyn BackupHooks<R::Clock>>>,
) -> Result<Workers<R>, StopReason> {
    let has_log = booted.restored.hard.commit > Index(0);
    let (exits_tx, exits) = Exits::new();
    let (driver_tx, driver_rx) = mpsc::unbounded_channel();
    let (peer_tx, peer_rx) = mpsc::channel(PEER_EVENTS_MAX);
    let (log_tx, log_rx) = mpsc::unbounded_channel();
    let (applier_tx, applier_rx) = mpsc::unbounded_channel();
    let (maintenance_tx, maintenance_rx) = mpsc::unbounded_channel();
    let (backups_tx, backups_rx) = mpsc::unbounded_channel();
    let (hub_tx, hub_rx) = mpsc::unbounded_channel();

    let peers = open_peers(&runtime, &settings, &paths, &booted, peer_tx)?;
    let Booted { me, cluster, history, machine, restored, start, initial_member, .. } = booted;
    let view = View { roster: machine.roster().clone(), alarms: machine.alarms().get(AlarmKind::None) };
    let shared = Arc::new(Shared {
        me,
        cluster,
        current: Arc::new(Current::new(machine.state())),
        peers,
        driver: driver_tx,
        log: log_tx.downgrade(),
        applier: applier_tx,
        maintenance: maintenance_tx,
        backups: backups_tx,
        hub: hub_tx,
        watch_activity: Arc::default(),
        heartbeat_read: HeartbeatRead::default(),
        exits: exits_tx,
        sessions: Sessions::new(&runtime, &settings),
        readers: Readers::start(&runtime, settings.readers),
        facts: Facts::new(me, runtime.entropy().next_u64(), view, restored.applied),
        stats: Arc::new(Stats::default()),
        v2: Default::default(),
        window: WriteWindow::new(settings.memory.share(Part::Log) / 4),
        disk: DiskStatus::new(restored.hard.commit, machine.leases().expiry_bytes()),
        deferred: DeferredReads::new(),
        receipts: Mutex::default(),
        quota_writes: Arc::new(QuotaWrites::new(&restored)),
        quota_warnings: LogLimit::new("writes over a quota"),
        backup,
        integrity,
        history: Mutex::new(history),
        log_membership: booted.log_membership,
        paths,
        runtime: runtime.clone(),
        settings,
    });
    let node = open_node(&shared, restored, start).map_err(|fault| shared.prepare_repair(fault.into()))?;

    let driver = Driver::new(Core::new(node, shared.settings.tick_ms, log_tx.clone(), shared.clone()));
    let mut log = log_worker(&shared, booted.wal, booted.end, booted.files.clone(), &driver);
    runtime.spawn_worker("log", log_rx, LOG_BATCH_MAX, move |jobs| log.work(jobs));
    let mut applier = new_apply_worker(&shared, machine, &driver);
    runtime.spawn_worker("applier", applier_rx, APPLY_BATCH_MAX.get(), move |jobs| applier.work(jobs));
    let mut maintenance = MaintenanceWorker::new(shared.clone(), log_tx, booted.files);
    runtime.spawn_worker("keeper", maintenance_rx, MAINTENANCE_BATCH_MAX, move |jobs| maintenance.work(jobs));
    start_backups(&shared, backups_rx);
    let mut hub = new_hub_worker(&shared);
    runtime.spawn_worker("watch", hub_rx, HUB_BATCH_MAX.get(), move |jobs: Vec<HubJob>| hub.work(jobs));

    let (stop, stopped) = oneshot::channel();
    let driven = drive(driver, shared.clone(), initial_member, has_log, (driver_rx, peer_rx), stopped);
    let driver = Task::start(&runtime, driven);
    let handle = Handle { shared };
    Ok(Workers { tasks: start_background_tasks(&handle), handle, exits, leaving: false, stop, driver })
}

/// Opens the links to the member's peers, whose messages then go to `events`.
fn open_peers<R: Runtime>(
    runtime: &R,
    settings: &Settings,
    paths: &Paths,
    booted: &Booted<R>,
    events: mpsc::Sender<PeerEvent>,
) -> Result<R::PeerNet, Fault> {
    let local = Local {
        id: booted.me,
        cluster: booted.cluster,
        peer_urls: settings.peer_urls.clone(),
        snap_dir: paths.snap.clone(),
    };
    let peers = runtime.open_peers(&local, events)?;
    if let Some(history) = booted.history.id() {
        peers.set_origin(history.origin.0);
    }
    peers.set_leader_priority(settings.leader_priority);
    let roster = booted.machine.roster();
    update_peer_links(&peers, booted.me, roster, &booted.remotes, &booted.log_membership.removed);
    Ok(peers)
}

fn start_backups<R: Runtime>(shared: &Arc<Shared<R>>, inbox: mpsc::UnboundedReceiver<BackupJob<R>>) {
    let mut backups = Backups::new(shared.clone(), shared.settings.tuning.backup_piece_bytes_max);
    shared.runtime.spawn_worker("backups", inbox, BACKUP_BATCH_MAX, move |jobs| backups.work(jobs));
}

fn open_node<R: Runtime>(
    shared: &Shared<R>,
    restored: Restored,
    start: Start,
) -> Result<Node<Waiter>, Fault> {
    let Shared { runtime, settings, paths, me, .. } = shared;
    shared.measure_state()?;
    let options = node_options(settings, settings.memory, *me, runtime.entropy().next_u64());
    Node::new((settings.lower_limits)(options), restored, start)
        .map_err(|e| Fault::corrupt(format!("{e}: cannot restart from the WAL in {}", paths.wal.display())))
}

/// Runs the driver until the member stops. An initial member of a new cluster must first be admitted by its peers, and
/// until then its node handles no events.
async fn drive<R: Runtime>(
    driver: Arc<Driver<R>>,
    shared: Arc<Shared<R>>,
    initial_member: Option<InitialMember>,
    has_log: bool,
    (requests, peer_events): (mpsc::UnboundedReceiver<Event<Waiter>>, mpsc::Receiver<PeerEvent>),
    mut stopped: oneshot::Receiver<()>,
) {
    if let Some(initial_member) = initial_member {
        let admitted = tokio::select! {
            biased;
            _ = &mut stopped => return,
            admitted = bootstrap::admit(&shared.runtime, &shared.paths, &initial_member) => admitted,
        };
        if let Err(reason) = admitted {
            shared.exits.report(reason);
            return;
        }
    }
    if has_log {
        shared.advertise_origin();
    }
    let clock = shared.runtime.clock();
    drop(shared);
    driver.run(clock, requests, peer_events, stopped).await;
}

fn log_worker<R: Runtime>(
    shared: &Arc<Shared<R>>,
    wal: Wal<R::Disk>,
    end: EndMark<<R::Disk as Disk>::File>,
    files: SnapshotFiles<R::Disk>,
    driver: &Arc<Driver<R>>,
) -> LogWorker<R> {
    LogWorker {
        wal,
        end,
        files,
        driver: driver.reporter(),
        exits: shared.exits.clone(),
        clock: shared.runtime.clock(),
        stats: shared.stats.clone(),
        backup: shared.backup.clone(),
        maintenance: shared.maintenance.clone(),
        guard: DiskGuard::new(shared.clone()),
        set_aside: None,
        small_batches: 0,
        failed: false,
    }
}

fn new_apply_worker<R: Runtime>(
    shared: &Arc<Shared<R>>,
    machine: Machine<R::Backend>,
    driver: &Arc<Driver<R>>,
) -> ApplyWorker<R> {
    ApplyWorker {
        machine,
        shared: shared.clone(),
        driver: driver.reporter(),
        run_entries_max: shared.settings.tuning.run_entries_max,
        slow_threshold: shared.settings.slow_apply,
        retirement: super::retirement::start(shared),
        pending_install: None,
        failed: false,
    }
}

fn new_hub_worker<R: Runtime>(shared: &Arc<Shared<R>>) -> HubWorker<R> {
    let options = &shared.settings;
    let tuning = &options.tuning;
    let config = HubOptions {
        progress_interval_ms: options.watch_progress.as_millis() as u64,
        tick_ms: options.tick_ms,
        stream_queue_max: options.watch_queue_max,
        fragment_bytes_max: options.limits.message_bytes_max().min(tuning.fragment_bytes_max),
        batch_revisions_max: tuning.history_revisions_max,
        batch_bytes_max: tuning.history_bytes_max,
        stream_bytes_max: tuning.stream_bytes_max,
        poll_frames_max: tuning.frames_max,
        ..HubOptions::default()
    };
    let (out, rounds) = mpsc::unbounded_channel();
    shared.runtime.spawn(watch_worker::distribute(rounds));
    let member = Arc::downgrade(shared);
    HubWorker {
        source: Box::new(move |view, connection| Some(member.upgrade()?.handle().source(view, connection))),
        out,
        bytes_max: options.memory.share(Part::Watches),
        hub: Hub::new(config, shared.state().store().revision()),
        store: shared.state().store().clone(),
        current: shared.current.clone(),
        streams: BTreeMap::new(),
        clock: shared.runtime.clock(),
        stalls_checked: shared.runtime.clock().now(),
        is_stopping: false,
        metrics_updated_at: shared.runtime.clock().now(),
        stats: shared.stats.clone(),
        watch_activity: shared.watch_activity.clone(),
        again: shared.hub.downgrade(),
        exits: shared.exits.clone(),
    }
}

fn start_background_tasks<R: Runtime>(handle: &Handle<R>) -> Vec<Task> {
    let runtime = &handle.shared.runtime;
    let options = &handle.shared.settings;
    let mut tasks = vec![
        Task::start(runtime, background::publish(handle.clone())),
        Task::start(runtime, background::decide_version(handle.clone())),
        Task::start(runtime, quorum_watch::run(handle.shared.clone())),
        Task::start(runtime, background::auto_compact(handle.clone(), options.retention)),
        Task::start(runtime, background::compact(handle.shared.clone())),
        Task::start(runtime, v2_api::expire(handle.clone())),
    ];
    if FreeSpace::is_limited(&handle.shared) {
        tasks.push(Task::start(runtime, disk::watch(handle.clone())));
    }
    tasks
}

fn node_options(options: &MemberOptions, memory: MemoryBudget, me: NodeId, seed: u64) -> NodeOptions {
    let tuning = &options.tuning;
    let log_bytes = memory.share(Part::Log);
    let raft = RaftOptions {
        election_ticks: options.election_ticks,
        persist_ticks_max: options.election_ticks,
        pre_vote: options.pre_vote,
        append_bytes_max: tuning.append_bytes_max,
        inflight_max: tuning.inflight_max,
        inflight_bytes_max: tuning.inflight_bytes_max,
        committed_bytes_max: tuning.committed_bytes_max,
        uncommitted_bytes_max: log_bytes,
        // The peer transport reports the result of every snapshot transfer, however long it takes.
        snapshot_ticks_max: u64::MAX,
        ..RaftOptions::new(me, seed)
    };
    NodeOptions {
        raft,
        accepts: wire::accept::check,
        tick_ms: options.tick_ms,
        request_timeout_ms: options.request_timeout_ms(),
        read_retry_ms: 500,
        apply_lag_max: tuning.apply_lag_max,
        proposals_max: 1 << 20,
        reads_max: 1 << 20,
        snapshot_entries: options.snapshot_entries,
        snapshot_bytes: 64 << 20,
        catchup_entries: options.catchup_entries,
        catchup_bytes: log_bytes as u64 / CATCH_UP_SHARE,
        state_hashes_max: 1024,
        expirer: ExpirerOptions {
            window_revokes_max: tuning.revokes_max,
            ttl_min: options.limits.lease_ttl_min,
            checkpoint_ms: Some(options.lease_checkpoint.as_millis() as u64),
            ..ExpirerOptions::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the election flags are passed to the node. A cluster also works with the node's own defaults, so a
    /// missing flag would go unnoticed.
    #[test]
    fn the_flags_for_elections_reach_the_node() {
        let mut options =
            MemberOptions { election_ticks: 50, pre_vote: false, ..MemberOptions::new("m", "data".into()) };
        options.limits.lease_ttl_min = 8;
        let NodeOptions { raft, expirer, .. } = node_options(&options, MemoryBudget::default(), NodeId(1), 0);
        assert_eq!((raft.election_ticks, raft.persist_ticks_max, raft.pre_vote), (50, 50, false));
        assert_eq!(expirer.ttl_min, 8);
    }
}
