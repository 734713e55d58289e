//! Groups the writes of `ctl undo` and `ctl import` into compare-and-swap transactions that stay within the server's
//! limits on operations and request size. It does no I/O; `writer` sends the transactions.

use std::collections::VecDeque;

use super::plan::Write;
use crate::wire::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
};

/// An upper bound on the protobuf overhead (tags, lengths and numbers) of one comparison and one put in a transaction,
/// in bytes.
const WRITE_OVERHEAD_BYTES: usize = 64;

/// The maximum number of writes in one transaction, which is the default of the server's `--max-txn-ops`.
pub const OPS_MAX: usize = 128;

/// The maximum number of writes and bytes in one transaction. Servers don't report their limits, so these shrink
/// whenever the server rejects a transaction as too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    ops: usize,
    bytes: usize,
}

impl Default for Limits {
    /// Returns limits that fit the server's defaults for `--max-txn-ops` and `--max-request-bytes`.
    fn default() -> Self {
        Self { ops: OPS_MAX, bytes: 1 << 20 }
    }
}

/// Returns an upper bound on the encoded size of `write` and its comparison in a transaction, in bytes.
pub fn size(write: &Write) -> usize {
    2 * write.key.len() + write.value.as_ref().map_or(0, |value| value.len()) + WRITE_OVERHEAD_BYTES
}

impl Limits {
    /// Returns how many writes from the front of `writes` fit into one transaction. The first write always counts as
    /// fitting, however large it is.
    pub fn count_fitting(&self, writes: &VecDeque<Write>) -> usize {
        let mut bytes = 0;
        let mut count = 0;
        for write in writes.iter().take(self.ops) {
            bytes += size(write);
            if bytes > self.bytes {
                break;
            }
            count += 1;
        }
        count.max(1).min(writes.len())
    }

    /// Lowers the limit on operations to half the length of `batch`, which the server rejected for having too many.
    pub fn lower_ops_limit(&mut self, batch: &[Write]) {
        self.ops = (batch.len() / 2).max(1);
    }

    /// Lowers the byte limit to half the size of `batch`, which the server rejected as too large. The limit is not
    /// lowered below the size of the batch's largest write, since one oversized write says little about the server's
    /// limit.
    pub fn lower_bytes_limit(&mut self, batch: &[Write]) {
        let sum = batch.iter().map(size).sum::<usize>();
        let largest = batch.iter().map(size).max().unwrap_or(0);
        let lowered = (sum / 2).max(largest);
        self.bytes = self.bytes.min(lowered);
    }
}

/// Builds a transaction that applies all writes in `batch` if every key still has the mod revision that the plan saw,
/// and none of them otherwise.
pub fn compare_and_swap(batch: &[Write]) -> pb::TxnRequest {
    let compare = batch.iter().map(comparison).collect();
    let success = batch.iter().map(operation).collect();
    pb::TxnRequest { compare, success, failure: Vec::new() }
}

/// Builds a comparison that succeeds if the key of `write` still has the mod revision that the plan saw.
fn comparison(write: &Write) -> pb::Compare {
    pb::Compare {
        key: write.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(write.seen_mod_revision.0)),
        ..Default::default()
    }
}

/// Builds the put or the delete that applies `write`.
fn operation(write: &Write) -> pb::RequestOp {
    let Write { key, value, lease, .. } = write.clone();
    let request = match value {
        Some(value) => {
            Request::RequestPut(pb::PutRequest { key, value, lease: lease.0, ..Default::default() })
        }
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
    };
    pb::RequestOp { request: Some(request) }
}

/// Builds a transaction that reads the current state of each key in `batch`.
pub fn read(batch: &[Write]) -> pb::TxnRequest {
    let mut success = Vec::with_capacity(batch.len());
    for write in batch {
        let range = pb::RangeRequest { key: write.key.clone(), ..Default::default() };
        success.push(pb::RequestOp { request: Some(Request::RequestRange(range)) });
    }
    pb::TxnRequest { success, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::types::{LeaseId, Revision};

    fn write(value_bytes: usize) -> Write {
        let value = Some(vec![0; value_bytes].into());
        Write { key: "key".into(), seen_mod_revision: Revision(i64::MAX), value, lease: LeaseId(-1) }
    }

    #[test]
    fn one_large_value_does_not_make_later_batches_small() {
        let mut limits = Limits::default();
        limits.lower_bytes_limit(&[write(2 << 20)]);
        assert_eq!(limits, Limits::default());
        assert_eq!(limits.count_fitting(&[write(2 << 20), write(1)].into()), 1);
        assert_eq!(limits.count_fitting(&vec![write(1); 200].into()), 128);
        assert_eq!(limits.count_fitting(&VecDeque::new()), 0);
    }

    proptest! {
        #[test]
        fn batches_adapt_to_server_limits_after_few_rejections(
            values in prop::collection::vec(0..3000usize, 0..400), ops_max in 1..200usize, bytes_max in 100..50_000usize,
        ) {
            let mut queue: VecDeque<_> = values.iter().copied().map(write).collect();
            let mut limits = Limits::default();
            let mut refusals = 0;
            while !queue.is_empty() {
                let batch: Vec<_> = queue.iter().take(limits.count_fitting(&queue)).cloned().collect();
                let bytes = compare_and_swap(&batch).encoded_len();
                prop_assert!(bytes <= batch.iter().map(size).sum());
                if batch.len() > ops_max {
                    limits.lower_ops_limit(&batch);
                    refusals += 1;
                } else if bytes > bytes_max && batch.len() > 1 {
                    limits.lower_bytes_limit(&batch);
                    refusals += 1;
                } else {
                    queue.drain(..batch.len());
                }
                prop_assert!(refusals < 40);
            }
        }
    }
}
