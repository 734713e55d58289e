//! Injects *aftershocks*: further failures of a member while it recovers, or right afterwards.
//!
//! Each start may be followed by an aftershock, and so may the resulting restart: for example a kill, then a power loss
//! before the next fsync, then a disk error. The point of failure is chosen by counting the member's disk operations,
//! messages or responses. That reaches every step of a restart, a repair, a bootstrap or a join without a list of those
//! steps. A received snapshot or a checkpoint may also begin a chain.
//!
//! No aftershock destroys durable data, so they overlap freely with all other faults.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use kontiki::storage::{EIO, ENOSPC, MemDisk};

use super::{End, PlannedLoss, SimCluster};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::{moments::Output, probe::Event},
    drivers::host::{Host, Process},
    plan::Moment,
};

/// The range from which a run draws its limit on the number of aftershocks (failures injected during a member's
/// recovery).
const SHOCKS_MAX: (u64, u64) = (4, 24);

/// How long a scheduled failure waits for the member to reach the chosen disk operation or output. After that it is
/// injected anyway.
const WAIT_MAX: Micros = 3_000_000;

/// The initial and the maximum interval of polling whether a disk has reached the operation at which a failure is
/// scheduled.
const POLL_INTERVAL: (Micros, Micros) = (100, 10_000);

/// The minimum and maximum time for which a member stays down after a failure injected during its recovery.
const DOWN: (Micros, Micros) = (100, 200_000);

/// The choices for how many disk operations ahead a failure may be scheduled. They roughly match the length of a
/// restart (20), a bootstrap (40) and a repair (100).
const OPERATIONS: [u64; 6] = [20, 20, 20, 40, 40, 100];

/// How a run injects aftershocks, the failures that hit a member during its recovery: at random, or as one planned
/// power loss.
#[derive(Clone)]
pub(super) enum Aftershocks {
    Drawn(Drawn),
    /// A single power loss at a planned disk operation. It is cancelled if the time `until` comes first.
    Planned {
        loss: Arc<PlannedLoss>,
        until: Micros,
    },
}

/// The parameters and remaining budget for failures that are injected at random points of members' recoveries.
#[derive(Clone)]
pub(super) struct Drawn {
    rng: Rng,
    /// The chance that a member's start is followed by another injected failure, in parts per million.
    chance: u32,
    /// The chance that an injected failure also crashes all other members, in parts per million.
    together: u32,
    /// The number of failures that may still be injected.
    remaining: u64,
    /// The time by which all of these failures have been injected, and the crashed members have been restarted.
    until: Micros,
}

/// The point in a member's recovery at which a further failure is injected.
#[derive(Clone, Copy, Debug)]
enum Point {
    /// The member crashes during a disk operation, after this many operations have completed.
    Operation(u64),
    /// After this many disk operations, the next one fails with this `errno`, and the process is ended shortly
    /// afterwards.
    Error(u64, i32),
    /// The member crashes right after it sends a message or response of this kind, once this many have been skipped.
    Output(u64, Output),
}

/// A crash or error that is scheduled for a specific future operation of a member's disk.
pub(super) struct Armed {
    pub operation: u64,
    /// The planned power loss that this failure implements, or `None` if it was drawn at random.
    pub planned: Option<Arc<PlannedLoss>>,
}

impl Armed {
    fn has_struck(&self, disk: &MemDisk) -> bool {
        disk.operations() > self.operation
    }

    /// Clears the scheduled failure from `disk` after the member's process has ended. Unless it was a planned power
    /// loss, the disk is powered again, so that the way the process ended decides whether unsynced data is lost.
    pub fn disarm(self, disk: &MemDisk) {
        if self.has_struck(disk) {
            match &self.planned {
                Some(loss) => loss.has_struck.store(true, Relaxed),
                None => disk.revive(),
            }
        }
        disk.heal();
    }
}

