//! Reduces a write's response to an *outline*, the few facts that its request does not determine: whether each
//! transaction succeeded, and how many keys each deletion removed. Write receipts store the outline, from which the
//! whole response can be rebuilt with the request and the store's history.

use super::{
    cursor::DeferredRead,
    request::{DeleteResponse, Op, OpResponse, PutResponse, RangeRequest, RangeResponse, TxnResponse},
};
use crate::types::{KeyRange, Revision};

impl TxnResponse {
    /// Appends this response's outline to `out`: the success flag of each transaction and the key count of each
    /// deletion, in order. Returns whether the transaction changed any key.
    pub(crate) fn outline(&self, out: &mut impl Extend<i64>) -> bool {
        out.extend([self.succeeded.into()]);
        let mut has_changed = false;
        for response in &self.responses {
            has_changed |= match response {
                OpResponse::Range(_) => false,
                OpResponse::Put(_) => true,
                OpResponse::Delete(delete) => {
                    out.extend([delete.deleted]);
                    delete.deleted > 0
                }
                OpResponse::Txn(nested) => nested.outline(out),
            };
        }
        has_changed
    }
}

/// Rebuilds the response to a `write` that was applied after revision `begin`, from its `outline` (success flags and
/// deletion counts). Also returns the reads that fetch the response's key-values. Returns `None` if the outline does
/// not match the request.
pub(crate) fn from_outline(
    write: &Op,
    begin: Revision,
    outline: &[i64],
) -> Option<(OpResponse, Vec<DeferredRead>)> {
    let mut replay = Replay { outline, begin, changes: 0, slot: 0, reads: Vec::new() };
    let response = replay.respond(write)?;
    if !replay.outline.is_empty() {
        return None;
    }
    Some((response, replay.reads))
}

struct Replay<'o> {
    /// The unconsumed part of the response's outline: success flags and deletion counts.
    outline: &'o [i64],
    begin: Revision,
    changes: u32,
    slot: usize,
    reads: Vec<DeferredRead>,
}

impl Replay<'_> {
    fn now(&self) -> Revision {
        if self.changes == 0 { self.begin } else { self.begin.next() }
    }

    fn read(&mut self, request: RangeRequest) {
        self.reads.push(DeferredRead::new(self.slot, request, self.now(), self.changes));
    }

    fn respond(&mut self, op: &Op) -> Option<OpResponse> {
        let response = match op {
            Op::Range(range) => {
                self.read(range.clone());
                OpResponse::Range(RangeResponse { revision: self.now(), ..RangeResponse::default() })
            }
            Op::Put(put) => {
                if put.prev_kv {
                    self.read(RangeRequest::of(KeyRange::single(put.key.clone())));
                }
                self.changes += 1;
                OpResponse::Put(PutResponse { revision: self.now(), prev_kv: None })
            }
            Op::Delete(delete) => {
                if delete.prev_kv {
                    self.read(RangeRequest::of(delete.range.clone()));
                }
                let deleted = *self.outline.split_off_first()?;
                self.changes += u32::try_from(deleted).ok()?;
                OpResponse::Delete(DeleteResponse { revision: self.now(), deleted, prev_kvs: Vec::new() })
            }
            Op::Txn(txn) => {
                let succeeded = *self.outline.split_off_first()? != 0;
                let branch = if succeeded { &txn.success } else { &txn.failure };
                let responses = branch.iter().map(|op| self.respond(op)).collect::<Option<_>>()?;
                // A transaction takes no slot of its own. Only its operations do.
                return Some(OpResponse::Txn(TxnResponse { revision: self.now(), succeeded, responses }));
            }
            Op::Missing => return None,
        };
        self.slot += 1;
        Some(response)
    }
}
