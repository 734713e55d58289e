//! The `Manager`, which runs managed membership for one process: before its member starts, while it runs, and as it
//! stops. It probes the peers, passes their reports to the rules in `membership::managed`, and proposes the resulting
//! changes.

mod join;
mod reconcile;
mod restart;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::{files::Files, request::Requests};
use crate::{
    error::Fault,
    membership::{
        Member,
        managed::{
            Empty, List, LogReport, Managed, Newcomer, Probe, Reconciler, Report, Reports, Running, Urls,
            is_expected,
        },
    },
    raft::LogId,
    runtime::{Clock, Entropy, Runtime},
    server::{
        api::LocalMember as _,
        member::{Handle, StopReason},
        settings::MemberOptions,
        startup::Startup,
    },
    storage::Paths,
    sync::{Mutex, MutexGuard, lock},
    types::{Instant, NodeId},
};

/// The timeout for probing one peer, in milliseconds. It includes a DNS lookup and a TLS handshake.
const PROBE_MS: u64 = 6_000;
/// The timeout, in milliseconds, for a linearizable read or a membership proposal within one round of reconciliation.
const ATTEMPT_MS: u64 = 2_000;
/// The pause between rounds of probes, in milliseconds, while a membership change is expected soon. `LONG_PAUSE_MS`
/// applies otherwise.
const SHORT_PAUSE_MS: u64 = 200;
const LONG_PAUSE_MS: u64 = 800;
/// For how many milliseconds a process that has contacted this one is remembered and probed back. At most `CALLERS_MAX`
/// such processes are remembered.
const CALLER_MS: u64 = 12_000;
const CALLERS_MAX: usize = 32;
/// How long, in milliseconds, an initial member waits to be admitted to its new cluster before it starts over and
/// probes its peers again.
const BOOTSTRAP_MS: u64 = 15_000;
/// The longest time, in milliseconds, that a starting member delays serving clients until its own pending membership
/// changes are done.
const SETTLE_MS: u64 = 5_000;
/// How long, in milliseconds, a stopping member tries to leave its cluster. By default, Kubernetes kills a pod 30 s
/// after asking it to stop.
const LEAVE_MS: u64 = 20_000;
/// How long, in milliseconds, the manager waits before it logs the reason for the wait. It repeats the message every
/// `LOG_AGAIN_MS`.
const LOG_AFTER_MS: u64 = 3_000;
const LOG_AGAIN_MS: u64 = 60_000;

/// The network operations with which managed membership reaches other processes. Production implements them over HTTP,
/// and the simulator has its own implementation.
pub trait Transport: Send + Sync + 'static {
    /// Sends `probe` to the process at the peer URLs `urls`, and returns its report. Returns `None` if the process is
    /// unreachable.
    fn probe(&self, urls: Urls, probe: Probe) -> impl Future<Output = Option<Report>> + Send;

    /// Requests the last log entry ([`Manager::last_entry`]) of the process at `urls`. The default returns `None`, with
    /// which a member may force a new cluster although a peer has a newer log.
    fn last_entry(&self, _urls: Urls) -> impl Future<Output = Option<LogReport>> + Send {
        std::future::ready(None)
    }

    /// Sends a membership change to the client API at `endpoints`. It is used to join a cluster whose voters do not run
    /// managed membership.
    fn request(
        &self,
        endpoints: Vec<String>,
        request: ClientRequest,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

/// A membership change that a joining process requests through the client API, because no voter runs managed
/// membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// Removes the member with this id, like `etcdctl member remove`.
    Remove(NodeId),
    /// Adds a learner with these peer URLs, like `etcdctl member add --learner`.
    AddLearner(Urls),
}

/// How a server with managed membership is to start: from its data, by bootstrapping a cluster, or by joining one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Restart from the existing data directory.
    Restart {
        /// Whether to restart as the only member of a new cluster, as with `--force-new-cluster`.
        force_new_cluster: bool,
    },
    /// Bootstrap a new cluster that has these initial members.
    Bootstrap(List),
    /// Join an existing cluster that has these members, as a newly added member.
    Join(List),
}

