//! The client steps that hold leases over time: sessions that are renewed and then expire or are revoked, locks and
//! elections. Locks are taken both with the recipe of etcd's client library and through the members' Lock and Election
//! services.
//!
//! A member that serves a lock creates and deletes the lock's key with transactions of its own. These are recorded in
//! the history as calls without a response, because the oracles need a cause for every change.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::Bytes;
use kontiki::error::Refusal;
use kontiki::wire::{
    RawKeyValue,
    etcdserverpb::{
        self as pb, compare::TargetUnion, request_op::Request as OpRequest,
        response_op::Response as OpResponse,
    },
    v3electionpb::{self as electionpb, LeaderKey},
    v3lockpb as lockpb,
};

use super::{
    client::Client,
    names::key,
    worker::{Worker, txn_of},
};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    check::{kv::types::Kv, locks::key_of},
    clients::names::{is_election, turn_name},
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::{self, Call, Held, HeldKind, Outcome, Reply},
    plan::{ScenarioOption, SessionsStep, TurnStep},
};

/// The probability, per million, of abandoning a call that waits for a lock or an election.
const LONG_CALLS: u32 = 500_000;

/// The maximum number of times that a client polls a client-side lock before it gives up.
const LOCK_TRIES_MAX: usize = 20;

/// The interval at which a client polls a client-side lock while an older key holds it.
const LOCK_PAUSE: Micros = 200_000;

/// The timeout of a `Lock` or `Campaign` call.
const LOCK_TIMEOUT: Micros = 20_000_000;

/// The TTL, in seconds, of the lease that a member grants for a `Lock` or `Campaign` call without one.
pub(super) const SESSION_TTL: i64 = 60;

const SECOND: Micros = 1_000_000;

/// The number of late keep-alives that a client sends for each lease around the time of its expiry.
const LATE_RENEWALS: usize = 12;

/// The longest pause between two rounds of late keep-alives for expiring leases.
const LATE_PAUSE_MAX: Micros = 16_000;

fn put_once(key: &Bytes, value: Bytes, lease: i64) -> Call {
    guarded_txn(
        key,
        0,
        OpRequest::RequestPut(pb::PutRequest { key: key.clone(), value, lease, ..Default::default() }),
    )
}

/// Builds a transaction that executes `op` only if the create revision of `key` equals `created`. With 0, the key must
/// not exist.
fn guarded_txn(key: &Bytes, created: i64, op: OpRequest) -> Call {
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: pb::compare::CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(created)),
    };
    let success = vec![pb::RequestOp { request: Some(op) }];
    pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() }.into()
}

/// Builds the no-op put with which a member claims a lock key that several calls share. One such operation in the
/// history stands for any number of these puts.
fn claim_put(key: &Bytes) -> Call {
    let put =
        pb::PutRequest { key: key.clone(), ignore_value: true, ignore_lease: true, ..Default::default() };
    txn_of(OpRequest::RequestPut(put)).into()
}

/// Returns whether the history already has an operation with the request `call`.
fn is_recorded<H: Host>(cluster: &SimCluster<H>, call: &Call) -> bool {
    cluster.record(|history| history.ops.iter().any(|op| op.call == *call))
}

fn delete_request(key: &Bytes) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.clone(), ..Default::default() }
}

/// Returns the lease that a grant of `id` created, or `None` if the grant failed. If the lease already exists, it is
/// returned too, because a misbehaving client uses it as its own.
fn granted_lease(id: i64, ttl: i64, outcome: Outcome) -> Option<pb::LeaseGrantResponse> {
    match outcome {
        Outcome::Ok(Reply::LeaseGrant(granted)) => Some(granted),
        Outcome::Refused { message, .. } if message == Refusal::LeaseExists.to_string() => {
            Some(pb::LeaseGrantResponse { id, ttl, ..Default::default() })
        }
        Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => None,
    }
}