impl Drawn {
    /// Draws a point of failure: one of the next `operations` disk operations, or right after one of the next messages
    /// or responses.
    fn draw_point(&self, operations: u64) -> Point {
        let rng = &self.rng;
        match rng.below(10) {
            0..5 => Point::Operation(rng.below(operations)),
            5..7 => Point::Error(rng.below(operations), *rng.pick(&[EIO, ENOSPC])),
            7..9 => Point::Output(rng.log_between(1, 16) - 1, Output::Message),
            _ => Point::Output(rng.below(3), Output::Answer),
        }
    }
}

impl<H: Host> SimCluster<H> {
    /// Begins to inject failures into members' recoveries, until the time `until`. In some runs this includes the
    /// members that have just been started.
    pub(crate) fn begin_aftershocks(&self, rng: Rng, until: Micros) {
        if let Some(loss) = self.planned_loss.clone() {
            self.lock().aftershocks = Some(Aftershocks::Planned { loss, until });
            return;
        }
        self.lock().aftershocks = Some(Aftershocks::Drawn(Drawn {
            chance: *rng.pick(&[300_000, 550_000, 800_000]),
            together: *rng.pick(&[0, 100_000, 500_000]),
            remaining: rng.between(SHOCKS_MAX.0, SHOCKS_MAX.1),
            rng: rng.clone(),
            until,
        }));
        if rng.chance(300_000) {
            for address in self.addresses() {
                self.follow_start(address);
            }
        }
        for (moment, chance) in [(Moment::GetsSnapshot, 700_000), (Moment::Flushes, 300_000)] {
            if rng.chance(chance) {
                let follow = self.clone().follow_moments(moment, rng.clone(), until);
                self.host.spawn(Process::SIMULATOR, Box::pin(follow));
            }
        }
    }

    /// Waits for a few occurrences of the trigger event `moment`, and may schedule a failure of the member after each.
    async fn follow_moments(self, moment: Moment, rng: Rng, until: Micros) {
        for _ in 0..rng.between(1, 4) {
            let address = tokio::select! {
                biased;
                () = self.host.sleep_until(until) => return,
                Ok(address) = self.moments.next(moment, rng.log_between(1, 4) - 1) => address,
            };
            self.maybe_schedule_failure(address, |_| OPERATIONS[0]);
        }
    }

    /// May schedule a failure during the startup of the member at `address`. Call it when the process exists and has
    /// not run yet.
    pub(super) fn follow_start(&self, address: Address) {
        let shocks = self.lock().aftershocks.clone();
        if let Some(Aftershocks::Planned { loss, until }) = shocks {
            self.arm_planned_loss(address, &loss, until);
            return;
        }
        if self.is_damaged(address) {
            // The member may repair itself, which is the longest kind of recovery.
            self.maybe_schedule_failure(address, |_| OPERATIONS[OPERATIONS.len() - 1]);
        } else {
            self.maybe_schedule_failure(address, |rng| *rng.pick(&OPERATIONS));
        }
    }

    /// At random, schedules a failure of the member at `address`. `operations` draws how many disk operations ahead it
    /// may lie.
    fn maybe_schedule_failure(&self, address: Address, operations: impl FnOnce(&Rng) -> u64) {
        let mut state = self.lock();
        let state = &mut *state;
        let Some(Aftershocks::Drawn(shocks)) = &mut state.aftershocks else { return };
        let Some(slot) = state.slots.get_mut(&address) else { return };
        let Some(process) = slot.process else { return };
        if slot.armed.is_some() || slot.given_up {
            return;
        }
        if shocks.remaining == 0 || self.host.now() >= shocks.until || !shocks.rng.chance(shocks.chance) {
            return;
        }

        shocks.remaining -= 1;
        let point = shocks.draw_point(operations(&shocks.rng));
        let done = slot.disk.operations();
        match point {
            Point::Operation(after) => slot.disk.crash_at(done + after),
            Point::Error(after, errno) => slot.disk.fail_at(done + after, errno),
            Point::Output(..) => {}
        }
        if let Point::Operation(after) | Point::Error(after, _) = point {
            slot.armed = Some(Armed { operation: done + after, planned: None });
        }
        let strike = self.clone().crash_at_point(address, process, point, shocks.clone());
        self.host.spawn(Process::SIMULATOR, Box::pin(strike));
    }

