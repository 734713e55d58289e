//! Reconstructs the sequence of states that a cluster went through from its [`Ledger`], and works out which of them
//! each call may have seen. All checks of the ledger oracle build on this.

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
            claims::claim_of,
            model::Model,
            order::Written,
            types::{Kv, show},
        },
        violation::{Violation, violation_at},
    },
    history::{Call, History, Micros, Op, Outcome, Reply, Up},
};

/// A range of cluster states, as indices into `States::all`. State 0 is the empty cluster.
pub(super) type Window = RangeInclusive<usize>;

/// A summary of the cluster's replicated state after one change.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    /// When the first member reached this state.
    pub at: Micros,
    /// The number of ledger rows written up to and including this state.
    rows: usize,
    /// The last log index of the apply batch that produced this state. A change of users or roles always has its own
    /// batch.
    pub index: u64,
    pub revision: i64,
    /// The users and roles in this state, as an index into [`States::stores`].
    pub store: usize,
    /// The number of leases that exist in this state.
    pub leases: usize,
    /// The compaction revision in this state; -1 before the first compaction.
    pub compacted: i64,
    /// The members and alarms in this state, as an index into [`States::clusters`].
    pub cluster: usize,
}

/// One lifetime of a lease id, from a grant to the next revocation or expiry. An id that is granted again has several.
#[derive(Clone, Debug)]
pub(super) struct Generation {
    pub ttl: i64,
    /// The number of the first cluster state in which the lease exists.
    pub granted_state: usize,
    /// The number of the first cluster state in which the lease no longer exists; `None` if it never ends.
    pub ended_state: Option<usize>,
    /// The lease's checkpoints, as (state number, remaining seconds). A value of 0 means the full TTL.
    pub checkpoints: Vec<(usize, i64)>,
}

impl Generation {
    /// Returns the part of `window` in which this lease exists, which may be empty.
    pub fn within(&self, window: &Window) -> Window {
        let last = self.ended_state.map_or(usize::MAX, |ended| ended - 1);
        self.granted_state.max(*window.start())..=last.min(*window.end())
    }
}

/// The TTL fields of etcd's `leasepb.Lease`, the value of a row in the lease table.
#[derive(Clone, PartialEq, Message)]
struct LeaseRow {
    #[prost(int64, tag = "2")]
    ttl: i64,
    #[prost(int64, tag = "3")]
    remaining: i64,
}

/// Returns true if `write` stores a lease with a checkpoint of its remaining TTL.
pub fn is_checkpoint(write: &Write) -> bool {
    matches!(write, Write::Put(Table::Lease, _, row) if LeaseRow::decode(&row[..]).is_ok_and(|row| row.remaining > 0))
}

pub(super) struct States<'a> {
    pub history: &'a History,
    pub ledger: &'a Ledger,
    pub all: Vec<State>,
    /// The key-value store, readable at every revision.
    pub keys: Model,
    pub leases: BTreeMap<i64, Vec<Generation>>,
    /// Each version of the users and roles, preceded by the number of the first state that has it.
    pub stores: Vec<(usize, Store)>,
    /// Each version of the cluster's members and alarms, in order.
    clusters: Vec<Cluster>,
    /// All keys that were ever attached to each lease id.
    keys_by_lease: BTreeMap<i64, BTreeSet<Bytes>>,
    /// For each member, the calls that prove how far it had applied, as (end time, start time, state reached), sorted
    /// by end time.
    barriers: BTreeMap<u32, Vec<(Micros, Micros, usize)>>,
}

