//! A minimal reference model of etcd's MVCC store, which keeps every version of every key. The linearizability oracle
//! replays recorded calls through it.
//!
//! It is written from etcd's documentation, and shares no code with the store under test. Nothing is discarded, so it
//! can be read at any revision, and rolled back to one. A lease exists in it only as the lease id of keys.
//!
//! ```text
//! keys:    a ─ [put@2 v1] [put@5 v2] [deleted@7]        get(a, at 6) = put@5
//!          b ─ [put@5 v1]
//! changes: 2 [a]   5 [a, b]   7 [a]                     in the order of each request's operations
//! ```
//!
//! A transaction may put a key in one nested transaction and delete it in a later one. One revision then changes the
//! key twice, and the previous value of both changes is the one from before that revision.
//!
//! Compaction and lease TTLs are not modelled. They change nothing that is stored here, and have their own oracles.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request, response_op::Response};

use super::{
    compare,
    types::{Kv, Span},
};

/// The reason why the model rejects a request in its current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// A put has `ignore_value` or `ignore_lease`, but its key does not exist.
    KeyNotFound,
    /// A range in the transaction asks for a revision that does not exist yet.
    FutureRevision,
    /// An operation of a transaction contains no request.
    NoRequest,
}

/// A change of one key by one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key-value that the change wrote, or a tombstone for a deletion.
    pub kv: Kv,
    /// The key-value before the change's revision; `None` if the key did not exist.
    pub prev: Option<Kv>,
}

/// A reference model of etcd's key-value store, which keeps all versions of all keys.
#[derive(Clone, Debug)]
pub struct Model {
    first_revision: i64,
    revision: i64,
    keys: BTreeMap<Bytes, Vec<Kv>>,
    /// The changes of each revision after `first_revision`, as (key, index among that key's versions in `keys`).
    changes: Vec<Vec<(Bytes, usize)>>,
    keys_by_lease: BTreeMap<i64, BTreeSet<Bytes>>,
    /// The changes of the request being executed, as (key, index among that key's versions in `keys`).
    pending_changes: Vec<(Bytes, usize)>,
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

/// Returns true if `revision` passes a range request's revision filters `min` and `max`. A filter of 0 is off.
fn is_within(revision: i64, min: i64, max: i64) -> bool {
    (min == 0 || revision >= min) && (max == 0 || revision <= max)
}

impl Model {
    /// Creates an empty store at revision `first`.
    pub fn new(first: i64) -> Self {
        Self {
            first_revision: first,
            revision: first,
            keys: BTreeMap::new(),
            changes: Vec::new(),
            keys_by_lease: BTreeMap::new(),
            pending_changes: Vec::new(),
        }
    }

    /// Returns the store's current revision.
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the key-value of `key` at revision `at`, or `None` if the key did not exist then.
    pub fn get(&self, key: &[u8], at: i64) -> Option<&Kv> {
        Self::version_at(self.keys.get(key)?, at)
    }

    fn version_at(versions: &[Kv], at: i64) -> Option<&Kv> {
        let end = versions.partition_point(|kv| kv.mod_revision <= at);
        versions[..end].last().filter(|kv| !kv.is_deletion())
    }

    /// Returns the key-values in `span` at revision `at`, in key order.
    pub fn scan<'a>(&'a self, span: &'a Span, at: i64) -> impl Iterator<Item = &'a Kv> {
        let backwards = !span.is_open() && !span.is_one() && span.end < span.key;
        let last = match span.end.as_ref() {
            [] => Bound::Included(&span.key),
            [0] => Bound::Unbounded,
            _ if backwards => Bound::Excluded(&span.key),
            _ => Bound::Excluded(&span.end),
        };
        // `BTreeMap::range` allows equal bounds if one is included; it would panic if both were excluded.
        let keys = self.keys.range::<Bytes, _>((Bound::Included(&span.key), last));
        keys.filter_map(move |(_, versions)| Self::version_at(versions, at))
    }

    /// Returns the changes that `revision` made, in the order of the request's operations.
    pub fn changes(&self, revision: i64) -> Vec<Change> {
        let changed = self.changes.get((revision - self.first_revision - 1) as usize).into_iter().flatten();
        changed
            .map(|(key, at)| {
                let (kv, prev) = Self::version_with_prev(&self.keys[key], *at);
                Change { kv: kv.clone(), prev: prev.cloned() }
            })
            .collect()
    }

