//! The wait queue that locks and elections share.
//!
//! Each client that wants a name puts a key of its own under it, `name/lease`. The client with the oldest key has
//! the name. Each other client waits until the key just before its own is deleted, so that a release wakes one
//! client, not all. A key lives as long as its lease, so a client that has disappeared does not block the others.
//!
//! Kontiki differs from etcd in four ways. A call outlives its token. While a call waits, the server renews the lease that it granted for
//! the call; etcd lets it expire. After its wait, a candidate in an election must still have its key, as a lock must.
//! And an abandoned call leaves the key to the other calls of its lease.
//!
//! # Calls that share a key
//!
//! A client that repeats a call has two calls with one key, perhaps on two members. They may arrive in either order,
//! and either member may crash. So the calls agree through the key itself: a call *claims* the key by putting it
//! again, unchanged. Each put and deletion is conditional on the key's last revision.
//!
//! Two rules keep a holder's key, whatever the timing:
//!
//! 1. A call acquires the name only while the last write of the key is its own.
//! 2. A call deletes the key only if it wrote the key while an older key was ahead, and no other call has since.
//!
//! So no call deletes a key that was the first when it was created, and such a key needs no claim.
//!
//! The last call to claim a key may yet be the abandoned one. So it *releases* a shared key before it deletes it, and
//! any call that still waits claims the key back. The key's version says which put is which:
//!
//! | version | the key is | when the call that wrote it gives up, it |
//! |---|---|---|
//! | 1 | not shared | deletes the key |
//! | even | claimed | puts the key, which releases it, and goes on as below |
//! | odd, from 3 | released | deletes the key after [`RELEASE_TIMEOUT`] |
//!
//! Counting the calls instead would need no timeout, but a call on a member that crashed would count for ever.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tonic::Status;

use super::{Header, LocalMember, WatchStream, client::Client, error::without_code, quota};
use crate::{
    auth::{Need, Who},
    error::Refusal,
    mvcc::{
        Compare, CompareResult, CompareTarget, DeleteRequest, Op, OpResponse, PutRequest, RangeRequest,
        SortOrder, SortTarget, TxnRequest, TxnResponse,
    },
    state::{Command, Reply},
    types::{KeyRange, KeyValue, LeaseId, RangeEnd, Revision},
    watch::{Create, WatchRequest},
};

/// The TTL in seconds of the lease that a call without one gets; etcd's value.
const SESSION_SECONDS: i64 = 60;

/// How often that lease is renewed while the call waits.
const SESSION_RENEWAL: Duration = Duration::from_secs(SESSION_SECONDS as u64 / 3);

/// How long waiting calls have to claim a released key. A slower call loses its place, and fails.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before a call tries again to delete its key.
const GIVE_UP_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A place in the queue for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub key: Bytes,
    /// The revision that created the key. The oldest key is served first.
    pub created: Revision,
    /// The key lives as long as this lease.
    pub lease: LeaseId,
}

/// A place that has become the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Acquired {
    pub place: Place,
    /// The header of the transaction that took the place.
    pub taken: Header,
    /// The header of the request that found the place to be the first.
    pub found_first: Header,
}

/// All keys under `name`.
pub(super) fn line(name: &[u8]) -> KeyRange {
    // '0' is the character after '/'.
    let with = |last: u8| [name, &[last]].concat().into();
    KeyRange { start: with(b'/'), end: RangeEnd::Before(with(b'0')) }
}

/// The key of a lease under `name`: the lease's id in hex, as Go prints it.
pub(crate) fn key_of(name: &[u8], lease: LeaseId) -> Bytes {
    let sign = if lease.0 < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat().into()
}

/// Asks for the oldest (or the youngest) key of a queue. If `made_max` is not 0, only keys created at that revision
/// or before count.
fn one_of(line: KeyRange, order: SortOrder, made_max: Revision) -> RangeRequest {
    RangeRequest {
        limit: 1,
        sort_order: order,
        sort_target: SortTarget::Create,
        max_create_revision: made_max,
        ..RangeRequest::of(line)
    }
}

/// Requests the oldest key under `name`.
fn oldest(name: &[u8]) -> RangeRequest {
    one_of(line(name), SortOrder::Ascend, Revision(0))
}

