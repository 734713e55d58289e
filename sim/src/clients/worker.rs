//! Executes the steps of one client in the plan. A step refers to keys, leases and revisions symbolically, and the
//! `Worker` turns it into a request with the values known at run time, such as current lease ids and the latest
//! revision seen.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use kontiki::wire::{
    authpb,
    etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request as OpRequest},
    v3electionpb::LeaderKey,
};

use super::{
    client::Client,
    manners::Manners,
    names::lead_request,
    stream::{Reading, Wanted, keep_watching},
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    clients::names::{bounds, key, role_name, user_name},
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::{Call, Outcome, Reply},
    plan::{
        Action, AuthStep, CompareStep, OpStep, Plan, PutStep, RangeStep, Rev, ScenarioOption, Span, Step,
        StreamStep, TxnStep, WatchStep,
    },
};

/// The base and spacing of lease ids: the ids of a plan's lease slot `n` start at `n + 1` times this.
const LEASES: i64 = 1_000;

/// The maximum number of times that one call is abandoned and retried.
const ABANDONED_MAX: usize = 3;

/// The probability, per million, of abandoning a call that normally returns at once.
const SHORT_CALLS: u32 = 50_000;

/// The state of one client while it executes its steps of the plan.
pub struct Worker<H: Host> {
    pub(crate) cluster: SimCluster<H>,
    pub(crate) client: Client<H>,
    pub(crate) rng: Rng,
    /// The member to which this client currently sends its calls.
    pub(crate) member: Address,
    /// The highest revision that this client has seen in a response.
    newest_revision: i64,
    /// The number of puts that this client has built. It makes each written value unique.
    put_count: u64,
    pub(super) shared: Arc<Shared>,
    pub(super) manners: Manners,
    /// The end of the fault phase, when this client stops executing steps.
    pub(crate) until: Micros,
}

/// The state that all of the plan's clients share: their lease ids, and the old requests and lock keys that misbehaving
/// clients reuse.
#[derive(Debug, Default)]
pub struct Shared {
    /// The plan's lease slots, by their numbers.
    leases: Mutex<BTreeMap<u8, LeaseSlot>>,
    /// The requests that the clients have sent, for replaying later. It is filled only if clients repeat requests in
    /// this run.
    pub(super) requests: Mutex<Vec<Call>>,
    /// The lock and election keys that the clients have held, for misbehaving clients to reuse.
    pub(super) queue_keys: Mutex<Vec<LeaderKey>>,
}

#[derive(Debug, Default)]
struct LeaseSlot {
    current_id: i64,
    /// The number of ids that have been assigned to the slot so far.
    assigned_id_count: i64,
}

impl Shared {
    fn leases(&self) -> MutexGuard<'_, BTreeMap<u8, LeaseSlot>> {
        lock(&self.leases)
    }

    pub(super) fn lease(&self, slot: u8) -> i64 {
        match self.leases().get(&slot) {
            Some(lease) => lease.current_id,
            None => first_lease_id(slot),
        }
    }

    /// Assigns `id` to a lease slot, or a never used id if `id` is `None`. Returns the assigned id.
    fn next_lease(&self, slot: u8, id: Option<i64>) -> i64 {
        let mut leases = self.leases();
        let lease = leases.entry(slot).or_default();
        lease.assigned_id_count += 1;
        lease.current_id = id.unwrap_or(first_lease_id(slot) + lease.assigned_id_count);
        lease.current_id
    }
}

/// Returns the lease id that a slot has before its first grant.
fn first_lease_id(slot: u8) -> i64 {
    LEASES * (i64::from(slot) + 1)
}

impl<H: Host> Worker<H> {
    /// Creates the worker for one of the plan's clients, connected to a random member.
    pub fn new(cluster: SimCluster<H>, client: Client<H>, plan: &Plan, shared: Arc<Shared>) -> Self {
        let rng = Rng::of(plan.seed, &format!("client {}", client.number));
        let member = cluster.anywhere(&rng).expect("a cluster has members when its clients begin");
        let manners =
            if cluster.has(ScenarioOption::Rude) { Manners::of(plan.seed) } else { Manners::default() };
        let newest_revision = cluster.first_revision();
        Self {
            cluster,
            client,
            rng,
            member,
            newest_revision,
            put_count: 0,
            shared,
            manners,
            until: plan.calm_from,
        }
    }

