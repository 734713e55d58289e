//! Ends the processes of simulated members by a graceful shutdown, a kill or a power loss, and discards what a real
//! crash could lose. When a member exits by itself, it fails the run unless an injected fault explains the exit.

use kontiki::{server::Running, storage::Backend as _, types::NodeId};

use super::SimCluster;
use crate::{
    base::units::{Address, Micros},
    check::{self, Exemption},
    cluster::{net::Serving, probe::Event, seams::SimRuntime},
    drivers::host::Host,
    history,
};

/// The interval of polling whether a member's process has exited.
const POLL_INTERVAL: Micros = 10_000;

/// The errors with which a joining member may legitimately fail to start: the member list has changed since it was
/// configured, or too few members respond. Its operator then retries.
const NOT_ADMITTED: [&str; 2] = ["error validating peerURLs", "cannot fetch cluster info"];

/// How long a member may keep running after a flush of its backend has failed.
const EXIT_TIMEOUT: Micros = 200_000;

/// The way in which the simulator crashes a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Only the process is killed. Everything that it wrote to files survives, synced or not.
    Kill,
    /// The machine loses power. A random part of the unsynced writes is lost.
    Power,
}

impl<H: Host> SimCluster<H> {
    /// Shuts down the member at `address` gracefully, as a signal would, and kills it if it is still running after
    /// `timeout` microseconds.
    pub async fn stop(&self, address: Address, timeout: Micros) {
        let stop = self.slot(address, |slot| slot.stop.take()).flatten();
        let is_requested = stop.is_some_and(|stop| stop.send(()).is_ok());
        let until = self.host.now() + timeout;
        while is_requested && self.runs(address) && self.host.now() < until {
            self.host.sleep(POLL_INTERVAL).await;
        }
        self.crash(address, End::Kill);
    }

    /// Performs the server's graceful shutdown: transfers leadership, completes pending disk writes, and prepares for a
    /// quick restart.
    pub(super) async fn stop_cleanly(
        &self,
        address: Address,
        running: Running<SimRuntime<H>>,
        serving: Serving<SimRuntime<H>>,
    ) {
        let handle = running.handle.clone();
        handle.transfer_leadership().await;
        (serving.stop)(running).await;
        handle.close().await;
        self.probe.count("clean stop");
        self.probe.event(|| Event::Exit { member: address, why: "graceful shutdown".into() });
        self.tear_down(address, Some(End::Kill));
    }

    /// Handles a member's process that exited by itself with the reason `why`. Fails the run unless an injected fault
    /// or a membership change explains the exit.
    pub(super) fn on_process_exit(&self, address: Address, why: String) {
        if self.is_struck(address) {
            // The scheduled failure that caused this exit ends the process itself.
            return;
        }
        self.note_loss(address, &why);

        // A lagging member may still list a removed member at its replacement's URL. The replacement is then rejected,
        // as in etcd.
        let mistaken = self.names_removed_member(&why, "has already been bootstrapped");
        let removals = ["has been removed from the cluster", "was removed from the cluster before"];
        let removed = removals.iter().any(|what| self.names_removed_member(&why, what));
        // The member has committed entries that its leader has lost.
        let forks = ["the raft logs of the two members have diverged", "its peers: it has applied index"];
        let has_forked = self.may_fork() && forks.iter().any(|fork| why.contains(fork));
        let found = self.slot(address, |slot| {
            let joins = slot.id.is_none() && slot.existing;
            if slot.disk.is_off() {
                Some(Exemption::ExitPowerOff)
            } else if slot.is_exempt {
                Some(Exemption::ExitDiskFault)
            } else if joins && NOT_ADMITTED.iter().any(|reason| why.contains(reason)) {
                Some(Exemption::ExitNotAdmitted)
            } else if joins && mistaken {
                Some(Exemption::ExitMistaken)
            } else if has_forked {
                Some(Exemption::UnnoticedLoss)
            } else if removed {
                slot.given_up = true;
                Some(Exemption::ExitRemoved)
            } else {
                None
            }
        });
        let Some(exemption) = found else { return };

        self.probe.event(|| Event::Exit { member: address, why: why.clone() });
        self.slot(address, |slot| slot.exit_reason = Some(why.clone()));
        match exemption {
            Some(exemption) => exemption.count(),
            None => self.fail(format!("member {address} ended by itself: {why}")),
        }
        self.tear_down(address, None);
    }