/// Does a linearizable read. Returns the first key found, and the header of that revision.
async fn read_one(client: &Client, request: &RangeRequest) -> Result<(Option<KeyValue>, Header), Refusal> {
    client.read_barrier().await?;
    let mut charge = client.unmetered_charge();
    let found = client
        .read(|| Need::of_range(request), |user| client.member().range(request, user, &mut charge))
        .await?;
    let header = Header { revision: found.revision, ..client.header() };
    Ok((found.kvs.first().map(|kv| kv.decode()).transpose().map_err(|_| Refusal::Corrupt)?, header))
}

/// The oldest key under `name`.
pub(super) async fn first_of(client: &Client, name: &[u8]) -> Result<(Option<KeyValue>, Header), Refusal> {
    read_one(client, &oldest(name)).await
}

/// Grants a lease for a call that came without one.
pub(super) async fn new_session(client: &Client) -> Result<LeaseId, Refusal> {
    let member = client.member();
    client.need(&[Need::User]).await?;
    quota::check(member, quota::LEASE_BYTES).await?;
    let ttl = SESSION_SECONDS.max(member.limits().lease_ttl_min);
    let command = Command::LeaseGrant { id: member.new_lease_id(), ttl };
    match client.propose(command).await? {
        (Reply::LeaseGrant { id, .. }, _) => Ok(id),
        _ => Err(Refusal::Stopped),
    }
}

/// Renews `lease` for ever. A failed renewal is tried again. If the lease has expired, the check after the wait
/// finds out.
async fn keep_session(member: &dyn LocalMember, lease: LeaseId) -> Infallible {
    loop {
        member.sleep(SESSION_RENEWAL).await;
        let _ = member.lease_renew(&[lease]).await;
    }
}

/// A transaction on one key, whose condition is that the key was created at `created`; 0 means that it must not
/// exist.
fn guarded(key: &Bytes, created: Revision, success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let made = Compare {
        range: KeyRange::single(key.clone()),
        target: CompareTarget::Create(created),
        result: CompareResult::Equal,
    };
    TxnRequest { compare: vec![made], success, failure }
}

/// A transaction whose condition is that `key` was last written at `modified`.
fn if_unchanged(key: &Bytes, modified: Revision, success: Vec<Op>) -> TxnRequest {
    let unchanged = Compare {
        range: KeyRange::single(key.clone()),
        target: CompareTarget::Mod(modified),
        result: CompareResult::Equal,
    };
    TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }
}

/// Proposes a transaction. The header has its revision.
async fn propose_txn(client: &Client, txn: TxnRequest) -> Result<(TxnResponse, Header), Refusal> {
    propose_txn_as(client, client.who().await?, txn).await
}

async fn propose_txn_as(
    client: &Client,
    who: Who,
    txn: TxnRequest,
) -> Result<(TxnResponse, Header), Refusal> {
    match client.propose_as(who, Command::Txn(txn)).await? {
        (Reply::Txn(done), header) => {
            let header = Header { revision: done.revision, ..header };
            Ok((done, header))
        }
        _ => Err(Refusal::Stopped),
    }
}

/// Puts `value` at a place. Returns false if the place no longer exists.
pub(super) async fn put_at(client: &Client, place: &Place, value: Bytes) -> Result<(bool, Header), Refusal> {
    if place.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let put = PutRequest { key: place.key.clone(), value, lease: place.lease, ..PutRequest::default() };
    quota::check(client.member(), quota::put(&put.key, &put.value)).await?;
    let txn = guarded(&place.key, place.created, vec![Op::Put(put)], Vec::new());
    let (done, header) = propose_txn(client, txn).await?;
    Ok((done.succeeded, header))
}

/// Gives up a place, if it still exists.
pub(super) async fn leave(client: &Client, place: &Place) -> Result<Header, Refusal> {
    if place.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    Ok(propose_txn(client, deletion(place)).await?.1)
}

fn deletion(place: &Place) -> TxnRequest {
    let delete = DeleteRequest { range: KeyRange::single(place.key.clone()), prev_kv: false };
    guarded(&place.key, place.created, vec![Op::Delete(delete)], Vec::new())
}

