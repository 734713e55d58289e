//! The requests, responses and events of the key-value store, as plain Rust types that mirror etcd's KV messages. The
//! `wire` module converts them from and to protobuf.

use bytes::Bytes;

use crate::types::{KeyRange, LeaseId, Revision};

/// The order of a range's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// No order was requested. The result is in ascending order of the sort target, which is the key by default.
    #[default]
    None,
    /// Ascending order of the sort target.
    Ascend,
    /// Descending order of the sort target.
    Descend,
}

/// What a range's result is sorted by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
    /// A sort target or sort order that etcd does not define. [`super::check_range`] rejects it; if that check is
    /// skipped, the result is sorted by key.
    Unknown,
}

/// A request to read a range of keys. A limit or revision filter of 0 is disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    /// The key or range of keys to read.
    pub range: KeyRange,
    /// Return at most this many keys, after filters and sorting.
    pub limit: i64,
    /// The revision to read at; 0 or less for the newest.
    pub revision: Revision,
    /// The direction to sort in.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Whether to read this member's local data without confirming it with a quorum. The result may be stale.
    pub serializable: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Return only the number of keys in the range, which filters and the limit do not affect.
    pub count_only: bool,
    /// Leave out keys that were modified last before this revision.
    pub min_mod_revision: Revision,
    /// Leave out keys that were modified last after this revision.
    pub max_mod_revision: Revision,
    /// Leave out keys that were created before this revision.
    pub min_create_revision: Revision,
    /// Leave out keys that were created after this revision.
    pub max_create_revision: Revision,
}

impl RangeRequest {
    /// Creates a request for all keys of `range` at the newest revision, in key order.
    pub fn of(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: Revision(0),
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod_revision: Revision(0),
            max_mod_revision: Revision(0),
            min_create_revision: Revision(0),
            max_create_revision: Revision(0),
        }
    }
}

/// A write of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutRequest {
    /// The key to write.
    pub key: Bytes,
    /// The value to store under the key.
    pub value: Bytes,
    /// The lease to attach the key to; 0 for none.
    pub lease: LeaseId,
    /// Whether to return the key-value from before the put.
    pub prev_kv: bool,
    /// Keep the present value of the key.
    pub ignore_value: bool,
    /// Keep the present lease of the key.
    pub ignore_lease: bool,
}

/// A deletion of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRequest {
    /// The key or range of keys to delete.
    pub range: KeyRange,
    /// Whether to return the deleted key-values.
    pub prev_kv: bool,
}

/// The comparison operator of a transaction's [`Compare`]. `Unknown`, an operator that etcd does not define, always
/// evaluates to true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
    Unknown,
}

/// The field of a key-value that a [`Compare`] tests, with the operand to test it against. An operand of the wrong type
/// in the protobuf counts as 0 or empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareTarget {
    Version(i64),
    Create(Revision),
    Mod(Revision),
    Value(Bytes),
    Lease(LeaseId),
    /// A compare target that etcd does not define. The comparison is evaluated as if both sides were 0.
    Unknown,
}

/// A transaction's condition, which must hold for every key of a range. If the range has no keys, it is evaluated as
/// for one missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The key or range of keys that the condition tests.
    pub range: KeyRange,
    /// The field of each key-value to test, and the operand to test it against.
    pub target: CompareTarget,
    /// The comparison operator, with the key-value's field on the left and the operand on the right.
    pub result: CompareResult,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Op {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
    Txn(TxnRequest),
    /// An operation whose protobuf `request` field is unset. As in etcd, it is rejected with `key not found`.
    Missing,
}

/// An atomic transaction. If all comparisons hold, the `success` operations run; otherwise the `failure` operations do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest {
    /// The comparisons that select the transaction's branch.
    pub compare: Vec<Compare>,
    /// The operations to run if all compares hold.
    pub success: Vec<Op>,
    /// The operations to run if any comparison fails.
    pub failure: Vec<Op>,
}

impl TxnRequest {
    /// Returns whether both branches contain only range operations. A transaction with a nested transaction never
    /// counts as read-only.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| matches!(op, Op::Range(_)))
    }
}

/// The stored bytes of a `mvccpb.KeyValue`. Responses contain them unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KvBytes(pub Bytes);

/// The response to a [`RangeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's current revision at the time of the read.
    pub revision: Revision,
    /// The encoded key-values that matched the request.
    pub kvs: Vec<KvBytes>,
    /// Whether more keys match than the request's limit allowed to return.
    pub more: bool,
    /// The number of keys in the range, regardless of the request's filters and limit.
    pub count: i64,
}

/// The response to a [`PutRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: Revision,
    /// The key-value from before the put, if it was asked for and the key existed.
    pub prev_kv: Option<KvBytes>,
}

/// The response to a [`DeleteRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The store's revision after the deletion, which is unchanged if no key was deleted.
    pub revision: Revision,
    /// How many keys were deleted.
    pub deleted: i64,
    /// The deleted key-values in key order, if they were asked for.
    pub prev_kvs: Vec<KvBytes>,
}

/// The response to one operation of a transaction. Its revision is sent in that operation's own response header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum OpResponse {
    Range(RangeResponse),
    Put(PutResponse),
    Delete(DeleteResponse),
    Txn(TxnResponse),
}

impl OpResponse {
    /// Returns the range, put and delete responses within this response, in execution order, with nested transactions
    /// flattened.
    #[doc(hidden)]
    pub fn operations(&mut self) -> Vec<&mut Self> {
        match self {
            Self::Txn(txn) => txn.responses.iter_mut().flat_map(Self::operations).collect(),
            Self::Range(_) | Self::Put(_) | Self::Delete(_) => vec![self],
        }
    }

    /// Adds key-values that were read later to a range, put or delete response, as its result or its previous
    /// key-values. Panics on a transaction response.
    #[doc(hidden)]
    pub fn extend(&mut self, kvs: impl IntoIterator<Item = KvBytes>) {
        match self {
            Self::Range(range) => range.kvs.extend(kvs),
            Self::Put(put) => put.prev_kv = kvs.into_iter().next(),
            Self::Delete(delete) => delete.prev_kvs.extend(kvs),
            Self::Txn(_) => unreachable!("a transaction has no key-values of its own"),
        }
    }
}

/// The response to a [`TxnRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The store's revision after the transaction. For a nested transaction it is not sent to the client.
    pub revision: Revision,
    /// Whether all compares held.
    pub succeeded: bool,
    /// The responses to the operations of the branch that ran.
    pub responses: Vec<OpResponse>,
}

/// A put or deletion of one key, as delivered to watches. The event's revision is the mod revision of `kv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The changed key, used to find the matching watches.
    pub key: Bytes,
    /// Whether the event is a deletion rather than a put.
    pub deleted: bool,
    /// The revision of the change, and its position (sub-revision) within that revision.
    pub at: crate::types::SubRevision,
    /// The key-value, encoded as stored. A deletion has only the key and the mod revision.
    pub kv: KvBytes,
}
