//! The queue of waiters for `ctl lock` and `ctl elect`, implemented with keys and watches as in etcd's `concurrency`
//! package.
//!
//! etcd's Lock and Election services use the same keys, but this module does not call them. When such a call is
//! interrupted, etcd deletes its key at some later time, even if a retried call has acquired the lock with that key.
//! Every request in this module is safe to repeat, and safe if it arrives late.

use std::time::Duration;

use bytes::Bytes;
use tonic::Status;

use crate::{
    cli::ctl::{
        client::{CallError, Client},
        lease::REOPEN_PAUSE,
    },
    cli::words,
    server::net::requests::held_open,
    server::{api::key_of, net::Picked},
    types::{KeyValue, LeaseId},
    wire::etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        watch_client::WatchClient,
        watch_request::RequestUnion,
    },
};

/// How long to wait for a delete event from a watch before reading the key again, in case the watch's member is frozen
/// or partitioned.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Adds a key for `lease` to the queue of the lock or election `name`, and waits until it is the oldest key. Returns
/// that key, and the Range response that contains it.
pub(super) async fn acquire(
    client: &Client,
    name: &str,
    lease: i64,
    value: Bytes,
) -> Result<(KeyValue, pb::RangeResponse), CallError> {
    let key = key_of(&words::bytes(name), LeaseId(lease));
    // A waiter whose key is deleted queues again.
    loop {
        client.call_hedged(create(&key, &value, lease)).await?;
        let Some(mine) = read(client, get(&key)).await? else { continue };
        while let Some(ahead) = read(client, predecessor_request(name, &mine)).await? {
            wait_until_deleted(client, &ahead).await?;
        }
        if let Some(response) = find(client, &mine).await? {
            return Ok((mine, response));
        }
    }
}

/// Waits until `kv` has been deleted.
pub(super) async fn wait_until_deleted(client: &Client, kv: &KeyValue) -> Result<(), CallError> {
    while let Some(response) = find(client, kv).await? {
        let seen = response.header.map_or(0, |header| header.revision);
        match tokio::time::timeout(WATCH_TIMEOUT, watch_for_deletion(client, &kv.key, seen)).await {
            Ok(Some(())) => break,
            Ok(None) => tokio::time::sleep(REOPEN_PAUSE).await,
            Err(_) => {}
        }
    }
    Ok(())
}

/// Waits for a deletion of `key` after revision `seen`. Returns `None` if the watch ends first.
async fn watch_for_deletion(client: &Client, key: &Bytes, seen: i64) -> Option<()> {
    let open = async |picked: Picked| {
        let create = pb::WatchCreateRequest {
            key: key.clone(),
            start_revision: seen + 1,
            filters: vec![pb::watch_create_request::FilterType::Noput.into()],
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (requests, guard) = held_open(request);
        let opened = WatchClient::new(picked.channel.clone()).watch(client.request(requests)).await;
        match opened {
            Ok(stream) => Ok((stream.into_inner(), guard)),
            Err(status) => Err(client.handle_failure(&picked, status)),
        }
    };
    let (mut stream, _guard) = client.hedged(open).await.ok()?;
    loop {
        let Ok(Some(response)) = stream.message().await else { return None };
        if response.canceled {
            return None;
        }
        if !response.events.is_empty() {
            return Some(());
        }
    }
}

/// Reads the key of `kv`. Returns `None` if it has been deleted, even if it was created again.
async fn find(client: &Client, kv: &KeyValue) -> Result<Option<pb::RangeResponse>, CallError> {
    let response = client.call_hedged(get(&kv.key)).await?;
    match first_key(&response)? {
        Some(found) if found.created == kv.created => Ok(Some(response)),
        Some(_) | None => Ok(None),
    }
}

/// Reads a range, and returns its first key.
async fn read(client: &Client, request: pb::RangeRequest) -> Result<Option<KeyValue>, CallError> {
    let response = client.call_hedged(request).await?;
    first_key(&response)
}

/// Decodes the first key of `response`, if it has any.
fn first_key(response: &pb::RangeResponse) -> Result<Option<KeyValue>, CallError> {
    let Some(raw) = response.kvs.first() else { return Ok(None) };
    let kv = raw.decode_kv().map_err(|_| Status::internal("the response has a malformed key-value"))?;
    Ok(Some(kv))
}

fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..Default::default() }
}

/// Builds a request for the waiter directly ahead of `mine`: the newest key under `name` that was created before
/// `mine`.
fn predecessor_request(name: &str, mine: &KeyValue) -> pb::RangeRequest {
    pb::RangeRequest {
        key: words::bytes(&format!("{name}/")),
        // '0' is the character after '/'.
        range_end: words::bytes(&format!("{name}0")),
        limit: 1,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision: mine.created.0 - 1,
        ..Default::default()
    }
}

/// Builds a transaction that puts `key` unless it already exists.
fn create(key: &Bytes, value: &Bytes, lease: i64) -> pb::TxnRequest {
    let absent = pb::Compare {
        key: key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    pb::TxnRequest { compare: vec![absent], success, failure: Vec::new() }
}
