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
        self.idle | (self.wrote << 1)
    }
}

/// The result of reading the first key of a range at a past revision.
enum FirstKey {
    Found(KeyValue),
    /// The range had no key at that revision.
    Absent,
    /// The store can't read that revision, because it is compacted.
    Unknown,
}

/// Returns the store's revision after each of `entries`, or `None` where it can't be inferred with certainty. The last
/// of `entries` must be the last entry that `machine` has applied.
pub fn infer<T: Tables>(machine: &Machine<T>, entries: &[Entry]) -> Result<Vec<Option<Revision>>, Fault> {
    let mut earlier = EarlierState::new(machine);
    let mut highest = machine.store().revision();
    let mut possible = 1u64;
    let mut newest_first = Vec::new();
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
            for bit in 0..u64::BITS {
                let mask = 1u64 << bit;
                if possible & mask == 0 {
                    continue;
                }
                let revision = Revision(highest.0 - i64::from(bit));
                if earlier.must_write(request, revision)? {
                    candidates.idle &= !mask;
                }
                if earlier.may_have_made(&request.command, revision)? {
                    candidates.wrote |= mask;
                }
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
        newest_first.push(candidates);
    }

    // Walk forward again, and keep only the candidates that follow from one that has survived the backward walk.
    let mut revisions = vec![None; entries.len() - newest_first.len()];
    for candidates in newest_first.iter().rev() {
        let before = possible << candidates.before().trailing_zeros();
        possible = (candidates.idle & before) | (candidates.wrote & (before >> 1));
        let revision = Revision(candidates.highest.0 - i64::from(possible.trailing_zeros()));
        let is_certain = possible.is_power_of_two();
        revisions.push(if is_certain { Some(revision) } else { None });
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
            Command::LeaseGrant { id, .. } => {
                self.leases.remove(id);
            }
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
        let needs: Vec<_> = needs
            .into_iter()
            .map(|need| if matches!(need, Need::WriteLeased(_)) { Need::Root } else { need })
            .collect();
        let who = Who { user: request.user.clone(), revision: request.auth_revision };
        let permitted = self.machine.auth().permits(&who, &needs, self.machine.leases()).is_ok();
        let was_accepted = self.no_alarm && self.same_permissions && permitted && self.is_valid(&op);
        if !was_accepted {
            return Ok(false);
        }
        self.writes(&[op], revision)
    }

    /// Returns whether `op` certainly did not fail because of the store's contents, such as a missing lease or a
    /// compacted revision.
    fn is_valid(&self, op: &Op) -> bool {
        match op {
            Op::Put(put) => {
                let needs_existing_key = put.ignore_value || put.ignore_lease;
                let lease_is_valid = put.lease.0 == 0 || self.leases.contains(&put.lease);
                !needs_existing_key && lease_is_valid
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
                Op::Delete(delete) => matches!(self.first_key(&delete.range, revision)?, FirstKey::Found(_)),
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
            let kv = match self.first_key(&compare.range, revision)? {
                FirstKey::Found(kv) => Some(kv),
                FirstKey::Absent => None,
                FirstKey::Unknown => return Ok(None),
            };
            // Only the first key has been read, which does not decide a compare of a whole range.
            if compare.range.end != RangeEnd::Single {
                return Ok(None);
            }
            if !mvcc::holds_for_key(compare, kv.as_ref()) {
                return Ok(Some(false));
            }
        }
        Ok(Some(true))
    }

    /// Reads the first key of `range` at `revision`.
    fn first_key(&self, range: &KeyRange, revision: Revision) -> Result<FirstKey, Fault> {
        let request = RangeRequest { revision, limit: 1, ..RangeRequest::of(range.clone()) };
        let Ok(response) = mvcc::Error::split(self.machine.store().range(&request))? else {
            return Ok(FirstKey::Unknown);
        };
        match response.kvs.first() {
            Some(bytes) => decode(bytes).map(FirstKey::Found),
            None => Ok(FirstKey::Absent),
        }
    }

    /// Returns whether `command` may be the one that created `revision`.
    fn may_have_made(&self, command: &Command, revision: Revision) -> Result<bool, Fault> {
        // An empty store starts at revision 1.
        if revision <= Revision(1) {
            return Ok(false);
        }
        let op = match command {
            Command::Put(put) => Op::Put(put.clone()),
            Command::Delete(delete) => {
                // A delete leaves no key in its range, so it can't have created a revision that has one.
                if let FirstKey::Found(_) = self.first_key(&delete.range, revision)? {
                    return Ok(false);
                }
                Op::Delete(delete.clone())
            }
            Command::Txn(txn) => Op::Txn(txn.clone()),
            Command::LeaseRevoke { id } => return self.may_have_revoked(*id, revision),
            _ => return Ok(false),
        };
        Ok(match self.stored_change(revision)? {
            Some(StoredChange { kv, deleted }) => explains(&op, &kv, deleted),
            None => revision <= self.machine.store().compacted(),
        })
    }

    fn may_have_revoked(&self, lease: LeaseId, revision: Revision) -> Result<bool, Fault> {
        let Some(StoredChange { kv, deleted }) = self.stored_change(revision)? else {
            return Ok(revision <= self.machine.store().compacted());
        };
        let before = self.first_key(&KeyRange::single(kv.key), Revision(revision.0 - 1))?;
        let may_have_had_lease = match before {
            FirstKey::Found(before) => before.lease == lease,
            FirstKey::Absent | FirstKey::Unknown => true,
        };
        Ok(deleted && may_have_had_lease)
    }

    /// Returns the first key-value change that the backend still stores for `revision`, if any.
    fn stored_change(&self, revision: Revision) -> Result<Option<StoredChange>, Fault> {
        let start = SubRevision { main: revision, sub: 0 }.to_key(false);
        let end = SubRevision { main: revision.next(), sub: 0 }.to_key(false);
        let mut change = None;
        self.machine.tables().scan(Table::Rev, &start, Some(&end), &mut |row, bytes| {
            let deleted = SubRevision::from_key(row).is_some_and(|(_, deleted)| deleted);
            let kv = decode(&KvBytes(bytes.to_vec().into()))?;
            change = Some(StoredChange { kv, deleted });
            Ok(Scan::Stop)
        })?;
        Ok(change)
    }
}

/// One change to a key, as the backend stores it.
struct StoredChange {
    kv: KeyValue,
    deleted: bool,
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
            let value_matches = put.ignore_value || put.value == kv.value;
            let lease_matches = put.ignore_lease || put.lease == kv.lease;
            !deleted && put.key == kv.key && value_matches && lease_matches
        }
        Op::Delete(delete) => deleted && delete.range.contains(&kv.key),
        Op::Txn(txn) => txn.success.iter().chain(&txn.failure).any(|op| explains(op, kv, deleted)),
        Op::Range(_) | Op::Missing => false,
    }
}