/// What a client asks for when it joins a queue.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    /// The name to queue for.
    pub name: Bytes,
    /// The lease of the key; 0 to get a new one.
    pub lease: LeaseId,
    /// The value of the key.
    pub value: Bytes,
    /// Whether a key that the lease has already gets the value too.
    pub overwrite: bool,
    /// The refusal for a client that loses its place while it waits.
    pub lost: Refusal,
    /// A graceful stop waits until this is dropped.
    pub _delays_stop: watch::Receiver<()>,
}

/// Waits until the claim is the first in its queue. Dropping this future gives up the place.
pub(super) async fn acquire(client: &Client, claim: Claim) -> Result<Acquired, Status> {
    let ((answer, acquired), waiting) = (oneshot::channel(), Arc::new(()));
    client.context().work_for(Some(Arc::downgrade(&waiting)));
    // This runs as a task of its own, so that it can clean up whenever the client leaves.
    client.member().spawn(Box::pin(attend(client.clone(), claim, answer)));
    acquired.await.map_err(|_| without_code(Refusal::Stopped))?
}

/// Where a call's outcome goes. It is closed once the client has left.
type Answer = oneshot::Sender<Result<Acquired, Status>>;

async fn attend(client: Client, claim: Claim, mut answer: Answer) {
    let client = &client;
    let mut waiter = match join(client, &claim, &answer).await {
        Ok(waiter) => waiter,
        Err(refusal) => return drop(answer.send(Err(client.explain(without_code(refusal))))),
    };
    let (own_lease, lease) = (claim.lease == LeaseId(0), waiter.place.lease);
    if !own_lease {
        client.context().note_queued(waiter.place.created);
    }
    let kept = async {
        if own_lease { keep_session(client.member(), lease).await } else { std::future::pending().await }
    };
    let outcome = tokio::select! {
        biased;
        never = kept => match never {},
        outcome = waiter.wait(&mut answer) => outcome,
    };
    let mut left = match outcome {
        Ok(found_first) => {
            let acquired = Acquired { place: waiter.place.clone(), taken: waiter.taken, found_first };
            if answer.send(Ok(acquired)).is_ok() {
                return;
            }
            waiter.give_up().await
        }
        // Give up the place before answering, as in etcd.
        Err(refusal) => {
            let left = waiter.give_up().await;
            let _ = answer.send(Err(client.explain(without_code(refusal))));
            left
        }
    };
    // The outage that ends a call often fails its deletion, too. The key would then block the queue for as long as its lease lives.
    while left.is_err_and(is_transient) {
        client.member().sleep(GIVE_UP_AGAIN_AFTER).await;
        left = waiter.give_up().await;
    }
}

/// Whether a write may succeed once the member has a leader and capacity again.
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

/// One put of a key.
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

/// What ends a call's wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Acquire,
    /// Claim the key, whose last put is this.
    Claim(Write),
    /// The key has been deleted.
    Fail,
}

/// Decides from the call's `own` last put, the key's `last` put, and whether no older key is left. `None` is to wait.
fn step(own: Write, last: Option<Write>, first: bool) -> Option<Step> {
    match last {
        Some(last) if first && last == own => Some(Step::Acquire),
        Some(last) => (first || last.is_release()).then_some(Step::Claim(last)),
        // As in etcd, the call fails only when its turn would have come.
        None => first.then_some(Step::Fail),
    }
}

/// A call that has a place.
struct Waiter<'a> {
    client: &'a Client,
    claim: &'a Claim,
    place: Place,
    /// The header of the transaction that took the place, or found it.
    taken: Header,
    /// The call's last put of the key, or the key's creation if that needs no claim.
    own: Write,
    /// Set if the key was the first at that put: the header of the transaction that showed it.
    first: Option<Header>,
}

