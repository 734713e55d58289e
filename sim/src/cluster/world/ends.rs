//! How members' processes end: by themselves, as they are asked to, or from outside.

use kontiki::{server::Running, types::NodeId};

use super::{Slot, World};
use crate::{
    base::units::{Address, Micros},
    check::{self, Excuse},
    cluster::{net::Serving, probe::Event, seams::SimRuntime},
    drivers::host::Host,
    history,
};

/// How often somebody looks whether a member has stopped.
const LOOKED_EVERY: Micros = 10_000;

/// Why a newcomer may fail to start: the members have changed since it was told of them, or too few answer. Its operator
/// tries again.
const NOT_ADMITTED: [&str; 2] = ["error validating peerURLs", "cannot fetch cluster info"];

/// How long a member may go on after a flush of its tables has failed.
const STOPS_WITHIN: Micros = 200_000;

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process alone: what it wrote is there.
    Kill,
    /// Its machine: what was not synced is lost in part.
    Power,
}

impl<H: Host> World<H> {
    /// Has a member stop as a signal does. One that takes too long is killed.
    pub async fn stop(&self, address: Address, patience: Micros) {
        let asks = self.slot(address, |slot| slot.stop.take()).flatten();
        let asked = asks.is_some_and(|asks| asks.send(()).is_ok());
        let until = self.host.now() + patience;
        while asked && self.runs(address) && self.host.now() < until {
            self.host.sleep(LOOKED_EVERY).await;
        }
        self.crash(address, End::Kill);
    }

    /// What the server does when it is asked to stop: a leader hands over, what is on its way to the disk gets there, and
    /// the next start is made quick.
    pub(super) async fn stop_cleanly(
        &self,
        address: Address,
        running: Running<SimRuntime<H>>,
        serving: Serving<SimRuntime<H>>,
    ) {
        let handle = running.handle.clone();
        handle.hand_over().await;
        (serving.stop)(running).await;
        handle.close().await;
        self.probe.count("clean stop");
        self.probe.event(|| Event::Exit { member: address, why: "graceful shutdown".into() });
        self.clear(address, Some(End::Kill));
    }

    /// A process ended by itself.
    pub(super) fn ended(&self, address: Address, why: String) {
        if self.is_struck(address) {
            // The aftershock says how it ends.
            return;
        }
        self.note_loss(address, &why);
        // A member that lags still lists a removed one at the URL of its successor, which is refused then, as with etcd.
        let mistaken = self.names_a_removed_one(&why, "has already been bootstrapped");
        let removed = ["has been removed from the cluster", "was removed from the cluster before"];
        let removed = removed.iter().any(|what| self.names_a_removed_one(&why, what));
        // It keeps committed entries that its leader has lost.
        let forks = ["the raft logs of the two members have diverged", "its peers: it has applied index"];
        let has_forked = self.may_fork() && forks.iter().any(|fork| why.contains(fork));
        let excuse = |slot: &mut Slot<H>| {
            let joins = slot.id.is_none() && slot.existing;
            if slot.disk.is_off() {
                Some(Excuse::ExitPowerOff)
            } else if slot.excused {
                Some(Excuse::ExitDiskFault)
            } else if joins && NOT_ADMITTED.iter().any(|reason| why.contains(reason)) {
                Some(Excuse::ExitNotAdmitted)
            } else if joins && mistaken {
                Some(Excuse::ExitMistaken)
            } else if has_forked {
                Some(Excuse::UnnoticedLoss)
            } else if removed {
                slot.given_up = true;
                Some(Excuse::ExitRemoved)
            } else {
                None
            }
        };
        let Some(excuse) = self.slot(address, excuse) else { return };
        self.probe.event(|| Event::Exit { member: address, why: why.clone() });
        self.slot(address, |slot| slot.last_words = Some(why.clone()));
        match excuse {
            Some(excuse) => excuse.count(),
            None => self.fail(format!("member {address} ended by itself: {why}")),
        }
        self.clear(address, None);
    }

    /// Whether `why` says `what` of a member whose removal was asked for.
    fn names_a_removed_one(&self, why: &str, what: &str) -> bool {
        let names = |id| why.contains(&format!("member {} {what}", NodeId(id)));
        self.record(|history| check::members::asked_to_leave(history).any(names))
    }

    /// A flush of a member's tables has failed. It has to stop: nobody knows what its disk holds now.
    pub(super) fn demand_stop(&self, address: Address) {
        self.probe.count("flush failed");
        let (Some(process), Some(id)) = (self.process(address), self.id(address)) else { return };
        let world = self.clone();
        let outlive = async move {
            // In steps, and in its own process: time does not count while that stands still.
            for _ in 0..STOPS_WITHIN / LOOKED_EVERY {
                world.host.sleep(LOOKED_EVERY).await;
            }
            let stops = world.slot(address, |slot| slot.stop.is_none()).unwrap_or(true);
            let leaves =
                world.record(|history| check::members::asked_to_leave(history).any(|asked| asked == id.0));
            if !stops && !leaves {
                world
                    .fail(format!("disk/final: member {address} keeps running after a failed backend flush"));
            }
        };
        self.host.spawn(process, Box::pin(outlive));
    }

    /// Ends the process at an address, from outside.
    pub fn crash(&self, address: Address, end: End) {
        if self.runs(address) {
            self.probe.event(|| Event::Crash { member: address, how: format!("{end:?}") });
            self.probe.fold(&[address as u8]);
        }
        self.clear(address, Some(end));
    }

    /// What is left of a member's process goes; its disk and tables forget what they may.
    pub(super) fn clear(&self, address: Address, end: Option<End>) {
        let at = self.time();
        let process = self.slot(address, |slot| {
            (slot.process.take(), (slot.up.take(), slot.api.take()), slot.id, slot.incarnation)
        });
        let Some((process, up, id, incarnation)) = process else { return };
        self.net.close(address);
        id.inspect(|id| self.observer.stopped(id.0));
        if let Some(process) = process {
            self.host.kill(process);
            if let Some(id) = id {
                self.record(|h| h.crashes.push(history::Crash { at, node: id.0, incarnation }));
            }
        }
        drop(up);
        let rng = &self.rng;
        self.slot(address, |slot| {
            if let Some(armed) = slot.armed.take() {
                armed.disarm(&slot.disk);
            }
            // A process that dies alone leaves its writes to the system; without one the power decides.
            if end == Some(End::Power) || slot.disk.is_off() {
                slot.disk.crash(|choices| rng.below(choices));
            } else if process.is_some() {
                // madsim drops the tasks of a dead process only later, and with them their files.
                slot.disk.disown();
            }
            let keep = rng.below(slot.tables.unflushed() as u64 + 1);
            if process.is_some() || end.is_some() {
                slot.tables = slot.tables.crash(keep as usize);
                slot.incarnation += 1;
            }
        });
    }

    /// Ends all processes, and with them what they hold of each other.
    pub fn end(&self) {
        for address in self.addresses() {
            self.slot(address, |slot| slot.excused = true);
            self.clear(address, Some(End::Kill));
        }
        self.lock().slots.clear();
    }
}
