//! The methods of [`Handle`] that serve clients and peers. This file implements `api::LocalMember`, the trait through
//! which the gRPC handlers reach a running member. The submodules add leases, tokens, membership changes, and the
//! interface for other server modules.

#[cfg(feature = "internals")]
mod audit;
mod features;
mod leases;
mod promotion;
mod relay_target;
mod removal;
mod tokens;
mod transfer;

pub(crate) use features::WeakHandle;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    backups,
    context::Handle,
    jobs::{ApplyJob, BackupJob, MaintenanceJob},
    sessions, space,
    watch_worker::HubJob,
};
use crate::{
    auth::{AuthStore, Need, Who},
    error::Refusal,
    knob::Knob,
    lease::Book,
    membership::{self, Change, Connectivity},
    mvcc::{self, RangeRequest, RangeResponse, TxnRequest, TxnResponse},
    node::{Request, Response},
    runtime::{Clock, Entropy, LeaderRequest, LeaderResponse, PeerNet, Runtime},
    server::{
        api::{
            self, Connection, Header, LeaseInfo, MembersReply, RequestContext, RequestTimer, Requester,
            Reservation, ReservedChunks, SnapshotBody, Status, WatchClient, WatchStream, Work, WriteError,
        },
        settings::{Limits, ReportedVersion},
    },
    state::{Command, Machine, Reply},
    storage::Backend,
    types::{Instant, LeaseId, NodeId, Revision},
};

impl<R: Runtime> Handle<R> {
    /// Waits until the cluster has a leader and the member list shows this member's client URLs.
    pub async fn ready(&self) {
        let mut leader = self.shared.facts.leader.subscribe();
        // The sender lives as long as the member.
        let _ = leader.wait_for(Option::is_some).await;
        let me = self.shared.me;
        let mut views = self.shared.facts.views();
        let _ = views
            .wait_for(|view| view.roster.member(me).is_some_and(membership::Member::has_published))
            .await;
    }

    /// Waits until this member has applied all entries that are committed at the time of the call. It retries without a
    /// time limit.
    pub(crate) async fn wait_until_caught_up(&self) {
        while let Err(error) = self.catch_up().await {
            if error == Refusal::Timeout {
                tracing::warn!(
                    "applied-index" = self.applied().0,
                    "not ready: failed to catch up in time. If this lasts, the leader's log says whether it reaches this \
                     member's peer URL"
                );
            }
            api::LocalMember::sleep(self, Duration::from_millis(LEADER_RETRY_MS)).await;
        }
    }

    /// Proposes this member's name and client URLs, and returns whether the entry was committed. Once they are
    /// published, this serves as a no-op entry that etcd can also apply.
    pub(crate) async fn announce(&self) -> bool {
        api::LocalMember::propose(self, Who::default(), self.shared.own_attributes()).await.is_ok()
    }

    /// Returns the member list to report to peers, which use it to learn which members have started.
    pub fn members_known(&self) -> Vec<membership::Member> {
        self.shared.members_known()
    }

    /// Handles a consistency-check or repair request that another member has sent with [`Runtime::call_member`], and
    /// returns the encoded response.
    pub async fn respond_to_member(&self, request: &[u8]) -> Bytes {
        self.shared.integrity.clone().respond(self.clone(), request).await
    }

    /// Closes all v3 watches permanently, which also ends the calls that wait for a lock or an election.
    pub(crate) fn end_watches(&self) {
        drop(self.shared.hub.send(HubJob::Stopping));
    }

    /// Saves the key index and flushes the backend, so that the next start is fast. Called after the member has
    /// stopped.
    pub async fn close(&self) {
        let (done, closed) = oneshot::channel();
        if self.shared.maintenance.send(MaintenanceJob::Close(done)).is_ok() {
            // The maintenance worker reports its own errors, and the member has stopped anyway.
            let _ = closed.await;
        }
    }

    fn unix_seconds(&self) -> u64 {
        self.shared.runtime.clock().unix_millis() / 1000
    }

    /// Converts the result of a store read for the client. An error response is passed on; a fatal error stops the
    /// member and yields `Refusal::Stopped`.
    pub(crate) fn convert_read_result<T>(&self, result: Result<T, mvcc::Error>) -> Result<T, Refusal> {
        self.shared.exits.check(mvcc::Error::split(result)).ok_or(Refusal::Stopped)?
    }