/// Takes a place, or claims the one that the lease has already.
async fn join<'a>(client: &'a Client, claim: &'a Claim, answer: &Answer) -> Result<Waiter<'a>, Refusal> {
    client.outlive_token().await?;
    let lease = if claim.lease == LeaseId(0) { new_session(client).await? } else { claim.lease };
    let key = key_of(&claim.name, lease);
    let put = PutRequest { key: key.clone(), value: claim.value.clone(), lease, ..PutRequest::default() };
    quota::check(client.member(), quota::put(&put.key, &put.value)).await?;
    let get = Op::Range(RangeRequest::of(KeyRange::single(key.clone())));
    let head = Op::Range(oldest(&claim.name));
    let txn = match client.context().relayed.as_ref().and_then(|relayed| relayed.queued_at) {
        Some(created) => guarded(&key, created, vec![get, head], Vec::new()),
        None => guarded(&key, Revision(0), vec![Op::Put(put.clone()), head.clone()], vec![get, head]),
    };
    // Another round follows only if the key changed between the transaction and the claim.
    while !answer.is_closed() {
        let (done, taken) = propose_txn(client, txn.clone()).await?;
        let [mine, head] = &done.responses[..] else { return Err(claim.lost) };
        let existing = found(mine)?;
        let created = existing.as_ref().map_or(done.revision, |kv| kv.created);
        let first = found(head)?.is_some_and(|kv| kv.created == created).then_some(taken);
        let (place, own) =
            (Place { key: key.clone(), created, lease }, Write { revision: created, version: 1 });
        let mut waiter = Waiter { client, claim, place, taken, own, first };
        let Some(existing) = existing else { return Ok(waiter) };
        let overwrite = claim.overwrite && existing.value != claim.value;
        if first.is_some() && !overwrite && waiter.was_created_first().await {
            return Ok(waiter);
        }
        let put = if overwrite { put.clone() } else { unchanged(&key) };
        if !answer.is_closed() && waiter.put(put, Write::of(&existing)).await? {
            return Ok(waiter);
        }
    }
    Err(Refusal::WatchCanceled)
}

/// A put that changes only the revision and the version of `key`.
fn unchanged(key: &Bytes) -> PutRequest {
    PutRequest { key: key.clone(), ignore_value: true, ignore_lease: true, ..PutRequest::default() }
}

impl Waiter<'_> {
    /// Whether the key is known to have been the first when it was created. That revision may be compacted.
    async fn was_created_first(&self) -> bool {
        let then = RangeRequest { revision: self.place.created, ..oldest(&self.claim.name) };
        matches!(read_one(self.client, &then).await, Ok((Some(kv), _)) if kv.created == self.place.created)
    }

    /// Puts the key. Returns false if `last` is no longer its last put.
    async fn put(&mut self, put: PutRequest, last: Write) -> Result<bool, Refusal> {
        let ops = vec![Op::Put(put), Op::Range(oldest(&self.claim.name))];
        let (done, header) =
            propose_txn(self.client, if_unchanged(&self.place.key, last.revision, ops)).await?;
        let [_, head] = &done.responses[..] else { return Ok(false) };
        self.first = found(head)?.is_some_and(|kv| kv.created == self.place.created).then_some(header);
        self.own = Write { revision: done.revision, version: last.version + 1 };
        Ok(true)
    }

    /// Waits until no older key is left. Returns the header of the request that found the place to be the first.
    async fn wait(&mut self, answer: &mut Answer) -> Result<Header, Refusal> {
        // Claiming a claimed key takes two puts.
        if self.first.is_none() && self.own.is_release() {
            self.put(unchanged(&self.place.key), self.own).await?;
        }
        loop {
            if let Some(header) = self.first {
                return Ok(header);
            }
            // A put is never cancelled: the call must know its last one to give up the place.
            let (step, header) = tokio::select! {
                biased;
                () = answer.closed() => return Err(Refusal::WatchCanceled),
                next = self.next_step() => next?,
            };
            match step {
                Step::Acquire => return Ok(header),
                Step::Claim(last) => self.put(unchanged(&self.place.key), last).await?,
                Step::Fail => return Err(self.claim.lost),
            };
        }
    }

    /// Watches the queue until there is a step to take. The header is of the read that showed it.
    async fn next_step(&self) -> Result<(Step, Header), Refusal> {
        let Self { client, claim, place, .. } = self;
        let before = one_of(line(&claim.name), SortOrder::Descend, Revision(place.created.0 - 1));
        let key = KeyRange::single(place.key.clone());
        loop {
            let (ahead, seen) = read_one(client, &RangeRequest { keys_only: true, ..before.clone() }).await?;
            // The session may have expired in the meantime, and with it the place.
            let (mine, header) =
                read_one(client, &RangeRequest { keys_only: true, ..RangeRequest::of(key.clone()) }).await?;
            let last = mine.filter(|kv| kv.created == place.created).as_ref().map(Write::of);
            if let Some(step) = step(self.own, last, ahead.is_none()) {
                return Ok((step, header));
            }
            let Some(ahead) = ahead else { continue };
            let deleted =
                Create { no_put: true, ..Create::of(KeyRange::single(ahead.key), seen.revision.next()) };
            let written = Create { no_delete: true, ..Create::of(key.clone(), header.revision.next()) };
            let watch = open(client, deleted).await?;
            watch.ask(WatchRequest::Create(written)).await;
            any_event(watch).await?;
        }
    }

    /// Deletes the key, unless another call may rely on it. Each write is conditional, so this can be repeated after a failure.
    async fn give_up(&mut self) -> Result<(), Refusal> {
        self.client.context().work_for(None);
        // No other call has a lease that was granted for this one.
        if self.claim.lease == LeaseId(0) {
            return self.clean_up(deletion(&self.place)).await.map(drop);
        }
        if self.first.is_some() {
            return Ok(());
        }
        let key = self.place.key.clone();
        if self.own.is_claim() {
            let release = vec![Op::Put(unchanged(&key)), Op::Range(oldest(&self.claim.name))];
            let done = self.clean_up(if_unchanged(&key, self.own.revision, release)).await?;
            if !done.succeeded {
                return Ok(());
            }
            self.own = Write { revision: done.revision, version: self.own.version + 1 };
        }
        if self.own.is_release() {
            self.client.member().sleep(RELEASE_TIMEOUT).await;
        }
        let delete = Op::Delete(DeleteRequest { range: KeyRange::single(key.clone()), prev_kv: false });
        self.clean_up(if_unchanged(&key, self.own.revision, vec![delete])).await.map(drop)
    }

    /// Proposes a step of giving up. If the client may no longer write its own key, the member does it.
    async fn clean_up(&self, txn: TxnRequest) -> Result<TxnResponse, Refusal> {
        let done = match propose_txn(self.client, txn.clone()).await {
            Err(
                Refusal::InvalidAuthToken
                | Refusal::UserEmpty
                | Refusal::PermissionDenied
                | Refusal::AuthOldRevision,
            ) => propose_txn_as(self.client, Who::member(), txn).await,
            done => done,
        };
        Ok(done?.0)
    }
}

