//! The keys in the queue of a lock or an election: their names, and the reads, transactions and watches on them.
//! `wait_queue` decides when a waiting call uses which, and `election` uses them for the calls that do not queue.

use std::sync::Arc;

use bytes::Bytes;

use super::{Header, WatchStream, client::Client, quota};
use crate::{
    auth::{Need, Who},
    error::Refusal,
    mvcc::{
        Compare, CompareResult, CompareTarget, DeleteRequest, KvBytes, Op, OpResponse, PutRequest,
        RangeRequest, SortOrder, SortTarget, TxnRequest, TxnResponse,
    },
    state::{Command, Reply},
    types::{KeyRange, KeyValue, LeaseId, RangeEnd, Revision},
    watch::{Create, WatchRequest},
};

/// A position in the queue for a lock or an election, represented by a key under that name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub key: Bytes,
    /// The create revision of the queue key. The key with the lowest one is first in the queue.
    pub created: Revision,
    /// The lease that the queue key is attached to. The position is lost when it expires or is revoked.
    pub lease: LeaseId,
}

/// Returns the key range of the queue for the lock or election `name`: all keys that start with `name/`.
pub(super) fn queue_range(name: &[u8]) -> KeyRange {
    let start = [name, b"/"].concat();
    // '0' is the character after '/'.
    let end = [name, b"0"].concat();
    KeyRange { start: start.into(), end: RangeEnd::Before(end.into()) }
}

/// Returns the queue key for `lease` under the lock or election `name`. It is `name/` followed by the lease id in hex,
/// as Go formats it.
pub(crate) fn key_of(name: &[u8], lease: LeaseId) -> Bytes {
    let sign = if lease.0 < 0 { "-" } else { "" };
    let suffix = format!("/{sign}{:x}", lease.0.unsigned_abs());
    [name, suffix.as_bytes()].concat().into()
}

/// Builds a range request for the oldest key in a queue, or the newest if `order` is descending. Unless `created_max`
/// is 0, keys created after that revision are ignored.
pub(super) fn end_of_queue(queue_range: KeyRange, order: SortOrder, created_max: Revision) -> RangeRequest {
    RangeRequest {
        limit: 1,
        sort_order: order,
        sort_target: SortTarget::Create,
        max_create_revision: created_max,
        ..RangeRequest::of(queue_range)
    }
}

/// Builds a range request for the oldest key in the queue of the lock or election `name`.
pub(super) fn oldest_key_request(name: &[u8]) -> RangeRequest {
    end_of_queue(queue_range(name), SortOrder::Ascend, Revision(0))
}

/// Runs a linearizable read. Returns the first key-value found, and a header with the revision of the read.
pub(super) async fn read_one(
    client: &Client,
    request: &RangeRequest,
) -> Result<(Option<KeyValue>, Header), Refusal> {
    client.read_barrier().await?;
    let mut reservation = client.unmetered_reservation();
    let response = client
        .read(|| Need::of_range(request), |user| client.member().range(request, user, &mut reservation))
        .await?;
    let header = Header { revision: response.revision, ..client.header() };
    Ok((decode_first(&response.kvs)?, header))
}

/// Decodes the first of `kvs`, or returns `None` if there is none.
fn decode_first(kvs: &[KvBytes]) -> Result<Option<KeyValue>, Refusal> {
    let Some(first) = kvs.first() else { return Ok(None) };
    let kv = first.decode().map_err(|_| Refusal::Corrupt)?;
    Ok(Some(kv))
}

/// Reads the oldest key in the queue of the lock or election `name`, which is its current owner. Also returns the
/// header of that linearizable read.
pub(super) async fn read_owner(client: &Client, name: &[u8]) -> Result<(Option<KeyValue>, Header), Refusal> {
    read_one(client, &oldest_key_request(name)).await
}

/// Builds a transaction that is conditional on `key` having the create revision `created`. A revision of 0 requires
/// that the key does not exist.
pub(super) fn txn_if_created_at(
    key: &Bytes,
    created: Revision,
    success: Vec<Op>,
    failure: Vec<Op>,
) -> TxnRequest {
    let same_creation = Compare {
        range: KeyRange::single(key.clone()),
        target: CompareTarget::Create(created),
        result: CompareResult::Equal,
    };
    TxnRequest { compare: vec![same_creation], success, failure }
}