    /// Returns whether the member's disk has reached the operation at which a crash or error was scheduled.
    pub(super) fn is_struck(&self, address: Address) -> bool {
        let struck =
            self.slot(address, |slot| slot.armed.as_ref().is_some_and(|armed| armed.has_struck(&slot.disk)));
        struck.unwrap_or(false)
    }

    /// Crashes `process` when it reaches `point`, unless it has exited before, and restarts the member after a short
    /// time. It may crash all other members too.
    async fn crash_at_point(self, address: Address, process: Process, point: Point, shocks: Drawn) {
        let Drawn { rng, together, until, .. } = shocks;
        tokio::select! {
            biased;
            () = self.host.sleep_until(until.min(self.host.now() + WAIT_MAX)) => {}
            () = self.wait_for_point(address, process, point, &rng) => {}
        }
        let living = self.living();
        if self.process(address) != Some(process) {
            return;
        }
        if !living.contains(&address) && !self.is_struck(address) {
            return;
        }

        let end = *rng.pick(&[End::Kill, End::Power]);
        self.probe.count(match point {
            Point::Error(..) if self.is_struck(address) => "aftershock: disk error",
            _ if self.handle(address).is_none() => "aftershock: during a start",
            _ => "aftershock: after a start",
        });
        self.probe.event(|| Event::Fault { member: address, text: format!("aftershock at {point:?}") });
        let mut hit = vec![address];
        if rng.chance(together) {
            self.probe.count("aftershock: of all members");
            hit.extend(living.into_iter().filter(|other| *other != address && self.runs(*other)));
        }
        for member in &hit {
            self.crash(*member, end);
        }

        // If another fault crashes or abandons a member meanwhile, that fault decides when it restarts.
        let incarnations: Vec<_> = hit.iter().map(|member| self.living_incarnation(*member)).collect();
        let restart_at = until.min(self.host.now() + rng.log_between(DOWN.0, DOWN.1));
        self.until(restart_at).await;
        for (member, before) in hit.into_iter().zip(incarnations) {
            if before.is_some() && self.living_incarnation(member) == before {
                self.start(member);
            }
        }
    }

    /// Returns the incarnation of the member at `address`, or `None` if it is no longer expected to serve.
    fn living_incarnation(&self, address: Address) -> Option<u32> {
        let state = self.lock();
        let slot = state.slots.get(&address)?;
        if slot.given_up { None } else { Some(slot.incarnation) }
    }

    /// Waits until `process` reaches `point`, where a failure is to be injected. At a disk operation, the wait also
    /// ends if the process exits.
    async fn wait_for_point(&self, address: Address, process: Process, point: Point, rng: &Rng) {
        if let Point::Output(skip, output) = point {
            let _ = self.moments.next_output(address, output, skip).await;
            return;
        }
        self.wait_until_struck(address, process).await;
        if matches!(point, Point::Error(..)) {
            // Give a member that wrongly ignores the error time to acknowledge something.
            self.host.sleep(rng.log_between(DOWN.0, DOWN.1)).await;
        }
    }

    /// Waits until the member's disk reaches the operation at which a failure is scheduled, or until `process` exits.
    pub(super) async fn wait_until_struck(&self, address: Address, process: Process) {
        let mut pause = POLL_INTERVAL.0;
        while self.process(address) == Some(process) && !self.is_struck(address) {
            self.host.sleep(pause).await;
            pause = POLL_INTERVAL.1.min(2 * pause);
        }
    }
}
