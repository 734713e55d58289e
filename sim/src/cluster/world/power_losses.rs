//! Checks crash recovery by simulating power losses on copies of members' disks, at starts, syncs and other file
//! operations. The run itself continues unaffected. It also interrupts a restore at each of its disk operations.

use kontiki::{
    error::Fault,
    raft::Entry,
    server::member::read_as_a_start,
    storage::{Disk as _, DiskEvent, MemBackend, MemDisk, Paths},
};

use super::{DATA, World};
use crate::{
    base::{rng::Rng, units::Address},
    check::Exemption,
    cluster::contents::{Contents, same},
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
    const fn kind(self) -> &'static str {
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

/// Returns the index of the first entry in `left`, the log that survived a power loss, that differs from the entry
/// written to the intact `disk` with the same index and term.
fn first_altered_entry(left: &[Entry], disk: &MemDisk, tables: &MemBackend) -> Option<u64> {
    disk.disown();
    let written = read_as_a_start(disk, &Paths::new(DATA.as_ref(), None), tables).ok()?.entries;
    let differs = |entry: &&Entry| {
        let at = written.binary_search_by_key(&entry.index, |other| other.index);
        at.is_ok_and(|at| written[at].term == entry.term && written[at] != **entry)
    };
    left.iter().find(differs).map(|entry| entry.index.0)
}

impl<H: Host> World<H> {
    /// On a sample of calls, simulates a power loss on a copy of the member's disk. Fails the run unless a restart
    /// could read the copy, would find everything that the WAL has made durable, and would find no entry that was never
    /// written.
    pub(super) fn try_power_loss(&self, address: Address, node: u64, occasion: Occasion) {
        if self.has(ScenarioOption::Dense) {
            return Exemption::PowerLossUntried.count();
        }
        let turn = u64::from(self.probe.turn(occasion.kind()));
        let rng = Rng::of(self.seed.wrapping_add(turn << 32), occasion.kind());
        if Exemption::PowerLossUntried.applies(rng.below(1 + turn / TRIED_AT_FIRST) > 0) {
            return;
        }
        let found = self.slot(address, |slot| (slot.disk.fork(), slot.tables.clone(), slot.health.damaged));
        let durable = self.observer.with_log(node, |log| (log.term(), log.vote(), log.commit(), log.last()));
        let (Some((disk, tables, damaged)), Some((term, vote, commit, last))) = (found, durable) else {
            return;
        };
        self.probe.count("power loss tried");
        let whole = matches!(occasion, Occasion::Sync(_)).then(|| disk.fork());
        let loses_all = whole.is_none() && rng.chance(500_000);
        // Use a lower loss rate too: if every second sector is lost, a long write hardly ever keeps both of its ends.
        let loses = *rng.pick(&[1_000_000, 300_000]);
        let outcome = |choices| if rng.chance(loses) { rng.below(choices) } else { choices - 1 };
        disk.crash(|choices| if loses_all { 0 } else { outcome(choices) });
        let tables =
            tables.crash(if loses_all { 0 } else { rng.below(tables.unflushed() as u64 + 1) as usize });
        let wrong = match read_as_a_start(&disk, &Paths::new(DATA.as_ref(), None), &tables) {
            Err(_) if damaged => return Exemption::RecoveryDamaged.count(),
            Err(fault) => format!("it could not start: {fault}"),
            Ok(found) => {
                judge::judged!("disk/power-loss");
                let hard = found.hard_state;
                let end = found.entries.last().map_or(found.start.last.index, |entry| entry.index).0;
                let has_vote = hard.term.0 > term || vote.is_none() || hard.vote.map(|id| id.0) == vote;
                // Unsynced entries of a new leader may have replaced some.
                let has_log = end >= last.index || !loses_all;
                if !(hard.term.0 >= term && has_vote && hard.commit.0 >= commit && has_log) {
                    format!(
                        "it would find {hard:?} and entries up to {end}; it has synced term {term}, the vote {vote:?}, the \
                         commit index {commit} and entries up to {}",
                        last.index
                    )
                } else if let Some(index) =
                    whole.and_then(|whole| first_altered_entry(&found.entries, &whole, &tables))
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
        let (Ok(log), Ok(contents)) = (read_as_a_start(&disk.fork(), &paths, tables), Contents::of(tables))
        else {
            return self.fail(
                "restore/power-loss: the restored directory can't be read even without a power loss".into(),
            );
        };
        let judge = |operation: u64| {
            let copy = MemDisk::new();
            let mut restored = MemBackend::new();
            copy.crash_at(operation);
            let has_succeeded = restore(&copy, &restored).is_ok();
            copy.crash(|choices| if has_succeeded { 0 } else { rng.below(choices) });
            if !has_succeeded && !copy.exists(&paths.member).unwrap_or(true) {
                restored = MemBackend::new();
                restore(&copy, &restored)?;
            }
            let restored = restored.crash(0);
            same("the log", &read_as_a_start(&copy, &paths, &restored)?, &log)?;
            contents.are_in(&restored)
        };
        for operation in 0..=disk.operations() {
            judge::judged!("restore/power-loss");
            self.probe.count("power lost in a restore");
            self.fail_if(
                judge(operation)
                    .err()
                    .map(|fault| format!("restore/power-loss: in operation {operation}: {fault}")),
            );
        }
    }
}