/// Sends one `Lock` or `Campaign` call for `name`, and records the writes that the member may make for it. Set `again`
/// if the lease may already have a key in that queue, possibly with another value.
pub(crate) async fn queue_for<H: Host>(
    client: &Client<H>,
    member: Address,
    name: Bytes,
    lease: i64,
    again: bool,
) -> Outcome {
    let key = key_of(&name, lease);
    let election = is_election(&name);
    let value: Bytes = if election { format!("{lease}").into() } else { Bytes::new() };

    let create = put_once(&key, value.clone(), lease);
    // A stalled member repeats the call at its relay target.
    let again = again || is_recorded(&client.cluster, &create) || client.cluster.has(ScenarioOption::Relay);
    client.note_done_for(member, create);
    if again && !is_recorded(&client.cluster, &claim_put(&key)) {
        client.note_done_for(member, claim_put(&key));
    }
    if election && again {
        let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        client.note_done_for(member, txn_of(OpRequest::RequestPut(put)).into());
    }
    // If the call fails, the member deletes its key, possibly long before the client learns of the failure.
    let cleanup = client.note_done_for(member, delete_request(&key).into());

    let call = if election {
        electionpb::CampaignRequest { name, lease, value }.into()
    } else {
        lockpb::LockRequest { name, lease }.into()
    };
    let outcome = client.call_once(member, call).await;
    if outcome.reply().is_some() {
        client.note_undone(cleanup);
    }
    outcome
}

/// Sends a `Lock` or `Campaign` call without a lease, so that the member grants one. Returns the id of that lease if
/// the call succeeded.
pub(super) async fn queue_without_lease<H: Host>(
    client: &Client<H>,
    member: Address,
    name: Bytes,
) -> Option<i64> {
    // The lease's id is known only from the response, so record the writes with the id 0, and correct them below.
    let notes = writes_for_session(&name, 0).map(|call| client.note_done_for(member, call));
    let call = if is_election(&name) {
        electionpb::CampaignRequest { name: name.clone(), ..Default::default() }.into()
    } else {
        lockpb::LockRequest { name: name.clone(), lease: 0 }.into()
    };
    let key = match client.call_once(member, call).await {
        Outcome::Ok(Reply::Lock(locked)) => locked.key,
        Outcome::Ok(Reply::Campaign(elected)) => elected.leader?.key,
        Outcome::Ok(_) | Outcome::Refused { .. } | Outcome::Unknown(_) => return None,
    };

    // The key is the name, a slash, and the lease's id in hexadecimal.
    let suffix = key.get(name.len() + 1..)?;
    let digits = std::str::from_utf8(suffix).ok()?;
    let lease = i64::from_str_radix(digits, 16).ok()?;
    for (note, call) in notes.into_iter().zip(writes_for_session(&name, lease)) {
        client.note_was(note, call);
    }
    Some(lease)
}

/// Returns the writes with which a member grants `lease` to a call that has none, and adds its key to the queue `name`.
fn writes_for_session(name: &[u8], lease: i64) -> [Call; 2] {
    let grant = pb::LeaseGrantRequest { id: lease, ttl: SESSION_TTL };
    [grant.into(), put_once(&key_of(name, lease), Bytes::new(), lease)]
}

pub(super) async fn proclaim<H: Host>(
    client: &Client<H>,
    member: Address,
    queue_key: LeaderKey,
    value: Bytes,
) {
    let put = pb::PutRequest {
        key: queue_key.key.clone(),
        value: value.clone(),
        lease: queue_key.lease,
        ..Default::default()
    };
    let write = guarded_txn(&queue_key.key, queue_key.rev, OpRequest::RequestPut(put));
    let note = client.note_done_for(member, write);
    let request = electionpb::ProclaimRequest { leader: Some(queue_key), value };
    let outcome = client.call_once(member, request.into()).await;
    if outcome == Outcome::Unknown(Refusal::NotElected.to_string()) {
        client.note_undone(note);
    }
}

pub(super) async fn resign<H: Host>(client: &Client<H>, member: Address, queue_key: LeaderKey) {
    let delete = OpRequest::RequestDeleteRange(delete_request(&queue_key.key));
    client.note_done_for(member, guarded_txn(&queue_key.key, queue_key.rev, delete));
    client.call_once(member, electionpb::ResignRequest { leader: Some(queue_key) }.into()).await;
}

pub(super) async fn unlock<H: Host>(client: &Client<H>, member: Address, key: Bytes) -> Outcome {
    client.note_done_for(member, delete_request(&key).into());
    client.call_once(member, lockpb::UnlockRequest { key }.into()).await
}

impl<H: Host> Worker<H> {
    /// Grants a lease for a lock or election. A misbehaving client may reuse a lease id instead of letting the member
    /// choose one.
    async fn open_session(&mut self, ttl: i64) -> Option<pb::LeaseGrantResponse> {
        let reused_ids = self.manners.leases;
        let id =
            if !reused_ids.is_empty() && self.rng.chance(750_000) { *self.rng.pick(reused_ids) } else { 0 };
        let outcome = self.call(pb::LeaseGrantRequest { ttl, id }).await;
        granted_lease(id, ttl, outcome)
    }