/// The key that a range in a transaction found.
fn found(response: &OpResponse) -> Result<Option<KeyValue>, Refusal> {
    match response {
        OpResponse::Range(found) => {
            found.kvs.first().map(|kv| kv.decode()).transpose().map_err(|_| Refusal::Corrupt)
        }
        OpResponse::Put(_) | OpResponse::Delete(_) | OpResponse::Txn(_) => Ok(None),
    }
}

/// Waits until a watch of the stream has an event, or may have missed one.
async fn any_event(mut watch: WatchStream) -> Result<(), Refusal> {
    loop {
        match watch.frame().await {
            None => return Err(Refusal::Stopped),
            // Also return if the watch was canceled because its start was compacted: the caller reads again.
            Some(frame) if frame.canceled || !frame.events.is_empty() => return Ok(()),
            Some(_) => {}
        }
    }
}

/// Opens a stream with one watch.
pub(super) async fn open(client: &Client, create: Create) -> Result<WatchStream, Refusal> {
    let watch = client.member().open_watch(Default::default()).await?;
    client.authorize_watch(&watch, &create.range).await?;
    watch.ask(WatchRequest::Create(create)).await;
    Ok(watch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_named_as_go_prints_them() {
        assert_eq!(key_of(b"lock", LeaseId(100)), "lock/64");
        assert_eq!(key_of(b"", LeaseId(-7)), "/-7");
        assert_eq!(key_of(b"m", LeaseId(i64::MIN)), "m/-8000000000000000");
    }

    #[test]
    fn a_line_holds_the_keys_under_its_name_alone() {
        let line = line(b"a");
        let held: Vec<&str> = ["a", "a.", "a/", "a/1", "a/zz/1", "a0", "ab/1"]
            .into_iter()
            .filter(|k| line.contains(k.as_bytes()))
            .collect();
        assert_eq!(held, ["a/", "a/1", "a/zz/1"]);
    }
}
