//! The store's requests and answers. `wire` converts etcd's messages into these and back.

use bytes::Bytes;

use crate::types::{KeyRange, LeaseId, Revision};

/// The order of a range's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// By key, as stored. With any other target it means [`SortOrder::Ascend`].
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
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
    /// A target or an order that etcd does not know. [`super::check_range`] refuses it; without that check it means the key.
    Unknown,
}

/// A read of a range of keys. A bound or limit of 0 is off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    /// The keys.
    pub range: KeyRange,
    /// Return at most this many keys, after filters and sorting.
    pub limit: i64,
    /// The revision to read at; 0 or less for the newest.
    pub revision: Revision,
    /// The direction to sort in.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Read this member's data without asking the quorum. The answer may be old.
    pub serializable: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Return only the number of keys. Filters and limit do not change it.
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
    /// A read of all keys of `range` at the newest revision, in key order.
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
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The lease to attach it to; 0 for none.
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
    /// The keys.
    pub range: KeyRange,
    /// Whether to return the deleted key-values.
    pub prev_kv: bool,
}

/// How a compare's target relates to its operand. A relation that etcd does not know always holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
    Unknown,
}

/// The field to compare, and the operand. An operand of the wrong kind on the wire counts as 0 or empty.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum CompareTarget {
    Version(i64),
    Create(Revision),
    Mod(Revision),
    Value(Bytes),
    Lease(LeaseId),
    /// A target or an order that etcd does not know. It compares 0 with 0.
    Unknown,
}

/// A condition on each key of a range. An empty range counts as one missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys.
    pub range: KeyRange,
    /// The field to compare, and the operand.
    pub target: CompareTarget,
    /// How the field must relate to the operand.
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
    /// An operation without a request; refused with `key not found`.
    Missing,
}

/// If all compares hold, the success operations run; else the failure operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// The operations to run if all compares hold.
    pub success: Vec<Op>,
    /// The operations to run otherwise.
    pub failure: Vec<Op>,
}

impl TxnRequest {
    /// Whether both branches contain only ranges, so that this is a read. With a nested transaction it never is one.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| matches!(op, Op::Range(_)))
    }
}

/// The stored bytes of a `mvccpb.KeyValue`. Responses contain them unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KvBytes(pub Bytes);

/// The answer to a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision when it was read.
    pub revision: Revision,
    /// The key-values, encoded.
    pub kvs: Vec<KvBytes>,
    /// Whether the limit left out keys.
    pub more: bool,
    /// How many keys the range holds, whatever filters and limit the request has.
    pub count: i64,
}

/// The answer to a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: Revision,
    /// The key-value from before the put, if it was asked for and the key existed.
    pub prev_kv: Option<KvBytes>,
}

/// The answer to a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The revision of the write. If nothing was deleted, the revision before it.
    pub revision: Revision,
    /// How many keys were deleted.
    pub deleted: i64,
    /// The deleted key-values in key order, if they were asked for.
    pub prev_kvs: Vec<KvBytes>,
}

/// The answer to one operation of a transaction. Its revision goes into the inner header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum OpResponse {
    Range(RangeResponse),
    Put(PutResponse),
    Delete(DeleteResponse),
    Txn(TxnResponse),
}

impl OpResponse {
    /// The ranges, puts and deletions of this response, in order.
    pub(crate) fn operations(&mut self) -> Vec<&mut Self> {
        match self {
            Self::Txn(txn) => txn.responses.iter_mut().flat_map(Self::operations).collect(),
            Self::Range(_) | Self::Put(_) | Self::Delete(_) => vec![self],
        }
    }

    /// Adds key-values that one of the [operations](Self::operations) lacks.
    pub(crate) fn extend(&mut self, kvs: impl IntoIterator<Item = KvBytes>) {
        match self {
            Self::Range(range) => range.kvs.extend(kvs),
            Self::Put(put) => put.prev_kv = kvs.into_iter().next(),
            Self::Delete(delete) => delete.prev_kvs.extend(kvs),
            Self::Txn(_) => unreachable!("a transaction has no key-values of its own"),
        }
    }
}

/// The answer to a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The store's revision after the transaction. That of a nested one is not sent.
    pub revision: Revision,
    /// Whether all compares held.
    pub succeeded: bool,
    /// The answers to the operations of the branch that ran.
    pub responses: Vec<OpResponse>,
}

/// One change of one key, as watches receive it. Its revision is `kv`'s mod revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The key, to find the watches that want it.
    pub key: Bytes,
    /// Whether it was deleted.
    pub deleted: bool,
    /// The revision of the change, and its place in that revision.
    pub at: crate::types::SubRevision,
    /// The key-value, encoded as stored. A deletion has only the key and the mod revision.
    pub kv: KvBytes,
}