    /// Acquires a lock or wins an election through the member's service, and holds it for a while. Then it releases the
    /// key or abandons it, as `step` says.
    pub(crate) async fn take_turn(&mut self, step: &TurnStep) {
        let requested_at = self.cluster.time();
        let Some(granted) = self.open_session(step.ttl).await else { return };
        let lease = granted.id;
        let ttl = granted.ttl as u64 * SECOND;
        let stop_renewing =
            if step.renew { Some(self.spawn_renewals(vec![lease], ttl / 3, usize::MAX)) } else { None };

        let queue_key = self.wait_for_turn(step, lease).await;
        // Without renewals, the client treats its session as over from the earliest time at which the lease may expire.
        let expires = if step.renew { Micros::MAX } else { requested_at.0 + ttl };
        if let Some(queue_key) = queue_key {
            self.contest(&queue_key.name, lease);
            lock(&self.shared.queue_keys).push(queue_key.clone());
            self.hold(step, queue_key, expires).await;
        }

        if let Some(stop) = stop_renewing {
            stop.store(true, Relaxed);
        }
        if step.revoke {
            self.call(pb::LeaseRevokeRequest { id: lease }).await;
        }
    }

    /// Waits until `lease` holds the lock or election, and returns its key, or `None` if the call failed. For a lock,
    /// `rev` is 0, because the response has no create revision.
    async fn wait_for_turn(&mut self, step: &TurnStep, lease: i64) -> Option<LeaderKey> {
        let name = turn_name(step.election, step.name);
        let again = self.manners.meddles > 0 || !self.manners.leases.is_empty();
        self.contest(&name, lease);
        self.abandon(LONG_CALLS, |client, member| {
            let name = name.clone();
            async move { queue_for(&client, member, name, lease, again).await }
        })
        .await;
        for _ in 0..2 {
            let client = self.maybe_with_short_timeout(LOCK_TIMEOUT);
            let outcome = queue_for(&client, self.member, name.clone(), lease, again).await;
            match outcome {
                Outcome::Ok(Reply::Lock(reply)) => {
                    return Some(LeaderKey { name, key: reply.key, rev: 0, lease });
                }
                Outcome::Ok(Reply::Campaign(reply)) => return reply.leader,
                _ => {}
            }
            if !self.client.would_pass(self.member, &outcome).await {
                break;
            }
        }
        None
    }

    async fn hold(&mut self, step: &TurnStep, queue_key: LeaderKey, expires: Micros) {
        let from = self.cluster.time();
        let end = (from.0 + step.hold).min(expires).max(from.0);
        if step.election && step.proclaim {
            self.cluster.host.sleep_until(from.0 + (end - from.0) / 2).await;
            let value = format!("{} again", queue_key.lease).into();
            proclaim(&self.client, self.member, queue_key.clone(), value).await;
        }
        self.cluster.host.sleep_until(end).await;
        let until = self.cluster.time();
        if from.0 < expires && queue_key.rev > 0 {
            self.note_held(step.election, step.name, &queue_key, from, until);
        }

        if !step.leave {
            return;
        }
        if step.election {
            resign(&self.client, self.member, queue_key).await;
        } else {
            unlock(&self.client, self.member, queue_key.key).await;
        }
    }

    fn note_held(
        &self,
        election: bool,
        number: u8,
        queue_key: &LeaderKey,
        from: history::Micros,
        until: history::Micros,
    ) {
        let name = format!("{}/", String::from_utf8_lossy(&turn_name(election, number)));
        let held = Held {
            kind: if election { HeldKind::Election } else { HeldKind::Lock },
            name,
            key: String::from_utf8_lossy(&queue_key.key).into_owned(),
            created: queue_key.rev,
            lease: queue_key.lease,
            client: self.client.number,
            from,
            until: Some(until),
        };
        self.cluster.record(|history| history.held.push(held));
    }

