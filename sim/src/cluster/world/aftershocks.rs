//! Aftershocks: a member fails again while it recovers, or right after it.
//!
//! Each start may be followed by one, and so may the start after that: a kill, then a power loss before the next sync, then a
//! disk error. Where it strikes is counted at the seams, in operations of the disk, messages or answers. So it finds each step of
//! a restart, a repair, a bootstrap or a join, and needs no list of them. A received snapshot and a checkpoint may begin a chain, too.
//!
//! None of them destroys what is durable, so they overlap freely with all other faults.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use kontiki::storage::{EIO, ENOSPC, MemDisk};

use super::{End, PlannedLoss, World};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::{moments::Output, probe::Event},
    drivers::host::{Host, Process},
    plan::Moment,
};

/// How many aftershocks a run has at most, from and to.
const SHOCKS_MAX: (u64, u64) = (4, 24);

/// How long one waits for its point. Then it strikes anyway.
const WAIT_MAX: Micros = 3_000_000;

/// How often it is looked whether the disk has come to the operation: at first, and at last.
const LOOK_EVERY: (Micros, Micros) = (100, 10_000);

/// How long the member is down then, from and to.
const DOWN: (Micros, Micros) = (100, 200_000);

/// Within so many operations of its disk one strikes: about those of a restart, of a bootstrap, and of a repair.
const OPERATIONS: [u64; 6] = [20, 20, 20, 40, 40, 100];

/// Which aftershocks a run has.
#[derive(Clone)]
pub(super) enum Aftershocks {
    Drawn(Drawn),
    /// One power loss, unless the moment `until` comes first.
    Planned {
        loss: Arc<PlannedLoss>,
        until: Micros,
    },
}

/// Aftershocks at random points.
#[derive(Clone)]
pub(super) struct Drawn {
    rng: Rng,
    /// How often a start is followed by one, in a million.
    chance: u32,
    /// How often it takes all other members along, in a million.
    together: u32,
    left: u64,
    /// All are over by then, and their members have been started.
    until: Micros,
}

/// Where an aftershock strikes.
#[derive(Clone, Copy, Debug)]
enum Point {
    /// In the disk's operation after so many.
    Operation(u64),
    /// That operation fails with this error instead, and the process ends a little later.
    Error(u64, i32),
    /// Right behind the member's output after so many.
    Output(u64, Output),
}

/// An aftershock that waits in a disk.
pub(super) struct Armed {
    pub operation: u64,
    /// Set if it is a planned power loss.
    pub planned: Option<Arc<PlannedLoss>>,
}

impl Armed {
    fn has_struck(&self, disk: &MemDisk) -> bool {
        disk.operations() > self.operation
    }

    /// The process is gone. Unless the loss was planned, its end decides whether its machine lost the power.
    pub fn disarm(self, disk: &MemDisk) {
        match &self.planned {
            _ if !self.has_struck(disk) => {}
            Some(loss) => loss.has_struck.store(true, Relaxed),
            None => disk.revive(),
        }
        disk.heal();
    }
}

impl Drawn {
    /// A point among the next `operations` of a disk, or one behind an output.
    fn point(&self, operations: u64) -> Point {
        let rng = &self.rng;
        match rng.below(10) {
            0..5 => Point::Operation(rng.below(operations)),
            5..7 => Point::Error(rng.below(operations), *rng.pick(&[EIO, ENOSPC])),
            7..9 => Point::Output(rng.log_between(1, 16) - 1, Output::Message),
            _ => Point::Output(rng.below(3), Output::Answer),
        }
    }
}

impl<H: Host> World<H> {
    /// Members have aftershocks from now until a moment. In some runs so have those that have just been started.
    pub(crate) fn begin_aftershocks(&self, rng: Rng, until: Micros) {
        if let Some(loss) = self.planned_loss.clone() {
            self.lock().aftershocks = Some(Aftershocks::Planned { loss, until });
            return;
        }
        self.lock().aftershocks = Some(Aftershocks::Drawn(Drawn {
            chance: *rng.pick(&[300_000, 550_000, 800_000]),
            together: *rng.pick(&[0, 100_000, 500_000]),
            left: rng.between(SHOCKS_MAX.0, SHOCKS_MAX.1),
            rng: rng.clone(),
            until,
        }));
        if rng.chance(300_000) {
            self.addresses().into_iter().for_each(|address| self.follow_start(address));
        }
        for (moment, chance) in [(Moment::GetsSnapshot, 700_000), (Moment::Flushes, 300_000)] {
            if rng.chance(chance) {
                self.host
                    .spawn(Process::WORLD, Box::pin(self.clone().follow_moments(moment, rng.clone(), until)));
            }
        }
    }

