//! Checks crash recovery by simulating power losses on copies of members' disks, at starts, syncs and other file
//! operations. The run itself continues unaffected. It also interrupts a restore at each of its disk operations.

use kontiki::{
    error::Fault,
    raft::Entry,
    server::member::read_as_a_start,
    storage::{Disk as _, DiskEvent, MemBackend, MemDisk, Paths, wal::Recovered},
};

use super::{DATA, SimCluster};
use crate::{
    base::{rng::Rng, units::Address},
    check::{Exemption, invariants::DurableLog},
    cluster::contents::{Contents, ensure_equal},
    drivers::host::Host,
    plan::ScenarioOption,
};

/// The number of disk events of each kind at which a power loss is always simulated. Later ones are sampled with
/// falling probability, because one recovery costs as much as a few hundred messages.
const TRIED_AT_FIRST: u64 = 2;

/// An event on a member's disk at which a power loss may be simulated on a copy of that disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Occasion {
    Start,
    Removal,
    Rename,
    Truncation,
    /// A file with this many unsynced sectors is about to be synced.
    Sync(usize),
}

impl Occasion {
    pub fn after(event: DiskEvent<'_>) -> Option<Self> {
        match event {
            DiskEvent::Removed => Some(Self::Removal),
            DiskEvent::Renamed(_) => Some(Self::Rename),
            DiskEvent::Resized => Some(Self::Truncation),
            DiskEvent::Synced(_) | DiskEvent::DirSynced(_) => None,
        }
    }

    /// Returns the name of the counter for this kind of disk event. Each kind is sampled separately, so a rare kind
    /// gets about as many simulated power losses as a frequent one.
    const fn counter_name(self) -> &'static str {
        match self {
            Self::Start => "moment for a power loss: start",
            Self::Removal => "moment for a power loss: removal",
            Self::Rename => "moment for a power loss: rename",
            Self::Truncation => "moment for a power loss: truncation",
            Self::Sync(..3) => "moment for a power loss: short write",
            Self::Sync(3..) => "moment for a power loss: long write",
        }
    }
}

/// What a member's WAL has made durable.
struct Synced {
    term: u64,
    vote: Option<u64>,
    commit: u64,
    last_index: u64,
}

impl Synced {
    fn of(log: &DurableLog) -> Self {
        Self { term: log.term(), vote: log.vote(), commit: log.commit(), last_index: log.last().index }
    }

    /// Describes the loss if `found`, the log that survived a power loss, lacks something that was durable.
    /// `loses_all` is whether the power loss dropped every unsynced write.
    fn missing_from(&self, found: &Recovered, loses_all: bool) -> Option<String> {
        let Self { term, vote, commit, last_index } = *self;
        let hard = found.hard_state;
        let end = found.entries.last().map_or(found.start.last.index, |entry| entry.index).0;
        let has_vote = hard.term.0 > term || vote.is_none() || hard.vote.map(|id| id.0) == vote;
        // Unsynced entries of a new leader may have replaced some.
        let has_log = end >= last_index || !loses_all;
        if hard.term.0 >= term && has_vote && hard.commit.0 >= commit && has_log {
            return None;
        }
        Some(format!(
            "it would find {hard:?} and entries up to {end}; it has synced term {term}, the vote {vote:?}, the \
             commit index {commit} and entries up to {last_index}"
        ))
    }
}

/// Returns the index of the first entry in `survivors`, the log that survived a power loss, that differs from the entry
/// written to the intact `disk` with the same index and term.
fn first_altered_entry(survivors: &[Entry], disk: &MemDisk, tables: &MemBackend) -> Option<u64> {
    disk.disown();
    let written = read_as_a_start(disk, &Paths::new(DATA.as_ref(), None), tables).ok()?.entries;
    for entry in survivors {
        let Ok(position) = written.binary_search_by_key(&entry.index, |other| other.index) else { continue };
        let original = &written[position];
        if original.term == entry.term && original != entry {
            return Some(entry.index.0);
        }
    }
    None
}

