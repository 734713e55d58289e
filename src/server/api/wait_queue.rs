//! The wait queue behind the `Lock` and `Election` services, built from ordinary keys, transactions and watches.
//!
//! Each client that wants a lock or an election puts its own key, `name/lease`, under that name. The client with the
//! oldest key owns the name. Every other client waits until the key just before its own is deleted, so a release wakes
//! only one client. A key is attached to a lease, so a client that disappears does not block the others.
//!
//! Kontiki differs from etcd in four ways:
//! - A call keeps waiting after its auth token expires.
//! - While a call waits, the server renews the lease that it granted for the call; etcd lets it expire.
//! - After its wait, a candidate in an election must still have its key, as a lock call must.
//! - An abandoned call leaves the key in place for other calls with the same lease.
//!
//! # Calls that share a key
//!
//! A client that retries a call has two calls with one key, perhaps on two members. They may arrive in either order,
//! and either member may crash. So the calls coordinate through the key itself: a call *claims* the key by putting it
//! again, unchanged. Each put and deletion is conditional on the key's mod revision.
//!
//! Two rules ensure that a holder never loses its key, whatever the timing:
//!
//! 1. A call acquires the name only while the last write of the key is its own.
//! 2. A call deletes the key only if it wrote the key while an older key was ahead, and no other call has since.
//!
//! So no call deletes a key that was first in the queue when it was created, and such a key needs no claim.
//!
//! The last call to claim a key may still be the abandoned one. So a call *releases* a shared key before it deletes it,
//! and any call that is still waiting claims the key back. The key's version distinguishes claims from releases:
//!
//! | version | the key is | when the call that wrote it gives up, it |
//! |---|---|---|
//! | 1 | not shared | deletes the key |
//! | even | claimed | puts the key, which releases it, and goes on as below |
//! | odd, from 3 | released | deletes the key after [`RELEASE_TIMEOUT`] |
//!
//! Reference-counting the calls would need no timeout, but a call on a crashed member would then be counted forever.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tonic::Status;

use super::{
    Header, LocalMember,
    client::Client,
    error::without_code,
    queue_keys::{
        Position, delete_txn, end_of_queue, first_kv, key_of, oldest_key_request, open_watch, propose_txn,
        propose_txn_as, queue_range, read_one, touch_request, txn_if_created_at, txn_if_unmodified,
        wait_for_any_event,
    },
    quota,
};
use crate::{
    auth::{Need, Who},
    error::Refusal,
    mvcc::{DeleteRequest, Op, PutRequest, RangeRequest, SortOrder, TxnRequest, TxnResponse},
    state::{Command, Reply},
    types::{KeyRange, KeyValue, LeaseId, Revision},
    watch::{Create, WatchRequest},
};

/// The TTL, in seconds, of the lease that the server grants for a lock or election call that has none. This is etcd's
/// value.
const SESSION_SECONDS: i64 = 60;

/// How often the server renews the lease that it granted for a lock or election call, while that call waits.
const SESSION_RENEWAL: Duration = Duration::from_secs(SESSION_SECONDS as u64 / 3);

/// How long an abandoned call waits before deleting a shared key, so that other waiting calls can claim the key. A call
/// that is slower loses its queue position, and fails.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before an abandoned lock or election call retries the deletion of its key after a transient error.
const GIVE_UP_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The result of a successful wait for a lock or an election: the caller's queue position, which is now first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Acquired {
    pub position: Position,
    /// The response header of the transaction that put the caller's key into the queue, or found it there.
    pub joined: Header,
    /// The response header of the request that found the caller's key to be first in the queue.
    pub found_first: Header,
}

/// Grants a lease for a lock or election call whose client did not supply one.
pub(super) async fn grant_session_lease(client: &Client) -> Result<LeaseId, Refusal> {
    let member = client.member();
    client.authorize(&[Need::User]).await?;
    quota::check(member, quota::LEASE_BYTES).await?;
    let ttl = SESSION_SECONDS.max(member.limits().lease_ttl_min);
    let command = Command::LeaseGrant { id: member.new_lease_id(), ttl };
    match client.propose(command).await? {
        (Reply::LeaseGrant { id, .. }, _) => Ok(id),
        _ => Err(Refusal::Stopped),
    }
}

/// Renews `lease` periodically until the future is dropped. Failures are ignored: if the lease expires, the waiting
/// call notices that its key is gone.
async fn keep_session_alive(member: &dyn LocalMember, lease: LeaseId) -> Infallible {
    loop {
        member.sleep(SESSION_RENEWAL).await;
        let _ = member.lease_renew(&[lease]).await;
    }
}