    /// Spawns a task that renews `leases` every `pause`, up to `times` times, and switches members when a call's
    /// outcome is unknown. Setting the returned flag stops the task.
    fn spawn_renewals(&self, leases: Vec<i64>, pause: Micros, times: usize) -> Arc<AtomicBool> {
        let stop: Arc<AtomicBool> = Arc::default();
        let cluster = self.cluster.clone();
        let client = self.client.clone();
        let rng = self.rng.clone();
        let stopped = stop.clone();
        let until = self.until;
        let mut member = self.member;
        let work = async move {
            let client = client.with_timeout(pause.max(SECOND));
            for _ in 0..times {
                cluster.host.sleep(pause).await;
                for id in &leases {
                    if stopped.load(Relaxed) || cluster.host.now() >= until {
                        return;
                    }
                    // Like a real client, switch to another member if this one does not respond.
                    if client.call(member, pb::LeaseKeepAliveRequest { id: *id }).await.is_unknown() {
                        let Some(other) = cluster.anywhere(&rng) else { return };
                        member = other;
                    }
                }
            }
        };
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(work));
        stop
    }

    /// Spawns a task that grants leases, attaches keys to them, renews them for a while, and then revokes them or lets
    /// them expire.
    pub(crate) fn hold_leases(&self, step: &SessionsStep) {
        let holder = LeaseHolder {
            cluster: self.cluster.clone(),
            client: self.client.clone(),
            rng: self.rng.clone(),
            member: self.member,
            ids: self.manners.leases,
            until: self.until,
            step: step.clone(),
        };
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(holder.run()));
    }

    /// Takes a lock with the recipe of etcd's client library: each contender puts a leased key under the lock's prefix,
    /// and the oldest key holds the lock. Holds it for `hold`, and then revokes the lease.
    pub(crate) async fn lock(&mut self, name: u8, ttl: i64, hold: Micros) {
        let prefix = format!("lock{name}/");
        let requested_at = self.cluster.time();
        let Some(granted) = self.open_session(ttl).await else { return };
        let lease = granted.id;
        let own = String::from_utf8_lossy(&key_of(&turn_name(false, name), lease)).into_owned();
        let Some(created) = self.queue_up(&own, lease).await else { return };
        // The client treats its session as over from the earliest time at which the lease may expire.
        let expires = requested_at.0 + granted.ttl as u64 * 1_000_000;
        for _ in 0..LOCK_TRIES_MAX {
            if self.cluster.host.now() >= expires.min(self.until) {
                break;
            }
            let Some(is_first) = self.is_first(&prefix, created).await else { continue };
            if !is_first {
                self.cluster.host.sleep(LOCK_PAUSE).await;
                continue;
            }

            let from = self.cluster.time();
            let end = (from.0 + hold).min(expires);
            self.cluster.host.sleep_until(end.max(from.0)).await;
            let until = self.cluster.time();
            if from.0 < expires {
                self.cluster.record(|history| {
                    history.held.push(Held {
                        kind: HeldKind::Lock,
                        name: prefix.clone(),
                        key: own.clone(),
                        created,
                        lease,
                        client: self.client.number,
                        from,
                        until: Some(until),
                    });
                });
            }
            break;
        }
        self.call(pb::LeaseRevokeRequest { id: lease }).await;
    }

    /// Creates this client's lock key `own` unless it exists, and returns the key's create revision. Returns `None` if
    /// all attempts fail.
    async fn queue_up(&mut self, own: &str, lease: i64) -> Option<i64> {
        let own = Bytes::copy_from_slice(own.as_bytes());
        let put = pb::PutRequest { key: own.clone(), lease, ..Default::default() };
        let absent = pb::Compare {
            result: pb::compare::CompareResult::Equal as i32,
            target: pb::compare::CompareTarget::Create as i32,
            key: own.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(0)),
        };
        let get = pb::RangeRequest { key: own, ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![absent],
            success: vec![pb::RequestOp { request: Some(OpRequest::RequestPut(put)) }],
            failure: vec![pb::RequestOp { request: Some(OpRequest::RequestRange(get)) }],
        };
        // A retry may find the key that an earlier attempt created without getting a response.
        for _ in 0..3 {
            let Outcome::Ok(Reply::Txn(done)) = self.call(txn.clone()).await else { continue };
            if done.succeeded {
                return done.header.map(|header| header.revision);
            }
            for op in done.responses {
                if let Some(OpResponse::ResponseRange(range)) = op.response
                    && let Some(kv) = range.kvs.first()
                {
                    return Some(decode_kv(kv).create_revision);
                }
            }
            return None;
        }
        None
    }

    /// Returns whether the oldest key under `prefix` has the create revision `created`. Returns `None` if the read
    /// fails or finds no key.
    async fn is_first(&mut self, prefix: &str, created: i64) -> Option<bool> {
        let mut end = prefix.as_bytes().to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: end.into(),
            sort_order: pb::range_request::SortOrder::Ascend as i32,
            sort_target: pb::range_request::SortTarget::Create as i32,
            limit: 1,
            ..Default::default()
        };
        let Outcome::Ok(Reply::Range(found)) = self.call(request).await else { return None };
        let oldest = decode_kv(found.kvs.first()?);
        Some(oldest.create_revision == created)
    }
}

