//! What is noted of members in the history: whom they count, what their tables took, what they found at a start.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use kontiki::{
    server::api::MemberApi as _,
    storage::{
        Disk as _, MemBackend, MemDisk, snapshot_file,
        wal::{self, Wal, WalOptions},
    },
    table::{Table, Tables as _},
    types::{Index, NodeId},
    wire::etcdserverpb as pb,
};

use super::{DATA, SimHandle, Slot, State, World, repairs};
use crate::{
    base::{lock::lock, units::Address},
    check,
    cluster::backend::{Brought, Change, OnBatch},
    drivers::host::Host,
    history::{Applied, Boot, ConfigFact, Configuration, Fact, LogFact, MessageFact, Micros, Op},
    plan::Moment,
};

impl<H: Host> World<H> {
    /// Whoever founds a cluster has its members from the command line.
    pub(super) fn note_founders(&self, address: Address, handle: &SimHandle<H>) {
        let founds = self.slot(address, |slot| slot.incarnation == 0 && !slot.existing).unwrap_or(false);
        if founds {
            let mut voters: Vec<u64> = handle.members().iter().map(|member| member.id.0).collect();
            voters.sort_unstable();
            let (at, node) = (self.time(), handle.header().member.0);
            let config = Configuration { voters, ..Configuration::default() };
            self.record(|history| history.configs.push(ConfigFact { at, node, index: 0, config }));
        }
    }

    /// Shows each batch of a member's tables.
    pub(super) fn on_batch(&self, address: Address, incarnation: u32) -> OnBatch {
        let world = self.clone();
        Arc::new(move |change| {
            let Brought { index, term, hash, revision, config, compacted } = match change {
                Change::Brought(brought) => brought,
                Change::Compacted => return world.moments.come(Moment::Compacts, address),
                Change::Flushed => {
                    world.look_at_checkpoint(address);
                    return world.moments.come(Moment::Flushes, address);
                }
                Change::NotFlushed => return world.demand_stop(address),
                Change::Replaced => return world.moments.come(Moment::Installs, address),
            };
            if config.is_some() {
                world.moments.come(Moment::Changes, address);
                if world.leader() == Some(address) {
                    world.moments.come(Moment::LeaderChanges, address);
                }
            }
            world.probe.applied(address, index, term, hash.unwrap_or(0));
            // Nothing is applied before a start is over.
            let Some(NodeId(node)) = world.id(address) else { return };
            let at = world.time();
            if let Some(revision) = compacted {
                world.note_compaction(revision);
            }
            let config = config.and_then(|row| serde_json::from_slice::<Configuration>(&row).ok());
            world.record(|history| {
                history.applied.push(Applied {
                    at,
                    node,
                    incarnation,
                    index,
                    term,
                    hash,
                    revision,
                    snapshot: false,
                });
                if let Some(config) = config {
                    history.configs.push(ConfigFact { at, node, index, config });
                }
            });
        })
    }

    /// Judges a member's newest checkpoint. Most are replaced before any start reads them.
    fn look_at_checkpoint(&self, address: Address) {
        let dir = Path::new(DATA).join("member/snap");
        let snapshots = self.disk(address).and_then(|disk| snapshot_file::list_snapshots(&disk, &dir).ok());
        if let Some(newest) = snapshots.unwrap_or_default().first() {
            let named = LogFact { term: newest.term.0, index: newest.index.0 };
            self.fail_if(self.record(|history| check::raft::misnamed(address, named, &history.applied)));
        }
    }

    /// Members have compacted, maybe by themselves: whether a client's request did it shows in its answer. One that lags
    /// may do alone what others did in one batch with a later one.
    fn note_compaction(&self, revision: i64) {
        let mut state = self.lock();
        if state.compacted.insert(revision) && self.knobs.retention_ms > 0 {
            let at = Micros(self.host.now());
            let id = state.history.ops.len() as u64;
            let call = pb::CompactionRequest { revision, physical: false };
            state.history.ops.push(Op::by_a_member(id, at, call));
        }
    }

    /// The newest revision to which any member has begun to compact; -1 before the first, as stores have it.
    pub fn compacted(&self) -> i64 {
        self.lock().compacted.last().copied().unwrap_or(-1)
    }