    /// Runs `inspect` with the state machine on the apply worker, between two apply batches, and returns its result.
    pub(crate) async fn inspect_machine<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&Machine<R::Backend>) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (sender, receiver) = oneshot::channel();
        let job = Box::new(move |machine: &Machine<R::Backend>| drop(sender.send(inspect(machine))));
        self.shared.applier.send(ApplyJob::Inspect(job)).map_err(|_| Refusal::Stopped)?;
        receiver.await.map_err(|_| Refusal::Stopped)
    }

    /// Sends `request` to the current leader, which may be this member, and retries until `is_final` accepts a
    /// response. The second argument of `is_final` is whether an earlier attempt got no response, and so may have taken
    /// effect.
    async fn request_from_leader(
        &self,
        request: LeaderRequest,
        token: Option<&str>,
        mut is_final: impl FnMut(&Result<LeaderResponse, Refusal>, bool) -> bool,
    ) -> Result<LeaderResponse, Refusal> {
        let mut is_repeated = false;
        let mut leader = self.shared.facts.leader.subscribe();
        loop {
            let known = *leader.borrow_and_update();
            let Some(known) = known else {
                leader.changed().await.map_err(|_| Refusal::Stopped)?;
                continue;
            };
            let response = if known == self.shared.me {
                Some(self.serve_as_leader(&request).await)
            } else {
                // Give up when the leader changes: a frozen leader would block the request for longer than a short
                // lease lasts.
                let mut next = leader.clone();
                tokio::select! {
                    biased;
                    response = self.shared.peers.ask_with_token(known, request.clone(), token) => response,
                    _ = next.wait_for(|leader| *leader != Some(known)) => None,
                }
            };
            match response {
                None | Some(Err(Refusal::Timeout)) => is_repeated = true,
                Some(Err(Refusal::NotLeader | Refusal::NoLeader)) => {}
                Some(response) if is_final(&response, is_repeated) => return response,
                Some(_) => {}
            }
            let pause = api::LocalMember::sleep(self, Duration::from_millis(LEADER_RETRY_MS));
            tokio::select! { biased; _ = leader.changed() => {}, () = pause => {} }
        }
    }

    /// Awaits `wait`, and returns `None` if the request timeout expires first.
    pub(super) async fn timeout<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let timeout = Duration::from_millis(self.shared.settings.request_timeout_ms());
        tokio::select! { biased; done = wait => Some(done), () = api::LocalMember::sleep(self, timeout) => None }
    }

    /// Awaits `request` for at most the request timeout. Then it fails with `Timeout`, or with `NoLeader` if there is
    /// no leader.
    async fn within_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        match self.timeout(request).await {
            Some(result) => result,
            None if self.known_leader().is_some() => Err(Refusal::Timeout),
            None => Err(Refusal::NoLeader),
        }
    }

    /// Serves a lease renewal, a lease lookup or a promotion, which only the leader can do. The request may have been
    /// forwarded by another member.
    pub async fn serve_as_leader(&self, request: &LeaderRequest) -> Result<LeaderResponse, Refusal> {
        match request {
            LeaderRequest::RenewLease(id) => {
                let renewed = self.renew_here(vec![*id]).await?;
                Ok(LeaderResponse::Renewed(renewed.into_iter().next().flatten()))
            }
            LeaderRequest::LeaseInfo(id, keys) => {
                self.lease_info_here(*id, *keys).await.map(LeaderResponse::Lease)
            }
            LeaderRequest::Promote(id) => self.promote_here(*id).await.map(LeaderResponse::Members),
        }
    }

    async fn change_membership(&self, change: Change) -> Result<Vec<membership::Member>, Refusal> {
        let id = match &change {
            Change::Single { id, .. } => *id,
            Change::Joint { .. } => 0,
        };
        match self.shared.request(|waiter| Request::Change { id, change, waiter }).await? {
            Response::Applied(Reply::Members(members), _) => Ok(members),
            _ => Err(Refusal::Stopped),
        }
    }

    /// Returns which members are connected, for the checks of `--strict-reconfig-check`.
    fn connectivity(&self) -> Connectivity {
        let shared = &self.shared;
        let now = shared.runtime.clock().now();
        let healthy_after = membership::HEALTHY_AFTER_MS - CONNECT_MARGIN_MS;
        let connected = self.peers_connected_for(0, now);
        let healthy = self.peers_connected_for(healthy_after, now);
        Connectivity { local: shared.me, connected, healthy }
    }

    /// Returns the members that have been connected for at least `millis` at `now`.
    fn peers_connected_for(&self, millis: u64, now: Instant) -> BTreeSet<NodeId> {
        let view = self.shared.facts.view();
        view.roster
            .members()
            .map(|member| member.id)
            .filter(|id| self.shared.peers.active_since(*id).is_some_and(|then| now.since(then) >= millis))
            .collect()
    }
}