    /// Executes `steps` in order, until they are done or the fault phase ends.
    pub async fn work(mut self, steps: Vec<Step>) {
        for step in steps {
            self.cluster.host.sleep(step.wait).await;
            if self.cluster.host.now() >= self.until {
                return;
            }
            self.step(step.action).await;
            self.misbehave();
        }
    }

    /// Performs one action, and returns when its calls have ended.
    pub(crate) async fn step(&mut self, action: Action) {
        match action {
            Action::Compact { rev, physical, hash } => {
                self.call(pb::CompactionRequest { revision: self.rev(rev), physical }).await;
                if hash {
                    self.hash_all(Rev::Back(0)).await;
                }
            }
            Action::Grant { lease, ttl } => self.grant(lease, ttl).await,
            Action::KeepAlives { leases } => {
                let leases: Vec<i64> = leases.into_iter().map(|slot| self.shared.lease(slot)).collect();
                self.client.renew_together(self.member, &leases).await;
            }
            Action::Watch(step) => self.watch(&step),
            Action::Lock { name, ttl, hold } => self.lock(name, ttl, hold).await,
            Action::Turn(step) => self.take_turn(&step).await,
            Action::Sessions(step) => self.hold_leases(&step),
            Action::HashAll { rev } => self.hash_all(rev).await,
            Action::Auth(step) => self.change_users(step).await,
            Action::Become { user } => self.client.become_user(user.map(user_name)),
            Action::Move { to } => self.member = to,

            // Each of the remaining actions is a single call.
            Action::Range(step) => self.perform(self.range(&step).into()).await,
            Action::Put(step) => {
                let put = self.put(&step);
                self.perform(put.into()).await;
            }
            Action::Delete { span, prev_kv } => self.perform(delete(span, prev_kv).into()).await,
            Action::Txn(step) => {
                let txn = self.txn(&step);
                self.perform(txn.into()).await;
            }
            Action::Nest { key, depth } => self.perform(nested_txn(key, depth).into()).await,
            Action::Revoke { lease } => {
                let id = self.shared.lease(lease);
                self.perform(pb::LeaseRevokeRequest { id }.into()).await;
            }
            Action::KeepAlive { lease } => {
                let id = self.shared.lease(lease);
                self.perform(pb::LeaseKeepAliveRequest { id }.into()).await;
            }
            Action::TimeToLive { lease, keys } => {
                let id = self.shared.lease(lease);
                self.perform(pb::LeaseTimeToLiveRequest { id, keys }.into()).await;
            }
            Action::Leases => self.perform(pb::LeaseLeasesRequest {}.into()).await,
            Action::HashKv { rev } => {
                self.perform(pb::HashKvRequest { revision: self.rev(rev) }.into()).await
            }
            Action::Defragment => self.perform(pb::DefragmentRequest {}.into()).await,
            Action::Status => self.perform(pb::StatusRequest {}.into()).await,
            Action::Leader { name } => self.perform(lead_request(name)).await,
        }
    }

    /// Sends a call whose outcome matters only to the oracles.
    async fn perform(&mut self, call: Call) {
        self.call(call).await;
    }

    async fn grant(&mut self, slot: u8, ttl: i64) {
        let reused_ids = self.manners.leases;
        let id = if self.rng.chance(self.manners.auto_ids) {
            // The member chooses the id.
            0
        } else if reused_ids.is_empty() {
            self.shared.next_lease(slot, None)
        } else {
            let reused = reused_ids[usize::from(slot) % reused_ids.len()];
            self.shared.next_lease(slot, Some(reused))
        };

        let outcome = self.call(pb::LeaseGrantRequest { ttl, id }).await;
        if id == 0
            && let Outcome::Ok(Reply::LeaseGrant(granted)) = outcome
        {
            self.shared.next_lease(slot, Some(granted.id));
        }
    }

