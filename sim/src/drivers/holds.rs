//! Injects pauses into a member's tasks and threads at points where they hold no lock, while all others keep running.
//! This exposes races in which a task acts on state that has changed since it read it.
//!
//! ```text
//!   handler        wakes ─●─ lock, read, unlock ─●────────── paused ──────────▶ acts on what it read
//!   apply worker                                     write ── write ── compact
//! ```
//!
//! The *pause points* come from the runtime and the locks, so code has them without being listed: a task wakes after an
//! await, is about to take a lock of `kontiki::sync`, or has released its last one. The simulated disk and backend use
//! such locks, so each call to them is a pause point too. A task is never paused while it holds a lock: there is only
//! one real thread, which would deadlock.
//!
//! Pause points are identified by the kind of task and its most recent locks. The more often a point was passed, the
//! less likely is a pause there: a point that a run passes ten times gets about as many pauses as one that it passes at
//! every tick.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future::{Future, poll_fn},
    panic::Location,
    task::{self, Poll},
};

pub(crate) use kontiki::internals::behind_others;
use kontiki::sync::{LockEvent, observe_locks};
use xxhash_rust::xxh3::xxh3_64;

use super::host::{Host, Work};
use crate::base::{
    fiber::{CONTEXT, Context, Fiber, Turn, atomically, give_up_turn},
    rng::{Rng, mix},
    units::Micros,
};

/// The shortest injected pause, which is about the latency of one message.
const SPAN_MIN: Micros = 500;

/// Each pause point starts as if it had been passed this many times, so that the pauses don't all fall at the start of
/// a run.
const HEAD_START: u64 = 4;

/// The source directories whose locks are not pause points. The oracles of the transport and the proxy treat everything
/// that a task does between two awaits as one step.
const HELD_AT_AWAITS_ONLY: [&str; 2] = ["src/server/transport/", "src/server/proxy/"];

/// A description of a pause that was injected into a member's task, for the trace.
pub(crate) struct Hold {
    pub task: &'static str,
    /// The source location of the lock that the task is about to take or has just released. `None` if it is paused
    /// after an await.
    pub location: Option<&'static Location<'static>>,
    pub span: Micros,
}

/// The position of a pause point in a task's code. Its number is a part of the point's hash.
#[derive(Clone, Copy)]
enum Side {
    BeforeLock = 0,
    AfterUnlock = 1,
    AfterAwait = 2,
}

/// The counters of one pause point.
struct Point {
    /// How often the point was passed.
    passes: u64,
    /// The value of `passes` at which the point pauses a task next.
    next_pause: u64,
}

struct Holds {
    rng: Rng,
    /// How rare pauses are: between two pauses at one point, the point's pass count grows by up to this factor.
    rarity: u64,
    span_max: Micros,
    /// The chance, in parts per million, that a task yields to the other ready tasks at a pause point, without any time
    /// passing.
    yields: u32,
    /// The pause points that have been passed, by their hashes.
    points: BTreeMap<u64, Point>,
    /// The source location of the outermost lock that a task requested most recently, for the trace.
    location: Option<&'static Location<'static>>,
    /// Returns the virtual time that remains until no more pauses may be injected.
    time_left: Box<dyn Fn() -> Micros>,
    on_hold: Box<dyn Fn(Hold)>,
}

thread_local! {
    static HOLDS: RefCell<Option<Holds>> = const { RefCell::new(None) };
}

/// Starts injecting pauses into members' tasks in the run on this thread. No pause lasts beyond `until`, and each is
/// reported to `on_hold`.
pub(crate) fn begin<H: Host>(host: H, seed: u64, until: Micros, on_hold: impl Fn(Hold) + 'static) {
    let rng = Rng::of(seed, "holds");
    let holds = Holds {
        rarity: rng.log_between(2, 400),
        span_max: rng.log_between(20_000, (until / 2).clamp(20_000, 4_000_000)),
        yields: *rng.pick(&[0, 0, 10_000, 100_000]),
        points: BTreeMap::new(),
        location: None,
        time_left: Box::new(move || until.saturating_sub(host.now())),
        on_hold: Box::new(on_hold),
        rng,
    };
    HOLDS.set(Some(holds));
    observe_locks(Some(observe));
}