/// How much earlier than [`membership::HEALTHY_AFTER_MS`] a connected peer counts as healthy, in milliseconds.
///
/// Scripts and etcd's tests wait exactly that long between starting a member and the next membership change. But a new
/// member may serve before its peers have dialled it again, which they do every 100 ms.
const CONNECT_MARGIN_MS: u64 = 500;

/// The pause before a request that needs the leader is retried, in milliseconds.
const LEADER_RETRY_MS: u64 = 100;

#[tonic::async_trait]
impl<R: Runtime> api::LocalMember for Handle<R> {
    fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.settings.request_timeout_ms())
    }

    fn header(&self) -> Header {
        self.shared.header()
    }

    fn limits(&self) -> &Limits {
        &self.shared.settings.limits
    }

    fn reported_version(&self) -> ReportedVersion {
        self.shared.settings.reported_version
    }

    fn status(&self) -> Status {
        let shared = &self.shared;
        let view = shared.facts.view();
        let size = shared.exits.check(shared.state().tables().size()).unwrap_or(0);
        let used = shared.exits.check(shared.state().tables().size_in_use()).unwrap_or(0) + shared.v2.bytes();
        Status {
            leader: *shared.facts.leader.borrow(),
            term: shared.facts.term(),
            last_index: shared.facts.last_index(),
            committed: shared.facts.committed(),
            applied: shared.facts.applied(),
            learner: shared.is_learner(),
            db_size: size.max(used),
            db_size_in_use: used,
            alarms: view.alarms.clone(),
            cluster_version: view.roster.version().map(str::to_owned),
        }
    }

    fn db_size(&self) -> u64 {
        let used = self.shared.exits.check(self.shared.state().tables().size_in_use()).unwrap_or(0);
        (used + self.shared.v2.bytes()).saturating_sub(self.shared.stats.quota_allowance.get())
    }

    fn is_learner(&self) -> bool {
        self.shared.is_learner()
    }

    fn stored_bytes(&self, key: &[u8]) -> usize {
        self.shared.state().store().size_now(key)
    }

    fn is_serving(&self) -> bool {
        self.can_serve()
    }

    fn leader(&self) -> &watch::Receiver<Option<NodeId>> {
        &self.shared.facts.leader_seen
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let clock = self.shared.runtime.clock();
        Box::pin(async move { clock.sleep(duration).await })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.shared.runtime.spawn(task);
    }

    fn new_lease_id(&self) -> LeaseId {
        // A lease id must be positive; 0 means no lease.
        LeaseId((self.shared.runtime.entropy().next_u64() >> 1).max(1) as i64)
    }

    fn micros(&self) -> u64 {
        self.shared.runtime.clock().micros()
    }

    fn took(&self, work: Work, micros: u64) {
        let stats = &self.shared.stats;
        let micros = micros as f64;
        match work {
            Work::Request(kind, success) => stats.request_time.observe((kind, success, micros)),
            Work::WatchCreated => stats.watch_created_time.observe(micros),
            Work::WatchEvents(events) => {
                stats.watch_sent_time.observe(micros);
                if events > 0 {
                    stats.watch_event_time.observe(micros / events as f64);
                }
            }
        }
    }

    fn downgrade_target(&self) -> Option<String> {
        self.shared.facts.view().roster.downgrade_target().map(str::to_owned)
    }

    async fn read_barrier(&self) -> Result<(), Refusal> {
        let result = self.shared.request(|waiter| Request::Read { waiter }).await;
        match result {
            Ok(_) => {}
            Err(Refusal::Timeout) => self.shared.stats.slow_reads.add(1),
            Err(_) => self.shared.stats.failed_reads.add(1),
        }
        result.map(drop)
    }

    async fn range(
        &self,
        request: &RangeRequest,
        user: String,
        reservation: &mut Reservation,
    ) -> Result<RangeResponse, Refusal> {
        let stats = &self.shared.stats;
        stats.ranges.add(1);
        let clock = self.shared.runtime.clock();
        let start = clock.micros();
        let result = self.read_range(request, &user, reservation).await;
        let took = clock.micros().saturating_sub(start) as f64;
        if result.is_ok() {
            stats.range_time.observe(took)
        } else {
            stats.failed_range_time.observe(took)
        }
        result
    }

    async fn range_chunks(
        &self,
        request: &RangeRequest,
        user: String,
        reservation: Reservation,
    ) -> Result<ReservedChunks, Refusal> {
        self.shared.stats.ranges.add(1);
        self.read_chunks(request, &user, reservation).await
    }

    async fn open_watch(&self, client: Arc<WatchClient>) -> Result<WatchStream, Refusal> {
        let (reply, opened) = oneshot::channel();
        self.shared.hub.send(HubJob::Open(client, reply)).map_err(|_| Refusal::Stopped)?;
        opened.await.map_err(|_| Refusal::Stopped)
    }

    async fn read_txn(
        &self,
        request: &TxnRequest,
        user: String,
        reservation: &mut Reservation,
    ) -> Result<TxnResponse, Refusal> {
        let timer = RequestTimer::request(self, "ReadonlyTxn");
        let response = self.read_ops(request, &user, reservation).await?;
        timer.succeeded();
        self.shared.stats.note_txn(&response);
        Ok(response)
    }

    async fn write(
        &self,
        request: &RequestContext,
        who: Who,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), WriteError> {
        self.write_command(request, who, command, reservation).await
    }

    fn auth_revision(&self) -> Option<u64> {
        let state = self.shared.state();
        if state.users().enabled() { Some(state.users().revision()) } else { None }
    }

    async fn users(&self) -> Arc<AuthStore> {
        self.shared.state().users().clone()
    }

    async fn who(&self, token: &str) -> Result<Who, Refusal> {
        self.check_token(token).await
    }

    async fn permits(&self, who: &Who, needs: &[Need]) -> Result<(), Refusal> {
        if needs.iter().any(Need::needs_lease_lookup) {
            let _turn = if needs.contains(&Need::ReadAllLeased) {
                Some(self.shared.readers.leases.lock().await)
            } else {
                None
            };
            let who = who.clone();
            let needs = needs.to_vec();
            return self
                .inspect_machine(move |machine| machine.auth().permits(&who, &needs, machine.leases()))
                .await?;
        }
        self.users().await.permits(who, needs, &Book::default())
    }

    async fn hash_password(&self, password: String, requester: Requester) -> Result<String, Refusal> {
        self.shared.sessions.hash(password, &self.shared.runtime.entropy(), requester).await
    }

    async fn compare_password(
        &self,
        password: String,
        hash: Bytes,
        requester: Requester,
    ) -> Result<bool, Refusal> {
        self.shared.sessions.matches(password, hash, requester, self.shared.runtime.clock().now()).await
    }

    fn token(&self, simple: String, user: &str, revision: u64) -> Result<String, Refusal> {
        match self.shared.sessions.signer() {
            None => Ok(self.token_for_peers(simple)),
            Some(signer) => signer.sign(user, revision, self.unix_seconds()).ok_or_else(|| signer.refusal()),
        }
    }

    fn new_nonce(&self) -> String {
        if self.shared.sessions.signer().is_some() {
            return String::new();
        }
        sessions::new_nonce(&self.shared.runtime.entropy())
    }

    async fn compaction_finished(&self, revision: Revision) -> Result<(), Refusal> {
        let mut compacted = self.shared.facts.compacted.subscribe();
        compacted.wait_for(|done| *done >= revision).await.map(drop).map_err(|_| Refusal::Stopped)
    }

    async fn lease_renew(&self, ids: &[LeaseId]) -> Result<Vec<i64>, Refusal> {
        self.renew_at_leader(ids).await
    }

    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<Option<LeaseInfo>, Refusal> {
        self.read_lease(id, keys).await
    }

    async fn lease_list(&self) -> Result<Vec<LeaseId>, Refusal> {
        let _turn = self.shared.readers.leases.lock().await;
        let order = match self.shared.request(|waiter| Request::LeaseOrder { waiter }).await {
            Ok(Response::LeaseOrder(order)) => order,
            Err(Refusal::NotLeader) => Vec::new(),
            Err(refusal) => return Err(refusal),
            Ok(_) => return Err(Refusal::Stopped),
        };
        let positions: BTreeMap<_, _> = order.into_iter().zip(0..).collect();
        let mut leases: Vec<(LeaseId, i64)> = self
            .inspect_machine(|machine| {
                machine.leases().iter().map(|(id, lease)| (id, lease.left())).collect()
            })
            .await?;
        // Leases granted since then are not in the leader's order yet. A follower has no such order: it sorts by the
        // remaining time that the leader reported last.
        leases.sort_by_cached_key(|(id, ttl)| (positions.get(id).copied().unwrap_or(usize::MAX), *ttl, *id));
        Ok(leases.into_iter().map(|(id, _)| id).collect())
    }

    fn members(&self) -> Vec<membership::Member> {
        self.shared.facts.view().roster.members().cloned().collect()
    }

    async fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> MembersReply {
        let seconds = self.shared.runtime.clock().unix_millis() / 1000;
        let member = membership::Member::added(&peer_urls, seconds, learner)?;
        if self.shared.settings.strict_reconfig_check {
            self.shared.facts.view().roster.may_add(learner, &self.connectivity())?;
        }
        let members = self.change_membership(member.to_add(self.shared.facts.new_request_id())).await?;
        Ok((Some(member), members))
    }

    async fn member_remove(&self, id: NodeId) -> MembersReply {
        let roster = &self.shared.facts.view().roster;
        let change = membership::removal(self.shared.facts.new_request_id(), id);
        if self.shared.settings.strict_reconfig_check {
            roster.may_remove(id, &self.connectivity())?;
        }
        let members = if id == self.shared.me {
            self.remove_self(change).await
        } else {
            self.change_membership(change).await
        };
        Ok((None, members?))
    }

    async fn member_update(&self, id: NodeId, peer_urls: Vec<String>) -> MembersReply {
        let change = membership::update(self.shared.facts.new_request_id(), id, &peer_urls);
        Ok((None, self.change_membership(change).await?))
    }

    async fn member_promote(&self, id: NodeId, token: Option<&str>) -> MembersReply {
        Ok((None, self.promote_learner(id, token).await?))
    }

    async fn move_leader(&self, to: NodeId) -> Result<(), Refusal> {
        self.shared.request(|waiter| Request::Transfer { to, waiter }).await.map(drop)
    }

    async fn defragment(&self) -> Result<(), Refusal> {
        space::defragment(&self.shared).await
    }

    async fn hash(&self, connection: Connection) -> Result<u32, Refusal> {
        self.hash_all(connection).await
    }

    async fn hash_kv(&self, revision: Revision, connection: Connection) -> Result<mvcc::Hash, Refusal> {
        self.hash_revisions(revision, connection).await
    }

    async fn snapshot(&self) -> Result<SnapshotBody, Refusal> {
        let (reply, response) = oneshot::channel();
        self.shared.backups.send(BackupJob::Begin(reply)).map_err(|_| Refusal::Stopped)?;
        let backup = response.await.map_err(|_| Refusal::Stopped)??;
        self.warn_of_v2_keys("the snapshot");
        let (sender, chunks) = mpsc::channel(BACKUP_CHUNKS_MAX.get());
        let bytes = backup.bytes();
        self.shared.runtime.spawn(backups::stream_to_client(self.shared.clone(), backup, sender));
        Ok(SnapshotBody { bytes, pieces: chunks })
    }
}

/// The number of chunks of a backup that are read ahead of the client.
const BACKUP_CHUNKS_MAX: Knob<usize> = Knob::new("handle.backup_pieces_max", 4, 1..=2);