    pub(crate) async fn call(&mut self, call: impl Into<Call>) -> Outcome {
        let call = call.into();
        self.abandon(SHORT_CALLS, |client, member| {
            let call = call.clone();
            async move { client.call_once(member, call).await }
        })
        .await;
        self.save_for_replay(&call);
        if let Call::LeaseRevoke(request) = &call {
            self.grant_again(request.id, None);
        }

        let outcome = self.maybe_with_short_timeout(self.client.patience).call(self.member, call).await;
        match &outcome {
            Outcome::Ok(reply) => {
                let revision = reply.header().map_or(0, |header| header.revision);
                self.newest_revision = self.newest_revision.max(revision);
                if let Reply::LeaseGrant(pb::LeaseGrantResponse { id, ttl, .. })
                | Reply::LeaseKeepAlive(pb::LeaseKeepAliveResponse { id, ttl, .. }) = reply
                {
                    self.grant_again(*id, Some(*ttl));
                }
            }
            Outcome::Refused { .. } => {}
            // Like a real client, switch to another member if this one does not respond.
            Outcome::Unknown(_) => self.member = self.cluster.anywhere(&self.rng).unwrap_or(self.member),
        }
        outcome
    }

    /// With probability `rate` per million, starts `call` in the background, abandons it and switches to another
    /// member, up to `ABANDONED_MAX` times. The caller then sends the same call as the retry. Does nothing without
    /// [`ScenarioOption::Retries`].
    ///
    /// The first member does not notice the cancellation at once, as when it is frozen or behind a load balancer. So
    /// the abandoned call may arrive before or after its retry, and may finish long after the retry has returned.
    pub(super) async fn abandon<F>(&mut self, rate: u32, call: impl Fn(Client<H>, Address) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        for _ in 0..ABANDONED_MAX {
            if !self.cluster.has(ScenarioOption::Retries) || !self.rng.chance(rate) {
                return;
            }
            self.cluster.probe.count("call abandoned and repeated");
            let delay = if self.rng.chance(300_000) { self.random_delay() } else { 0 };
            let abandoned_after = self.random_delay();
            let noticed_after = 4 * self.random_delay();
            let client = self.client.with_timeout(abandoned_after + noticed_after);
            self.spawn_after(delay, call(client, self.member));
            self.cluster.host.sleep(abandoned_after).await;

            let mut others = self.cluster.addresses();
            others.retain(|other| *other != self.member);
            if !others.is_empty() {
                self.member = *self.rng.pick(&others);
            }
        }
    }

    fn rev(&self, rev: Rev) -> i64 {
        match rev {
            Rev::Now => 0,
            Rev::Back(by) => (self.newest_revision - by).max(1),
            Rev::Ahead(by) => self.newest_revision + by,
            Rev::Exactly(rev) => rev,
        }
    }

    fn range(&self, step: &RangeStep) -> pb::RangeRequest {
        let (key, range_end) = bounds(step.span);
        let [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] =
            step.bounds.map(|bound| bound.map_or(0, |rev| self.rev(rev)));
        pb::RangeRequest {
            key,
            range_end,
            limit: step.limit,
            revision: self.rev(step.rev),
            sort_order: step.sort.0,
            sort_target: step.sort.1,
            serializable: step.serializable,
            keys_only: step.keys_only,
            count_only: step.count_only,
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        }
    }

    fn put(&mut self, step: &PutStep) -> pb::PutRequest {
        self.put_count += 1;
        let mut value = format!("{}.{}", self.client.number, self.put_count).into_bytes();
        value.resize(value.len().max(step.size as usize), b'.');
        if self.rng.chance(self.manners.same_value) {
            value = b"same".to_vec();
        }
        let lease = match step.lease {
            Some(slot) if !step.ignore_lease => self.shared.lease(slot),
            _ => 0,
        };
        pb::PutRequest {
            key: key(step.key),
            value: if step.ignore_value { Bytes::new() } else { value.into() },
            lease,
            prev_kv: step.prev_kv,
            ignore_value: step.ignore_value,
            ignore_lease: step.ignore_lease,
        }
    }

