//! Rolls a member's disk back to an earlier state, as happens when a virtual machine or a volume is restored from a
//! snapshot. Nothing on the disk is damaged, so only the member's peers can tell it what it has lost.

use kontiki::storage::{MemBackend, MemDisk};

use super::SimCluster;
use crate::{base::units::Address, drivers::host::Host, history::LogFact};

/// What a member's disk and backend would have held after a power loss at some moment.
pub(crate) struct DiskImage {
    disk: MemDisk,
    tables: MemBackend,
}

impl<H: Host> SimCluster<H> {
    pub(crate) fn disk_image(&self, address: Address) -> Option<DiskImage> {
        self.slot(address, |slot| {
            let disk = slot.disk.fork();
            disk.heal();
            disk.crash(|_| 0);
            DiskImage { disk, tables: slot.tables.crash(0) }
        })
    }

    /// Returns the last durable entry of the running member at `address`.
    pub(crate) fn last_durable_entry(&self, address: Address) -> Option<LogFact> {
        self.observer.with_log(self.id(address)?.0, |log| log.last())
    }

    /// Returns whether the durable log of the running member at `address` has entries after its snapshot.
    pub(crate) fn has_entries_after_snapshot(&self, address: Address) -> bool {
        let Some(id) = self.id(address) else { return false };
        self.observer.with_log(id.0, |log| log.last().index > log.snapshot().last.index.0) == Some(true)
    }

    /// Gives the stopped member at `address` the disk in `image`, and tells the oracles that it has lost entries.
    pub(crate) fn roll_back(&self, address: Address, image: DiskImage) {
        self.slot(address, |slot| {
            slot.disk = image.disk;
            slot.tables = image.tables;
        });
        self.exempt(address);
    }

    /// Tells the oracles that a member whose disk was rolled back has all entries again, so that all rules apply to it.
    pub(crate) fn note_caught_up(&self, address: Address) {
        self.slot(address, |slot| {
            slot.is_exempt = false;
            slot.forgets = false;
            slot.health.damaged = false;
        });
    }
}
