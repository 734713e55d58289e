//! Infers, for `utl log`, the revisions of WAL entries that the backend has already applied.
//!
//! It walks backward from the last applied entry, and tracks every revision that the store may have had after each
//! entry. For each candidate there are two possibilities. The entry may have created that revision, unless the changes
//! stored for the revision don't match the entry. Or the entry may have changed nothing, unless it would certainly have
//! written in that state. A candidate is dropped at an entry for which neither is possible. An entry's revision is
//! certain if all surviving candidates agree on it. Where the revisions are compacted, fewer candidates can be ruled
//! out.

use std::collections::BTreeSet;

use crate::{
    auth::{Action, Need, Who},
    error::Fault,
    mvcc::{self, Compare, KvBytes, Op, RangeRequest},
    raft::{Entry, Payload},
    state::{AlarmAction, AlarmKind, Command, Machine, Request},
    table::{Scan, Table, Tables},
    types::{KeyRange, KeyValue, LeaseId, RangeEnd, Revision, SubRevision},
    wire::command,
};

/// The candidates for the store's revision after one log entry, as bit sets. Bit `n` stands for the revision
/// `highest - n`.
struct Candidates {
    highest: Revision,
    /// A bit set of the candidate revisions at which the entry may have changed nothing.
    idle: u64,
    /// A bit set of the candidate revisions that the entry may have created by changing a key.
    wrote: u64,
}

impl Candidates {
    /// Returns the bit set of revisions that the store may have had before the entry. The top bit of `wrote` must be
    /// clear, or it would be shifted out.
    fn before(&self) -> u64 {
        self.idle | self.wrote << 1
    }
}

/// Returns the store's revision after each of `entries`, or `None` where it can't be inferred with certainty. The last
/// of `entries` must be the last entry that `machine` has applied.
pub fn infer<T: Tables>(machine: &Machine<T>, entries: &[Entry]) -> Result<Vec<Option<Revision>>, Fault> {
    let mut earlier = EarlierState::new(machine);
    let mut highest = machine.store().revision();
    let mut possible = 1u64;
    let mut all = Vec::new();
    for entry in entries.iter().rev() {
        let request = match &entry.payload {
            Payload::Command(bytes) => match command::decode(bytes) {
                Ok(request) => Some(request),
                Err(_) => break,
            },
            Payload::Empty | Payload::Change(_) => None,
        };
        let mut candidates = Candidates { highest, idle: possible, wrote: 0 };
        if let Some(request) = &request {
            for bit in (0..u64::BITS).filter(|bit| possible >> bit & 1 == 1) {
                let revision = Revision(highest.0 - i64::from(bit));
                candidates.idle ^= u64::from(earlier.must_write(request, revision)?) << bit;
                candidates.wrote |= u64::from(earlier.may_have_made(&request.command, revision)?) << bit;
            }
            earlier.step_back(&request.command);
        }
        if candidates.wrote.leading_zeros() == 0 {
            // The candidates no longer fit in 64 bits.
            break;
        }
        let before = candidates.before();
        if before == 0 {
            return Err(Fault::corrupt(format!("WAL entry {} does not match the backend", entry.index)));
        }
        highest = Revision(highest.0 - i64::from(before.trailing_zeros()));
        possible = before >> before.trailing_zeros();
        all.push(candidates);
    }
    let mut revisions = vec![None; entries.len() - all.len()];
    for candidates in all.iter().rev() {
        let before = possible << candidates.before().trailing_zeros();
        possible = (candidates.idle & before) | (candidates.wrote & before >> 1);
        let revision = Revision(candidates.highest.0 - i64::from(possible.trailing_zeros()));
        revisions.push(possible.is_power_of_two().then_some(revision));
    }
    Ok(revisions)
}