/// Runs managed membership for one process: decides how its server starts, answers the peers' probes, and changes the
/// cluster's members to match `--initial-cluster`.
pub struct Manager<R: Runtime, T> {
    runtime: R,
    transport: T,
    files: Files<R::Disk>,
    pub(super) requests: Requests<R::Disk>,
    pub(super) startup: Startup,
    list: List,
    peer_urls: Urls,
    settled: watch::Sender<bool>,
    state: Mutex<State<R>>,
}

struct State<R: Runtime> {
    newcomer: Newcomer,
    reconciler: Reconciler,
    /// How the server starts; `None` until that has been decided.
    start: Option<Start>,
    handle: Option<Handle<R>>,
    /// The peer URLs of the processes that have recently contacted this one, each with the time of its last request.
    callers: BTreeMap<Urls, Instant>,
    waiting: Option<Wait>,
    /// Whether this process has received a probe with its own random id, which proves that the probed URLs lead to this
    /// process.
    has_reached_itself: bool,
    /// The term and index of the last log entry on disk, read before the member starts.
    stored_last: Option<LogId>,
    /// Whether this process is about to force a new cluster: set from the safety checks until the request is rejected
    /// or the member runs. Peers see it, so that two members don't force at once.
    is_forcing: bool,
    has_served: bool,
    is_leaving: bool,
}