/// A client's request to join the queue for a lock or an election.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    /// The name of the lock or election.
    pub name: Bytes,
    /// The lease to attach the queue key to, or 0 to have the server grant one.
    pub lease: LeaseId,
    /// The value to store in the queue key: the candidate's value for an election, and empty for a lock.
    pub value: Bytes,
    /// Whether to overwrite the value if this lease already has a key in the queue.
    pub overwrite: bool,
    /// The error to return if the client's key is deleted while the client waits.
    pub key_deleted_error: Refusal,
    /// A guard that delays the member's graceful shutdown until this call has finished and cleaned up.
    pub _delays_stop: watch::Receiver<()>,
}

/// Joins the queue for a lock or an election, and waits until the caller is first. Dropping the future gives up the
/// queue position.
pub(super) async fn acquire(client: &Client, claim: Claim) -> Result<Acquired, Status> {
    let (result_sender, acquired) = oneshot::channel();
    // This guard must live as long as the wait: the call's writes are proposed only while it exists.
    let caller_waits = Arc::new(());
    client.context().tie_to_caller(Some(Arc::downgrade(&caller_waits)));

    // A separate task does the work, so that it can clean up whenever the client cancels.
    client.member().spawn(Box::pin(run_call(client.clone(), claim, result_sender)));
    acquired.await.map_err(|_| without_code(Refusal::Stopped))?
}

/// The channel on which a lock or election call's result is sent to its handler. It is closed once the client has
/// cancelled the call.
type ResultSender = oneshot::Sender<Result<Acquired, Status>>;

async fn run_call(client: Client, claim: Claim, mut result_sender: ResultSender) {
    let client = &client;
    let mut waiter = match join(client, &claim, &result_sender).await {
        Ok(waiter) => waiter,
        Err(refusal) => {
            let _ = result_sender.send(Err(client.with_quota_detail(without_code(refusal))));
            return;
        }
    };

    let server_granted_lease = claim.lease == LeaseId(0);
    let lease = waiter.position.lease;
    if !server_granted_lease {
        client.context().note_queued(waiter.position.created);
    }
    let renewals = async {
        if server_granted_lease {
            keep_session_alive(client.member(), lease).await
        } else {
            std::future::pending().await
        }
    };
    let outcome = tokio::select! {
        biased;
        never = renewals => match never {},
        outcome = waiter.wait(&mut result_sender) => outcome,
    };

    let mut cleanup = match outcome {
        Ok(found_first) => {
            let acquired = Acquired { position: waiter.position.clone(), joined: waiter.joined, found_first };
            if result_sender.send(Ok(acquired)).is_ok() {
                return;
            }
            // The client has cancelled the call in the meantime.
            waiter.give_up().await
        }
        // Leave the queue before responding, as in etcd.
        Err(refusal) => {
            let cleanup = waiter.give_up().await;
            let _ = result_sender.send(Err(client.with_quota_detail(without_code(refusal))));
            cleanup
        }
    };

    // The outage that fails a call often fails its deletion too. Retry, or the key blocks the queue until its lease
    // expires.
    while cleanup.is_err_and(is_transient) {
        client.member().sleep(GIVE_UP_AGAIN_AFTER).await;
        cleanup = waiter.give_up().await;
    }
}

/// Returns whether a write that failed with `refusal` may succeed later, once the member has a leader and capacity
/// again.
const fn is_transient(refusal: Refusal) -> bool {
    matches!(
        refusal,
        Refusal::Timeout
            | Refusal::TimeoutLeaderLost
            | Refusal::DeadlineExceeded
            | Refusal::NoLeader
            | Refusal::TooManyRequests
    )
}

/// Identifies one put of a queue key by its mod revision and version. The version shows whether the put created,
/// claimed or released the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Write {
    revision: Revision,
    version: i64,
}

impl Write {
    const fn of(kv: &KeyValue) -> Self {
        Self { revision: kv.modified, version: kv.version }
    }

    const fn is_claim(self) -> bool {
        self.version % 2 == 0
    }

    const fn is_release(self) -> bool {
        self.version > 1 && !self.is_claim()
    }
}

/// The action that a waiting lock or election call takes once the state of its queue has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Acquire,
    /// Claim the queue key for this call by putting it again. The field is the key's latest put, which the claim is
    /// conditional on.
    Claim(Write),
    /// Fail the call, because its queue key has been deleted.
    Fail,
}

