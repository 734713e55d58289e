//! Performs writes through a leasing proxy. Each write is wrapped in a transaction whose guard fails if another proxy
//! may have cached one of the keys. The writer then revokes that proxy's leasing keys and retries.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream};
use tonic::Status;

use super::{
    Leasing, REVOKE, created_at, decode_first_kv, get,
    held::{BegunWrite, Held, Ticket},
    local, range_responses, unexpected_response,
};
use crate::{
    mvcc::{Compare, CompareResult, CompareTarget, Op, PutRequest, RangeRequest, TxnRequest},
    server::proxy::{cache::overlap, caller::Caller, ordering::revision, remote::written_ranges},
    types::{KeyRange, KeyValue, RangeEnd, Revision},
    wire::{
        etcdserverpb::{self as pb, request_op::Request, response_op::Response},
        kv,
        mvccpb::event::EventType,
    },
};

/// The maximum number of guard conditions, and also of reads of held keys, that the leasing proxy adds to a write's
/// transaction. The limit is low because they count against `--max-txn-ops`.
const EXTRA_OPS_MAX: usize = 8;

/// The maximum number of other proxies' leasing keys that one write revokes concurrently.
const REVOKES_MAX: usize = 64;

/// How long a writer waits before it repeats the revocation of a leasing key, after its watch for the key's deletion
/// has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A drop guard for a write in flight through the leasing proxy. When dropped, it unregisters the write, and releases
/// the held keys in the write's ranges unless `keep` was set after a successful write.
struct Write<'a> {
    leasing: &'a Arc<Leasing>,
    id: u64,
    keep: bool,
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        self.leasing.change(|held| held.end_write(self.id, self.keep));
    }
}

impl Leasing {
    pub(in crate::server::proxy) async fn put(
        self: &Arc<Self>,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        match self.write(caller, Request::RequestPut(request)).await? {
            (Response::ResponsePut(response), header) => Ok(pb::PutResponse { header, ..response }),
            _ => Err(unexpected_response()),
        }
    }

    pub(in crate::server::proxy) async fn delete(
        self: &Arc<Self>,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        match self.write(caller, Request::RequestDeleteRange(request)).await? {
            (Response::ResponseDeleteRange(response), header) => {
                Ok(pb::DeleteRangeResponse { header, ..response })
            }
            _ => Err(unexpected_response()),
        }
    }

    pub(in crate::server::proxy) async fn txn(
        self: &Arc<Self>,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        if !caller.has_token() {
            let txn = kv::txn(request.clone());
            let cached = self
                .change(|held| local::txn(held, &txn, self.remote.revision_floor(), self.runtime().now()));
            if let Some(response) = cached {
                return Ok(response);
            }
        }
        if written_ranges(request.success.iter().chain(&request.failure)).is_empty() {
            return self.remote.txn(caller, request).await;
        }
        match self.write(caller, Request::RequestTxn(request)).await? {
            (Response::ResponseTxn(response), header) => Ok(pb::TxnResponse { header, ..response }),
            _ => Err(unexpected_response()),
        }
    }

    async fn write(
        self: &Arc<Self>,
        caller: &Caller,
        request: Request,
    ) -> Result<(Response, Option<pb::ResponseHeader>), Status> {
        let op = pb::RequestOp { request: Some(request) };
        let changed = written_ranges([&op]);
        let mut guards = self.guards(&changed)?;
        // A write that overlaps the leasing prefix may delete this proxy's own leasing keys.
        let keep = !changed.iter().any(|range| overlap(range, &self.prefix.all()));
        let BegunWrite { id, mut tickets } = self.held().begin_write(changed);
        // `keep` is set only after a success: a write that fails or is canceled may still be applied later.
        let mut write = Write { leasing: self, id, keep: false };
        if keep && !caller.has_token() {
            tickets.truncate(EXTRA_OPS_MAX - 1);
        } else {
            tickets.clear();
        }

        loop {
            let mut txn = kv::txn_to_wire(&guarded_txn(&guards, &tickets));
            txn.success.insert(0, op.clone());
            let pb::TxnResponse { header, succeeded, responses } = self.remote.txn(caller, txn).await?;
            let mut responses = responses.into_iter();
            if succeeded {
                let response = responses.next().and_then(|op| op.response).ok_or_else(unexpected_response)?;
                for (ticket, read) in tickets.iter().zip(range_responses(responses)) {
                    let value = decode_first_kv(&read)?;
                    self.change(|held| held.store(ticket, value, header));
                }
                write.keep = keep;
                return Ok((response, header));
            }

            // A guard has failed, and the responses list the leasing keys in the guarded ranges.
            let mut owners = Vec::new();
            for raw in range_responses(responses).flat_map(|read| read.kvs) {
                owners.push(raw.decode_kv().map_err(|_| unexpected_response())?);
            }
            let session = self.held().session();
            owners.retain(|owner| Some(owner.lease) != session);
            stream::iter(owners)
                .map(Ok::<_, Status>)
                .try_for_each_concurrent(REVOKES_MAX, |owner| self.revoke(caller, owner))
                .await?;
            // All other proxies' leasing keys created up to this revision are gone.
            for guard in &mut guards {
                guard.newest = Revision(revision(header));
            }
        }
    }

