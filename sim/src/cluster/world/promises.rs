//! Connects members to the observer of promises, and tries power losses on copies of their disks.

use kontiki::{
    runtime::Clock as _,
    server::{api::MemberApi as _, member::read_as_a_start},
    storage::{DiskEvent, Paths},
    table::{Table, Tables as _},
};

use super::{DATA, SimHandle, World};
use crate::{
    base::{fiber::atomically, rng::Rng, units::Address},
    check::{
        Excuse,
        promises::{DurableLog, Request, Started},
    },
    cluster::{
        durable_wal::DurableWal,
        observer::{Machine, applied_index},
    },
    drivers::host::Host,
    history::Call,
};

/// A power loss is tried at each of about so many moments of a run, and then ever more seldom: a recovery costs as much as
/// some hundred messages. The observer checks what it can at all of them.
const POWER_LOSSES_AT_FIRST: u64 = 4;

impl<H: Host> World<H> {
    /// A member's start is over: its promises are judged from now on.
    pub(super) fn observe(&self, address: Address, handle: &SimHandle<H>) {
        let found = self.slot(address, |slot| {
            let founds = slot.id.is_none() && !slot.existing;
            let machine = (slot.disk.clone(), slot.tables.clone(), slot.clock.clone());
            (!slot.unmounted).then(|| (machine, slot.started_with.clone(), founds, slot.forgets))
        });
        let Some(((disk, tables, clock), Some(options), founds, forgets)) = found.flatten() else {
            return Excuse::WithoutDisk.count();
        };
        let (node, paths) = (handle.header().member.0, Paths::new(DATA.as_ref(), None));
        let (mut wal, mut log) = (DurableWal::new(paths.wal.clone()), DurableLog::default());
        wal.dir_synced(&disk).into_iter().for_each(|record| log.take(record));
        let flushed = tables.crash(0);
        let config = flushed.get(Table::Meta, b"confState").expect("tables in memory can be read");
        let applied = applied_index(&flushed);
        let rebuilds = Some(log.snapshot().last.index.0).filter(|snapshot| applied < *snapshot);
        let started = Started {
            log,
            applied,
            config: config.and_then(|row| self.configuration(address, &row)),
            revision: handle.header().revision.0,
            founds,
            forgets,
            options: &options,
            clock: clock.now().0,
        };
        let clock = Box::new(move || clock.now().0);
        self.observer.started(
            node,
            Machine { disk: disk.clone(), paths, wal, tables, clock, rebuilds },
            started,
        );
        let world = self.clone();
        disk.observe(move |event| {
            world.observer.disk_changed(node, event);
            if matches!(event, DiskEvent::Removed) {
                atomically(|| world.note_purge(address));
            }
            if !matches!(event, DiskEvent::Synced(_) | DiskEvent::DirSynced(_)) {
                atomically(|| world.try_power_loss(address, node));
            }
        });
        self.try_power_loss(address, node);
    }

    /// A client's request comes to the member at an address. Its response goes to `Observer::response`.
    pub(crate) fn note_request(&self, address: Address, call: &Call) -> Option<Request> {
        self.observer.request(self.id(address)?.0, call)
    }

    /// A start could read what a power loss now would leave, and would find all that is durable by the WAL's records.
    fn try_power_loss(&self, address: Address, node: u64) {
        let moment = u64::from(self.probe.turn("moment for a power loss"));
        let rng = Rng::of(self.seed.wrapping_add(moment << 32), "power loss");
        if Excuse::PowerLossUntried.applies(rng.below(1 + moment / POWER_LOSSES_AT_FIRST) > 0) {
            return;
        }
        let found = self.slot(address, |slot| (slot.disk.fork(), slot.tables.clone(), slot.health.damaged));
        let durable = self.observer.with_log(node, |log| (log.term(), log.vote(), log.commit(), log.last()));
        let (Some((disk, tables, damaged)), Some((term, vote, commit, last))) = (found, durable) else {
            return;
        };
        self.probe.count("power loss tried");
        let loses_all = rng.chance(500_000);
        disk.crash(|choices| if loses_all { 0 } else { rng.below(choices) });
        let tables =
            tables.crash(if loses_all { 0 } else { rng.below(tables.unflushed() as u64 + 1) as usize });
        let wrong = match read_as_a_start(&disk, &Paths::new(DATA.as_ref(), None), &tables) {
            Err(_) if damaged => return Excuse::RecoveryDamaged.count(),
            Err(fault) => format!("it could not start: {fault}"),
            Ok(found) => {
                let hard = found.hard_state;
                let end = found.entries.last().map_or(found.start.last.index, |entry| entry.index).0;
                let has_vote = hard.term.0 > term || vote.is_none() || hard.vote.map(|id| id.0) == vote;
                // Unsynced entries of a new leader may have replaced some.
                let has_log = end >= last.index || !loses_all;
                if hard.term.0 >= term && has_vote && hard.commit.0 >= commit && has_log {
                    return;
                }
                format!(
                    "it would find {hard:?} and entries up to {end}; it has synced term {term}, the vote {vote:?}, the \
                     commit index {commit} and entries up to {}",
                    last.index
                )
            }
        };
        self.fail(format!("disk/power-loss: if member {address} lost its power at {}, {wrong}", self.time()));
    }
}