/// The state of the task that executes one `SessionsStep`: it grants some leases, renews them, and revokes them or lets
/// them expire.
struct LeaseHolder<H: Host> {
    cluster: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    member: Address,
    /// The lease ids that a misbehaving client requests. Once they are used up, the member chooses the ids.
    ids: &'static [i64],
    until: Micros,
    step: SessionsStep,
}

impl<H: Host> LeaseHolder<H> {
    async fn call(&mut self, call: impl Into<Call>) -> Outcome {
        let outcome = self.client.call(self.member, call).await;
        if outcome.is_unknown() {
            self.member = self.cluster.anywhere(&self.rng).unwrap_or(self.member);
        }
        outcome
    }

    fn is_over(&self) -> bool {
        self.cluster.host.now() >= self.until
    }

    async fn run(mut self) {
        let mut leases = Vec::new();
        for number in 0..self.step.count {
            let id = self.ids.get(usize::from(number)).copied().unwrap_or(0);
            let grant = pb::LeaseGrantRequest { ttl: self.step.ttl, id };
            let outcome = self.call(grant).await;
            let Some(granted) = granted_lease(id, self.step.ttl, outcome) else { continue };
            let key = key(self.step.key.wrapping_add(number));
            let value = format!("{:x}", granted.id).into_bytes().into();
            let put = pb::PutRequest { key, value, lease: granted.id, ..Default::default() };
            if self.step.renew_first {
                self.call(pb::LeaseKeepAliveRequest { id: granted.id }).await;
            }
            self.call(put).await;
            leases.push(granted.id);
        }

        // Depending on the step, renew shortly before the leases expire, or long before.
        let pause = (self.step.ttl as u64 * SECOND / 100 * u64::from(self.step.renew_percent)).max(1_000);
        for _ in 0..self.step.renewals {
            self.cluster.host.sleep(pause).await;
            if self.step.together && !self.is_over() {
                self.client.renew_together(self.member, &leases).await;
                continue;
            }
            for id in leases.clone() {
                if self.is_over() {
                    return;
                }
                self.call(pb::LeaseKeepAliveRequest { id }).await;
            }
        }
        if self.step.late {
            self.cluster.host.sleep(self.step.ttl as u64 * SECOND).await;
            self.renew_late(&leases).await;
        }

        for id in leases {
            if self.is_over() {
                return;
            }
            if self.step.revoke {
                // Race the revocation with a keep-alive on a random member.
                let member = self.cluster.anywhere(&self.rng).unwrap_or(self.member);
                self.spawn_keep_alive(member, id);
                self.call(pb::LeaseRevokeRequest { id }).await;

                // After the revocation, every member must report that the lease is gone.
                let member = *self.rng.pick(&self.cluster.addresses());
                self.spawn_keep_alive(member, id);
                self.call(pb::LeaseKeepAliveRequest { id }).await;
            }
            self.call(pb::LeaseTimeToLiveRequest { id, keys: true }).await;
        }
    }

    /// Sends a keep-alive for the lease `id` to `member`, without waiting for the response.
    fn spawn_keep_alive(&self, member: Address, id: i64) {
        let client = self.client.clone();
        let renew = async move {
            client.call(member, pb::LeaseKeepAliveRequest { id }).await;
        };
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(renew));
    }

    /// Sends many keep-alives to random members for leases that may have expired, without waiting for responses. This
    /// aims at the short window between a lease's expiry and its revocation.
    async fn renew_late(&self, leases: &[i64]) {
        for _ in 0..LATE_RENEWALS {
            for &id in leases {
                let Some(member) = self.cluster.anywhere(&self.rng) else { return };
                self.spawn_keep_alive(member, id);
            }
            self.cluster.host.sleep(self.rng.log_between(500, LATE_PAUSE_MAX)).await;
            if self.is_over() {
                return;
            }
        }
    }
}

/// Decodes a key-value from a response. Invalid bytes give the default value, and are left for the oracles to report.
fn decode_kv(raw: &RawKeyValue) -> Kv {
    Kv::from_raw(raw).unwrap_or_default()
}
