//! Supports consistency checks and self-repair in the simulated cluster. It draws the members' integrity options,
//! tracks the damage injected into each member, and checks that only damaged members repair themselves and that a
//! repair leaves a safe log.

use std::{path::Path, time::Duration};

use kontiki::{
    internals,
    runtime::IntegrityOptions,
    storage::{Backend as _, MemBackend, MemDisk},
    table::{Batch, Table, Tables as _},
};

use super::{
    DATA, End, SimCluster, Slot, order,
    recovery::{is_under_repair, recover},
};
use crate::{
    base::{rng::Rng, units::Address},
    check::Exemption,
    cluster::{
        flaw::{self, Flaw, Flawed},
        probe::Event,
    },
    drivers::host::Host,
};

/// The keys of the rows in the `Meta` table that can hold the state hash.
const HASH_ROWS: [&[u8]; 2] = [b"kontiki_state_hash", b"kontiki_restarted_hash"];

/// The simulator's record of the damage injected into one member's data, and of that member's self-repairs.
#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    pub flawed: Flawed,
    /// Whether a fault has hit the member's disk since its last repair. Only such a member may repair itself.
    pub damaged: bool,
    has_faulty_disk: bool,
    repairs: u64,
    /// Whether the member has exited with the report that it lacks entries which it had acknowledged.
    noticed_loss: bool,
    /// Whether the member has lost acknowledged entries, and must repair itself before it takes part in the cluster
    /// again.
    owes_repair: bool,
}

/// A member's state right after a self-repair, for the checks of that repair.
struct Repaired {
    /// A copy of the member's disk.
    disk: MemDisk,
    /// A copy of the member's backend.
    tables: MemBackend,
    incarnation: u32,
    /// Whether a fault had hit the member's disk, so that the repair was needed.
    was_damaged: bool,
}

impl<H: Host> Slot<H> {
    /// Records a self-repair that has durably finished since the last call. Returns `None` if there is none.
    fn take_repair(&mut self) -> Option<Repaired> {
        let repairs = completed_repairs(&self.disk)?;
        if repairs <= self.health.repairs {
            return None;
        }
        // After a kill, the removal of the repair marker may be unsynced, so a power loss would bring the marker back.
        let durable = self.disk.fork();
        durable.crash(|_| 0);
        if is_under_repair(&durable) {
            return None;
        }

        self.health.repairs = repairs;
        self.health.owes_repair = false;
        // The member may hold the locks of its WAL.
        let disk = self.disk.fork();
        disk.disown();
        disk.heal();
        // An injected fault of the disk may still be pending.
        self.is_exempt &= self.health.has_faulty_disk || self.forgets;
        let was_damaged = std::mem::replace(&mut self.health.damaged, self.is_exempt);
        Some(Repaired {
            disk,
            tables: self.tables.crash(usize::MAX),
            incarnation: self.incarnation,
            was_damaged,
        })
    }
}

/// Returns the number of completed self-repairs in the member's `repairs.json`. Returns `None` if there is no such
/// file, or a repair is in progress.
fn completed_repairs(disk: &MemDisk) -> Option<u64> {
    let text = disk.contents(&Path::new(DATA).join("member/repairs.json")).ok()?;
    let ledger: serde_json::Value = serde_json::from_slice(&text).ok()?;
    let repairs = ledger["repairs"].as_u64()?;
    if is_under_repair(disk) { None } else { Some(repairs) }
}

impl<H: Host> SimCluster<H> {
    /// Returns the options for consistency checks, scrubbing and self-repair that all members use. They are drawn from
    /// the seed, and are not part of the plan.
    pub(crate) fn integrity_options(&self) -> IntegrityOptions {
        let rng = Rng::of(self.seed, "integrity");
        let mut options = IntegrityOptions::default();
        options.repair = rng.chance(850_000);
        options.repair_window = Duration::from_secs(5);
        if rng.chance(700_000) {
            options.check_interval = Duration::from_millis(rng.log_between(1_000, 6_000));
        }
        if rng.chance(500_000) {
            options.scrub_bytes_per_second = rng.log_between(1 << 20, 32 << 20);
        }
        options.initial_check = rng.chance(200_000);
        options.compact_check = rng.chance(300_000);
        options.compact_check_interval = Duration::from_millis(rng.log_between(500, 10_000));
        options
    }

    /// Restarts a member that has stopped to repair itself, as the real binary does by replacing its process. Fails the
    /// run if the member's data was not damaged.
    pub(super) fn restart_for_repair(&self, address: Address, why: String) {
        judge::judged!("repair/needless");
        if self.slot(address, |slot| slot.health.damaged) == Some(false) {
            self.fail(format!("repair/needless: member {address} has sound data, and stops: {why}"));
        }
        self.note_loss(address, &why);
        self.probe.count("member stopped for a repair");
        self.probe.event(|| Event::Exit { member: address, why });
        self.net.end_apart(address);
        self.tear_down(address, Some(End::Kill));
        self.start(address);
    }

    /// Returns whether the member's disk shows a finished repair that is not recorded yet, because the member was
    /// killed just before its completion became durable.
    pub(super) fn has_unnoted_repair(&self, address: Address) -> bool {
        self.slot(address, |slot| completed_repairs(&slot.disk) > Some(slot.health.repairs)) == Some(true)
    }

