//! The state that all parts of a member share (`Shared`): values that any task can read without waiting, and the
//! channels to the workers. The public [`Handle`] wraps it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, watch};

use super::{
    blocking_pool::Readers,
    deferred_reads::{DeferredReads, Reads},
    disk::status::DiskStatus,
    dropped_proposals::DroppedProposals,
    heartbeat_read::HeartbeatRead,
    history_file::Known,
    hooks::{BackupHooks, IntegrityHooks},
    jobs::{ApplyJob, BackupJob, LogJob, MaintenanceJob, PendingResponse, Waiter},
    probe::Probe,
    quota_writes::QuotaWrites,
    recovery::UnappliedMembership,
    sessions::Sessions,
    stats::Stats,
    stop_reason::{Exits, StopReason},
    v2::V2Member,
    watch_worker::{HubJob, WatchActivity},
    write_window::WriteWindow,
};
use crate::{
    auth::Who,
    error::{Advice, Fault, Refusal},
    membership::{Member, Roster},
    mvcc::{self, RangeRequest},
    node::{Condition, Event, Lead, Request, Response},
    raft::Raft,
    runtime::{PeerNet as _, Runtime},
    server::{
        api::{Header, LogLimit},
        settings::Settings,
    },
    state::{self, Alarm, AlarmKind, Command, Current, Receipts, State},
    storage::Paths,
    sync::{Mutex, lock},
    types::{ClusterId, Index, Instant, KeyRange, NodeId, RangeEnd, Revision, Term},
    wire,
};

/// How long a peer's report that it is damaged stays valid, in milliseconds. A damaged peer repeats the report every
/// second.
const DAMAGE_REPORT_MS: u64 = 10_000;

/// A handle to a running member, through which clients and peers are served. Cheap to clone.
pub struct Handle<R: Runtime> {
    pub(super) shared: Arc<Shared<R>>,
}

impl<R: Runtime> Clone for Handle<R> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

pub(super) struct Shared<R: Runtime> {
    pub runtime: R,
    pub paths: Paths,
    pub me: NodeId,
    pub cluster: ClusterId,
    pub settings: Settings,
    /// The currently published state for readers: the backend, the key index and the users.
    pub current: Arc<Current<R::Backend>>,
    pub peers: R::PeerNet,
    pub driver: mpsc::UnboundedSender<Event<Waiter>>,
    pub heartbeat_read: HeartbeatRead,
    /// The channel to the log worker. It is weak, so that the WAL is closed once the components that write to it are
    /// dropped.
    pub log: mpsc::WeakUnboundedSender<LogJob>,
    pub applier: mpsc::UnboundedSender<ApplyJob<R>>,
    pub maintenance: mpsc::UnboundedSender<MaintenanceJob>,
    pub backups: mpsc::UnboundedSender<BackupJob<R>>,
    pub hub: mpsc::UnboundedSender<HubJob>,
    pub watch_activity: Arc<WatchActivity>,
    pub exits: Exits,
    pub sessions: Sessions,
    pub readers: Readers,
    pub window: WriteWindow,
    pub disk: DiskStatus,
    pub deferred: DeferredReads<Reads<R>>,
    pub receipts: Mutex<Receipts>,
    /// The reservations that limit this member's in-flight writes under each key prefix that has a quota.
    pub quota_writes: Arc<QuotaWrites>,
    pub quota_warnings: Arc<LogLimit>,
    pub facts: Facts,
    pub stats: Arc<Stats>,
    pub v2: V2Member,
    /// The hooks of the member's continuous backup, or `None` if it has no continuous backup.
    pub backup: Option<Arc<dyn BackupHooks<R::Clock>>>,
    pub integrity: Arc<dyn IntegrityHooks<R, Handle<R>>>,
    pub history: Mutex<Known>,
    /// The membership according to the log at startup, including entries that were not applied yet.
    pub log_membership: UnappliedMembership,
}

/// The cluster's member list and active alarms, which change rarely and are read often. The apply worker replaces both
/// atomically.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub roster: Roster,
    pub alarms: Vec<Alarm>,
}