    /// Returns whether the exit reason `why` contains "member ID `what`" for a member whose removal was requested.
    fn names_removed_member(&self, why: &str, what: &str) -> bool {
        self.record(|history| {
            check::members::requested_removals(history)
                .any(|id| why.contains(&format!("member {} {what}", NodeId(id))))
        })
    }

    /// Fails the run unless the member exits soon after a failed flush of its backend. It must exit because the
    /// contents of its disk are then unknown.
    pub(super) fn expect_exit(&self, address: Address) {
        self.probe.count("flush failed");
        let Some(process) = self.process(address) else { return };
        let Some(id) = self.id(address) else { return };
        judge::judged!("disk/final");
        let cluster = self.clone();
        let outlive = async move {
            // Sleep in steps, within the member's process, so that time during which it is paused does not count.
            for _ in 0..EXIT_TIMEOUT / POLL_INTERVAL {
                cluster.host.sleep(POLL_INTERVAL).await;
            }
            let is_stopping = cluster.slot(address, |slot| slot.stop.is_none()).unwrap_or(true);
            let is_leaving = cluster
                .record(|history| check::members::requested_removals(history).any(|node| node == id.0));
            if !is_stopping && !is_leaving {
                cluster
                    .fail(format!("disk/final: member {address} keeps running after a failed backend flush"));
            }
        };
        self.host.spawn(process, Box::pin(outlive));
    }

    /// Crashes the member at `address` by a kill or a power loss, as `end` selects.
    pub fn crash(&self, address: Address, end: End) {
        if self.runs(address) {
            self.probe.event(|| Event::Crash { member: address, how: format!("{end:?}") });
            self.probe.fold(&[address as u8]);
        }
        self.tear_down(address, Some(end));
    }

    /// Tears down the member's process, and discards a random part of what its backend has not flushed. After a power
    /// loss, unsynced disk writes may be lost too. `end` is `None` if the process exited by itself.
    pub(super) fn tear_down(&self, address: Address, end: Option<End>) {
        let at = self.time();
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(&address) else { return };
        let process = slot.process.take();
        let handle = slot.up.take();
        let api = slot.api.take();
        let id = slot.id;
        let incarnation = slot.incarnation;
        drop(state);

        self.net.close(address);
        if let Some(id) = id {
            self.observer.stopped(id.0);
        }
        if let Some(process) = process {
            self.host.kill(process);
            if let Some(id) = id {
                self.record(|history| history.crashes.push(history::Crash { at, node: id.0, incarnation }));
            }
        }
        drop(handle);
        drop(api);

        let rng = &self.rng;
        self.slot(address, |slot| {
            if let Some(armed) = slot.armed.take() {
                armed.disarm(&slot.disk);
            }
            // Unsynced writes survive the death of a process, but not a power loss.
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
                if let Some(volume) = slot.pace.volume() {
                    volume.note_stored(slot.tables.size().unwrap_or(0));
                }
            }
        });
    }

    /// Returns when the last process of the member at `address` ended. `None` if it runs, or has never served.
    pub(crate) fn down_since(&self, address: Address) -> Option<Micros> {
        let NodeId(node) = self.id(address)?;
        if self.runs(address) {
            return None;
        }
        self.record(|history| {
            let last_crash = history.crashes.iter().rfind(|crash| crash.node == node)?;
            Some(last_crash.at.0)
        })
    }

    /// Kills all members and removes them at the end of a run, which breaks the reference cycles between their tasks
    /// and the cluster.
    pub fn end(&self) {
        for address in self.addresses() {
            self.slot(address, |slot| slot.is_exempt = true);
            self.tear_down(address, Some(End::Kill));
        }
        self.lock().slots.clear();
    }
}
