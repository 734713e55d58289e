//! The wait queue that locks and elections share.
//!
//! Each client that wants a name puts a key of its own under it, `name/lease`. The client with the oldest key has
//! the name. Each other client waits until the key just before its own is deleted, so that a release wakes one
//! client, not all. A key lives as long as its lease, so a client that has disappeared does not block the others.
//!
//! Kontiki is stricter than etcd in three ways. While a call waits, the server renews the lease that it granted for
//! the call; etcd lets it expire. If a call ends without acquiring the name, it does not give up a place that an
//! earlier call took. After its wait, a candidate in an election must still have its key, as a lock must.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    Charge, Header, MemberApi, WatchStream,
    client::{Client, Credentials},
    quota,
};
use crate::{
    auth::Need,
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
    /// The header of the read that found the place to be the first.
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

/// Does a linearizable read. Returns the first key found, and the header of that revision.
async fn read_one<M: MemberApi>(
    client: &Client<'_, M>,
    request: &RangeRequest,
) -> Result<(Option<KeyValue>, Header), Refusal> {
    client.member.read_barrier().await?;
    let mut charge = Charge::of_little();
    let read = client.member.range(request, &mut charge);
    let found = client.read(|| Need::of_range(request), read).await?;
    let header = Header { revision: found.revision, ..client.member.header() };
    Ok((found.kvs.first().map(|kv| kv.decode()).transpose().map_err(|_| Refusal::Corrupt)?, header))
}

/// The oldest key under `name`.
pub(super) async fn first_of<M: MemberApi>(
    client: &Client<'_, M>,
    name: &[u8],
) -> Result<(Option<KeyValue>, Header), Refusal> {
    read_one(client, &one_of(line(name), SortOrder::Ascend, Revision(0))).await
}

/// Grants a lease for a call that came without one.
pub(super) async fn new_session<M: MemberApi>(client: &Client<'_, M>) -> Result<LeaseId, Refusal> {
    let member = client.member;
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
async fn keep_session<M: MemberApi>(member: &M, lease: LeaseId) -> Infallible {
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

/// Proposes a transaction. The header has its revision.
pub(super) async fn propose_txn<M: MemberApi>(
    client: &Client<'_, M>,
    txn: TxnRequest,
) -> Result<(TxnResponse, Header), Refusal> {
    match client.propose(Command::Txn(txn)).await? {
        (Reply::Txn(done), header) => {
            let header = Header { revision: done.revision, ..header };
            Ok((done, header))
        }
        _ => Err(Refusal::Stopped),
    }
}

/// Puts `value` at a place. Returns false if the place no longer exists.
pub(super) async fn put_at<M: MemberApi>(
    client: &Client<'_, M>,
    place: &Place,
    value: Bytes,
) -> Result<(bool, Header), Refusal> {
    if place.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let put = PutRequest { key: place.key.clone(), value, lease: place.lease, ..PutRequest::default() };
    quota::check(client.member, quota::put(&put.key, &put.value)).await?;
    let txn = guarded(&place.key, place.created, vec![Op::Put(put)], Vec::new());
    let (done, header) = propose_txn(client, txn).await?;
    Ok((done.succeeded, header))
}

/// Gives up a place, if it still exists.
pub(super) async fn leave<M: MemberApi>(client: &Client<'_, M>, place: &Place) -> Result<Header, Refusal> {
    if place.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let delete = DeleteRequest { range: KeyRange::single(place.key.clone()), prev_kv: false };
    let txn = guarded(&place.key, place.created, vec![Op::Delete(delete)], Vec::new());
    Ok(propose_txn(client, txn).await?.1)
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
}

/// Waits until the claim is the first in its queue. Dropping this future gives up the place.
pub(super) async fn acquire<M: MemberApi>(client: &Client<'_, M>, claim: Claim) -> Result<Acquired, Refusal> {
    let (answer, acquired) = oneshot::channel();
    // This runs as a task of its own, so that it can clean up whenever the client leaves.
    client.member.spawn(attend(client.member.clone(), client.credentials(), claim, answer));
    acquired.await.map_err(|_| Refusal::Stopped)?
}

async fn attend<M: MemberApi>(
    member: M,
    credentials: Credentials,
    claim: Claim,
    mut answer: oneshot::Sender<Result<Acquired, Refusal>>,
) {
    let client = &Client::new(&member, credentials);
    let Joined { place, new, taken, first, own_lease } = match join(client, &claim).await {
        Ok(joined) => joined,
        Err(refusal) => return drop(answer.send(Err(refusal))),
    };
    let acquired = async {
        let found_first = if first { taken } else { wait(client, &claim, &place).await? };
        Ok(Acquired { place: place.clone(), taken, found_first })
    };
    let kept = async {
        if own_lease { keep_session(&member, place.lease).await } else { std::future::pending().await }
    };
    let outcome = tokio::select! {
        biased;
        () = answer.closed() => Err(Refusal::WatchCanceled),
        never = kept => match never {},
        outcome = acquired => outcome,
    };
    // Give up the place before answering, as in etcd: a client that gets an error has no place any more.
    if new && outcome.is_err() {
        let _ = leave(client, &place).await;
    }
    if let Err(Ok(_)) = answer.send(outcome)
        && new
    {
        let _ = leave(client, &place).await;
    }
}

struct Joined {
    place: Place,
    /// Whether this call made the place.
    new: bool,
    taken: Header,
    /// Whether it is the first already.
    first: bool,
    own_lease: bool,
}

/// Takes a place, or finds the one that the lease has already.
async fn join<M: MemberApi>(client: &Client<'_, M>, claim: &Claim) -> Result<Joined, Refusal> {
    let own_lease = claim.lease == LeaseId(0);
    let lease = if own_lease { new_session(client).await? } else { claim.lease };
    let key = key_of(&claim.name, lease);
    let put = PutRequest { key: key.clone(), value: claim.value.clone(), lease, ..PutRequest::default() };
    quota::check(client.member, quota::put(&put.key, &put.value)).await?;
    let get = Op::Range(RangeRequest::of(KeyRange::single(key.clone())));
    let oldest = Op::Range(one_of(line(&claim.name), SortOrder::Ascend, Revision(0)));
    let txn = guarded(&key, Revision(0), vec![Op::Put(put), oldest.clone()], vec![get, oldest]);
    let (done, taken) = propose_txn(client, txn).await?;
    let [mine, oldest] = &done.responses[..] else { return Err(Refusal::Stopped) };
    let older = found(mine)?;
    let created = older.as_ref().map_or(done.revision, |kv| kv.created);
    let place = Place { key, created, lease };
    let first = found(oldest)?.is_some_and(|kv| kv.created == created);
    if let Some(older) = older
        && claim.overwrite
        && older.value != claim.value
        && !put_at(client, &place, claim.value.clone()).await?.0
    {
        return Err(claim.lost);
    }
    Ok(Joined { place, new: done.succeeded, taken, first, own_lease })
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

/// Waits until no older key is left. Returns the header of the read that found the place to be the first.
async fn wait<M: MemberApi>(client: &Client<'_, M>, claim: &Claim, place: &Place) -> Result<Header, Refusal> {
    let before = Revision(place.created.0 - 1);
    loop {
        let (ahead, header) =
            read_one(client, &one_of(line(&claim.name), SortOrder::Descend, before)).await?;
        let Some(ahead) = ahead else { break };
        gone(client, ahead.key, header.revision).await?;
    }
    // The session may have expired in the meantime, and with it the place.
    let (mine, header) = read_one(client, &RangeRequest::of(KeyRange::single(place.key.clone()))).await?;
    if mine.is_some_and(|kv| kv.created == place.created) { Ok(header) } else { Err(claim.lost) }
}

/// Waits until a key that existed at revision `seen` may be gone.
async fn gone<M: MemberApi>(client: &Client<'_, M>, key: Bytes, seen: Revision) -> Result<(), Refusal> {
    let create = Create { no_put: true, ..Create::of(KeyRange::single(key), seen.next()) };
    let mut watch = open(client, create).await?;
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
pub(super) async fn open<M: MemberApi>(
    client: &Client<'_, M>,
    create: Create,
) -> Result<WatchStream, Refusal> {
    let watch = client.member.open_watch().await?;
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