    /// Notes what the log of a member that starts now recovers, read from a copy of its disk.
    pub(super) fn note_boot(&self, address: Address) {
        let found = self
            .slot(address, |slot| (slot.disk.fork(), slot.tables.clone(), slot.incarnation, slot.forgets));
        let Some((disk, tables, incarnation, forgets)) = found else { return };
        if let Some(mut boot) = recover(disk, &tables, self.knobs.segment_bytes) {
            (boot.at, boot.incarnation, boot.forgets) = (self.time(), incarnation, forgets);
            self.record(|history| history.boots.push(boot));
        }
    }
}

/// What a start would recover from a disk.
pub(super) fn recover(disk: MemDisk, tables: &MemBackend, segment_bytes: u64) -> Option<Boot> {
    let dir = Path::new(DATA).join("member/wal");
    // A founder that waits has promised nothing with what is on this disk.
    let waits = disk.exists(&Path::new(DATA).join("member/kontiki-founding")).unwrap_or(false);
    if waits || repairs::is_under_repair(&disk) || !wal::exists(&disk, &dir).unwrap_or(false) {
        return None;
    }
    let index = tables.get(Table::Meta, b"consistent_index").ok().flatten();
    let applied = index.and_then(|row| row[..].try_into().ok()).map_or(0, u64::from_be_bytes);
    // What lies before a snapshot that the tables have is not read, and may be damaged.
    let snapshots = snapshot_file::list_snapshots(&disk, &Path::new(DATA).join("member/snap"));
    let mut snapshots = snapshots.iter().flatten().map(|snapshot| snapshot.index);
    let from = snapshots.find(|Index(index)| *index <= applied).unwrap_or_default();
    let options = WalOptions { segment_bytes, from, ..WalOptions::default() };
    let (_, recovered) = Wal::open(disk, &dir, options).ok()?;
    let mut boot = Boot::new(Micros::default(), recovered.identity.node.0, 0).recovered(
        &recovered.hard_state,
        recovered.start.last,
        &recovered.entries,
    );
    boot.applied = applied;
    Some(boot)
}

/// One of so many acknowledgements is looked behind: to read a log costs as much as some hundred messages.
const PROMISES_EACH: u64 = 256;

/// Votes are rarer, and so is what is wrong with them.
const VOTES_EACH: u64 = 4;

/// A member makes a promise to another: now and then its disk is asked whether it would hold if the power went now.
pub(super) fn look_behind<H: Host>(state: &Mutex<State<H>>, promise: &MessageFact, segment_bytes: u64) {
    let each = match promise.fact {
        Fact::AppendAccepted { .. } => PROMISES_EACH,
        Fact::Vote { pre: false, .. } | Fact::VoteReply { pre: false, granted: true } => VOTES_EACH,
        _ => return,
    };
    let found = {
        let mut state = lock(state);
        state.promises += 1;
        let due = state.promises.is_multiple_of(each);
        let mut slots = state.slots.values().filter(|_| due);
        let slot = slots.find(|slot| slot.id == Some(NodeId(promise.from)) && !slot.forgets);
        slot.filter(|slot| !slot.disk.is_off()).map(|slot| (slot.disk.fork(), slot.tables.clone()))
    };
    let Some((disk, tables)) = found else { return };
    disk.crash(|_| 0);
    let wrong = recover(disk, &tables, segment_bytes).and_then(|boot| check::raft::unsynced(promise, &boot));
    lock(state).failures.extend(wrong);
}

/// A member campaigns: it must know by whom to count.
pub(super) fn look_at_campaign<H: Host>(state: &Mutex<State<H>>, message: &MessageFact) {
    if !matches!(message.fact, Fact::Vote { .. }) {
        return;
    }
    let up = |slot: &Slot<H>| slot.up.clone().filter(|_| slot.id == Some(NodeId(message.from)));
    let Some(handle) = lock(state).slots.values().find_map(up) else { return };
    let status = handle.status();
    let (committed, applied) = (status.committed.0, status.applied.0);
    let mut state = lock(state);
    let wrong = check::raft::unapplied(message.from, committed, applied, &state.history.configs);
    state.failures.extend(wrong);
}
