//! Members that stay lost when all other faults have ended.

use super::{End, World};
use crate::{
    base::units::{Address, CLIENTS, Micros},
    cluster::probe::Event,
    drivers::host::Host,
};

/// How a member is lost for good. Clients never reach it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    PoweredOff,
    Partitioned,
    Paused,
    DiskStalled,
    /// Its peers hear it, but it hears nobody.
    OnlySends,
    /// It hears its peers, but nobody hears it.
    OnlyReceives,
}

impl Loss {
    pub const ALL: [Self; 6] = [
        Self::PoweredOff,
        Self::Partitioned,
        Self::Paused,
        Self::DiskStalled,
        Self::OnlySends,
        Self::OnlyReceives,
    ];
}

impl<H: Host> World<H> {
    /// Loses a member for good, in the way with the number `how`: powered off, partitioned, paused, with a stalled disk, only
    /// sending, or only receiving.
    pub fn lose(&self, address: Address, how: u64) {
        self.lose_by(address, Loss::ALL.get(how as usize).copied().unwrap_or(Loss::DiskStalled));
    }

    pub(crate) fn lose_by(&self, address: Address, loss: Loss) {
        self.probe.count("member lost for good");
        self.probe.event(|| Event::Fault { member: address, text: format!("lost for good: {loss:?}") });
        self.give_up(address);
        match loss {
            Loss::PoweredOff => return self.crash(address, End::Power),
            Loss::Paused => {
                self.process(address).into_iter().for_each(|process| self.host.pause(process, true))
            }
            Loss::DiskStalled => self.pace(address).into_iter().for_each(|pace| pace.stall(Micros::MAX / 2)),
            Loss::Partitioned | Loss::OnlySends | Loss::OnlyReceives => {}
        }
        for other in self.addresses().into_iter().filter(|other| *other != address).chain([CLIENTS]) {
            if matches!(loss, Loss::Partitioned | Loss::OnlyReceives) || other == CLIENTS {
                self.net.set_link(address, other, |link| link.cut = true);
            }
            if matches!(loss, Loss::Partitioned | Loss::OnlySends) || other == CLIENTS {
                self.net.set_link(other, address, |link| link.cut = true);
            }
        }
    }
}