    /// If the member has durably finished a self-repair since the last call, checks that the repair was needed and left
    /// a safe log, and records that log in the history.
    pub(super) fn note_repair(&self, address: Address) {
        let repaired = self.slot(address, Slot::take_repair).flatten();
        let Some(Repaired { disk, tables, incarnation, was_damaged }) = repaired else { return };
        judge::judged!("repair/needless");
        self.probe.count("member repaired");
        self.probe.event(|| Event::Fault { member: address, text: "it has repaired itself".into() });
        if !was_damaged {
            self.fail(format!("repair/needless: member {address} had sound data, and has replaced them"));
        }

        judge::judged!("repair/promises");
        let Ok(Some(mut boot)) = recover(disk, &tables, self.knobs.segment_bytes) else {
            self.fail(format!("repair/promises: the log of member {address} can't be read after its repair"));
            return;
        };
        boot.at = self.time();
        boot.incarnation = incarnation;
        boot.forgets = true;
        if !boot.is_repaired() {
            self.fail(format!(
                "repair/promises: member {address} is repaired, and may vote again in term {}",
                boot.term
            ));
        }
        self.record(|history| order::push_boot(history, boot));
    }

    /// Inspects the reason `why` with which a member has exited. If it reports lost acknowledged entries, records that,
    /// and whether the member must repair itself.
    pub(super) fn note_loss(&self, address: Address, why: &str) {
        if why.contains("had acknowledged index") {
            let voters = self.voters();
            let needs_repair =
                !Exemption::OneOfTwoVoters.applies(voters.len() == 2 && voters.contains(&address));
            self.slot(address, |slot| {
                slot.health.noticed_loss = true;
                slot.health.owes_repair |= needs_repair;
            });
        }
    }

    /// Returns whether the member has reported lost acknowledged entries since the last call, and clears that flag.
    pub(crate) fn take_noticed_loss(&self, address: Address) -> bool {
        self.slot(address, |slot| std::mem::take(&mut slot.health.noticed_loss)) == Some(true)
    }

    /// Returns whether a fault has hit the member's disk since its last repair.
    pub(crate) fn is_damaged(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.health.damaged) == Some(true)
    }

    pub(crate) fn owes_repair(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.health.owes_repair) == Some(true)
    }

    /// Returns whether the member at `address` is running but not serving, as while it awaits a repair, and its WAL no
    /// longer yields its member id.
    pub(crate) fn has_lost_its_id(&self, address: Address) -> bool {
        let wal = Path::new(DATA).join("member/wal");
        self.runs(address)
            && self.handle(address).is_none()
            && self.disk(address).is_some_and(|disk| internals::wal_identity(&disk.fork(), &wal).is_none())
    }

    /// Returns the number of times that the member at `address` has repaired itself.
    pub(crate) fn repair_count(&self, address: Address) -> u64 {
        self.slot(address, |slot| slot.health.repairs).unwrap_or(0)
    }

    /// Sets whether the member's disk currently fails on purpose. While it does, the member's exits are tolerated even
    /// after a repair.
    pub(crate) fn set_faulty_disk(&self, address: Address, faulty: bool) {
        self.slot(address, |slot| slot.health.has_faulty_disk = faulty);
    }

    pub(crate) fn set_flaw(&self, address: Address, flaw: Option<Flaw>) {
        self.slot(address, |slot| slot.health.flawed.set(flaw));
        self.lock().has_had_flaw |= flaw.is_some();
    }

    /// Returns whether corruption was ever injected into a backend in this run. If not, no member has a reason to raise
    /// a CORRUPT alarm.
    pub(crate) fn has_had_flaw(&self) -> bool {
        self.lock().has_had_flaw
    }

    /// Deletes the state hash from the backend of a stopped member, which is the state after taking over a data
    /// directory from etcd.
    pub(crate) fn lose_state_hash(&self, address: Address) {
        let mut batch = Batch::default();
        for row in HASH_ROWS {
            batch.delete(Table::Meta, row);
        }
        self.slot(address, |slot| slot.tables.write(batch).and_then(|()| slot.tables.flush()));
    }

    /// Describes a problem in the member's backend that consistency checks and self-repair should have prevented or
    /// fixed: a wrong row or a missing state hash. Returns `None` if there is none.
    pub(crate) fn unrepaired_damage(&self, address: Address, has_peers: bool) -> Option<String> {
        let (tables, flaw) =
            self.slot(address, |slot| (slot.tables.crash(usize::MAX), slot.health.flawed.get()))?;
        let has_hash =
            HASH_ROWS.iter().any(|row| tables.get(Table::Meta, row).is_ok_and(|row| row.is_some()));
        if flaw::has_spread_to(&tables) {
            return Some("has copied another member's wrong row".into());
        }
        if !has_peers {
            return None;
        }
        if let Some(flaw) = flaw
            && !Exemption::UnrepairableFlaw.applies(self.voters().len() < 3)
        {
            return Some(format!("still has tables with a flaw: {flaw:?}"));
        }
        if has_hash { None } else { Some("still has no state hash".into()) }
    }
}
