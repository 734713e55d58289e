//! Evaluates and validates transactions for the writer, and runs read-only ones.
//!
//! All comparisons, including nested ones, see the state before the transaction's first write. Every operation of the
//! selected branches is then validated before any is executed, so a transaction takes effect completely or not at all.

use super::{
    Error, Leases,
    index::{Seen, past_end},
    request::{
        Compare, CompareResult, CompareTarget, Op, OpResponse, PutRequest, RangeRequest, TxnRequest,
        TxnResponse,
    },
    rows::decode,
    scan::RangeScan,
    store::{Found, Store, View},
    values::KvRef,
};
use crate::{
    error::{Fault, Refusal},
    table::Tables,
    types::{KeyValue, RangeEnd, Revision},
};

/// The outcome of a transaction's comparisons: which branch runs, and recursively the same for each transaction nested
/// in that branch, in order.
pub(super) struct Path {
    pub(super) succeeded: bool,
    pub(super) nested: Vec<Path>,
}

/// Returns the transaction's `success` or `failure` operations, whichever `path` selects.
pub(super) fn branch_ops<'r>(request: &'r TxnRequest, path: &Path) -> &'r [Op] {
    if path.succeeded { &request.success } else { &request.failure }
}

/// Appends to `out` the operations of the branches that `path` selects, in execution order. Nested transactions are
/// replaced by their own operations.
fn flatten<'r>(request: &'r TxnRequest, path: &Path, out: &mut Vec<&'r Op>) {
    let mut nested = path.nested.iter();
    for op in branch_ops(request, path) {
        match op {
            Op::Txn(inner) => {
                if let Some(path) = nested.next() {
                    flatten(inner, path, out);
                }
            }
            Op::Range(_) | Op::Put(_) | Op::Delete(_) | Op::Missing => out.push(op),
        }
    }
}

impl<T: Tables> Store<T> {
    /// Runs a transaction of compares and ranges at the published revision.
    pub fn txn_readonly(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let (view, _pin) = {
            let index = self.index();
            let view = self.published_view(&index)?;
            // Its ranges may read any revision that is not compacted.
            (view, self.pin(&index, view.compacted))
        };
        let path = self.choose_path(request, &view)?;
        self.check_ranges(request, &path, &view)?;
        self.read_ops(request, &path, &view)
    }

    fn read_ops(&self, request: &TxnRequest, path: &Path, view: &View<'_>) -> Result<TxnResponse, Error> {
        let mut responses = Vec::new();
        let mut nested = path.nested.iter();
        for op in branch_ops(request, path) {
            responses.push(match op {
                Op::Range(range) => OpResponse::Range(self.range_in(range, view)?),
                Op::Txn(inner) => {
                    let path = nested.next().ok_or_else(no_path)?;
                    OpResponse::Txn(self.read_ops(inner, path, view)?)
                }
                Op::Put(_) | Op::Delete(_) => {
                    let text =
                        "a transaction with writes was run as read-only; this is a bug: please report it";
                    return Err(Fault::Refused(text.into()).into());
                }
                Op::Missing => return Err(Refusal::KeyNotFound.into()),
            });
        }
        Ok(TxnResponse { revision: view.now, succeeded: path.succeeded, responses })
    }

    /// Evaluates the comparisons of a transaction, and of the transactions nested in the selected branch, to determine
    /// which branches run.
    pub(super) fn choose_path(&self, request: &TxnRequest, view: &View<'_>) -> Result<Path, Error> {
        let mut path = Path { succeeded: true, nested: Vec::new() };
        for compare in &request.compare {
            if !self.holds(compare, view)? {
                path.succeeded = false;
                break;
            }
        }
        for op in branch_ops(request, &path) {
            if let Op::Txn(nested) = op {
                path.nested.push(self.choose_path(nested, view)?);
            }
        }
        Ok(path)
    }

    /// Whether a compare holds for every key of its range.
    fn holds(&self, compare: &Compare, view: &View<'_>) -> Result<bool, Error> {
        let by_value = matches!(compare.target, CompareTarget::Value(_));
        if compare.range.end == RangeEnd::Single {
            let Some(found) = self.find(&compare.range.start, view.now, view)? else {
                return Ok(holds_for_none(compare));
            };
            if by_value {
                let bytes = self.bytes_of(&found, view)?;
                let kv = decode(&bytes.0, found.at)?;
                return Ok(holds_for(compare, kv));
            }
            let Found { at, created, version, lease, .. } = found;
            let kv = KvRef { created, modified: at.main, version, lease, ..KvRef::default() };
            return Ok(holds_for(compare, kv));
        }

        if !by_value && let Some(holds) = self.holds_by_index(compare, view.now) {
            return Ok(holds);
        }

        let mut request = RangeRequest::of(compare.range.clone());
        request.keys_only = !by_value;
        let mut scan = RangeScan::new(&request, view)?;
        let mut is_empty = true;
        while let Some(chunk) = scan.next_chunk(self, view)? {
            for kv in &chunk.kvs {
                is_empty = false;
                let kv = KvRef::decode(&kv.0).map_err(|error| Fault::corrupt(error.to_string()))?;
                if !holds_for(compare, kv) {
                    return Ok(false);
                }
            }
        }
        Ok(!is_empty || holds_for_none(compare))
    }

