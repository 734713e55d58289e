//! The states that a cluster went through, read from its ledger, and which of them each call may have seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bytes::Bytes;
use kontiki::{
    table::{Table, Write},
    wire::authpb,
};
use prost::Message;

use super::{
    cluster::Cluster,
    rows::{Ledger, Row},
    store::{Store, User, is_change},
};
use crate::{
    check::{
        kv::{
            claims::claim,
            model::Model,
            order::Written,
            types::{Kv, show},
        },
        violation::Violation,
    },
    history::{Call, History, Micros, Op, Outcome, Reply},
};

/// States by their numbers. State 0 is the empty cluster's.
pub(super) type Window = RangeInclusive<usize>;

/// The cluster after one change.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    /// When the first member came to it.
    pub at: Micros,
    /// How many rows were written up to it.
    rows: usize,
    /// The last index of the batch that it came with. A change of users or roles has a batch of its own.
    pub index: u64,
    pub revision: i64,
    /// Its users and roles, by their place in [`States::stores`].
    pub store: usize,
    /// How many leases it has.
    pub leases: usize,
    /// The revision that it is compacted to; -1 before the first compaction.
    pub compacted: i64,
    /// Its members and alarms, by their place in [`States::clusters`].
    pub cluster: usize,
}

/// A lease from one grant of its id to the next end.
#[derive(Clone, Debug)]
pub(super) struct Generation {
    pub ttl: i64,
    /// The first state with it.
    pub granted: usize,
    /// The first state without it.
    pub ended: Option<usize>,
    /// The states that came with a checkpoint of it, and the seconds left; 0 for all.
    pub checkpoints: Vec<(usize, i64)>,
}

impl Generation {
    /// The states of a window that have it.
    pub fn within(&self, window: &Window) -> Window {
        self.granted.max(*window.start())
            ..=self.ended.map_or(usize::MAX, |ended| ended - 1).min(*window.end())
    }
}

/// `leasepb.Lease`.
#[derive(Clone, PartialEq, Message)]
struct LeaseRow {
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(int64, tag = "3")]
    remaining: i64,
}

/// Whether a write gives a lease a checkpoint.
pub fn is_checkpoint(write: &Write) -> bool {
    matches!(write, Write::Put(Table::Lease, _, row) if LeaseRow::decode(&row[..]).is_ok_and(|row| row.remaining > 0))
}

pub(super) struct States<'a> {
    pub history: &'a History,
    pub ledger: &'a Ledger,
    pub all: Vec<State>,
    /// The keys at all revisions.
    pub keys: Model,
    pub leases: BTreeMap<i64, Vec<Generation>>,
    /// Each value that users and roles had, and the first state with it.
    pub stores: Vec<(usize, Store)>,
    /// Each value that members and alarms had.
    clusters: Vec<Cluster>,
    /// The keys that were ever on each lease.
    leased: BTreeMap<i64, BTreeSet<Bytes>>,
    /// For each member, the answers that show how far it had come: their ends, their starts and the states, by their ends.
    barriers: BTreeMap<u32, Vec<(Micros, Micros, usize)>>,
}