    /// Returns the version `versions[at]` of a key, and the key-value that the key had before that version's revision,
    /// if any.
    fn version_with_prev(versions: &[Kv], at: usize) -> (&Kv, Option<&Kv>) {
        let kv = &versions[at];
        let before = versions[..at].iter().rev().find(|before| before.mod_revision < kv.mod_revision);
        (kv, before.filter(|before| !before.is_deletion()))
    }

    /// Returns the changes to keys in `span` in the revisions `from..=to`, as (new key-value or tombstone, previous
    /// key-value).
    pub fn within<'a>(
        &'a self,
        span: &'a Span,
        from: i64,
        to: i64,
    ) -> Box<dyn Iterator<Item = (&'a Kv, Option<&'a Kv>)> + 'a> {
        if span.is_one() {
            let versions = self.versions(&span.key);
            let first = versions.partition_point(|kv| kv.mod_revision < from);
            let last = versions.partition_point(|kv| kv.mod_revision <= to);
            return Box::new((first..last.max(first)).map(move |at| Self::version_with_prev(versions, at)));
        }
        let revisions = from.max(self.first_revision + 1)..=to.min(self.revision);
        Box::new(revisions.flat_map(move |revision| {
            let changed =
                self.changes.get((revision - self.first_revision - 1) as usize).into_iter().flatten();
            let within = changed.filter(|(key, _)| span.contains(key));
            within.map(move |(key, at)| Self::version_with_prev(self.versions(key), *at))
        }))
    }

    /// Returns each key with all its versions, oldest first and including tombstones.
    pub fn histories(&self) -> impl Iterator<Item = (&Bytes, &[Kv])> {
        self.keys.iter().map(|(key, versions)| (key, versions.as_slice()))
    }

    /// Returns all versions of `key`, oldest first and including tombstones.
    pub fn versions(&self, key: &[u8]) -> &[Kv] {
        self.keys.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the keys attached to `lease` at the current revision, or `None` if it has none.
    pub fn leased(&self, lease: i64) -> Option<&BTreeSet<Bytes>> {
        self.keys_by_lease.get(&lease)
    }

    /// Returns the ids of the leases that have keys attached at the current revision.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.keys_by_lease.keys().copied()
    }

    fn push(&mut self, kv: Kv) {
        let versions = self.keys.entry(kv.key.clone()).or_default();
        self.pending_changes.push((kv.key.clone(), versions.len()));
        let before = versions.last().map_or(0, |kv| kv.lease);
        let key = kv.key.clone();
        let lease = kv.lease;
        versions.push(kv);
        self.attach(key, before, lease);
    }

    fn pop(&mut self, key: &Bytes) {
        let Some(versions) = self.keys.get_mut(key) else { return };
        let lease = versions.pop().map_or(0, |kv| kv.lease);
        let before = versions.last().map_or(0, |kv| kv.lease);
        if versions.is_empty() {
            self.keys.remove(key);
        }
        self.attach(key.clone(), lease, before);
    }

    fn attach(&mut self, key: Bytes, from: i64, to: i64) {
        if let Some(keys) = self.keys_by_lease.get_mut(&from) {
            keys.remove(&key);
            if keys.is_empty() {
                self.keys_by_lease.remove(&from);
            }
        }
        if to != 0 {
            self.keys_by_lease.entry(to).or_default().insert(key);
        }
    }

    /// Finishes the request being executed. If it changed anything, its changes become the next revision, and the
    /// result is true.
    fn finish_request(&mut self) -> bool {
        let effective = !self.pending_changes.is_empty();
        if effective {
            self.revision += 1;
            self.changes.push(std::mem::take(&mut self.pending_changes));
        }
        effective
    }

    /// Adds a revision without changes. It stands for a revision of the history whose cause and changes are unknown.
    pub fn skip(&mut self) {
        self.revision += 1;
        self.changes.push(Vec::new());
    }

    /// Adds a revision with the changes `kvs`. It stands for a revision of the history whose changes were observed, but
    /// which no call explains.
    pub fn force(&mut self, kvs: impl IntoIterator<Item = Kv>) {
        for kv in kvs {
            self.push(kv);
        }
        if !self.finish_request() {
            self.skip();
        }
    }

    /// Rolls the store back to `revision`, discarding all later changes.
    pub fn undo_to(&mut self, revision: i64) {
        while self.revision > revision {
            self.revision -= 1;
            for (key, _) in self.changes.pop().unwrap_or_default().iter().rev() {
                self.pop(key);
            }
        }
    }

    /// Returns the revision that the request being executed sees: the current one until its first change, and the next
    /// one after that.
    fn visible_revision(&self) -> i64 {
        if self.pending_changes.is_empty() { self.revision } else { self.revision + 1 }
    }

    /// Fails with `KeyNotFound` if the put has `ignore_value` or `ignore_lease` and its key does not exist.
    fn check_key_exists(&self, request: &pb::PutRequest) -> Result<(), Refused> {
        let keeps = request.ignore_value || request.ignore_lease;
        if keeps && self.get(&request.key, i64::MAX).is_none() { Err(Refused::KeyNotFound) } else { Ok(()) }
    }

    /// Checks `ignore_value` and `ignore_lease` for all puts in the branches `taken`, before any operation of the
    /// transaction runs. So such a put does not fail if an earlier operation deletes its key; it has nothing to keep.
    fn check_keys_exist(
        &self,
        request: &pb::TxnRequest,
        taken: &mut std::slice::Iter<'_, bool>,
    ) -> Result<(), Refused> {
        let succeeded = taken.next().copied().unwrap_or_default();
        for op in if succeeded { &request.success } else { &request.failure } {
            match &op.request {
                Some(Request::RequestPut(put)) => self.check_key_exists(put)?,
                Some(Request::RequestTxn(nested)) => self.check_keys_exist(nested, taken)?,
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        Ok(())
    }

    fn do_put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Refused> {
        let before = self.get(&request.key, i64::MAX).cloned();
        let revision = self.revision + 1;
        let mut kv = Kv {
            key: request.key.clone(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            value: request.value.clone(),
            lease: request.lease,
        };
        if let Some(before) = &before {
            kv.create_revision = before.create_revision;
            kv.version = before.version + 1;
            if request.ignore_value {
                kv.value = before.value.clone();
            }
            if request.ignore_lease {
                kv.lease = before.lease;
            }
        }
        self.push(kv);
        let prev_kv = if request.prev_kv { before.as_ref().map(Kv::to_raw) } else { None };
        Ok(pb::PutResponse { header: header(revision), prev_kv })
    }

    fn do_delete(&mut self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let span = Span::new(&request.key, &request.range_end);
        let removed: Vec<Kv> = self.scan(&span, i64::MAX).cloned().collect();
        for kv in &removed {
            self.push(Kv { key: kv.key.clone(), mod_revision: self.revision + 1, ..Kv::default() });
        }
        let deleted = removed.len() as i64;
        let prev_kvs = if request.prev_kv { removed.iter().map(Kv::to_raw).collect() } else { Vec::new() };
        pb::DeleteRangeResponse { header: header(self.visible_revision()), deleted, prev_kvs }
    }

    /// Executes a transaction's range operation at the revision that it requests, or else on the newest state.
    fn do_range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Refused> {
        if request.revision > self.revision {
            return Err(Refused::FutureRevision);
        }
        let at = if request.revision > 0 { request.revision } else { i64::MAX };
        Ok(pb::RangeResponse { header: header(self.visible_revision()), ..self.range(request, at) })
    }

    /// Returns the response to a range request at revision `at`, without a header.
    pub fn range(&self, request: &pb::RangeRequest, at: i64) -> pb::RangeResponse {
        let span = Span::new(&request.key, &request.range_end);
        if request.count_only {
            return pb::RangeResponse { count: self.scan(&span, at).count() as i64, ..Default::default() };
        }
        let mut kvs: Vec<&Kv> = self.scan(&span, at).collect();
        let count = kvs.len() as i64;
        kvs.retain(|kv| {
            is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
                && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
        });

        let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
        let bounds = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        if request.sort_order == pb::range_request::SortOrder::None as i32 && bounds == [0; 4] {
            // As in etcd, without a sort order the limit is applied first, and only then is the result sorted by the
            // target.
            kvs.truncate(limit.saturating_add(1));
        }
        compare::sort(&mut kvs, request);
        let more = kvs.len() > limit;
        kvs.truncate(limit);

        let kvs = kvs
            .into_iter()
            .map(|kv| {
                if request.keys_only {
                    Kv { value: Bytes::new(), ..kv.clone() }.to_raw()
                } else {
                    kv.to_raw()
                }
            })
            .collect();
        pb::RangeResponse { header: None, kvs, more, count }
    }

    /// Returns true if a transaction's `compare` holds for all keys in its range at revision `at`.
    pub(crate) fn holds(&self, compare: &pb::Compare, at: i64) -> bool {
        let span = Span::new(&compare.key, &compare.range_end);
        let mut kvs = self.scan(&span, at).peekable();
        if kvs.peek().is_none() {
            return compare::holds_for_absent(compare);
        }
        kvs.all(|kv| compare::holds(compare, kv))
    }

    /// Evaluates all compares before anything is changed, and appends to `taken` whether each transaction succeeds:
    /// first `request` itself, then the nested transactions of the chosen branch, in order.
    fn choose_branches(&self, request: &pb::TxnRequest, taken: &mut Vec<bool>) {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare, i64::MAX));
        taken.push(succeeded);
        for op in if succeeded { &request.success } else { &request.failure } {
            if let Some(Request::RequestTxn(nested)) = &op.request {
                self.choose_branches(nested, taken);
            }
        }
    }

    fn do_txn(
        &mut self,
        request: &pb::TxnRequest,
        taken: &mut std::vec::IntoIter<bool>,
    ) -> Result<pb::TxnResponse, Refused> {
        let succeeded = taken.next().unwrap_or_default();
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            let response = match &op.request {
                Some(Request::RequestRange(request)) => Response::ResponseRange(self.do_range(request)?),
                Some(Request::RequestPut(request)) => Response::ResponsePut(self.do_put(request)?),
                Some(Request::RequestDeleteRange(request)) => {
                    Response::ResponseDeleteRange(self.do_delete(request))
                }
                Some(Request::RequestTxn(request)) => {
                    let response = self.do_txn(request, taken)?;
                    // A nested transaction's header is there, but empty.
                    Response::ResponseTxn(pb::TxnResponse { header: header(0), ..response })
                }
                None => return Err(Refused::NoRequest),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        Ok(pb::TxnResponse { header: header(self.visible_revision()), succeeded, responses })
    }

    /// Rolls back the changes of the request being executed.
    fn roll_back_request(&mut self) {
        for (key, _) in std::mem::take(&mut self.pending_changes).iter().rev() {
            self.pop(key);
        }
    }

    /// Executes a put, which creates the next revision.
    pub fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Refused> {
        self.check_key_exists(request)?;
        let response = self.do_put(request)?;
        self.finish_request();
        Ok(response)
    }

    /// Executes a range deletion, which creates the next revision if it deletes any key.
    pub fn delete(&mut self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let response = self.do_delete(request);
        self.finish_request();
        response
    }

    /// Executes a transaction, which creates the next revision if it changes anything.
    pub fn txn(&mut self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Refused> {
        let mut taken = Vec::new();
        self.choose_branches(request, &mut taken);
        self.check_keys_exist(request, &mut taken.iter())?;
        match self.do_txn(request, &mut taken.into_iter()) {
            Ok(response) => {
                self.finish_request();
                Ok(response)
            }
            Err(refused) => {
                self.roll_back_request();
                Err(refused)
            }
        }
    }

    /// Deletes the keys attached to `lease` in key order, as its revocation or expiry does. Returns true if it had
    /// keys, in which case the next revision is created.
    pub fn end_lease(&mut self, lease: i64) -> bool {
        let keys = self.keys_by_lease.get(&lease).cloned().unwrap_or_default();
        for key in keys {
            self.push(Kv { key, mod_revision: self.revision + 1, ..Kv::default() });
        }
        self.finish_request()
    }
}