/// A violation in the backend rows, as (rule name, description).
type Wrong = (&'static str, String);

fn undecodable_row(row: &Row) -> Wrong {
    ("state/row", format!("the row {} of the table {:?} does not decode", show(&row.key), row.table))
}

fn decode_i64(row: &Row, bytes: &[u8]) -> Result<i64, Wrong> {
    bytes.first_chunk().copied().map(i64::from_be_bytes).ok_or_else(|| undecodable_row(row))
}

fn decode_value<M: Message + Default>(row: &Row) -> Result<Option<M>, Wrong> {
    row.value.clone().map(M::decode).transpose().map_err(|_| undecodable_row(row))
}

/// Returns true if `op` succeeded and is a call to which a member responds only after applying everything that was
/// committed before the call.
fn is_barrier(op: &Op) -> bool {
    claim_of(0, op).is_some_and(|claim| !claim.serializable)
        || is_change(&op.call) && op.outcome.reply().is_some()
        || matches!(op.outcome.reply(), Some(Reply::LeaseGrant(_) | Reply::LeaseRevoke(_)))
        || matches!((&op.call, &op.outcome), (Call::Authenticate(_) | Call::AuthStatus(_), Outcome::Ok(_)))
}

impl<'a> States<'a> {
    /// Reconstructs the cluster's states from the rows in `ledger`. Returns a violation if the rows do not decode or
    /// contradict each other.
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
        let mut states = Self {
            history,
            ledger,
            clusters: vec![Cluster::default()],
            all: vec![first],
            keys: Model::new(revision),
            leases: BTreeMap::new(),
            stores: vec![(0, Store::default())],
            keys_by_lease: BTreeMap::new(),
            barriers: BTreeMap::new(),
        };

        let mut state = first;
        while let Some(row) = ledger.rows.get(state.rows) {
            state.at = row.at;
            state.index = row.index;
            crate::judged!("state/row");
            let read = match row.table {
                Table::Rev => states.read_revision(&mut state),
                Table::Lease => states.read_lease(&mut state),
                Table::Meta | Table::Members | Table::Alarm => states.read_cluster(&mut state),
                _ => states.read_store(&mut state),
            };
            if let Err((rule, text)) = read {
                return Err(violation_at(rule, row.at, text));
            }
            states.all.push(state);
        }
        for op in history.ops.iter().filter(|op| is_barrier(op)) {
            let passed = states.state_reached_by(op);
            states.barriers.entry(op.member).or_default().push((end_of(op), op.start, passed));
        }
        states.barriers.values_mut().for_each(|barriers| barriers.sort_unstable());
        Ok(states)
    }

    /// Returns the number of a state that the member had certainly reached when it responded to `op`, a call for which
    /// `is_barrier` holds.
    fn state_reached_by(&self, op: &Op) -> usize {
        let before = self.before(op.start);
        let shown = self.all.partition_point(|state| Some(state.revision) < revision_of(op));
        // The excluded calls also succeed without a change, if the state is already as requested.
        let changes = is_change(&op.call)
            && !matches!(op.call, Call::AuthEnable(_) | Call::AuthDisable(_) | Call::UserGrantRole(_));
        let changed = match self.stores.get(self.all[before].store + 1) {
            Some((state, _)) if changes => *state,
            _ => 0,
        };
        before.max(shown).max(changed).min(*self.window(op).end())
    }

    fn read_revision(&mut self, state: &mut State) -> Result<(), Wrong> {
        state.revision += 1;
        let mut kvs = Vec::new();
        for row in &self.ledger.rows[state.rows..] {
            if row.table != Table::Rev || decode_i64(row, &row.key)? != state.revision {
                break;
            }
            let kv = Kv { mod_revision: state.revision, ..decode_value(row)?.unwrap_or_default() };
            if kv.lease != 0 {
                crate::judged!("lease/phantom");
                if self.generations(kv.lease).last().is_none_or(|last| last.ended_state.is_some()) {
                    let text =
                        format!("{} was put on lease {:x}, which did not exist", show(&kv.key), kv.lease);
                    return Err(("lease/phantom", text));
                }
                self.keys_by_lease.entry(kv.lease).or_default().insert(kv.key.clone());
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
        let row = &self.ledger.rows[state.rows];
        let now = self.all.len();
        let id = decode_i64(row, &row.key)?;
        state.rows += 1;
        let generations = self.leases.entry(id).or_default();
        crate::judged!("lease/row");
        match (
            decode_value::<LeaseRow>(row)?,
            generations.last_mut().filter(|last| last.ended_state.is_none()),
        ) {
            (Some(LeaseRow { ttl, remaining: 0 }), None) => {
                generations.push(Generation {
                    ttl,
                    granted_state: now,
                    ended_state: None,
                    checkpoints: Vec::new(),
                });
                state.leases += 1;
            }
            (Some(new), Some(old)) if new.ttl == old.ttl => old.checkpoints.push((now, new.remaining)),
            (None, Some(old)) => {
                old.ended_state = Some(now);
                state.leases -= 1;
                let Some(keys) = self.keys.leased(id).cloned() else { return Ok(()) };
                crate::judged!("lease/revoked");
                let read = self.read_revision(state).is_ok();
                let changes = self.keys.changes(state.revision);
                let deletes_its_keys = changes.iter().all(|change| change.kv.is_deletion())
                    && changes.iter().map(|change| &change.kv.key).eq(&keys);
                if !read || !deletes_its_keys {
                    let text = format!("lease {id:x} ended, and its keys were not deleted in one revision");
                    return Err(("lease/revoked", text));
                }
            }
            (new, old) => return Err(("lease/row", format!("lease {id:x} went from {old:?} to {new:?}"))),
        }
        Ok(())
    }

    /// Reads the ledger rows of one change of users or roles, and advances `state`. Such a change ends with the row of
    /// the new auth revision, or with the row that enables auth, which does not bump the revision.
    fn read_store(&mut self, state: &mut State) -> Result<(), Wrong> {
        let (_, previous) = &self.stores[state.store];
        let mut store = previous.clone();
        for row in &self.ledger.rows[state.rows..] {
            let name = String::from_utf8_lossy(&row.key).into_owned();
            let value = row.value.as_deref().unwrap_or_default();
            let mut last = false;
            match row.table {
                Table::AuthUsers => {
                    store.users.remove(&name);
                    if let Some(user) = decode_value::<authpb::User>(row)? {
                        let no_password = user.options.is_some_and(|options| options.no_password);
                        let roles = user.roles.into_iter().collect();
                        store.users.insert(name, User { hash: user.password, no_password, roles });
                    }
                }
                Table::AuthRoles => {
                    store.roles.remove(&name);
                    if let Some(role) = decode_value::<authpb::Role>(row)? {
                        store.roles.insert(name, role.key_permission);
                    }
                }
                Table::Auth if name == "authEnabled" => {
                    store.enabled = value == [1];
                    last = store.enabled;
                }
                Table::Auth => {
                    store.revision = decode_i64(row, value)? as u64;
                    last = true;
                }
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

    /// Reads the ledger row of a compaction, or of a change to one member or alarm, and advances `state`.
    fn read_cluster(&mut self, state: &mut State) -> Result<(), Wrong> {
        let row = &self.ledger.rows[state.rows];
        state.rows += 1;
        if row.table == Table::Meta {
            state.compacted = decode_i64(row, row.value.as_deref().unwrap_or_default())?;
        } else {
            let next = self.clusters[state.cluster].after(row).ok_or_else(|| undecodable_row(row))?;
            self.clusters.push(next);
            state.cluster += 1;
        }
        Ok(())
    }

    /// Extracts what the key-value and watch oracles need: all keys, the times of revisions and compactions, and the
    /// revisions that leases caused.
    pub fn into_written(self) -> Written {
        let mut lease_ends = BTreeMap::new();
        for (id, generations) in &self.leases {
            let ends = generations.iter().filter_map(|generation| generation.ended_state);
            let with_keys = ends.filter(|ended| self.all[ended - 1].revision < self.all[*ended].revision);
            lease_ends.extend(with_keys.map(|ended| (self.all[ended].revision, *id)));
        }
        let revisions = self.changes_of(|state| state.revision);
        let compactions = self.changes_of(|state| state.compacted);
        Written { keys: self.keys, revisions, compactions, lease_ends }
    }

    /// Returns each new value of the states' `field`, with the time when the first member reached it.
    fn changes_of(&self, field: fn(&State) -> i64) -> Vec<(i64, Micros)> {
        self.all
            .windows(2)
            .filter(|pair| field(&pair[0]) != field(&pair[1]))
            .map(|pair| (field(&pair[1]), pair[1].at))
            .collect()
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

    /// Returns the keys attached to `lease` in the state numbered `state`.
    pub fn keys_of(&self, lease: i64, state: usize) -> impl Iterator<Item = &Bytes> {
        let revision = self.all[state].revision;
        let all = self.keys_by_lease.get(&lease).into_iter().flatten();
        all.filter(move |key| self.keys.get(key, revision).is_some_and(|kv| kv.lease == lease))
    }

    pub fn store(&self, state: usize) -> &Store {
        let (_, store) = &self.stores[self.all[state].store];
        store
    }

    /// Returns each version of the users and roles that existed in the states of `window`.
    pub fn stores_in(&self, window: &Window) -> impl Iterator<Item = &Store> {
        let first = self.all[*window.start()].store;
        let last = self.all[*window.end()].store;
        self.stores[first..=last].iter().map(|(_, store)| store)
    }

    /// Returns the number of the newest state that any member had reached before the time `at`.
    fn before(&self, at: Micros) -> usize {
        self.all.partition_point(|state| state.at < at).saturating_sub(1)
    }

    /// Returns the states that existed during `op`, which a linearizable call may have seen or created.
    pub fn window(&self, op: &Op) -> Window {
        self.before(op.start)..=self.before(end_of(op).after(Micros(1)))
    }

    /// Returns when `member` last started, up to the time `to`; 0 if no start is recorded. A restart may take the
    /// member's backend back to its last flush.
    fn last_up(&self, member: u32, to: Micros) -> Micros {
        let ups = self.history.ups.iter().filter(|up| up.member == member && up.at <= to);
        ups.map(|up| up.at).max().unwrap_or_default()
    }

    /// Returns the start of the process of `member` that ran throughout the time from `from` to `to`, if there is one.
    pub fn process_during(&self, member: u32, from: Micros, to: Micros) -> Option<&'a Up> {
        let newest = self.history.ups.iter().rfind(|up| up.member == member && up.at <= to)?;
        if newest.at < from { Some(newest) } else { None }
    }

    /// Returns the states that the backend of `member` may have been in between the times `from` and `to`.
    pub fn backend_window(&self, member: u32, from: Micros, to: Micros) -> Window {
        let up = self.last_up(member, to);
        let batches = self.ledger.batches.get(&member).map_or(&[] as &[_], Vec::as_slice);
        // The member's last batch may not be visible to readers yet.
        let batch = batches[..batches.partition_point(|(at, _)| *at < from)].last();
        let rows = batch.filter(|(at, _)| *at > up).map_or(0, |(_, rows)| *rows);
        let oldest = self.all.partition_point(|state| state.rows <= rows) - 1;
        let newest = self.before(to.after(Micros(1)));
        oldest..=newest
    }

    /// Returns the states from which `member` may have served a request between the times `from` and `to`. None is
    /// older than what the member had already acknowledged, even through its relay target.
    pub fn serving_window(&self, member: u32, from: Micros, to: Micros) -> Window {
        let up = self.last_up(member, to);
        let held = self.backend_window(member, from, to);
        let barriers = self.barriers.get(&member).map_or(&[] as &[_], Vec::as_slice);
        let barrier = barriers[..barriers.partition_point(|(end, ..)| *end < from)].last();
        let passed = barrier.filter(|(_, start, _)| *start > up).map_or(0, |(.., state)| *state);
        passed.max(*held.start())..=*held.end()
    }

    /// Returns the states against which `member` may have authorized a lease renewal between `from` and `to`. As in
    /// etcd, a lagging member uses the keys that it knows to be attached to the lease. So unlike in
    /// [`Self::serving_window`], only its users and roles must be as new as what it has acknowledged.
    pub fn renewal_window(&self, member: u32, from: Micros, to: Micros) -> Window {
        let shown = self.serving_window(member, from, to);
        let (same_users_from, _) = self.stores[self.all[*shown.start()].store];
        same_users_from.max(*self.backend_window(member, from, to).start())..=*shown.end()
    }

    /// Returns the number of the first state whose revision is at least `revision`.
    pub fn first_with(&self, revision: i64) -> usize {
        self.all.partition_point(|state| state.revision < revision)
    }

    /// Returns the part of `window` whose states have the given `revision`, which may be empty.
    pub fn at_revision(&self, window: &Window, revision: i64) -> Window {
        let first = self.first_with(revision);
        match self.all.partition_point(|state| state.revision <= revision).checked_sub(1) {
            Some(last) => first.max(*window.start())..=last.min(*window.end()),
            None => RangeInclusive::new(1, 0),
        }
    }

    /// Returns true if, judging by its timing and outcome, `op` may have caused the change that led to the state
    /// numbered `state`.
    pub fn may_have_caused(&self, op: &Op, state: usize) -> bool {
        let at = self.all[state].at;
        match op.outcome {
            Outcome::Ok(_) => op.start <= at && at <= end_of(op),
            Outcome::Unknown(_) => op.start <= at && op.outcome.may_take_effect(),
            Outcome::Refused { .. } => false,
        }
    }

    /// Creates a violation of `rule` that involves `ops`, dated when the first member reached the state numbered
    /// `state`.
    pub fn violation(&self, rule: &'static str, state: usize, text: String, ops: &[&Op]) -> Violation {
        let ops = ops.iter().map(|op| op.id).collect();
        Violation { rule, text, ops, watches: Vec::new(), at: self.all[state].at }
    }
}

/// Returns the end time of `op`, or the maximum time if the call was still in flight when the recording ended.
pub(super) fn end_of(op: &Op) -> Micros {
    op.end.unwrap_or(Micros(u64::MAX))
}

/// Returns the revision in the header of the response to `op`, or `None` if the call did not succeed.
pub(super) fn revision_of(op: &Op) -> Option<i64> {
    op.outcome.reply().map(|reply| reply.header().map_or(0, |header| header.revision))
}

/// Returns true if `op` failed with the message of `refusal`. Unknown outcomes count too, because lock and election
/// errors have no specific gRPC code.
pub(super) fn failed_with(op: &Op, refusal: kontiki::error::Refusal) -> bool {
    match &op.outcome {
        Outcome::Refused { message, .. } | Outcome::Unknown(message) => *message == refusal.to_string(),
        Outcome::Ok(_) => false,
    }
}
