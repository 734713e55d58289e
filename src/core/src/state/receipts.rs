//! Keeps receipts, compact records of the results of the latest writes that other members proposed. A member whose disk
//! has stalled can't apply its clients' writes, so its relay target builds the responses from these receipts.
//!
//! ```text
//!   a receipt   length of the outline | request id | revision before | revision after | outline …
//! ```

use std::collections::{BTreeMap, VecDeque};

use super::{Command, Replied, Reply};
use crate::{
    mvcc::{self, DeferredRead, Op},
    types::{NodeId, Revision},
};

/// How many numbers precede the outline in a receipt: the outline's length, the request id, and the revisions before
/// and after the write.
const HEAD: usize = 4;

/// The maximum number of `i64`s in the receipts of one proposer. That is about 12,000 typical receipts, and leaves
/// space for one more within 512 KiB.
const NUMBERS_MAX: usize = 60_000;

/// If receipts of more than this many proposers are stored, most of those members have left the cluster, and all
/// receipts are dropped.
const PROPOSERS_MAX: usize = 16;

/// The results of recent writes that other members proposed, kept for responding on behalf of a degraded member. Each
/// proposer has its own queue, keyed by the 16 bits that begin its request ids. A degraded member stops proposing, so
/// its receipts are not evicted.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Receipts(BTreeMap<u16, VecDeque<i64>>);

/// The rebuilt result of a write: its reply, the store's revision after it, and the reads that fetch the key-values
/// omitted from the reply.
pub(crate) type Receipt = (Reply, Revision, Vec<DeferredRead>);

/// Returns the low 16 bits of the id of the member that proposed a request, which are the top bits of the request id.
fn proposer(request: u64) -> u16 {
    (request >> 48) as u16
}

impl Receipts {
    /// Records a receipt for each successful key or lease write in `replies` that a member other than `me` proposed,
    /// evicting that proposer's oldest receipts as needed.
    pub fn keep(&mut self, me: NodeId, replies: &[Replied]) {
        if self.0.len() > PROPOSERS_MAX {
            self.0.clear();
        }

        let mut outline = Vec::new();
        for Replied { id, revision, reply, .. } in replies {
            if proposer(*id) == me.0 as u16 {
                continue;
            }
            let has_changed = match reply {
                Ok(Reply::Put(_)) => true,
                Ok(Reply::Txn(txn)) => txn.outline(&mut outline),
                Ok(Reply::Delete(delete)) => {
                    outline.push(delete.deleted);
                    delete.deleted > 0
                }
                Ok(Reply::LeaseGrant { ttl, .. }) => {
                    outline.push(*ttl);
                    false
                }
                Ok(Reply::LeaseRevoke) => false,
                Ok(Reply::Range(_) | Reply::Compact | Reply::LeaseCheckpoint | Reply::Alarms(_))
                | Ok(Reply::Members(_) | Reply::Auth(_) | Reply::Done)
                | Err(_) => continue,
            };

            let revision_before = if has_changed { revision.0 - 1 } else { revision.0 };
            let numbers = self.0.entry(proposer(*id)).or_default();
            numbers.extend([outline.len() as i64, *id as i64, revision_before, revision.0]);
            numbers.extend(outline.drain(..));
            while numbers.len() > NUMBERS_MAX {
                let oldest_receipt_len = HEAD + numbers[0] as usize;
                numbers.drain(..oldest_receipt_len);
            }
        }
    }

    /// Rebuilds the result of request `id` from its receipt and its original `command`. Returns `None` if there is no
    /// receipt, or it does not match the command.
    pub fn find(&self, id: u64, command: &Command) -> Option<Receipt> {
        let numbers = self.0.get(&proposer(id))?;
        let mut start = 0;
        let outline_len = loop {
            let outline_len = *numbers.get(start)? as usize;
            let request_id = numbers[start + 1] as u64;
            if request_id == id {
                break outline_len;
            }
            start += HEAD + outline_len;
        };
        let before = Revision(numbers[start + 2]);
        let after = Revision(numbers[start + 3]);
        let outline: Vec<i64> = numbers.range(start + HEAD..).take(outline_len).copied().collect();

        let write = match (command.clone(), &outline[..]) {
            (Command::Put(put), _) => Op::Put(put),
            (Command::Delete(delete), _) => Op::Delete(delete),
            (Command::Txn(txn), _) => Op::Txn(txn),
            (Command::LeaseGrant { id, .. }, &[ttl]) => {
                return Some((Reply::LeaseGrant { id, ttl }, after, Vec::new()));
            }
            (Command::LeaseRevoke { .. }, []) => return Some((Reply::LeaseRevoke, after, Vec::new())),
            (_, _) => return None,
        };
        let (response, reads) = mvcc::from_outline(&write, before, &outline)?;
        Some((Reply::of_operation(response), after, reads))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaseId;

    #[test]
    fn busy_proposer_evicts_only_its_own_receipts() {
        let mut receipts = Receipts::default();
        let lease = LeaseId(7);
        let reply = |id: u64| Reply::LeaseGrant { id: lease, ttl: (id & 0xffff) as i64 };
        let own = 1 << 48;
        let degraded = 0xffff << 48 | 5;
        let busy = 3 << 48;
        for id in [own, degraded].into_iter().chain(busy..=busy + 20_000) {
            receipts
                .keep(NodeId(1), &[Replied { id, command: "", revision: Revision(9), reply: Ok(reply(id)) }]);
        }
        for (id, is_kept) in
            [(own, false), (degraded, true), (degraded + 1, false), (busy, false), (busy + 20_000, true)]
        {
            let found = receipts.find(id, &Command::LeaseGrant { id: lease, ttl: 0 });
            assert_eq!(found.map(|found| (found.0, found.1)), is_kept.then(|| (reply(id), Revision(9))));
        }
    }
}
