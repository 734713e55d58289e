//! Takes members out permanently, so that they stay unavailable after all other faults have ended. The liveness phase
//! then checks that the remaining majority serves without them.

use super::{End, SimCluster};
use crate::{
    base::units::{Address, CLIENTS, Micros},
    cluster::probe::Event,
    drivers::host::Host,
};

/// The way in which a member becomes permanently unavailable. In every case, clients can't reach it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    PoweredOff,
    Partitioned,
    Paused,
    DiskStalled,
    /// The member's messages reach its peers, but it receives none.
    OnlySends,
    /// The member receives its peers' messages, but its own are lost.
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

impl<H: Host> SimCluster<H> {
    /// Makes the member at `address` permanently unavailable. `how` selects the way, counting from 0: powered off,
    /// partitioned, paused, with a stalled disk, able only to send, or able only to receive.
    pub fn lose(&self, address: Address, how: u64) {
        self.lose_by(address, Loss::ALL.get(how as usize).copied().unwrap_or(Loss::DiskStalled));
    }

    pub(crate) fn lose_by(&self, address: Address, loss: Loss) {
        self.probe.count("member lost for good");
        self.probe.event(|| Event::Fault { member: address, text: format!("lost for good: {loss:?}") });
        self.give_up(address);
        match loss {
            Loss::PoweredOff => {
                self.crash(address, End::Power);
                return;
            }
            Loss::Paused => {
                if let Some(process) = self.process(address) {
                    self.host.pause(process, true);
                }
            }
            Loss::DiskStalled => {
                if let Some(pace) = self.pace(address) {
                    pace.stall(Micros::MAX / 2);
                }
            }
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