/// Runs `restore` on an empty disk with a power loss in the disk operation `operation`, and once more if that left no
/// member directory. Returns the disk, and what the backend has flushed.
fn restore_with_power_loss(
    operation: u64,
    rng: &Rng,
    restore: impl Fn(&MemDisk, &MemBackend) -> Result<(), Fault>,
) -> Result<(MemDisk, MemBackend), Fault> {
    let paths = Paths::new(DATA.as_ref(), None);
    let disk = MemDisk::new();
    let mut tables = MemBackend::new();
    disk.crash_at(operation);
    let has_succeeded = restore(&disk, &tables).is_ok();
    // A restore that reported success must survive the loss of every unsynced write.
    disk.crash(|choices| if has_succeeded { 0 } else { rng.below(choices) });
    if !has_succeeded && !disk.exists(&paths.member).unwrap_or(true) {
        tables = MemBackend::new();
        restore(&disk, &tables)?;
    }
    Ok((disk, tables.crash(0)))
}

impl<H: Host> SimCluster<H> {
    /// On a sample of calls, simulates a power loss on a copy of the member's disk. Fails the run unless a restart
    /// could read the copy, would find everything that the WAL has made durable, and would find no entry that was never
    /// written.
    pub(super) fn try_power_loss(&self, address: Address, node: u64, occasion: Occasion) {
        if self.has(ScenarioOption::Dense) {
            Exemption::PowerLossUntried.count();
            return;
        }
        let turn = u64::from(self.probe.turn(occasion.counter_name()));
        let rng = Rng::of(self.seed.wrapping_add(turn << 32), occasion.counter_name());
        if Exemption::PowerLossUntried.applies(rng.below(1 + turn / TRIED_AT_FIRST) > 0) {
            return;
        }
        let storage = self.slot(address, |slot| (slot.disk.fork(), slot.tables.clone(), slot.health.damaged));
        let Some((disk, tables, damaged)) = storage else { return };
        let Some(synced) = self.observer.with_log(node, Synced::of) else { return };

        self.probe.count("power loss tried");
        let intact_disk = if matches!(occasion, Occasion::Sync(_)) { Some(disk.fork()) } else { None };
        let loses_all = intact_disk.is_none() && rng.chance(500_000);
        // Use a lower loss rate too: if every second sector is lost, a long write hardly ever keeps both of its ends.
        let loss_rate = *rng.pick(&[1_000_000, 300_000]);
        disk.crash(|choices| {
            if loses_all {
                0
            } else if rng.chance(loss_rate) {
                rng.below(choices)
            } else {
                choices - 1
            }
        });
        let surviving_batches = if loses_all { 0 } else { rng.below(tables.unflushed() as u64 + 1) as usize };
        let tables = tables.crash(surviving_batches);

        let wrong = match read_as_a_start(&disk, &Paths::new(DATA.as_ref(), None), &tables) {
            Err(_) if damaged => {
                Exemption::RecoveryDamaged.count();
                return;
            }
            Err(fault) => format!("it could not start: {fault}"),
            Ok(found) => {
                judge::judged!("disk/power-loss");
                if let Some(loss) = synced.missing_from(&found, loses_all) {
                    loss
                } else if let Some(intact_disk) = intact_disk
                    && let Some(index) = first_altered_entry(&found.entries, &intact_disk, &tables)
                {
                    format!("it would find an entry {index} that it has never written")
                } else {
                    return;
                }
            }
        };
        self.fail(format!("disk/power-loss: if member {address} lost its power at {}, {wrong}", self.time()));
    }

    /// Repeats the `restore` that produced `disk` and `tables`, with a power loss in each disk operation and after the
    /// last. Fails the run unless the data directory is then complete, or a second restore completes it. A restore that
    /// reported success must not need a second one.
    pub(super) fn lose_power_in_restores(
        &self,
        disk: &MemDisk,
        tables: &MemBackend,
        restore: impl Fn(&MemDisk, &MemBackend) -> Result<(), Fault>,
    ) {
        let paths = Paths::new(DATA.as_ref(), None);
        let rng = Rng::of(self.seed, "power losses in a restore");
        let unreadable = "restore/power-loss: the restored directory can't be read even without a power loss";
        let Ok(log) = read_as_a_start(&disk.fork(), &paths, tables) else {
            self.fail(unreadable.into());
            return;
        };
        let Ok(contents) = Contents::of(tables) else {
            self.fail(unreadable.into());
            return;
        };

        for operation in 0..=disk.operations() {
            judge::judged!("restore/power-loss");
            self.probe.count("power lost in a restore");
            let verdict = restore_with_power_loss(operation, &rng, &restore).and_then(|(copy, restored)| {
                ensure_equal("the log", &read_as_a_start(&copy, &paths, &restored)?, &log)?;
                contents.are_in(&restored)
            });
            if let Err(fault) = verdict {
                self.fail(format!("restore/power-loss: in operation {operation}: {fault}"));
            }
        }
    }
}