/// The member's current status, such as its leader, term and log indexes. The workers publish it, and any task can read
/// it.
pub(super) struct Facts {
    pub leader: watch::Sender<Option<NodeId>>,
    /// The current leader, as client streams see it. The channel closes when peers reject this member as removed, which
    /// ends those streams.
    pub leader_seen: watch::Receiver<Option<NodeId>>,
    leader_for_clients: Mutex<Option<watch::Sender<Option<NodeId>>>>,
    /// The monotonic time in milliseconds at which this member last lost a leader. It is meaningful while there is no
    /// leader.
    pub had_leader_at: AtomicU64,
    /// The last time, in monotonic milliseconds, that this member heard from its leader while it lacked committed
    /// entries but had synced and applied all that it could, and had refused no snapshot. Such a delay is due to the
    /// link from the leader.
    pub awaited_entries_at: AtomicU64,
    pub dropped_proposals: Mutex<DroppedProposals>,
    /// The relay target: the peer to which this member forwards its clients' requests while it is degraded.
    pub relay_target: watch::Sender<Option<(NodeId, Weak<dyn Probe>)>>,
    /// Whether the relay considers this member stalled, so that the requests waiting here are repeated at the relay
    /// target.
    pub is_stalled: AtomicBool,
    /// The peers that have rejected this member as removed. It is set once they are enough for the member to leave.
    pub removed_by: OnceLock<BTreeSet<NodeId>>,
    /// The index of an entry from the current leader that this release does not support, or 0 if there is none.
    unsupported_index: AtomicU64,
    /// The revision up to which compaction has finished deleting old versions from the backend.
    pub compacted: watch::Sender<Revision>,
    /// The revision up to which a compaction was requested.
    pub requested_compaction: watch::Sender<Revision>,
    /// Wakes the readers that wait for the state from a snapshot, once that is published.
    pub installed: Notify,
    view: watch::Sender<Arc<View>>,
    /// The time at which each peer last reported that its data is damaged.
    pub damaged_peers: Mutex<BTreeMap<NodeId, Instant>>,
    term: AtomicU64,
    last_index: AtomicU64,
    last_term: AtomicU64,
    commit: AtomicU64,
    applied: AtomicU64,
    request_counter: AtomicU64,
}

impl Facts {
    /// Creates the initial status of a starting member. As in etcd, request ids begin with 16 bits of the member id.
    /// The rest counts up from `random`, not from the time: after a clock is set back, a new request could otherwise
    /// get the response to an old one.
    pub fn new(me: NodeId, random: u64, view: View, applied: Index) -> Self {
        let (leader_for_clients, leader_seen) = watch::channel(None);
        Self {
            leader: watch::Sender::new(None),
            leader_seen,
            leader_for_clients: Mutex::new(Some(leader_for_clients)),
            had_leader_at: AtomicU64::new(0),
            awaited_entries_at: AtomicU64::new(0),
            dropped_proposals: Mutex::default(),
            relay_target: watch::Sender::new(None),
            is_stalled: AtomicBool::new(false),
            removed_by: OnceLock::new(),
            unsupported_index: AtomicU64::new(0),
            compacted: watch::Sender::new(Revision(0)),
            requested_compaction: watch::Sender::new(Revision(0)),
            installed: Notify::new(),
            view: watch::Sender::new(Arc::new(view)),
            damaged_peers: Mutex::default(),
            term: AtomicU64::new(0),
            last_index: AtomicU64::new(0),
            last_term: AtomicU64::new(0),
            commit: AtomicU64::new(0),
            applied: AtomicU64::new(applied.0),
            request_counter: AtomicU64::new((me.0 & 0xffff) << 48 | random >> 17),
        }
    }

    pub fn term(&self) -> Term {
        Term(self.term.load(Relaxed))
    }

    pub fn last_index(&self) -> Index {
        Index(self.last_index.load(Relaxed))
    }

    /// The term of the entry at [`Self::last_index`].
    pub fn last_term(&self) -> Term {
        Term(self.last_term.load(Relaxed))
    }