/// Stops injecting pauses in the run on this thread.
pub(crate) fn end() {
    observe_locks(None);
    drop(HOLDS.take());
}

fn are_on() -> bool {
    HOLDS.with_borrow(|holds| holds.as_ref().is_some_and(|holds| (holds.time_left)() > 0))
}

/// Creates the initial fiber context for a task of the kind `name`.
pub(crate) fn context(name: &'static str) -> Context {
    Context { task: xxh3_64(name.as_bytes()), name, ..Context::default() }
}

impl Holds {
    /// Counts one pass of a pause point, and returns how long to pause the task: 0 to only yield to other ready tasks,
    /// or `None` to continue.
    fn pass(&mut self, context: &Context, side: Side) -> Option<Micros> {
        let hash = mix(mix(context.task ^ context.trail[0]) ^ context.trail[1]) ^ side as u64;
        let draw_gap = |passes: u64| 1 + self.rng.below((passes + HEAD_START) * self.rarity);
        let point = self.points.entry(hash).or_insert_with(|| Point { passes: 0, next_pause: draw_gap(0) });
        point.passes += 1;
        if point.passes < point.next_pause || context.spared {
            return if self.rng.chance(self.yields) { Some(0) } else { None };
        }
        point.next_pause = point.passes + draw_gap(point.passes);

        // Half of the pauses are close to the maximum, so that the state has time to change.
        let shortest = if self.rng.chance(500_000) { SPAN_MIN } else { self.span_max / 4 };
        let span = self.rng.log_between(shortest, self.span_max).min((self.time_left)());
        (self.on_hold)(Hold { task: context.name, location: self.location, span });
        Some(span)
    }
}

/// Passes a pause point, where the running fiber may be suspended.
fn pass(context: &Context, side: Side) {
    let span = HOLDS.with_borrow_mut(|holds| {
        let holds = holds.as_mut()?;
        if (holds.time_left)() == 0 {
            return None;
        }
        holds.pass(context, side)
    });
    // Suspend only after the borrow of `HOLDS` has ended, because the fibers that run meanwhile borrow it too.
    if let Some(span) = span {
        give_up_turn(Turn::Stopped(span));
    }
}

fn note_location(location: Option<&'static Location<'static>>) {
    HOLDS.with_borrow_mut(|holds| {
        if let Some(holds) = holds {
            holds.location = location;
        }
    });
}

fn observe(event: LockEvent) {
    let Some(context) = CONTEXT.get() else { return };
    if std::thread::panicking() {
        return;
    }
    if let LockEvent::Locking(location) = event {
        before_lock(context, location);
    } else {
        after_unlock(context);
    }
}

/// Counts a lock that the running fiber is about to take at `location`. Its outermost lock is a pause point.
fn before_lock(mut context: Context, location: &'static Location<'static>) {
    if context.locks == 0 {
        let file = location.file();
        if HELD_AT_AWAITS_ONLY.iter().any(|folder| file.starts_with(folder)) {
            CONTEXT.set(Some(Context { is_lock_exempt: true, ..context }));
        } else {
            let site = u64::from(location.line()) << 32 | u64::from(location.column()) << 16;
            context.trail = [site | file.len() as u64, context.trail[0]];
            CONTEXT.set(Some(context));
            note_location(Some(location));
            pass(&context, Side::BeforeLock);
        }
    }
    // Read the context again: `Fiber::spare` may have changed it during a pause.
    if let Some(current) = CONTEXT.get() {
        CONTEXT.set(Some(Context { locks: current.locks + 1, ..current }));
    }
}

/// Counts a lock that the running fiber has released. Releasing its last lock is a pause point.
fn after_unlock(mut context: Context) {
    context.locks = context.locks.saturating_sub(1);
    if context.locks > 0 {
        CONTEXT.set(Some(context));
        return;
    }
    let was_exempt = std::mem::take(&mut context.is_lock_exempt);
    CONTEXT.set(Some(context));
    if !was_exempt {
        pass(&context, Side::AfterUnlock);
    }
}

/// Runs `call`, typically an I/O call together with the simulator's recording of it, as one atomic step. There is a
/// pause point before it and one after it, but none inside.
#[track_caller]
pub(crate) fn noted<T>(call: impl FnOnce() -> T) -> T {
    observe(LockEvent::Locking(Location::caller()));
    let result = atomically(call);
    observe(LockEvent::Unlocked);
    result
}