    /// Evaluates a comparison of metadata (not values) over a key range from the key index alone. Returns `None` if a
    /// key has changed after revision `now` and the backend must be read, which never happens for the writer.
    fn holds_by_index(&self, compare: &Compare, now: Revision) -> Option<bool> {
        let mut next = Some(compare.range.start.to_vec());
        let mut is_empty = true;
        while let Some(start) = next {
            let index = self.index();
            let mut entries =
                index.live_from(&start, now).take_while(|entry| !past_end(&compare.range, entry.key()));
            for entry in entries.by_ref().take(self.options.chunk_keys_max.max(1)) {
                let head = match entry.visible_at(now) {
                    Some(Seen::Head(head)) => head,
                    Some(Seen::Older(..)) => return None,
                    None => continue,
                };
                let kv = KvRef {
                    created: head.created(),
                    modified: head.at().main,
                    version: head.version(),
                    lease: head.lease(),
                    ..KvRef::default()
                };
                if !holds_for(compare, kv) {
                    return Some(false);
                }
                is_empty = false;
            }
            next = entries.next().map(|entry| entry.key().to_vec());
        }
        Some(!is_empty || holds_for_none(compare))
    }

    /// Validates the puts in the transaction's selected branches against the state before the transaction: their leases
    /// must exist, and so must keys whose value or lease they keep.
    pub(super) fn check_puts(
        &self,
        request: &TxnRequest,
        path: &Path,
        leases: &dyn Leases,
        view: &View<'_>,
    ) -> Result<(), Error> {
        let mut ops = Vec::new();
        flatten(request, path, &mut ops);
        for op in ops {
            match op {
                Op::Put(put) => {
                    self.check_ignore_flags(put, view)?;
                    check_lease(put, leases)?;
                }
                Op::Missing => return Err(Refusal::KeyNotFound.into()),
                Op::Range(_) | Op::Delete(_) | Op::Txn(_) => {}
            }
        }
        Ok(())
    }

    /// Rejects a put with `ignore_value` or `ignore_lease` if its key does not exist.
    pub(super) fn check_ignore_flags(&self, put: &PutRequest, view: &View<'_>) -> Result<(), Error> {
        if (put.ignore_value || put.ignore_lease) && self.find(&put.key, view.now, view)?.is_none() {
            return Err(Refusal::KeyNotFound.into());
        }
        Ok(())
    }

    /// Rejects a transaction if a range in its selected branches names a revision that is compacted, or newer than the
    /// state before the transaction.
    pub(super) fn check_ranges(
        &self,
        request: &TxnRequest,
        path: &Path,
        view: &View<'_>,
    ) -> Result<(), Refusal> {
        let mut ops = Vec::new();
        flatten(request, path, &mut ops);
        for op in ops {
            match op {
                Op::Range(range) => check_revision(range.revision, view.now, view.compacted)?,
                Op::Put(_) | Op::Delete(_) | Op::Txn(_) | Op::Missing => {}
            }
        }
        Ok(())
    }
}

/// Checks that a range within a transaction may read revision `requested`, given the current and the compact revision.
/// A negative revision means the newest in a standalone range, but within a transaction etcd rejects it if the store
/// was ever compacted.
pub fn check_revision(requested: Revision, now: Revision, compacted: Revision) -> Result<(), Refusal> {
    match requested {
        Revision(0) => Ok(()),
        requested if requested > now => Err(Refusal::FutureRevision),
        requested if requested < compacted => Err(Refusal::Compacted),
        _ => Ok(()),
    }
}

/// Rejects a put that names a lease which does not exist.
pub(super) fn check_lease(put: &PutRequest, leases: &dyn Leases) -> Result<(), Refusal> {
    if put.lease.0 != 0 && !leases.exists(put.lease) { Err(Refusal::LeaseNotFound) } else { Ok(()) }
}

pub(super) fn no_path() -> Error {
    Fault::Refused(
        "a nested transaction's compares were not evaluated; this is a bug: please report it".into(),
    )
    .into()
}

/// Evaluates a comparison for a missing key, whose numeric fields count as 0. A missing key has no value, so every
/// value comparison fails, even "not equal".
fn holds_for_none(compare: &Compare) -> bool {
    !matches!(compare.target, CompareTarget::Value(_)) && holds_for(compare, KvRef::default())
}

fn holds_for(compare: &Compare, kv: KvRef<'_>) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.created.cmp(revision),
        CompareTarget::Mod(revision) => kv.modified.cmp(revision),
        CompareTarget::Value(value) => kv.value.cmp(value.as_ref()),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
        CompareTarget::Unknown => std::cmp::Ordering::Equal,
    };
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
        CompareResult::Unknown => true,
    }
}

/// Whether a compare of one key holds; `kv` is None if the key does not exist.
#[doc(hidden)]
pub fn holds_for_key(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    let Some(kv) = kv else { return holds_for_none(compare) };
    let kv = KvRef {
        key: &kv.key,
        created: kv.created,
        modified: kv.modified,
        version: kv.version,
        value: &kv.value,
        lease: kv.lease,
    };
    holds_for(compare, kv)
}