    fn txn(&mut self, step: &TxnStep) -> pb::TxnRequest {
        let compare = step.compares.iter().map(|compare| self.compare(compare)).collect();
        let success = step.success.iter().map(|op| self.op(op)).collect();
        let failure = step.failure.iter().map(|op| self.op(op)).collect();
        pb::TxnRequest { compare, success, failure }
    }

    fn op(&mut self, step: &OpStep) -> pb::RequestOp {
        let request = match step {
            OpStep::Range(range) => OpRequest::RequestRange(self.range(range)),
            OpStep::Put(put) => OpRequest::RequestPut(self.put(put)),
            OpStep::Delete { span, prev_kv } => OpRequest::RequestDeleteRange(delete(*span, *prev_kv)),
            OpStep::Txn(txn) => OpRequest::RequestTxn(self.txn(txn)),
        };
        pb::RequestOp { request: Some(request) }
    }

    fn compare(&self, step: &CompareStep) -> pb::Compare {
        let (key, range_end) = bounds(step.span);
        let target = step.target.rem_euclid(5);
        let union = match target {
            0 => TargetUnion::Version(step.number),
            1 => TargetUnion::CreateRevision(self.rev(step.rev)),
            2 => TargetUnion::ModRevision(self.rev(step.rev)),
            3 => TargetUnion::Value(format!("{}.{}", self.client.number, step.number).into_bytes().into()),
            _ => TargetUnion::Lease(if step.number == 0 { 0 } else { self.shared.lease(step.number as u8) }),
        };
        pb::Compare { result: step.result, target, key, range_end, target_union: Some(union) }
    }

