//! Members whose disks have a size: gives them one, and restarts them after a write has found the disk full.

use kontiki::error::Fault;

use super::{End, SimCluster};
use crate::{
    base::units::Address,
    check,
    cluster::{probe::Event, volume::Volume},
    drivers::host::Host,
};

impl<H: Host> SimCluster<H> {
    /// Gives the disk of the member at `address` a size of `bytes`. The member must not have started yet.
    pub(crate) fn set_disk_size(&self, address: Address, bytes: u64) {
        self.slot(address, |slot| slot.pace.set_volume(Volume::new(slot.disk.clone(), bytes)));
    }

    /// Returns the space on the disk of the member at `address`, or `None` if that disk has no size.
    pub(crate) fn volume(&self, address: Address) -> Option<Volume> {
        self.pace(address)?.volume()
    }

    /// Restarts a member that has stopped because its disk is full, as the real binary does by replacing its process.
    /// On a disk without a size the error was injected, and the nemesis restarts the member.
    pub(super) fn restart_for_space(&self, address: Address, fault: &Fault) {
        if self.volume(address).is_none() {
            self.on_process_exit(address, fault.to_string());
            return;
        }
        self.probe.event(|| Event::Exit { member: address, why: fault.to_string() });
        self.tear_down(address, Some(End::Kill));
        let restarts = self.probe.turn("space: restart after a failed write") + 1;
        match check::space::restarts(address, restarts, &fault.to_string()) {
            Some(wrong) => self.fail(wrong),
            None => self.start(address),
        }
    }
}