    pub fn committed(&self) -> Index {
        Index(self.commit.load(Relaxed))
    }

    pub fn applied(&self) -> Index {
        Index(self.applied.load(Relaxed))
    }

    pub fn note_raft(&self, raft: &Raft) {
        self.term.store(raft.term().0, Relaxed);
        let last = raft.last();
        self.last_index.store(last.index.0, Relaxed);
        self.last_term.store(last.term.0, Relaxed);
        self.commit.store(raft.commit().0, Relaxed);
    }

    pub fn note_lead(&self, lead: Lead) {
        self.term.store(lead.term.0, Relaxed);
        // A different leader may not have the unsupported entry.
        self.unsupported_index.store(0, Relaxed);
        let for_clients = lock(&self.leader_for_clients);
        for sender in for_clients.iter().chain([&self.leader]) {
            sender.send_if_modified(|leader| std::mem::replace(leader, lead.leader) != lead.leader);
        }
    }

    /// Records that the peers in `by` have rejected this member as removed, and closes the leader channel that client
    /// streams watch.
    pub fn note_removed(&self, by: &BTreeSet<NodeId>) {
        self.removed_by.get_or_init(|| by.clone());
        if let Some(sender) = lock(&self.leader_for_clients).take() {
            sender.send_replace(None);
        }
    }

    pub fn note_unsupported_entry(&self, index: Index) {
        self.unsupported_index.store(index.0, Relaxed);
    }

    /// Returns an error while this member is blocked on an entry from the leader that it does not support. Reads don't
    /// reveal this state, because they still succeed while that entry is uncommitted.
    pub fn check_progress(&self) -> Result<(), String> {
        let index = Index(self.unsupported_index.load(Relaxed));
        if index > self.applied() {
            return Err(format!(
                "cannot apply entry {index} from the leader; see the server log for the cause"
            ));
        }
        Ok(())
    }

    pub fn note_applied(&self, index: Index) {
        self.applied.store(index.0, Relaxed);
    }

    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Returns a receiver that is notified whenever the member list or the alarms are replaced.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    pub fn set_view(&self, view: View) {
        self.view.send_replace(Arc::new(view));
    }

    /// Returns a new request id. The chance that it equals the id of a given request from an earlier start is one in
    /// 2^47.
    pub fn new_request_id(&self) -> u64 {
        self.request_counter.fetch_add(1, Relaxed) + 1
    }
}

impl<R: Runtime> Shared<R> {
    pub fn handle(self: &Arc<Self>) -> Handle<R> {
        Handle { shared: self.clone() }
    }

    /// Stops the member in the damage state `found`, and prepares a self-repair if one is possible. `advice` is shown
    /// to the operator if no repair follows.
    pub fn stop_as_damaged(self: &Arc<Self>, found: Condition, cause: String, advice: Advice) {
        self.exits.report(self.integrity.self_fence(&self.handle(), found, cause, advice));
    }

    /// Prepares a self-repair if `reason` is corruption, whichever worker found it, and returns the resulting stop
    /// reason. Other reasons are returned unchanged.
    pub fn prepare_repair(self: &Arc<Self>, reason: StopReason) -> StopReason {
        match reason {
            StopReason::Corrupt { cause, advice } if self.integrity.condition().is_in_service() => {
                self.integrity.self_fence(&self.handle(), Condition::SelfFenced, cause, advice)
            }
            other => other,
        }
    }

    /// Whether a CORRUPT alarm names this member.
    pub fn has_corrupt_alarm(&self) -> bool {
        self.facts.view().alarms.contains(&Alarm { member: self.me, kind: AlarmKind::Corrupt })
    }