/// The reason why the process is waiting, and when that reason is next logged.
struct Wait {
    why: String,
    log_at: Instant,
}

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Creates the manager for the member that `options` describe. `options.cluster` is the desired list of members. If
    /// `options.existing` is set, the member never bootstraps a cluster.
    pub fn new(runtime: R, transport: T, options: &MemberOptions) -> Arc<Self> {
        let list: List =
            options.cluster.iter().map(|(name, urls)| (name.clone(), sorted_distinct(urls))).collect();
        let id = draw_id(&runtime);
        let state = Empty { name: options.name.clone(), list: list.clone(), id, ..Empty::default() };
        let state = State {
            newcomer: Newcomer { state, token: options.token.clone(), may_bootstrap: !options.existing },
            reconciler: Reconciler::new(list.clone(), Some(BTreeSet::new())),
            start: None,
            handle: None,
            callers: BTreeMap::new(),
            waiting: None,
            has_reached_itself: false,
            stored_last: None,
            is_forcing: false,
            has_served: false,
            is_leaving: false,
        };
        let paths = Paths::new(&options.data_dir, options.wal_dir.as_deref());
        let files = Files { disk: runtime.disk(), paths };
        Arc::new(Self {
            requests: Requests::new(files.clone()),
            startup: Startup::default(),
            files,
            peer_urls: sorted_distinct(list.get(&options.name).unwrap_or(&options.peer_urls)),
            list,
            runtime,
            transport,
            settled: watch::Sender::new(false),
            state: Mutex::new(state),
        })
    }

    fn state(&self) -> MutexGuard<'_, State<R>> {
        lock(&self.state)
    }

    fn now(&self) -> Instant {
        self.runtime.clock().now()
    }

    async fn sleep(&self, ms: u64) {
        self.runtime.clock().sleep(Duration::from_millis(ms)).await;
    }

    async fn within<V>(&self, ms: u64, work: impl Future<Output = V>) -> Option<V> {
        tokio::select! { biased; done = work => Some(done), () = self.sleep(ms) => None }
    }

    /// Inspects the data directory, moves a removed member's data aside, and returns how to restart from the existing
    /// data. Returns `None` if there is no data; the caller then answers probes and calls [`Self::wait_for_cluster`].
    pub fn prepare(&self) -> Result<Option<Start>, Fault> {
        if let Some(kept) = self.files.move_removed_aside()? {
            tracing::warn!(
                path = %kept.display(),
                "this member was removed from its cluster; its data was moved aside, and can be deleted once the cluster is healthy"
            );
        }
        if !self.files.has_data()? {
            self.state().newcomer.state.keeps_removed_data = self.files.keeps_removed_data()?;
            return Ok(None);
        }
        let start = Start::Restart { force_new_cluster: self.requests.take_at_start()? };
        let mut state = self.state();
        state.reconciler = Reconciler::new(self.list.clone(), self.files.read_listed()?);
        state.start = Some(start.clone());
        Ok(Some(start))
    }

    /// Returns the reason why managed membership is waiting, or `None` if it is not waiting.
    pub fn waiting_for(&self) -> Option<String> {
        self.state().waiting.as_ref().map(|wait| wait.why.clone())
    }

    /// Records why the process is waiting, or that it is not. A reason is logged once the wait has lasted a while.
    fn log_wait(&self, why: Option<String>) {
        self.startup.explain_wait(why.clone());
        let now = self.now();
        let mut state = self.state();
        let Some(why) = why else {
            state.waiting = None;
            return;
        };

        let soon = now.after(LOG_AFTER_MS);
        let mut log_at = match &state.waiting {
            None => soon,
            Some(previous) if previous.why == why => previous.log_at,
            // A new reason does not restart the delay, or one that keeps changing would never be logged.
            Some(previous) => previous.log_at.min(soon),
        };
        if now >= log_at {
            tracing::warn!("{why}");
            log_at = now.after(LOG_AGAIN_MS);
        }
        state.waiting = Some(Wait { why, log_at });
    }

    /// Records that the process with the peer URLs `urls` has contacted this one, so that the next rounds probe it.
    /// URLs that don't fit the list of members are ignored.
    pub fn note_caller(&self, mut urls: Urls) {
        urls.sort();
        let now = self.now();
        let mut state = self.state();
        let has_capacity = state.callers.len() < CALLERS_MAX || state.callers.contains_key(&urls);
        if has_capacity && urls != self.peer_urls && is_expected(&self.list, &urls) {
            state.callers.insert(urls, now);
        }
    }

    /// Returns this process's report in response to a peer's `probe`. Returns `None` while the server is starting.
    pub fn report(&self, probe: &Probe) -> Option<Report> {
        let handle = self.state().handle.clone();
        // Members of the cluster are probed anyway, so only other callers are recorded.
        if handle.as_ref().is_none_or(|handle| handle.view().roster.member(probe.id).is_none()) {
            self.note_caller(probe.peer_urls.clone());
        }
        let mut state = self.state();
        let Some(handle) = handle else {
            state.has_reached_itself |= probe.id == state.newcomer.state.id;
            if state.start.is_some() {
                return None;
            }
            return Some(Report::Empty(state.newcomer.state.clone()));
        };

        let members = handle.members_known();
        // Without pre-vote, a member that is alone counts up its term. A restored member has a revision and no entry.
        let established = handle.last_index().0 > members.len() as u64
            || members.is_empty()
            || members.iter().any(Member::has_published)
            || (handle.settings().pre_vote && handle.term().0 > 1)
            || handle.header().revision.0 > 1
            || handle.auth_revision().is_some();
        let managed = Managed {
            id: handle.id(),
            list: self.list.clone(),
            leads: handle.leads(),
            dropped: state.reconciler.dropped(handle.id(), &members),
            caller_removed: handle.view().roster.is_removed(probe.id),
        };
        Some(Report::Running(Running {
            cluster: handle.cluster(),
            members,
            established,
            managed: Some(managed),
        }))
    }

    /// Returns the term and index of the member's last log entry, even while the member waits to start or for a repair.
    /// Returns `None` if the process has no data.
    pub fn last_entry(&self) -> Option<LogReport> {
        let state = self.state();
        let last = match &state.handle {
            Some(handle) => handle.last_entry(),
            None => state.stored_last?,
        };
        Some(LogReport::new((last.term, last.index), state.is_forcing))
    }

    /// Probes `targets`, and the processes that have recently contacted this one, concurrently. Each probe carries `id`
    /// as the sender's id.
    async fn probe_all(&self, mut targets: BTreeSet<Urls>, id: NodeId) -> Reports {
        let now = self.now();
        self.state().callers.retain(|_, last| now.since(*last) < CALLER_MS);
        targets.extend(self.state().callers.keys().cloned());
        let probes = targets.into_iter().map(|urls| async move {
            let probe = Probe { peer_urls: self.peer_urls.clone(), id };
            let report = self.within(PROBE_MS, self.transport.probe(urls.clone(), probe)).await;
            (urls, report.flatten())
        });
        join_all(probes).await.into_iter().collect()
    }

    /// Attaches the started member to this manager, and spawns the task that reconciles the cluster's membership. Call
    /// it before the server serves its peers.
    pub fn attach(self: &Arc<Self>, handle: &Handle<R>) -> Result<(), Fault> {
        self.files.remove_forcing()?;
        if !matches!(self.state().start, Some(Start::Restart { .. })) {
            self.files.write_listed(&BTreeSet::new())?;
        }
        self.state().handle = Some(handle.clone());
        self.state().is_forcing = false;
        let manager = Arc::clone(self);
        let handle = handle.clone();
        self.runtime.spawn(async move {
            match manager.reconcile(&handle).await {
                Ok(None) => {}
                Ok(Some(reason)) => handle.stop(reason),
                Err(fault) => handle.stop(fault),
            }
        });
        Ok(())
    }

    /// Waits up to a few seconds for the member's promotion, and for the removals that its list of members requires.
    /// Call it when the member is ready, before serving clients, so that a rolling update continues only after these
    /// changes.
    pub async fn settled(&self) {
        self.state().has_served = true;
        let mut settled = self.settled.subscribe();
        self.within(SETTLE_MS, async { drop(settled.wait_for(|settled| *settled).await) }).await;
    }

    /// Returns whether the process should restart immediately, after its server has stopped by itself or failed to
    /// start for `reason`. Marks the data of a removed member to be moved aside. A member that was removed while it
    /// served does not restart, because the operator may be about to stop it.
    pub(crate) fn starts_over(&self, reason: &StopReason) -> Result<bool, Fault> {
        let is_new = !matches!(self.state().start, Some(Start::Restart { .. }));
        match reason {
            StopReason::Removed => {
                self.files.mark_removed()?;
                Ok(!self.state().has_served)
            }
            // Only managed membership stops a member with this reason.
            StopReason::Stopped => Ok(true),
            StopReason::RemovedBeforeRepair(_) => {
                self.files.mark_removed()?;
                Ok(true)
            }
            // The members have changed since the last probes.
            StopReason::NotAdmitted(_) => Ok(is_new),
            StopReason::ClusterFull(_)
            | StopReason::OutOfSpace(_)
            | StopReason::Failed(Fault::Refused(_)) => Ok(false),
            StopReason::Corrupt { .. } | StopReason::Repair { .. } | StopReason::Failed(_) => {
                if !self.has_bootstrapped_in_error() {
                    return Ok(false);
                }
                self.files.mark_removed()?;
                Ok(true)
            }
        }
    }

    /// Returns whether this process has bootstrapped a cluster, and has heard from an older cluster before any client
    /// wrote. Its data can then be moved aside, so that it joins the older cluster.
    fn has_bootstrapped_in_error(&self) -> bool {
        let state = self.state();
        let Some(Start::Bootstrap(_)) = &state.start else { return false };
        let Some(handle) = &state.handle else { return false };
        let is_empty = handle.header().revision.0 <= 1 && !handle.has_v2_content();
        is_empty && handle.condition().must_be_stored()
    }
}

fn sorted_distinct(urls: &[String]) -> Urls {
    let mut urls = urls.to_vec();
    urls.sort();
    urls.dedup();
    urls
}

fn draw_id(runtime: &impl Runtime) -> NodeId {
    NodeId(runtime.entropy().next_u64().max(1))
}
