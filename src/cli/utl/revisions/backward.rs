//! Infers the revisions of entries that a backend has applied already.
//!
//! From the last entry backward, it follows every revision that the store may have been at. An entry may have made
//! that revision, unless the stored changes of it are not the entry's. Or it may have changed nothing, unless it must
//! have written in that state. A guess ends at an entry for which neither is possible. An entry's revision is certain
//! if all guesses that survive agree on it. Where the history is compacted, fewer guesses end.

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

/// The guesses about one entry. Bit `n` stands for the revision `highest - n` after the entry.
struct Guesses {
    highest: Revision,
    /// The entry may have left the store at this revision.
    idle: u64,
    /// The entry may have made this revision.
    wrote: u64,
}

impl Guesses {
    /// The revisions before the entry. The last bit of `wrote` must be clear.
    fn before(&self) -> u64 {
        self.idle | self.wrote << 1
    }
}

/// The revision after each of `entries`, which end with the last one that `machine` has applied.
pub fn infer<T: Tables>(machine: &Machine<T>, entries: &[Entry]) -> Result<Vec<Option<Revision>>, Fault> {
    let mut past = Past::new(machine);
    let (mut highest, mut possible, mut all) = (machine.store().revision(), 1u64, Vec::new());
    for entry in entries.iter().rev() {
        let request = match &entry.payload {
            Payload::Command(bytes) => match command::decode(bytes) {
                Ok(request) => Some(request),
                Err(_) => break,
            },
            Payload::Empty | Payload::Change(_) => None,
        };
        let mut guesses = Guesses { highest, idle: possible, wrote: 0 };
        if let Some(request) = &request {
            for bit in (0..u64::BITS).filter(|bit| possible >> bit & 1 == 1) {
                let revision = Revision(highest.0 - i64::from(bit));
                guesses.idle ^= u64::from(past.must_write(request, revision)?) << bit;
                guesses.wrote |= u64::from(past.may_have_made(&request.command, revision)?) << bit;
            }
            past.cross(&request.command);
        }
        if guesses.wrote.leading_zeros() == 0 {
            // There are too many guesses to follow.
            break;
        }
        let before = guesses.before();
        if before == 0 {
            return Err(Fault::corrupt(format!("WAL entry {} does not match the backend", entry.index)));
        }
        (highest, possible) =
            (Revision(highest.0 - i64::from(before.trailing_zeros())), before >> before.trailing_zeros());
        all.push(guesses);
    }
    let mut revisions = vec![None; entries.len() - all.len()];
    for guesses in all.iter().rev() {
        let before = possible << guesses.before().trailing_zeros();
        possible = (guesses.idle & before) | (guesses.wrote & before >> 1);
        let revision = Revision(guesses.highest.0 - i64::from(possible.trailing_zeros()));
        revisions.push(possible.is_power_of_two().then_some(revision));
    }
    Ok(revisions)
}

/// What is known about the state before the entries that were crossed.
struct Past<'m, T: Tables> {
    machine: &'m Machine<T>,
    /// Whether it is certain that no alarm was raised.
    no_alarm: bool,
    /// Whether it is certain that requests were permitted as they are now.
    same_permissions: bool,
    /// Leases that certainly existed.
    leases: BTreeSet<LeaseId>,
}

impl<'m, T: Tables> Past<'m, T> {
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

    /// Goes back to before a command.
    fn cross(&mut self, command: &Command) {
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

    /// Whether the request certainly changes a key if it is applied at this revision.
    fn must_write(&self, request: &Request, revision: Revision) -> Result<bool, Fault> {
        let (op, needs) = match &request.command {
            Command::Put(put) => (Op::Put(put.clone()), Need::of_put(put)),
            Command::Delete(delete) => (Op::Delete(delete.clone()), Need::of_delete(delete)),
            Command::Txn(txn) => (Op::Txn(txn.clone()), Need::of_txn(txn)),
            _ => return Ok(false),
        };
        // Which keys a lease had is not known, but root may write them all.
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

    /// Whether nothing in the store can have made the operation fail.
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

    /// Whether one of these operations certainly changes a key, unless they are refused.
    fn writes(&self, ops: &[Op], revision: Revision) -> Result<bool, Fault> {
        for op in ops {
            let writes = match op {
                Op::Put(_) => true,
                Op::Delete(delete) => matches!(self.first_key(&delete.range, revision)?, Some(Some(_))),
                Op::Txn(txn) => match self.hold(&txn.compare, revision)? {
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

    /// Whether all compares held at this revision; None if that is not known.
    fn hold(&self, compares: &[Compare], revision: Revision) -> Result<Option<bool>, Fault> {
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

    /// The first key of a range at this revision, if it had any. None if the revision is compacted.
    fn first_key(&self, range: &KeyRange, revision: Revision) -> Result<Option<Option<KeyValue>>, Fault> {
        let request = RangeRequest { revision, limit: 1, ..RangeRequest::of(range.clone()) };
        let Ok(response) = mvcc::Error::split(self.machine.store().range(&request))? else { return Ok(None) };
        Ok(Some(response.kvs.first().map(decode).transpose()?))
    }

    fn may_have_made(&self, command: &Command, revision: Revision) -> Result<bool, Fault> {
        let op = match command {
            _ if revision <= Revision(1) => return Ok(false),
            Command::Put(put) => Op::Put(put.clone()),
            // It leaves no key in its range.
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

    /// One of the changes of a revision that are still stored, and whether it is a deletion.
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

/// Whether an operation can have made this change.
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
