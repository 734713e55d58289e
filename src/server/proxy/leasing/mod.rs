//! Lets the gRPC proxy serve linearizable reads of single keys from a local cache, without a request to the cluster
//! (`--experimental-leasing-prefix`). It follows the protocol of etcd's `client/v3/leasing`.
//!
//! A proxy *holds* `KEY`, and may cache it, while the *leasing key* `PREFIX + KEY` is attached to the lease of the
//! proxy's session.
//!
//! | role | action | module |
//! |---|---|---|
//! | a reader | creates the leasing key if there is none, in one transaction with its read | this one |
//! | a writer | writes only if no other proxy has a leasing key. Otherwise it sets that key to `REVOKE`, and waits until it is deleted | `write` |
//! | a holder | sees `REVOKE`, drops the cached value, and deletes the leasing key | `session` |
//!
//! If a holder is cut off from the cluster, its leasing keys expire with its lease. It stops serving the cached values
//! before that.

mod held;
mod local;
mod session;
mod write;

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tonic::{Code, Status};

use super::{caller::Caller, lease::LeaseProxy, namespace::Namespace, remote::Remote, runtime::Runtime};
use crate::{
    mvcc::{Compare, CompareResult, CompareTarget, Op, PutRequest, RangeRequest, TxnRequest},
    sync::{Mutex, MutexGuard, lock},
    types::{KeyRange, KeyValue, LeaseId, Revision},
    wire::{
        etcdserverpb::{self as pb, response_op::Response},
        kv,
    },
};
use held::{Held, Next, Ticket};

/// The value that a writer stores in a leasing key to make the proxy that holds the key stop caching it and release it.
const REVOKE: &[u8] = b"REVOKE";

pub(super) struct Leasing {
    remote: Remote,
    leases: LeaseProxy,
    /// The leasing prefix. Prepending it to a key gives the leasing key, which records in the cluster which proxy may
    /// cache that key.
    prefix: Namespace,
    held: Mutex<Held>,
    /// Wakes the session task when a response suggests that the session's lease has expired or been revoked.
    lease_suspect: Notify,
}

impl Leasing {
    pub(super) fn new(remote: Remote, leases: LeaseProxy, prefix: &str) -> Arc<Self> {
        let prefix = Namespace::new(prefix);
        let held = Mutex::new(Held::new(remote.runtime.limits));
        Arc::new(Self { remote, leases, prefix, held, lease_suspect: Notify::new() })
    }

    fn runtime(&self) -> &Runtime {
        &self.remote.runtime
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        // `Held` is consistent after each of its methods, so a poisoned lock is harmless.
        lock(&self.held)
    }