    /// Spawns a task that runs the watches of `step` on one stream. If the stream breaks, the task resumes them on a
    /// random member.
    fn watch(&self, step: &StreamStep) {
        let wanted = step.watches.iter().map(|watch| self.with_shared_id(step, self.wanted(watch))).collect();
        let span =
            if self.rng.chance(self.manners.gives_up) { Some(self.random_delay()) } else { step.span_micros };
        let reading = Reading {
            // Without a duration, the stream stays open until the run ends.
            until: span.map_or(Micros::MAX, |span| self.cluster.host.now() + span),
            slow: step.slow,
            slow_until: self.until,
            ask_progress: step.ask_progress,
        };
        let cluster = self.cluster.clone();
        let client = self.client.clone();
        let watching = keep_watching(cluster, client, self.rng.clone(), self.member, wanted, reading);
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(watching));
    }

    /// Sometimes makes a watch misbehave: it requests a watch id that may be in use, and may soon be canceled so that
    /// other watches on the stream reuse its id.
    fn with_shared_id(&self, stream: &StreamStep, wanted: Wanted) -> Wanted {
        if !self.rng.chance(self.manners.watch_ids) {
            return wanted;
        }

        let mut successors = Vec::new();
        for _ in 0..self.rng.below(3) {
            let wait = if self.rng.chance(600_000) { 1 } else { self.random_delay() };
            let cancel = Some(self.random_delay());
            let template = self.rng.pick(&stream.watches).clone();
            successors.push(self.wanted(&WatchStep { wait, cancel, ..template }));
        }
        let watch_id = self.rng.below(3) as i64;
        wanted.sharing(watch_id, self.random_delay(), successors)
    }

    fn wanted(&self, step: &WatchStep) -> Wanted {
        let (key, range_end) = bounds(step.span);
        // A separate random generator, so that the random sequences of pinned plans stay the same.
        let rng = Rng::of(self.cluster.host.now(), "odd watch");
        let oddity = rng.below(3);
        let is_odd = !range_end.is_empty() && rng.chance(self.manners.watch_ids / 4);
        let (key, range_end) = match oddity {
            _ if !is_odd => (key, range_end),
            0 => (Bytes::new(), range_end),
            1 => (key.clone(), key),
            _ => (range_end, key),
        };
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev(step.rev),
            progress_notify: step.progress,
            filters: step.filters.clone(),
            prev_kv: step.prev_kv,
            watch_id: step.id,
            fragment: step.fragment,
        };
        Wanted::later(create, step.wait, step.cancel, step.again)
    }

    /// Requests `HashKV` at the revision `rev` from each running member in turn.
    async fn hash_all(&mut self, rev: Rev) {
        let revision = self.rev(rev);
        for member in self.cluster.living() {
            self.client.call(member, pb::HashKvRequest { revision }).await;
        }
    }

    /// Executes an auth step, which changes or reads users and roles. If the outcome of a change is unknown, it follows
    /// up with `AuthStatus`, whose auth revision shows whether the change took effect.
    async fn change_users(&mut self, step: AuthStep) {
        let is_read = matches!(
            step,
            AuthStep::Status
                | AuthStep::UserGet { .. }
                | AuthStep::UserList
                | AuthStep::RoleGet { .. }
                | AuthStep::RoleList
        );
        let restoring_calls = self.race_auth_change(step).await;
        let call = self.auth(step);
        if self.call(call).await.is_unknown() && !is_read {
            self.call(pb::AuthStatusRequest {}).await;
        }
        for call in restoring_calls {
            if self.cluster.host.now() < self.until {
                self.call(call).await;
            }
        }
    }

    fn auth(&self, step: AuthStep) -> Call {
        match step {
            AuthStep::Enable => pb::AuthEnableRequest {}.into(),
            AuthStep::Disable => pb::AuthDisableRequest {}.into(),
            AuthStep::Status => pb::AuthStatusRequest {}.into(),
            AuthStep::UserAdd { user } => {
                let name = user_name(user);
                let password = self.client.new_password(&name);
                pb::AuthUserAddRequest { name, password, ..Default::default() }.into()
            }
            AuthStep::UserDelete { user } => pb::AuthUserDeleteRequest { name: user_name(user) }.into(),
            AuthStep::Password { user } => {
                let name = user_name(user);
                let password = self.client.new_password(&name);
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }.into()
            }
            AuthStep::GrantRole { user, role } => {
                pb::AuthUserGrantRoleRequest { user: user_name(user), role: role_name(role) }.into()
            }
            AuthStep::RevokeRole { user, role } => {
                pb::AuthUserRevokeRoleRequest { name: user_name(user), role: role_name(role) }.into()
            }
            AuthStep::UserGet { user } => pb::AuthUserGetRequest { name: user_name(user) }.into(),
            AuthStep::UserList => pb::AuthUserListRequest {}.into(),
            AuthStep::RoleAdd { role } => pb::AuthRoleAddRequest { name: role_name(role) }.into(),
            AuthStep::RoleDelete { role } => pb::AuthRoleDeleteRequest { role: role_name(role) }.into(),
            AuthStep::Permit { role, span, access } => {
                let (key, range_end) = bounds(span);
                let perm = Some(authpb::Permission { perm_type: access, key, range_end });
                pb::AuthRoleGrantPermissionRequest { name: role_name(role), perm }.into()
            }
            AuthStep::Forbid { role, span } => {
                let (key, range_end) = bounds(span);
                pb::AuthRoleRevokePermissionRequest { role: role_name(role), key, range_end }.into()
            }
            AuthStep::RoleGet { role } => pb::AuthRoleGetRequest { role: role_name(role) }.into(),
            AuthStep::RoleList => pb::AuthRoleListRequest {}.into(),
        }
    }
}

/// Builds a put of the key `number`, wrapped in `depth` nested transactions.
fn nested_txn(number: u8, depth: u8) -> pb::TxnRequest {
    let put = pb::PutRequest { key: key(number), ..Default::default() };
    let mut txn = txn_of(OpRequest::RequestPut(put));
    for _ in 1..depth {
        txn = txn_of(OpRequest::RequestTxn(txn));
    }
    txn
}

/// Builds a transaction that executes `op` unconditionally.
pub(super) fn txn_of(op: OpRequest) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() }
}

fn delete(span: Span, prev_kv: bool) -> pb::DeleteRangeRequest {
    let (key, range_end) = bounds(span);
    pb::DeleteRangeRequest { key, range_end, prev_kv }
}