/// Builds a transaction that runs `success` only if `key` still has the mod revision `modified`.
pub(super) fn txn_if_unmodified(key: &Bytes, modified: Revision, success: Vec<Op>) -> TxnRequest {
    let unchanged = Compare {
        range: KeyRange::single(key.clone()),
        target: CompareTarget::Mod(modified),
        result: CompareResult::Equal,
    };
    TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }
}

/// Proposes a transaction as the client's user, and waits for the result. The returned header has the transaction's
/// revision.
pub(super) async fn propose_txn(client: &Client, txn: TxnRequest) -> Result<(TxnResponse, Header), Refusal> {
    propose_txn_as(client, client.who().await?, txn).await
}

pub(super) async fn propose_txn_as(
    client: &Client,
    who: Who,
    txn: TxnRequest,
) -> Result<(TxnResponse, Header), Refusal> {
    match client.propose_as(who, Command::Txn(txn)).await? {
        (Reply::Txn(response), header) => {
            let header = Header { revision: response.revision, ..header };
            Ok((response, header))
        }
        _ => Err(Refusal::Stopped),
    }
}

/// Sets the value of the key at a queue position. Returns the transaction's header, or `None` if that key has been
/// deleted or recreated since.
pub(super) async fn put_at(
    client: &Client,
    position: &Position,
    value: Bytes,
) -> Result<Option<Header>, Refusal> {
    if position.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let put = PutRequest { key: position.key.clone(), value, lease: position.lease, ..PutRequest::default() };
    quota::check(client.member(), quota::put(&put.key, &put.value)).await?;

    let txn = txn_if_created_at(&position.key, position.created, vec![Op::Put(put)], Vec::new());
    let (response, header) = propose_txn(client, txn).await?;
    if response.succeeded { Ok(Some(header)) } else { Ok(None) }
}

/// Leaves the queue of a lock or an election by deleting the position's key, if it still exists.
pub(super) async fn leave(client: &Client, position: &Position) -> Result<Header, Refusal> {
    if position.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let (_, header) = propose_txn(client, delete_txn(position)).await?;
    Ok(header)
}

pub(super) fn delete_txn(position: &Position) -> TxnRequest {
    let delete = DeleteRequest { range: KeyRange::single(position.key.clone()), prev_kv: false };
    txn_if_created_at(&position.key, position.created, vec![Op::Delete(delete)], Vec::new())
}

/// Builds a put that keeps the value and lease of `key`, and changes only its mod revision and version.
pub(super) fn touch_request(key: &Bytes) -> PutRequest {
    PutRequest { key: key.clone(), ignore_value: true, ignore_lease: true, ..PutRequest::default() }
}

/// Returns the first key-value in the response to a range operation, or `None` if it has none or is not a range
/// response.
pub(super) fn first_kv(response: &OpResponse) -> Result<Option<KeyValue>, Refusal> {
    match response {
        OpResponse::Range(range) => decode_first(&range.kvs),
        OpResponse::Put(_) | OpResponse::Delete(_) | OpResponse::Txn(_) => Ok(None),
    }
}

/// Waits until any watch on the stream delivers an event or is cancelled, in which case it may have missed one.
pub(super) async fn wait_for_any_event(mut watch: WatchStream) -> Result<(), Refusal> {
    loop {
        match watch.frame().await {
            None => return Err(Refusal::Stopped),
            // Also return if the watch was canceled because its start was compacted: the caller reads again.
            Some(frame) if frame.canceled || !frame.events.is_empty() => return Ok(()),
            Some(_) => {}
        }
    }
}

/// Opens an internal watch stream with the single watch `create`, after checking that the client may read its range.
pub(super) async fn open_watch(client: &Client, create: Create) -> Result<WatchStream, Refusal> {
    let watch = client.member().open_watch(Arc::default()).await?;
    client.authorize_watch(&watch.client, &create.range).await?;
    watch.submit(WatchRequest::Create(create)).await;
    Ok(watch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_key_has_the_lease_id_in_gos_hex_format() {
        assert_eq!(key_of(b"lock", LeaseId(100)), "lock/64");
        assert_eq!(key_of(b"", LeaseId(-7)), "/-7");
        assert_eq!(key_of(b"m", LeaseId(i64::MIN)), "m/-8000000000000000");
    }

    #[test]
    fn queue_range_contains_only_keys_under_its_name() {
        let queue_range = queue_range(b"a");
        let held: Vec<&str> = ["a", "a.", "a/", "a/1", "a/zz/1", "a0", "ab/1"]
            .into_iter()
            .filter(|k| queue_range.contains(k.as_bytes()))
            .collect();
        assert_eq!(held, ["a/", "a/1", "a/zz/1"]);
    }
}