    /// Runs `change` on the cache of held keys under its lock, then spawns a task to delete each leasing key that the
    /// change released.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut Held) -> R) -> R {
        let mut held = self.held();
        let result = change(&mut held);
        for release in held.take_releases() {
            self.runtime().spawn(Arc::clone(self).release(release));
        }
        result
    }

    pub(super) async fn range(
        self: &Arc<Self>,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let read = kv::range(request.clone());
        // Only the cluster can check a token.
        if caller.has_token() || !local::is_simple(&read) || self.prefix.all().contains(&request.key) {
            return self.remote.range(caller, request).await;
        }

        let now = self.runtime().now();
        let cached = self.change(|held| local::range(held, &read, self.remote.revision_floor(), now));
        if let Some(response) = cached {
            return Ok(response);
        }

        let next = if read.serializable {
            Next::Forward
        } else {
            self.change(|held| held.next_step(&request.key, now))
        };
        let found = match next {
            Next::Forward => return self.remote.range(caller, request).await,
            Next::Reload(ticket) => {
                // The client's request may have filters, but the cache needs the whole key-value pair.
                let plain_read = kv::range_to_wire(&get(&request.key));
                let found = self.remote.range(caller, plain_read).await?;
                let value = decode_first_kv(&found)?;
                self.change(|held| held.store(&ticket, value, found.header));
                found
            }
            Next::Acquire(ticket) => {
                // Acquire in a task, so that a client that cancels leaves no untracked leasing key behind.
                let (done, acquired) = oneshot::channel();
                let acquire = Arc::clone(self).acquire(caller.clone(), ticket);
                self.runtime().spawn(async move { drop(done.send(acquire.await)) });
                let result = acquired.await.map_err(|error| Status::internal(error.to_string()))?;
                match result {
                    Ok(found) => found,
                    Err(status) if status.code() == Code::Unavailable => return Err(status),
                    // A cluster that rejects writes may still serve the read.
                    Err(_) => return self.remote.range(caller, request).await,
                }
            }
        };
        let value = decode_first_kv(&found)?;
        Ok(local::response(&read, value.as_ref(), found.header))
    }

    /// Reads the ticket's key and, in the same transaction, creates its leasing key if no proxy has one, so that the
    /// value can be cached. A key that is attached to a lease is not acquired, because it can expire without a write.
    async fn acquire(self: Arc<Self>, caller: Caller, ticket: Ticket) -> Result<pb::RangeResponse, Status> {
        let result = self.try_acquire(&caller, &ticket).await;
        self.held().abandon(&ticket);
        // The cluster responds with `NotFound` to a put whose lease does not exist.
        if result.as_ref().is_err_and(|status| status.code() == Code::NotFound) {
            self.lease_suspect.notify_one();
        }
        result
    }

    /// Sends the transaction of [`Self::acquire`], and records its outcome in the cache.
    async fn try_acquire(
        self: &Arc<Self>,
        caller: &Caller,
        ticket: &Ticket,
    ) -> Result<pb::RangeResponse, Status> {
        let leasing_key = self.prefix.prefixed(&ticket.key);
        let unleased = Compare {
            range: KeyRange::single(ticket.key.clone()),
            target: CompareTarget::Lease(LeaseId(0)),
            result: CompareResult::Equal,
        };
        let put_leasing_key =
            PutRequest { key: leasing_key.clone(), lease: ticket.session, ..PutRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&leasing_key, Revision(0)), unleased],
            success: vec![Op::Range(get(&ticket.key)), Op::Put(put_leasing_key)],
            failure: vec![Op::Range(get(&ticket.key)), Op::Range(get(&leasing_key))],
        };
        let response = self.remote.txn(caller, kv::txn_to_wire(&txn)).await?;

        let header = response.header;
        let mut reads = range_responses(response.responses);
        let mut found = reads.next().ok_or_else(unexpected_response)?;
        found.header = header;
        let value = decode_first_kv(&found)?;
        if response.succeeded {
            self.change(|held| held.record_acquired(ticket, value, header));
            return Ok(found);
        }

        let leasing_key_read = reads.next().ok_or_else(unexpected_response)?;
        if let Some(owner) = decode_first_kv(&leasing_key_read)?
            && owner.lease == ticket.session
        {
            // This proxy's leasing key is left over from a request whose outcome was unknown.
            self.change(|held| held.queue_release(&ticket.key, owner.created));
        }
        Ok(found)
    }
}

fn get(key: &Bytes) -> RangeRequest {
    RangeRequest::of(KeyRange::single(key.clone()))
}

/// Builds a transaction condition that holds if `key` was created at `revision`. With revision 0, it holds if the key
/// does not exist.
fn created_at(key: &Bytes, revision: Revision) -> Compare {
    let range = KeyRange::single(key.clone());
    Compare { range, target: CompareTarget::Create(revision), result: CompareResult::Equal }
}

/// Returns the range responses among the responses of a transaction, in order.
fn range_responses(
    responses: impl IntoIterator<Item = pb::ResponseOp>,
) -> impl Iterator<Item = pb::RangeResponse> {
    responses.into_iter().filter_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => Some(range),
        _ => None,
    })
}

/// Decodes the first key-value pair of `response`, if it has one.
fn decode_first_kv(response: &pb::RangeResponse) -> Result<Option<KeyValue>, Status> {
    let Some(raw) = response.kvs.first() else { return Ok(None) };
    let kv = raw.decode_kv().map_err(|_| unexpected_response())?;
    Ok(Some(kv))
}

fn unexpected_response() -> Status {
    Status::internal("the cluster's response does not match the request")
}