/// Drives a fiber with `resume` until it finishes or is pending, sleeping through its injected pauses. After a pause,
/// the task is exempt from further ones until `spared_until`, so that a task which all requests need is paused for at
/// most a third of the time.
pub(crate) async fn run<H: Host>(
    host: &H,
    spared_until: &mut Micros,
    mut resume: impl FnMut(bool) -> Turn,
) -> Turn {
    loop {
        match resume(host.now() < *spared_until) {
            Turn::Stopped(0) => behind_others().await,
            Turn::Stopped(span) => {
                *spared_until = host.now() + 3 * span;
                host.sleep(span).await;
            }
            turn => return turn,
        }
    }
}

/// Returns `Pending` once, without arranging a wake-up. The caller must have passed its waker on already.
async fn wait_once() {
    let mut has_waited = false;
    poll_fn(|_| {
        if has_waited {
            return Poll::Ready(());
        }
        has_waited = true;
        Poll::Pending
    })
    .await;
}

/// Wraps `work`, a member's task of the kind `name`, so that pauses can be injected after its awaits and around its
/// locks. Adds nothing if pauses are off.
pub(crate) fn task<H: Host>(
    host: &H,
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) -> Work {
    let mut work: Work = Box::pin(work);
    if !are_on() {
        return work;
    }
    let host = host.clone();
    Box::pin(async move {
        let mut known = context(name);
        let mut spared_until = 0;
        while are_on() {
            let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            let mut fiber = Fiber::new(known, move || {
                note_location(None);
                pass(&CONTEXT.get().unwrap_or(known), Side::AfterAwait);
                match work.as_mut().poll(&mut task::Context::from_waker(&waker)) {
                    Poll::Ready(()) => Turn::Done,
                    Poll::Pending => Turn::Pending(work),
                }
            });
            let mut turns = 0;
            let turn = run(&host, &mut spared_until, |spared| {
                turns += 1;
                fiber.spare(spared).resume()
            });
            let Turn::Pending(rest) = turn.await else { return };
            work = rest;
            known = fiber.context.unwrap_or(known);
            drop(fiber);
            // If the task was paused, it may have missed a wake-up meanwhile, so poll it again without waiting.
            if turns == 1 {
                wait_once().await;
            }
        }
        work.await;
    })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use kontiki::{
        storage::{Backend as _, MemBackend},
        table::{Batch, Table, Tables as _, Write},
    };

    use super::*;
    use crate::{
        base::lock::lock,
        drivers::{
            event_loop::{Executor, Order},
            host::Process,
        },
    };

    /// Runs two tasks that each increment one backend row 100 times, by a read and a write with no await between them.
    /// Returns the row's final value. With a `seed`, pauses are injected.
    fn count(seed: Option<u64>) -> u8 {
        let executor = Executor::new();
        let tables = MemBackend::new();
        let done = Arc::new(Mutex::new(0));
        seed.inspect(|seed| begin(executor.clone(), *seed, 1_000_000, drop));
        let read =
            |tables: &MemBackend| tables.get(Table::Meta, b"n").expect("a read").map_or(0, |row| row[0]);
        for _ in 0..2 {
            let host = executor.clone();
            let tables = tables.clone();
            let done = done.clone();
            let counting = async move {
                for _ in 0..100 {
                    let write = Write::Put(Table::Meta, "n".into(), vec![read(&tables) + 1].into());
                    tables.write(Batch { writes: vec![write] }).expect("a write");
                    host.sleep(1_000).await;
                }
                *lock(&done) += 1;
            };
            executor.spawn(Process::SIMULATOR, task(&executor, "counter", counting));
        }
        executor.run(&Rng::of(0, "order"), Order::Turn, executor.sleep(2_000_000));
        end();
        assert_eq!(*lock(&done), 2, "no wake is lost");
        read(&tables)
    }

    #[test]
    fn pause_between_two_locks_exposes_a_lost_update() {
        assert_eq!(count(None), 200);
        assert!((0..10).filter(|seed| count(Some(*seed)) < 200).count() >= 3);
    }
}