    fn guards(&self, changed: &[KeyRange]) -> Result<Vec<Guard>, Status> {
        let held = self.held();
        if changed.len() > EXTRA_OPS_MAX {
            return Ok(vec![self.guard(&held, &covering_range(changed))?]);
        }
        changed.iter().map(|range| self.guard(&held, range)).collect()
    }

    /// Returns the guard for a write to `range`. If that is a single key which this proxy holds, the guard accepts this
    /// proxy's leasing key.
    fn guard(&self, held: &Held, range: &KeyRange) -> Result<Guard, Status> {
        let own_created =
            if range.end == RangeEnd::Single { held.create_revision(&range.start) } else { None };
        let mut key = range.start.clone();
        let mut end = range.wire_end();
        self.prefix.prefix_range(&mut key, &mut end)?;
        Ok(Guard { leasing_keys: KeyRange::from_wire(key, end), newest: own_created.unwrap_or_default() })
    }

    /// Sets the leasing key `owner`, which belongs to another proxy, to `REVOKE`, and waits until that key has been
    /// deleted.
    async fn revoke(&self, caller: &Caller, owner: KeyValue) -> Result<(), Status> {
        let KeyValue { key, created, .. } = owner;
        let mark =
            PutRequest { key: key.clone(), value: REVOKE.into(), ignore_lease: true, ..Default::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&key, created)],
            success: vec![Op::Put(mark)],
            failure: Vec::new(),
        };
        loop {
            let marked = self.remote.txn(caller, kv::txn_to_wire(&txn)).await?;
            if !marked.succeeded {
                // The leasing key has already been deleted.
                return Ok(());
            }

            let create = pb::WatchCreateRequest {
                key: self.remote.namespace.prefixed(&key),
                start_revision: revision(marked.header) + 1,
                ..Default::default()
            };
            let mut responses = self.runtime().cluster.watch(caller, create).await?;
            while let Some(Ok(response)) = responses.next().await
                && !response.canceled
            {
                if response.events.iter().any(|event| event.r#type() == EventType::Delete) {
                    return Ok(());
                }
            }
            self.runtime().sleep(RETRY_PAUSE).await;
        }
    }
}

/// A condition on a write: no key in the range `leasing_keys` may have been created after the revision `newest`. If one
/// was, another proxy may have cached a key that the write changes.
struct Guard {
    leasing_keys: KeyRange,
    newest: Revision,
}

impl Guard {
    fn compare(&self) -> Compare {
        Compare {
            range: self.leasing_keys.clone(),
            target: CompareTarget::Create(self.newest.next()),
            result: CompareResult::Less,
        }
    }
}

/// Builds the transaction that wraps a write; the caller inserts the write itself. If `guards` hold, it reads back the
/// keys of `tickets` to refill the cache. Otherwise it lists the leasing keys in the guarded ranges.
fn guarded_txn(guards: &[Guard], tickets: &[Ticket]) -> TxnRequest {
    TxnRequest {
        compare: guards.iter().map(Guard::compare).collect(),
        success: tickets.iter().map(|ticket| Op::Range(get(&ticket.key))).collect(),
        failure: guards.iter().map(|guard| Op::Range(RangeRequest::of(guard.leasing_keys.clone()))).collect(),
    }
}

/// Returns the smallest single key range that contains all of `ranges`.
fn covering_range(ranges: &[KeyRange]) -> KeyRange {
    let start = ranges.iter().map(|range| range.start.clone()).min().unwrap_or_default();
    let mut highest_end = None;
    for range in ranges {
        let end: bytes::Bytes = match &range.end {
            // The first key after `start` is `start` with a zero byte appended.
            RangeEnd::Single => [&range.start[..], &[0]].concat().into(),
            RangeEnd::Before(end) => end.clone(),
            RangeEnd::Unbounded => return KeyRange { start, end: RangeEnd::Unbounded },
        };
        highest_end = highest_end.max(Some(end));
    }
    KeyRange { start, end: highest_end.map_or(RangeEnd::Unbounded, RangeEnd::Before) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cover_contains_all_its_ranges() {
        let range = |key: &'static str, end: &'static str| KeyRange::from_wire(key.into(), end.into());
        assert_eq!(covering_range(&[range("x", ""), range("b", "d")]), range("b", "x\0"));
        assert_eq!(covering_range(&[range("a", ""), range("b", "z")]), range("a", "z"));
        assert_eq!(covering_range(&[range("x", "\0"), range("b", "")]), range("b", "\0"));
    }
}
