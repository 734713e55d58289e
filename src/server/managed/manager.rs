//! The `Manager`, which runs managed membership for one process: before its member starts, while it runs, and as it
//! stops. It probes the peers, passes their reports to the rules in `membership::managed`, and proposes the resulting
//! changes.

mod join;
mod restart;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::sync::watch;

use super::{
    files::Files,
    request::{Request::Alias, Requests},
};
use crate::{
    error::Fault,
    membership::{
        self, Change, Member,
        managed::{
            Empty, Leave, List, Local, LogReport, Managed, Newcomer, Probe, Reconciler, Report, Reports,
            Running, Step, Urls, Verdict, is_expected,
        },
    },
    node::Request,
    raft::LogId,
    runtime::{Clock, Entropy, PeerNet, Runtime},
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
    /// The reason why the process is waiting, if it is, and when that reason is next logged.
    waiting: Option<(String, Instant)>,
    /// Whether this process has received a probe with its own random id, which proves that the probed URLs lead to this
    /// process.
    has_reached_itself: bool,
    /// The term and index of the last log entry on disk, read before the member starts.
    stored_last: Option<LogId>,
    /// Whether this process is about to force a new cluster: set from the safety checks until the request is rejected
    /// or the member runs. Peers see it, so that two members don't force at once.
    is_forcing: bool,
    served: bool,
    leaving: bool,
}

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Creates the manager for the member that `options` describe. `options.cluster` is the desired list of members. If
    /// `options.existing` is set, the member never bootstraps a cluster.
    pub fn new(runtime: R, transport: T, options: &MemberOptions) -> Arc<Self> {
        let sorted = |urls: &Urls| urls.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect();
        let list: List = options.cluster.iter().map(|(name, urls)| (name.clone(), sorted(urls))).collect();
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
            served: false,
            leaving: false,
        };
        let paths = Paths::new(&options.data_dir, options.wal_dir.as_deref());
        let files = Files { disk: runtime.disk(), paths };
        Arc::new(Self {
            requests: Requests::new(files.clone()),
            startup: Startup::default(),
            files,
            peer_urls: sorted(list.get(&options.name).unwrap_or(&options.peer_urls)),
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
        self.state().waiting.as_ref().map(|(why, _)| why.clone())
    }

    fn log_wait(&self, why: Option<String>) {
        self.startup.explain_wait(why.clone());
        let now = self.now();
        let mut state = self.state();
        state.waiting = why.map(|why| {
            let soon = now.after(LOG_AFTER_MS);
            let due = state
                .waiting
                .as_ref()
                .map_or(soon, |(old, due)| if *old == why { *due } else { soon.min(*due) });
            if now < due {
                return (why, due);
            }
            tracing::warn!("{why}");
            (why, now.after(LOG_AGAIN_MS))
        });
    }

    /// Records that the process with the peer URLs `urls` has contacted this one, so that the next rounds probe it.
    /// URLs that don't fit the list of members are ignored.
    pub fn note_caller(&self, mut urls: Urls) {
        urls.sort();
        let now = self.now();
        let mut state = self.state();
        let has_room = state.callers.len() < CALLERS_MAX || state.callers.contains_key(&urls);
        if has_room && urls != self.peer_urls && is_expected(&self.list, &urls) {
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
            return state.start.is_none().then(|| Report::Empty(state.newcomer.state.clone()));
        };
        let members = handle.members_known();
        // Without pre-vote, a member that is alone counts up its term. A restored member has a revision and no entry.
        let established = handle.last_index().0 > members.len() as u64
            || members.is_empty()
            || members.iter().any(Member::has_published)
            || handle.settings().pre_vote && handle.term().0 > 1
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
        let last = state.handle.as_ref().map(Handle::last_entry).or(state.stored_last)?;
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

    fn local(&self, handle: &Handle<R>, confirmed: bool) -> Local {
        let members = handle.members();
        let connected =
            members.iter().map(|member| member.id).filter(|id| handle.links().active_since(*id).is_some());
        let connected = connected.collect();
        let learners_max = handle.settings().learners_max;
        Local { id: handle.id(), cluster: handle.cluster(), members, confirmed, connected, learners_max }
    }

    /// Probes the peers and proposes membership changes in a loop, until the member is leaving or must exit. Returns
    /// the reason for which the caller should stop the member, if any.
    async fn reconcile(&self, handle: &Handle<R>) -> Result<Option<StopReason>, Fault> {
        let began = self.now();
        let bootstraps = matches!(self.state().start, Some(Start::Bootstrap(_)));
        while !self.state().leaving {
            if bootstraps && self.now().since(began) > BOOTSTRAP_MS && self.files.is_bootstrapping()? {
                tracing::warn!("too few initial members have started; probing peers again");
                return Ok(Some(StopReason::Stopped));
            }
            let local = self.local(handle, false);
            self.observe(&local)?;
            let steady = {
                let state = self.state();
                state.callers.is_empty() && state.reconciler.is_steady(&local)
            };
            let request = self.requests.next_force();
            if steady && request.is_none() && *self.settled.borrow() {
                self.log_wait(None);
                self.sleep(SHORT_PAUSE_MS).await;
                continue;
            }
            let has_leader = handle.leader().borrow().is_some();
            let confirmed =
                has_leader && self.within(ATTEMPT_MS, handle.read_barrier()).await == Some(Ok(()));
            let local = self.local(handle, confirmed);
            self.observe(&local)?;
            let targets = self.state().reconciler.targets(&local);
            let reports = self.probe_all(targets, local.id).await;
            let (step, is_in_doubt) = match self.decide(handle, &local, &reports) {
                Verdict::Step(step) => (step, false),
                Verdict::InDoubt => (Step::Idle, true),
                Verdict::GiveWay(evidence) => {
                    handle.stop_for_other_history(&evidence);
                    break;
                }
            };
            self.log_wait(if let Step::Wait(why) = &step { Some(why.clone()) } else { None });
            match request {
                Some(request) if confirmed => self.requests.refuse(request, "a quorum responds"),
                // The request file has no operator waiting on it, so it must not stop a member that may complete a
                // quorum.
                Some(alias @ Alias) if !matches!(step, Step::Wait(_)) => self.requests.refuse(
                    alias,
                    "running peers may have a quorum or newer data. Run `kontiki utl force-new-cluster`, which compares them",
                ),
                // The checks that need the data directory follow in `wait_for_restart`.
                Some(request) if self.requests.defer_to_restart(request) => return Ok(Some(StopReason::Stopped)),
                Some(_) | None => {}
            }
            if step == Step::Retire {
                return Ok(Some(StopReason::Removed));
            }
            // Probes can take seconds. A member that has joined meanwhile must not be removed for missing them.
            if matches!(step, Step::Remove(..)) && handle.members() != local.members {
                continue;
            }
            let change = change_for(handle, step).or_else(|| self.move_sole_member(handle, &local));
            if let Some(change) = change
                && !self.state().leaving
            {
                if !self.propose(handle, change).await {
                    self.sleep(SHORT_PAUSE_MS).await;
                }
                continue;
            }
            if confirmed && !is_in_doubt && !handle.is_learner() {
                self.settled.send_replace(true);
            }
            let hurries = !*self.settled.borrow() && (confirmed || self.now().since(began) < BOOTSTRAP_MS);
            self.sleep(if hurries { SHORT_PAUSE_MS } else { LONG_PAUSE_MS }).await;
        }
        Ok(None)
    }

    /// If this member is the cluster's only member and none of its registered peer URLs is a configured one, returns
    /// the change that updates them, so that others can join. The member may have moved to TLS, or be a copy.
    fn move_sole_member(&self, handle: &Handle<R>, local: &Local) -> Option<Change> {
        let [member] = &local.members[..] else { return None };
        let has_moved = !member.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        (local.confirmed && member.id == local.id && has_moved).then(|| {
            tracing::info!(
                peer_urls = self.peer_urls.join(","),
                "updating the peer URLs of this sole member"
            );
            membership::update(handle.new_request_id(), local.id, &self.peer_urls)
        })
    }

    fn decide(&self, handle: &Handle<R>, local: &Local, reports: &Reports) -> Verdict {
        let view = handle.view();
        let serves = *self.settled.borrow();
        self.state().reconciler.decide(self.now(), local, reports, serves, |id| view.roster.is_removed(id))
    }

    fn observe(&self, local: &Local) -> Result<(), Fault> {
        let changed = {
            let reconciler = &mut self.state().reconciler;
            let before = reconciler.listed().clone();
            reconciler.observe(local);
            (*reconciler.listed() != before).then(|| reconciler.listed().clone())
        };
        changed.map_or(Ok(()), |listed| self.files.write_listed(&listed))
    }

    /// Proposes a membership change, and returns whether it succeeded or the membership changed meanwhile. Another
    /// member may have proposed the same change first.
    async fn propose(&self, handle: &Handle<R>, change: Change) -> bool {
        let Change::Single { id, .. } = change else { return false };
        let mut views = handle.views();
        let proposed = async {
            tokio::select! {
                biased;
                changed = views.changed() => changed.is_ok(),
                done = handle.ask(|waiter| Request::Change { id, change, waiter }) => done.is_ok(),
            }
        };
        self.within(ATTEMPT_MS, proposed).await == Some(true)
    }

    /// Waits up to a few seconds for the member's promotion, and for the removals that its list of members requires.
    /// Call it when the member is ready, before serving clients, so that a rolling update continues only after these
    /// changes.
    pub async fn settled(&self) {
        self.state().served = true;
        let mut settled = self.settled.subscribe();
        self.within(SETTLE_MS, async { drop(settled.wait_for(|settled| *settled).await) }).await;
    }

    /// Removes the member from its cluster if a scale-down has dropped it from the list of members. Call it when the
    /// process is asked to stop.
    pub async fn leave(&self) {
        self.state().leaving = true;
        let Some(handle) = self.state().handle.clone() else { return };
        let leave = async {
            loop {
                let local = self.local(&handle, false);
                let targets = self.state().reconciler.targets(&local);
                let reports = self.probe_all(targets, local.id).await;
                let leave = self.state().reconciler.leave(&local, &reports);
                if leave == Leave::Stop {
                    if !self.state().reconciler.is_dropped(&local, &reports) {
                        return;
                    }
                    // The voters that the quorum lacks may have left the cluster during the probes.
                    self.within(ATTEMPT_MS, handle.read_barrier()).await;
                    if handle.members() == local.members {
                        return;
                    }
                }
                if leave == Leave::RemoveSelf {
                    handle.hand_over().await;
                    let step =
                        Step::Remove(local.id, "it was removed from --initial-cluster, and is stopping");
                    if let Some(change) = change_for(&handle, step) {
                        self.propose(&handle, change).await;
                    }
                }
                self.sleep(SHORT_PAUSE_MS).await;
            }
        };
        if self.within(LEAVE_MS, leave).await.is_none() {
            tracing::warn!(
                "this member could not confirm that it has left its cluster; if it was scaled away, \
                 the others remove it once they have a quorum"
            );
        }
    }

    /// Returns whether the process should restart immediately, after its server has stopped by itself or failed to
    /// start for `reason`. Marks the data of a removed member to be moved aside. A member that was removed while it
    /// served does not restart, because the operator may be about to stop it.
    pub(crate) fn starts_over(&self, reason: &StopReason) -> Result<bool, Fault> {
        let is_new = !matches!(self.state().start, Some(Start::Restart { .. }));
        match reason {
            StopReason::Removed => self.files.mark_removed().map(|()| !self.state().served),
            // Only managed membership stops a member with this reason.
            StopReason::Stopped => Ok(true),
            StopReason::RemovedBeforeRepair(_) => self.files.mark_removed().map(|()| true),
            // The members have changed since the last probes.
            StopReason::NotAdmitted(_) => Ok(is_new),
            StopReason::ClusterFull(_)
            | StopReason::OutOfSpace(_)
            | StopReason::Failed(Fault::Refused(_)) => Ok(false),
            _ if self.has_bootstrapped_in_error() => self.files.mark_removed().map(|()| true),
            StopReason::Corrupt { .. } | StopReason::Repair { .. } | StopReason::Failed(_) => Ok(false),
        }
    }

    /// Returns whether this process has bootstrapped a cluster, and has heard from an older cluster before any client
    /// wrote. Its data can then be moved aside, so that it joins the older cluster.
    fn has_bootstrapped_in_error(&self) -> bool {
        let state = self.state();
        let (Some(Start::Bootstrap(_)), Some(handle)) = (&state.start, &state.handle) else { return false };
        let is_empty = handle.header().revision.0 <= 1 && !handle.has_v2_content();
        is_empty && handle.condition().must_be_stored()
    }
}

fn draw_id(runtime: &impl Runtime) -> NodeId {
    NodeId(runtime.entropy().next_u64().max(1))
}

/// Logs a step that the reconciler has decided on, and returns the membership change to propose for it, if any.
fn change_for<R: Runtime>(handle: &Handle<R>, step: Step) -> Option<Change> {
    let request = handle.new_request_id();
    match step {
        Step::Add(learner) => {
            tracing::info!(member = %learner.id, peer_urls = learner.peer_urls.join(","), "adding a learner");
            Some(learner.to_add(request))
        }
        Step::Remove(id, reason) => {
            let view = handle.view();
            let name = view.roster.member(id).map(|member| member.name.as_str());
            tracing::info!(member = %id, name, reason, "removing a member");
            Some(membership::removal(request, id))
        }
        Step::Promote => {
            tracing::info!("this learner has caught up; promoting it");
            Some(membership::promotion(request, handle.id()))
        }
        Step::Idle | Step::Retire | Step::Wait(_) => None,
    }
}