/// A rule that the rows break, and how.
type Wrong = (&'static str, String);

fn unreadable(row: &Row) -> Wrong {
    ("state/row", format!("the row {} of the table {:?} does not decode", show(&row.key), row.table))
}

fn number(row: &Row, bytes: &[u8]) -> Result<i64, Wrong> {
    bytes.first_chunk().copied().map(i64::from_be_bytes).ok_or_else(|| unreadable(row))
}

fn decoded<M: Message + Default>(row: &Row) -> Result<Option<M>, Wrong> {
    row.value.clone().map(M::decode).transpose().map_err(|_| unreadable(row))
}

/// Whether a member answers a call only when it has applied all that was committed before.
fn is_barrier(op: &Op) -> bool {
    claim(0, op).is_some_and(|claim| !claim.serializable)
        || is_change(&op.call) && op.outcome.reply().is_some()
        || matches!(op.outcome.reply(), Some(Reply::LeaseGrant(_) | Reply::LeaseRevoke(_)))
        || matches!((&op.call, &op.outcome), (Call::Authenticate(_) | Call::AuthStatus(_), Outcome::Ok(_)))
}

impl<'a> States<'a> {
    /// Reads a ledger. Fails if its rows contradict each other.
    pub fn of(history: &'a History, ledger: &'a Ledger) -> Result<Self, Violation> {
        let revision = history.settings.first_revision;
        let first = State {
            at: Micros(0),
            rows: 0,
            index: 0,
            revision,
            store: 0,
            leases: 0,
            compacted: -1,
            cluster: 0,
        };
        let (leases, leased, barriers) = Default::default();
        let (all, keys, stores) = (vec![first], Model::new(revision), vec![(0, Store::default())]);
        let clusters = vec![Cluster::default()];
        let mut states = Self { history, ledger, clusters, all, keys, leases, stores, leased, barriers };
        let mut state = first;
        while let Some(row) = ledger.rows.get(state.rows) {
            (state.at, state.index) = (row.at, row.index);
            let read = match row.table {
                Table::Rev => states.read_revision(&mut state),
                Table::Lease => states.read_lease(&mut state),
                Table::Meta | Table::Members | Table::Alarm => states.read_cluster(&mut state),
                _ => states.read_store(&mut state),
            };
            if let Err((rule, text)) = read {
                return Err(Violation { rule, text, ops: Vec::new(), watches: Vec::new(), at: row.at });
            }
            states.all.push(state);
        }
        for op in history.ops.iter().filter(|op| is_barrier(op)) {
            let passed = states.passed(op);
            states.barriers.entry(op.member).or_default().push((end_of(op), op.start, passed));
        }
        states.barriers.values_mut().for_each(|barriers| barriers.sort_unstable());
        Ok(states)
    }

    /// A state that a member has come to when it answers a call that is a barrier.
    fn passed(&self, op: &Op) -> usize {
        let before = self.before(op.start);
        let shown = self.all.partition_point(|state| Some(state.revision) < revision_of(op));
        // The others are answered, too, if all is as they ask already.
        let changes = is_change(&op.call)
            && !matches!(op.call, Call::AuthEnable(_) | Call::AuthDisable(_) | Call::UserGrantRole(_));
        let next = self.stores.get(self.all[before].store + 1).filter(|_| changes);
        before.max(shown).max(next.map_or(0, |(state, _)| *state)).min(*self.window(op).end())
    }

    fn read_revision(&mut self, state: &mut State) -> Result<(), Wrong> {
        state.revision += 1;
        let mut kvs = Vec::new();
        for row in &self.ledger.rows[state.rows..] {
            if row.table != Table::Rev || number(row, &row.key)? != state.revision {
                break;
            }
            let kv = Kv { mod_revision: state.revision, ..decoded(row)?.unwrap_or_default() };
            if kv.lease != 0 {
                if self.generations(kv.lease).last().is_none_or(|last| last.ended.is_some()) {
                    let text =
                        format!("{} was put on lease {:x}, which did not exist", show(&kv.key), kv.lease);
                    return Err(("lease/phantom", text));
                }
                self.leased.entry(kv.lease).or_default().insert(kv.key.clone());
            }
            kvs.push(kv);
        }
        if kvs.is_empty() {
            return Err(("state/row", format!("no row of revision {} was written", state.revision)));
        }
        state.rows += kvs.len();
        self.keys.force(kvs);
        Ok(())
    }

    fn read_lease(&mut self, state: &mut State) -> Result<(), Wrong> {
        let (row, now) = (&self.ledger.rows[state.rows], self.all.len());
        let id = number(row, &row.key)?;
        state.rows += 1;
        let generations = self.leases.entry(id).or_default();
        match (decoded::<LeaseRow>(row)?, generations.last_mut().filter(|last| last.ended.is_none())) {
            (Some(LeaseRow { ttl, remaining: 0 }), None) => {
                generations.push(Generation { ttl, granted: now, ended: None, checkpoints: Vec::new() });
                state.leases += 1;
            }
            (Some(new), Some(old)) if new.ttl == old.ttl => old.checkpoints.push((now, new.remaining)),
            (None, Some(old)) => {
                old.ended = Some(now);
                state.leases -= 1;
                let Some(keys) = self.keys.leased(id).cloned() else { return Ok(()) };
                let read = self.read_revision(state).is_ok();
                let changes = self.keys.changes(state.revision);
                let deleted = changes.iter().map(|change| change.kv.is_deletion().then_some(&change.kv.key));
                if !read || !deleted.eq(keys.iter().map(Some)) {
                    let text = format!("lease {id:x} ended, and its keys were not deleted in one revision");
                    return Err(("lease/revoked", text));
                }
            }
            (new, old) => return Err(("lease/row", format!("lease {id:x} went from {old:?} to {new:?}"))),
        }
        Ok(())
    }

    /// A change ends with the new auth revision, or with turning authorization on, which has none.
    fn read_store(&mut self, state: &mut State) -> Result<(), Wrong> {
        let mut store = self.stores[state.store].1.clone();
        for row in &self.ledger.rows[state.rows..] {
            let name = String::from_utf8_lossy(&row.key).into_owned();
            let value = row.value.as_deref().unwrap_or_default();
            let mut last = false;
            match row.table {
                Table::AuthUsers => {
                    store.users.remove(&name);
                    store.users.extend(decoded::<authpb::User>(row)?.map(|user| {
                        let no_password = user.options.is_some_and(|options| options.no_password);
                        (
                            name,
                            User {
                                hash: user.password,
                                no_password,
                                roles: user.roles.into_iter().collect(),
                            },
                        )
                    }));
                }
                Table::AuthRoles => {
                    store.roles.remove(&name);
                    store.roles.extend(decoded::<authpb::Role>(row)?.map(|role| (name, role.key_permission)));
                }
                Table::Auth if name == "authEnabled" => (store.enabled, last) = (value == [1], value == [1]),
                Table::Auth => (store.revision, last) = (number(row, value)? as u64, true),
                _ => break,
            }
            state.rows += 1;
            if last {
                break;
            }
        }
        state.store = self.stores.len();
        self.stores.push((self.all.len(), store));
        Ok(())
    }

    /// Reads a compaction, or a change of one member or alarm.
    fn read_cluster(&mut self, state: &mut State) -> Result<(), Wrong> {
        let row = &self.ledger.rows[state.rows];
        state.rows += 1;
        if row.table == Table::Meta {
            state.compacted = number(row, row.value.as_deref().unwrap_or_default())?;
        } else {
            self.clusters.push(self.clusters[state.cluster].after(row).ok_or_else(|| unreadable(row))?);
            state.cluster += 1;
        }
        Ok(())
    }

    /// What the oracles of keys and watches need.
    pub fn into_written(self) -> Written {
        let steps = |of: fn(&State) -> i64| {
            let changes = self.all.windows(2).filter(|pair| of(&pair[0]) != of(&pair[1]));
            changes.map(|pair| (of(&pair[1]), pair[1].at)).collect()
        };
        let mut lease_ends = BTreeMap::new();
        for (id, generations) in &self.leases {
            let ends = generations.iter().filter_map(|generation| generation.ended);
            let with_keys = ends.filter(|ended| self.all[ended - 1].revision < self.all[*ended].revision);
            lease_ends.extend(with_keys.map(|ended| (self.all[ended].revision, *id)));
        }
        let (revisions, compactions) = (steps(|state| state.revision), steps(|state| state.compacted));
        Written { keys: self.keys, revisions, compactions, lease_ends }
    }

    pub fn cluster(&self, state: usize) -> &Cluster {
        &self.clusters[self.all[state].cluster]
    }

    pub fn has_lease(&self, lease: i64, state: usize) -> bool {
        self.generations(lease).iter().any(|generation| !generation.within(&(state..=state)).is_empty())
    }

    pub fn generations(&self, lease: i64) -> &[Generation] {
        self.leases.get(&lease).map_or(&[], Vec::as_slice)
    }

    /// The keys of a lease in a state.
    pub fn keys_of(&self, lease: i64, state: usize) -> impl Iterator<Item = &Bytes> {
        let revision = self.all[state].revision;
        let all = self.leased.get(&lease).into_iter().flatten();
        all.filter(move |key| self.keys.get(key, revision).is_some_and(|kv| kv.lease == lease))
    }

    pub fn store(&self, state: usize) -> &Store {
        &self.stores[self.all[state].store].1
    }

    /// The values that users and roles had in a window.
    pub fn stores_in(&self, window: &Window) -> impl Iterator<Item = &Store> {
        let (first, last) = (self.all[*window.start()].store, self.all[*window.end()].store);
        self.stores[first..=last].iter().map(|(_, store)| store)
    }

    /// The newest state that some member had come to before a moment.
    fn before(&self, at: Micros) -> usize {
        self.all.partition_point(|state| state.at < at).saturating_sub(1)
    }

    /// The states that a linearizable call may have seen or made.
    pub fn window(&self, op: &Op) -> Window {
        self.before(op.start)..=self.before(end_of(op).after(Micros(1)))
    }

    /// When a member last started before `to`. A start may take it back to its last flush.
    fn last_up(&self, member: u32, to: Micros) -> Micros {
        let ups = self.history.ups.iter().filter(|up| up.member == member && up.at <= to);
        ups.map(|up| up.at).max().unwrap_or_default()
    }

    /// The states that a member's own backend may have had between two moments.
    pub fn held(&self, member: u32, from: Micros, to: Micros) -> Window {
        let up = self.last_up(member, to);
        let batches = self.ledger.batches.get(&member).map_or(&[] as &[_], Vec::as_slice);
        // Its last batch may not be published yet.
        let batch = batches[..batches.partition_point(|(at, _)| *at < from)].last();
        let rows = batch.filter(|(at, _)| *at > up).map_or(0, |(_, rows)| *rows);
        self.all.partition_point(|state| state.rows <= rows) - 1..=self.before(to.after(Micros(1)))
    }

    /// The states that a member may have shown between two moments. None is behind what it has acknowledged, even by its relay.
    pub fn shown(&self, member: u32, from: Micros, to: Micros) -> Window {
        let (up, held) = (self.last_up(member, to), self.held(member, from, to));
        let barriers = self.barriers.get(&member).map_or(&[] as &[_], Vec::as_slice);
        let barrier = barriers[..barriers.partition_point(|(end, ..)| *end < from)].last();
        let passed = barrier.filter(|(_, start, _)| *start > up).map_or(0, |(.., state)| *state);
        passed.max(*held.start())..=*held.end()
    }

    /// Like [`Self::shown`], for the permission check of a lease renewal. A member that lags checks a renewal against the keys that it
    /// knows to be attached to the lease, as in etcd. Only its users and roles must be as new as what it has acknowledged.
    pub fn shown_to_renewal(&self, member: u32, from: Micros, to: Micros) -> Window {
        let shown = self.shown(member, from, to);
        let (same_users_from, _) = self.stores[self.all[*shown.start()].store];
        same_users_from.max(*self.held(member, from, to).start())..=*shown.end()
    }

    /// The states of a window that are at a revision.
    pub fn at_revision(&self, window: &Window, revision: i64) -> Window {
        let first = self.all.partition_point(|state| state.revision < revision);
        match self.all.partition_point(|state| state.revision <= revision).checked_sub(1) {
            Some(last) => first.max(*window.start())..=last.min(*window.end()),
            None => RangeInclusive::new(1, 0),
        }
    }

    /// Whether a call may have made the change that led to a state.
    pub fn may_make(&self, op: &Op, state: usize) -> bool {
        let at = self.all[state].at;
        match op.outcome {
            Outcome::Ok(_) => op.start <= at && at <= end_of(op),
            Outcome::Unknown(_) => op.start <= at && op.outcome.may_take_effect(),
            Outcome::Refused { .. } => false,
        }
    }

    /// A violation that the change to a state shows.
    pub fn violation(&self, rule: &'static str, state: usize, text: String, ops: &[&Op]) -> Violation {
        let ops = ops.iter().map(|op| op.id).collect();
        Violation { rule, text, ops, watches: Vec::new(), at: self.all[state].at }
    }
}

/// When a call ended; never, if the recording ended first.
pub(super) fn end_of(op: &Op) -> Micros {
    op.end.unwrap_or(Micros(u64::MAX))
}

/// The revision in the header of a call's answer; none without an answer.
pub(super) fn revision_of(op: &Op) -> Option<i64> {
    op.outcome.reply().map(|reply| reply.header().map_or(0, |header| header.revision))
}

/// Whether a call failed with this text. Locks and elections give their errors no code.
pub(super) fn failed_with(op: &Op, refusal: kontiki::error::Refusal) -> bool {
    match &op.outcome {
        Outcome::Refused { message, .. } | Outcome::Unknown(message) => *message == refusal.to_string(),
        Outcome::Ok(_) => false,
    }
}
