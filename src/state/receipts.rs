//! The results of the latest writes of each other member, a few numbers for each. A member whose disk stalls can't apply its
//! clients' writes, so its stand-in responds to them from here.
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

/// The numbers in front of an outline.
const HEAD: usize = 4;

/// For each proposer: about 12,000 usual receipts, which leave room for a new one in 512 KiB.
const NUMBERS_MAX: usize = 60_000;

/// Beyond so many proposers, most have left the cluster.
const PROPOSERS_MAX: usize = 16;

/// By the 16 bits of their proposer's id with which request ids begin. A sick member stops proposing, so its receipts stay.
#[derive(Debug, Default)]
pub(crate) struct Receipts(BTreeMap<u16, VecDeque<i64>>);

/// A write's reply, the store's revision after it, and the reads that the reply lacks.
pub(crate) type Receipt = (Reply, Revision, Vec<DeferredRead>);

/// The low bits of the id of the member that has made this request id.
pub(crate) fn proposer(request: u64) -> u16 {
    (request >> 48) as u16
}

impl Receipts {
    /// Keeps the receipts of the writes of keys and leases that members other than `me` have proposed.
    pub fn keep(&mut self, me: NodeId, replies: &[Replied]) {
        if self.0.len() > PROPOSERS_MAX {
            self.0.clear();
        }
        let mut outline = Vec::new();
        for Replied { id, revision, reply, .. } in
            replies.iter().filter(|replied| proposer(replied.id) != me.0 as u16)
        {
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
            let numbers = self.0.entry(proposer(*id)).or_default();
            numbers.extend([
                outline.len() as i64,
                *id as i64,
                revision.0 - i64::from(has_changed),
                revision.0,
            ]);
            numbers.extend(outline.drain(..));
            while numbers.len() > NUMBERS_MAX {
                numbers.drain(..HEAD + numbers[0] as usize);
            }
        }
    }

    /// The receipt of the request `id`, which had this command.
    pub fn find(&self, id: u64, command: &Command) -> Option<Receipt> {
        let (numbers, mut at) = (self.0.get(&proposer(id))?, 0);
        while *numbers.get(at + 1)? != id as i64 {
            at += HEAD + numbers[at] as usize;
        }
        let outline: Vec<i64> = numbers.range(at + HEAD..).take(numbers[at] as usize).copied().collect();
        let (before, after) = (Revision(numbers[at + 2]), Revision(numbers[at + 3]));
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
    fn a_busy_proposer_pushes_out_only_its_own_receipts() {
        let (mut receipts, lease) = (Receipts::default(), LeaseId(7));
        let reply = |id: u64| Reply::LeaseGrant { id: lease, ttl: (id & 0xffff) as i64 };
        let (own, sick, busy) = (1 << 48, 0xffff << 48 | 5, 3 << 48);
        for id in [own, sick].into_iter().chain(busy..=busy + 20_000) {
            receipts
                .keep(NodeId(1), &[Replied { id, command: "", revision: Revision(9), reply: Ok(reply(id)) }]);
        }
        for (id, is_kept) in
            [(own, false), (sick, true), (sick + 1, false), (busy, false), (busy + 20_000, true)]
        {
            let found = receipts.find(id, &Command::LeaseGrant { id: lease, ttl: 0 });
            assert_eq!(found.map(|found| (found.0, found.1)), is_kept.then(|| (reply(id), Revision(9))));
        }
    }
}