/// Decides a waiting call's next action, or returns `None` to keep waiting. `own` is the call's latest put of its queue
/// key, `last` is the key's latest put (`None` if deleted), and `is_first` is whether no older key remains.
fn decide_step(own: Write, last: Option<Write>, is_first: bool) -> Option<Step> {
    match last {
        Some(last) if is_first && last == own => Some(Step::Acquire),
        Some(last) if is_first || last.is_release() => Some(Step::Claim(last)),
        // As in etcd, the call fails only when its turn would have come.
        None if is_first => Some(Step::Fail),
        Some(_) | None => None,
    }
}

/// A lock or election call that has a key in the queue.
struct Waiter<'a> {
    client: &'a Client,
    claim: &'a Claim,
    position: Position,
    /// The response header of the transaction that put this call's key into the queue, or found it there.
    joined: Header,
    /// This call's latest put of the queue key, or the key's creation if the call did not have to claim the key.
    own: Write,
    /// Set if the key was first in the queue at this call's latest put. It is the header of the transaction that showed
    /// this.
    first: Option<Header>,
}

/// Adds the call's key to the queue or, if its lease already has a key there, claims that key.
async fn join<'a>(
    client: &'a Client,
    claim: &'a Claim,
    result_sender: &ResultSender,
) -> Result<Waiter<'a>, Refusal> {
    client.outlive_token().await?;
    let lease = if claim.lease == LeaseId(0) { grant_session_lease(client).await? } else { claim.lease };
    let key = key_of(&claim.name, lease);
    let put = PutRequest { key: key.clone(), value: claim.value.clone(), lease, ..PutRequest::default() };
    quota::check(client.member(), quota::put(&put.key, &put.value)).await?;

    let get = Op::Range(RangeRequest::of(KeyRange::single(key.clone())));
    let head = Op::Range(oldest_key_request(&claim.name));
    let txn = match client.context().relayed.as_ref().and_then(|relayed| relayed.queued_at) {
        // The call is already queued at the relaying member, so it must not create another key.
        Some(created) => txn_if_created_at(&key, created, vec![get, head], Vec::new()),
        None => {
            txn_if_created_at(&key, Revision(0), vec![Op::Put(put.clone()), head.clone()], vec![get, head])
        }
    };

    // The loop repeats only if the key changed between the transaction and the claim.
    while !result_sender.is_closed() {
        let (response, joined) = propose_txn(client, txn.clone()).await?;
        // Only a relayed call's transaction has an empty branch, which it takes if the key is gone.
        let [own_key, head] = &response.responses[..] else { return Err(claim.key_deleted_error) };
        let existing = first_kv(own_key)?;
        let created = match &existing {
            Some(kv) => kv.created,
            None => response.revision,
        };
        let is_first = first_kv(head)?.is_some_and(|kv| kv.created == created);

        let first = if is_first { Some(joined) } else { None };
        let position = Position { key: key.clone(), created, lease };
        let own = Write { revision: created, version: 1 };
        let mut waiter = Waiter { client, claim, position, joined, own, first };
        let Some(existing) = existing else { return Ok(waiter) };

        // A key that was first in the queue when it was created needs no claim.
        let overwrite = claim.overwrite && existing.value != claim.value;
        if is_first && !overwrite && waiter.was_created_first().await {
            return Ok(waiter);
        }
        let put = if overwrite { put.clone() } else { touch_request(&key) };
        if !result_sender.is_closed() && waiter.put(put, Write::of(&existing)).await? {
            return Ok(waiter);
        }
    }
    Err(Refusal::WatchCanceled)
}