    /// Follows some of the moments of a kind.
    async fn follow_moments(self, moment: Moment, rng: Rng, until: Micros) {
        for _ in 0..rng.between(1, 4) {
            let address = tokio::select! {
                biased;
                () = self.host.sleep_until(until) => return,
                Ok(address) = self.moments.next(moment, rng.log_between(1, 4) - 1) => address,
            };
            self.follow(address, |_| OPERATIONS[0]);
        }
    }

    /// A member's process has just been started, and has done nothing yet.
    pub(super) fn follow_start(&self, address: Address) {
        let shocks = self.lock().aftershocks.clone();
        if let Some(Aftershocks::Planned { loss, until }) = shocks {
            return self.arm_planned_loss(address, &loss, until);
        }
        let repairs = self.slot(address, |slot| slot.health.damaged) == Some(true);
        self.follow(
            address,
            |rng| if repairs { OPERATIONS[OPERATIONS.len() - 1] } else { *rng.pick(&OPERATIONS) },
        );
    }

    /// May set an aftershock to go, within so many `operations` of the member's disk.
    fn follow(&self, address: Address, operations: impl FnOnce(&Rng) -> u64) {
        let mut state = self.lock();
        let state = &mut *state;
        let (Some(Aftershocks::Drawn(shocks)), Some(slot)) =
            (&mut state.aftershocks, state.slots.get_mut(&address))
        else {
            return;
        };
        let Some(process) = slot.process.filter(|_| slot.armed.is_none() && !slot.given_up) else { return };
        if shocks.left == 0 || self.host.now() >= shocks.until || !shocks.rng.chance(shocks.chance) {
            return;
        }
        shocks.left -= 1;
        let (point, done) = (shocks.point(operations(&shocks.rng)), slot.disk.operations());
        match point {
            Point::Operation(after) => slot.disk.crash_at(done + after),
            Point::Error(after, errno) => slot.disk.fail_at(done + after, errno),
            Point::Output(..) => {}
        }
        if let Point::Operation(after) | Point::Error(after, _) = point {
            slot.armed = Some(Armed { operation: done + after, planned: None });
        }
        self.host
            .spawn(Process::WORLD, Box::pin(self.clone().strike(address, process, point, shocks.clone())));
    }

    /// Whether a member's disk has come to the operation at which an aftershock strikes.
    pub(super) fn is_struck(&self, address: Address) -> bool {
        let struck =
            self.slot(address, |slot| slot.armed.as_ref().is_some_and(|armed| armed.has_struck(&slot.disk)));
        struck.unwrap_or(false)
    }

    /// Ends a process at its point, unless it has ended before, and starts the next.
    async fn strike(self, address: Address, process: Process, point: Point, shocks: Drawn) {
        let Drawn { rng, together, until, .. } = shocks;
        tokio::select! {
            biased;
            () = self.host.sleep_until(until.min(self.host.now() + WAIT_MAX)) => {}
            () = self.reach(address, process, point, &rng) => {}
        }
        let living = self.living();
        if self.process(address) != Some(process) || !living.contains(&address) && !self.is_struck(address) {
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
        hit.iter().for_each(|member| self.crash(*member, end));
        // Whoever ends a member meanwhile, or gives it up, says when it starts.
        let life = |member| self.slot(member, |slot| (!slot.given_up).then_some(slot.incarnation)).flatten();
        let lives: Vec<_> = hit.iter().map(|member| life(*member)).collect();
        self.until(until.min(self.host.now() + rng.log_between(DOWN.0, DOWN.1))).await;
        for (member, before) in hit.into_iter().zip(lives) {
            if before.is_some() && life(member) == before {
                self.start(member);
            }
        }
    }

    /// Waits until a process has come to a point, or has ended.
    async fn reach(&self, address: Address, process: Process, point: Point, rng: &Rng) {
        if let Point::Output(skip, output) = point {
            return drop(self.moments.next_output(address, output, skip).await);
        }
        self.wait_until_struck(address, process).await;
        if matches!(point, Point::Error(..)) {
            // A member that goes on after the error has the time to promise something.
            self.host.sleep(rng.log_between(DOWN.0, DOWN.1)).await;
        }
    }

    /// Waits until a member's disk has come to the armed operation, or its process has ended.
    pub(super) async fn wait_until_struck(&self, address: Address, process: Process) {
        let mut pause = LOOK_EVERY.0;
        while self.process(address) == Some(process) && !self.is_struck(address) {
            self.host.sleep(pause).await;
            pause = LOOK_EVERY.1.min(2 * pause);
        }
    }
}