    /// Returns the voters' leader priorities, omitting those that are 0. The map is empty during a CORRUPT alarm,
    /// because the alarm then determines who must not lead.
    ///
    /// A leader gives damaged peers the lowest priority. Other members don't, because all must rank the candidates of
    /// an election alike.
    pub fn leader_priorities(&self, now: Instant) -> BTreeMap<NodeId, i64> {
        let view = self.facts.view();
        if view.alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            return BTreeMap::new();
        }
        let leads = *self.facts.leader.borrow() == Some(self.me);
        let mut priorities = BTreeMap::new();
        for voter in view.roster.voters() {
            let priority = if voter.id == self.me {
                self.settings.leader_priority
            } else if leads && self.has_reported_damage(voter.id, now) {
                i64::MIN
            } else {
                self.peers.capabilities(voter.id).leader_priority
            };
            if priority != 0 {
                priorities.insert(voter.id, priority);
            }
        }
        priorities
    }

    /// Returns whether `peer` has recently reported that its data is damaged.
    fn has_reported_damage(&self, peer: NodeId, now: Instant) -> bool {
        let damaged_peers = lock(&self.facts.damaged_peers);
        damaged_peers.get(&peer).is_some_and(|reported_at| now.since(*reported_at) < DAMAGE_REPORT_MS)
    }

    /// The command that publishes this member's name and client URLs.
    pub fn own_attributes(&self) -> Command {
        let name = self.settings.name.clone();
        let client_urls = self.settings.client_urls.clone();
        Command::SetMemberAttributes { id: self.me, name, client_urls }
    }

    /// Returns the currently published state (backend, key index and users). A caller that reads more than once for one
    /// response must keep this value, because installing a snapshot replaces it.
    #[track_caller]
    pub fn state(&self) -> Arc<State<R::Backend>> {
        self.current.get()
    }

    /// Gives a command a request id, and encodes it for the log together with its user.
    pub fn encode(&self, who: Who, command: Command) -> (u64, Bytes) {
        let id = self.facts.new_request_id();
        let request = state::Request { id, user: who.user, auth_revision: who.revision, command };
        (id, wire::command::encode(&request))
    }

    /// Sends a request to the node through the driver, and waits for the response.
    pub async fn request(
        &self,
        request: impl FnOnce(Waiter) -> Request<Waiter>,
    ) -> Result<Response, Refusal> {
        self.send_request(request).await.map_err(|_| Refusal::Stopped)?
    }

    /// Queues a request for the node without waiting, and returns the receiver for the response. The receiver fails if
    /// the driver exits before it responds.
    pub fn send_request(&self, request: impl FnOnce(Waiter) -> Request<Waiter>) -> PendingResponse {
        let (waiter, response) = Waiter::new();
        // A failed send drops the waiter, which closes the channel.
        drop(self.driver.send(Event::Request(request(waiter))));
        response
    }

    /// Initializes the metrics for the key count and the v2 store from a state that was just opened.
    pub fn measure_state(&self) -> Result<(), Fault> {
        self.stats.keys.set(self.count_keys()?);
        self.v2.observe(&self.state().v2().read());
        Ok(())
    }

    /// Returns the number of keys in the store at the current revision.
    pub fn count_keys(&self) -> Result<u64, Fault> {
        let all = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
        let request = RangeRequest { count_only: true, ..RangeRequest::of(all) };
        let counted = mvcc::Error::split(self.state().store().range(&request))?;
        Ok(counted.map_or(0, |found| found.count as u64))
    }

    pub fn header(&self) -> Header {
        let revision = self.state().store().revision();
        Header { cluster: self.cluster, member: self.me, revision, term: self.facts.term() }
    }

    /// Returns the member list to report to peers, which use it to learn which members have started. While the log is
    /// being replayed after a start, the list includes the effect of the unapplied entries.
    pub fn members_known(&self) -> Vec<Member> {
        if self.facts.applied() < self.log_membership.until {
            return self.log_membership.members.clone();
        }
        self.facts.view().roster.members().cloned().collect()
    }

    /// Returns whether the member `id` was removed from the cluster, counting removals in the startup log that are not
    /// applied yet.
    pub fn is_known_removed(&self, id: NodeId) -> bool {
        self.log_membership.removed.contains(&id) || self.facts.view().roster.is_removed(id)
    }

    pub fn is_learner(&self) -> bool {
        self.facts.view().roster.member(self.me).is_some_and(|m| m.learner)
    }
}