impl Waiter<'_> {
    /// Returns whether this call's key was first in the queue when it was created. Returns `false` if that can't be
    /// determined, such as after a compaction.
    async fn was_created_first(&self) -> bool {
        let oldest_at_creation =
            RangeRequest { revision: self.position.created, ..oldest_key_request(&self.claim.name) };
        match read_one(self.client, &oldest_at_creation).await {
            Ok((Some(kv), _)) => kv.created == self.position.created,
            Ok((None, _)) | Err(_) => false,
        }
    }

    /// Applies `put` to the queue key, provided that `last` is still the key's latest put. Returns `false` if it is
    /// not.
    async fn put(&mut self, put: PutRequest, last: Write) -> Result<bool, Refusal> {
        let ops = vec![Op::Put(put), Op::Range(oldest_key_request(&self.claim.name))];
        let txn = txn_if_unmodified(&self.position.key, last.revision, ops);
        let (response, header) = propose_txn(self.client, txn).await?;
        // The failure branch has no operations.
        let [_, head] = &response.responses[..] else { return Ok(false) };

        let is_first = first_kv(head)?.is_some_and(|kv| kv.created == self.position.created);
        self.first = if is_first { Some(header) } else { None };
        self.own = Write { revision: response.revision, version: last.version + 1 };
        Ok(true)
    }

    /// Waits until no older key remains in the queue. Returns the header of the request that found this call's key to
    /// be first.
    async fn wait(&mut self, result_sender: &mut ResultSender) -> Result<Header, Refusal> {
        // Claiming an already claimed key takes two puts, since only an even version is a claim.
        if self.first.is_none() && self.own.is_release() {
            self.put(touch_request(&self.position.key), self.own).await?;
        }
        loop {
            if let Some(header) = self.first {
                return Ok(header);
            }
            // A put is never cancelled: the call must know its latest put in order to leave the queue.
            let (step, header) = tokio::select! {
                biased;
                () = result_sender.closed() => return Err(Refusal::WatchCanceled),
                next = self.next_step() => next?,
            };
            match step {
                Step::Acquire => return Ok(header),
                Step::Claim(last) => self.put(touch_request(&self.position.key), last).await?,
                Step::Fail => return Err(self.claim.key_deleted_error),
            };
        }
    }

    /// Watches the queue until this call can acquire the name, must claim its key, or must fail. Returns that step, and
    /// the header of the read that determined it.
    async fn next_step(&self) -> Result<(Step, Header), Refusal> {
        let Self { client, claim, position, .. } = self;
        let newest_ahead =
            end_of_queue(queue_range(&claim.name), SortOrder::Descend, Revision(position.created.0 - 1));
        let key = KeyRange::single(position.key.clone());
        loop {
            let (ahead, ahead_header) =
                read_one(client, &RangeRequest { keys_only: true, ..newest_ahead.clone() }).await?;
            // The lease may have expired in the meantime, which deletes the key.
            let (own_key, header) =
                read_one(client, &RangeRequest { keys_only: true, ..RangeRequest::of(key.clone()) }).await?;
            let last = match own_key {
                Some(kv) if kv.created == position.created => Some(Write::of(&kv)),
                // A key with another create revision is a new position in the queue.
                Some(_) | None => None,
            };
            if let Some(step) = decide_step(self.own, last, ahead.is_none()) {
                return Ok((step, header));
            }

            // Read again once the key ahead is deleted, or another call puts this call's key.
            let Some(ahead) = ahead else { continue };
            let deleted = Create {
                no_put: true,
                ..Create::of(KeyRange::single(ahead.key), ahead_header.revision.next())
            };
            let written = Create { no_delete: true, ..Create::of(key.clone(), header.revision.next()) };
            let watch = open_watch(client, deleted).await?;
            watch.submit(WatchRequest::Create(written)).await;
            wait_for_any_event(watch).await?;
        }
    }

    /// Leaves the queue by deleting this call's key, unless another call may rely on the key. Every write is
    /// conditional, so it is safe to retry after a failure.
    async fn give_up(&mut self) -> Result<(), Refusal> {
        self.client.context().tie_to_caller(None);
        // A lease that the server granted for this call is shared with no other call.
        if self.claim.lease == LeaseId(0) {
            self.clean_up(delete_txn(&self.position)).await?;
            return Ok(());
        }
        // No older key was ahead at this call's latest put, so another call with this lease may hold the name.
        if self.first.is_some() {
            return Ok(());
        }

        let key = self.position.key.clone();
        if self.own.is_claim() {
            let release = vec![Op::Put(touch_request(&key)), Op::Range(oldest_key_request(&self.claim.name))];
            let response = self.clean_up(txn_if_unmodified(&key, self.own.revision, release)).await?;
            if !response.succeeded {
                return Ok(());
            }
            self.own = Write { revision: response.revision, version: self.own.version + 1 };
        }
        if self.own.is_release() {
            self.client.member().sleep(RELEASE_TIMEOUT).await;
        }

        let delete = Op::Delete(DeleteRequest { range: KeyRange::single(key.clone()), prev_kv: false });
        self.clean_up(txn_if_unmodified(&key, self.own.revision, vec![delete])).await?;
        Ok(())
    }

    /// Proposes a transaction that releases or deletes the call's queue key. If the client is no longer authorized to
    /// write that key, proposes it as the member itself.
    async fn clean_up(&self, txn: TxnRequest) -> Result<TxnResponse, Refusal> {
        let (response, _) = match propose_txn(self.client, txn.clone()).await {
            Err(
                Refusal::InvalidAuthToken
                | Refusal::UserEmpty
                | Refusal::PermissionDenied
                | Refusal::AuthOldRevision,
            ) => propose_txn_as(self.client, Who::member(), txn).await?,
            result => result?,
        };
        Ok(response)
    }
}