/// What is known about the state machine at the point in the log that the backward walk has reached: its alarms,
/// permissions and leases.
struct EarlierState<'m, T: Tables> {
    machine: &'m Machine<T>,
    /// Whether it is certain that no NOSPACE or CORRUPT alarm was active at this point in the log.
    no_alarm: bool,
    /// Whether it is certain that the backend's current permissions also apply at this point in the log.
    same_permissions: bool,
    /// The leases that certainly existed at this point in the log.
    leases: BTreeSet<LeaseId>,
}

impl<'m, T: Tables> EarlierState<'m, T> {
    fn new(machine: &'m Machine<T>) -> Self {
        let no_alarm =
            ![AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().any(|kind| machine.alarms().any(kind));
        Self {
            machine,
            no_alarm,
            same_permissions: true,
            leases: machine.leases().iter().map(|(id, _)| id).collect(),
        }
    }

    /// Moves the backward walk to just before `command`, and forgets any certainty about the state that the command may
    /// have changed.
    fn step_back(&mut self, command: &Command) {
        match command {
            Command::Alarm { action: AlarmAction::Deactivate, .. } => self.no_alarm = false,
            Command::Auth(Action::Disable) => self.same_permissions = false,
            Command::Auth(action) if action.changes() && self.machine.auth().enabled() => {
                self.same_permissions = false
            }
            Command::LeaseGrant { id, .. } => drop(self.leases.remove(id)),
            _ => {}
        }
    }

    /// Returns whether `request` would certainly change a key if it were applied to the store at `revision`.
    fn must_write(&self, request: &Request, revision: Revision) -> Result<bool, Fault> {
        let (op, needs) = match &request.command {
            Command::Put(put) => (Op::Put(put.clone()), Need::of_put(put)),
            Command::Delete(delete) => (Op::Delete(delete.clone()), Need::of_delete(delete)),
            Command::Txn(txn) => (Op::Txn(txn.clone()), Need::of_txn(txn)),
            _ => return Ok(false),
        };
        // The keys attached to a lease at that time are unknown, so require root, who may write all keys.
        let needs = needs
            .into_iter()
            .map(|need| if matches!(need, Need::WriteLeased(_)) { Need::Root } else { need });
        let who = Who { user: request.user.clone(), revision: request.auth_revision };
        let permitted =
            self.machine.auth().permits(&who, &needs.collect::<Vec<_>>(), self.machine.leases()).is_ok();
        Ok(self.no_alarm
            && self.same_permissions
            && permitted
            && self.is_valid(&op)
            && self.writes(&[op], revision)?)
    }

    /// Returns whether `op` certainly did not fail because of the store's contents, such as a missing lease or a
    /// compacted revision.
    fn is_valid(&self, op: &Op) -> bool {
        match op {
            Op::Put(put) => {
                !put.ignore_value
                    && !put.ignore_lease
                    && (put.lease.0 == 0 || self.leases.contains(&put.lease))
            }
            Op::Range(range) => range.revision == Revision(0),
            Op::Delete(_) => true,
            Op::Txn(txn) => txn.success.iter().chain(&txn.failure).all(|op| self.is_valid(op)),
            Op::Missing => false,
        }
    }

    /// Returns whether at least one of `ops` would certainly change a key at `revision`, assuming that the request is
    /// not rejected.
    fn writes(&self, ops: &[Op], revision: Revision) -> Result<bool, Fault> {
        for op in ops {
            let writes = match op {
                Op::Put(_) => true,
                Op::Delete(delete) => matches!(self.first_key(&delete.range, revision)?, Some(Some(_))),
                Op::Txn(txn) => match self.compares_hold(&txn.compare, revision)? {
                    Some(true) => self.writes(&txn.success, revision)?,
                    Some(false) => self.writes(&txn.failure, revision)?,
                    None => self.writes(&txn.success, revision)? && self.writes(&txn.failure, revision)?,
                },
                Op::Range(_) | Op::Missing => false,
            };
            if writes {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether all of a transaction's `compares` were true at `revision`, or `None` if that can't be
    /// determined.
    fn compares_hold(&self, compares: &[Compare], revision: Revision) -> Result<Option<bool>, Fault> {
        for compare in compares {
            let single = compare.range.end == RangeEnd::Single;
            let Some(kv) = self.first_key(&compare.range, revision)?.filter(|_| single) else {
                return Ok(None);
            };
            if !mvcc::holds_for_key(compare, kv.as_ref()) {
                return Ok(Some(false));
            }
        }
        Ok(Some(true))
    }

    /// Reads the first key of `range` at `revision`. Returns `Some(None)` if the range was empty, and `None` if the
    /// revision is compacted.
    fn first_key(&self, range: &KeyRange, revision: Revision) -> Result<Option<Option<KeyValue>>, Fault> {
        let request = RangeRequest { revision, limit: 1, ..RangeRequest::of(range.clone()) };
        let Ok(response) = mvcc::Error::split(self.machine.store().range(&request))? else { return Ok(None) };
        Ok(Some(response.kvs.first().map(decode).transpose()?))
    }

    fn may_have_made(&self, command: &Command, revision: Revision) -> Result<bool, Fault> {
        let op = match command {
            _ if revision <= Revision(1) => return Ok(false),
            Command::Put(put) => Op::Put(put.clone()),
            // A delete leaves no key in its range, so it can't have created this revision.
            Command::Delete(delete) if self.first_key(&delete.range, revision)?.flatten().is_some() => {
                return Ok(false);
            }
            Command::Delete(delete) => Op::Delete(delete.clone()),
            Command::Txn(txn) => Op::Txn(txn.clone()),
            Command::LeaseRevoke { id } => return self.may_have_revoked(*id, revision),
            _ => return Ok(false),
        };
        Ok(match self.stored_change(revision)? {
            Some((kv, deleted)) => explains(&op, &kv, deleted),
            None => revision <= self.machine.store().compacted(),
        })
    }

    fn may_have_revoked(&self, lease: LeaseId, revision: Revision) -> Result<bool, Fault> {
        let Some((kv, deleted)) = self.stored_change(revision)? else {
            return Ok(revision <= self.machine.store().compacted());
        };
        let before = self.first_key(&KeyRange::single(kv.key), Revision(revision.0 - 1))?;
        Ok(deleted && before.flatten().is_none_or(|before| before.lease == lease))
    }

    /// Returns the first key-value change that the backend still stores for `revision`, and whether it is a deletion.
    /// Returns `None` if none is stored.
    fn stored_change(&self, revision: Revision) -> Result<Option<(KeyValue, bool)>, Fault> {
        let [start, end] = [revision, revision.next()].map(|main| SubRevision { main, sub: 0 }.to_key(false));
        let mut change = None;
        self.machine.tables().scan(Table::Rev, &start, Some(&end), &mut |row, bytes| {
            let deleted = SubRevision::from_key(row).is_some_and(|(_, deleted)| deleted);
            change = Some((decode(&KvBytes(bytes.to_vec().into()))?, deleted));
            Ok(Scan::Stop)
        })?;
        Ok(change)
    }
}

fn decode(bytes: &KvBytes) -> Result<KeyValue, Fault> {
    bytes
        .decode()
        .map_err(|error| Fault::corrupt(format!("failed to read a revision of the backend: {error}")))
}

/// Returns whether `op` could have produced the stored change `kv`, which is a deletion if `deleted` is true.
fn explains(op: &Op, kv: &KeyValue, deleted: bool) -> bool {
    match op {
        Op::Put(put) => {
            let same =
                (put.ignore_value || put.value == kv.value) && (put.ignore_lease || put.lease == kv.lease);
            !deleted && put.key == kv.key && same
        }
        Op::Delete(delete) => deleted && delete.range.contains(&kv.key),
        Op::Txn(txn) => txn.success.iter().chain(&txn.failure).any(|op| explains(op, kv, deleted)),
        Op::Range(_) | Op::Missing => false,
    }
}
