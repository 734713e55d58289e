//! Holds a member's task or thread wherever it has let go of state, while all others go on.
//!
//! ```text
//!   handler   wakes ─●─ lock, read, unlock ─●─────────── held ───────────▶ acts on what it read
//!   applier                                     write ── write ── compact
//! ```
//!
//! The points come from the seams, so new code has them without being listed: a task is woken behind an await, is about
//! to take a lock of `kontiki::sync`, or has let go of its last one. The simulated disk and backend have such locks, so
//! each call of these is a point, too. Nobody is held with a lock: there is one real thread, which would wait for ever.
//!
//! Points are told apart by the kind of task and its last locks. The more often one was passed, the less likely is a
//! hold there: a point that a run passes ten times gets about as many holds as one that it passes at every tick.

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

/// The shortest hold: about what a message takes.
const SPAN_MIN: Micros = 500;

/// So many passes count as made before the first, so that not all holds are at the start of a run.
const HEAD_START: u64 = 4;

/// The oracles of the transport and of the proxy take all that a task does between two awaits for one step.
const HELD_AT_AWAITS_ONLY: [&str; 2] = ["src/server/transport/", "src/server/proxy/"];

/// A hold, as it is told to whoever traces them.
pub(crate) struct Hold {
    pub task: &'static str,
    /// The task's last lock, or its next one; none behind an await.
    pub place: Option<&'static Location<'static>>,
    pub span: Micros,
}

struct Holds {
    rng: Rng,
    /// Between two holds at a point, the number of its passes grows by up to this factor.
    rarity: u64,
    span_max: Micros,
    /// At how many in a million points the tasks that are ready go first, without any time passing.
    yields: u32,
    /// For each point, how often it was passed, and at which pass it holds next.
    points: BTreeMap<u64, (u64, u64)>,
    /// The last lock that was asked for.
    place: Option<&'static Location<'static>>,
    /// How long holds may still go on.
    left: Box<dyn Fn() -> Micros>,
    tell: Box<dyn Fn(Hold)>,
}

thread_local! {
    static HOLDS: RefCell<Option<Holds>> = const { RefCell::new(None) };
}

/// Tasks of this thread's run are held from now on. No hold lasts beyond `until`.
pub(crate) fn begin<H: Host>(host: H, seed: u64, until: Micros, tell: impl Fn(Hold) + 'static) {
    let rng = Rng::of(seed, "holds");
    let holds = Holds {
        rarity: rng.log_between(2, 400),
        span_max: rng.log_between(20_000, (until / 2).clamp(20_000, 4_000_000)),
        yields: *rng.pick(&[0, 0, 10_000, 100_000]),
        points: BTreeMap::new(),
        place: None,
        left: Box::new(move || until.saturating_sub(host.now())),
        tell: Box::new(tell),
        rng,
    };
    HOLDS.set(Some(holds));
    observe_locks(Some(observe));
}

/// Nothing is held any more.
pub(crate) fn end() {
    observe_locks(None);
    drop(HOLDS.take());
}

fn are_on() -> bool {
    HOLDS.with_borrow(|holds| holds.as_ref().is_some_and(|holds| (holds.left)() > 0))
}

/// The context of a task of a kind.
pub(crate) fn context(name: &'static str) -> Context {
    Context { task: xxh3_64(name.as_bytes()), name, ..Context::default() }
}

impl Holds {
    /// For how long a task is held that passes a point; 0 if it only lets others go first.
    fn pass(&mut self, context: &Context, side: u64) -> Option<Micros> {
        let point = mix(mix(context.task ^ context.trail[0]) ^ context.trail[1]) ^ side;
        let gap = |passes: u64| 1 + self.rng.below((passes + HEAD_START) * self.rarity);
        let (passes, next) = self.points.entry(point).or_insert_with(|| (0, gap(0)));
        *passes += 1;
        if *passes < *next || context.spared {
            return self.rng.chance(self.yields).then_some(0);
        }
        *next = *passes + gap(*passes);
        // Half of them are near the longest: the state has to change meanwhile.
        let shortest = if self.rng.chance(500_000) { SPAN_MIN } else { self.span_max / 4 };
        let span = self.rng.log_between(shortest, self.span_max).min((self.left)());
        (self.tell)(Hold { task: context.name, place: self.place, span });
        Some(span)
    }
}

/// The running fiber passes a point.
fn pass(context: &Context, side: u64) {
    let span = HOLDS.with_borrow_mut(|holds| {
        holds.as_mut().filter(|holds| (holds.left)() > 0).and_then(|holds| holds.pass(context, side))
    });
    if let Some(span) = span {
        give_up_turn(Turn::Stopped(span));
    }
}

fn note_place(place: Option<&'static Location<'static>>) {
    HOLDS.with_borrow_mut(|holds| holds.iter_mut().for_each(|holds| holds.place = place));
}

fn observe(event: LockEvent) {
    let Some(mut context) = CONTEXT.get().filter(|_| !std::thread::panicking()) else { return };
    if let LockEvent::Locking(place) = event {
        if context.locks == 0 && HELD_AT_AWAITS_ONLY.iter().any(|folder| place.file().starts_with(folder)) {
            CONTEXT.set(Some(Context { is_passing: true, ..context }));
        } else if context.locks == 0 {
            let site = u64::from(place.line()) << 32 | u64::from(place.column()) << 16;
            context.trail = [site | place.file().len() as u64, context.trail[0]];
            CONTEXT.set(Some(context));
            note_place(Some(place));
            pass(&context, 0);
        }
        CONTEXT.set(CONTEXT.get().map(|context| Context { locks: context.locks + 1, ..context }));
    } else {
        context.locks = context.locks.saturating_sub(1);
        let is_point = context.locks == 0 && !std::mem::take(&mut context.is_passing);
        CONTEXT.set(Some(context));
        if is_point {
            pass(&context, 1);
        }
    }
}

/// Runs a seam's call, with what the simulator notes of it, as if under one lock: there is a point before it and one behind
/// it, and none inside.
#[track_caller]
pub(crate) fn noted<T>(call: impl FnOnce() -> T) -> T {
    observe(LockEvent::Locking(Location::caller()));
    let done = atomically(call);
    observe(LockEvent::Unlocked);
    done
}

/// Runs a fiber to its next turn that is no stop. `spared_until` is kept for its task: one that all requests need is held
/// for a third of the time at most.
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

async fn wait_once(before: impl Fn(&task::Context<'_>)) {
    let mut waited = false;
    let wait = |context: &mut task::Context<'_>| {
        if std::mem::replace(&mut waited, true) {
            return Poll::Ready(());
        }
        before(context);
        Poll::Pending
    };
    poll_fn(wait).await;
}

/// A member's task, which may be held at each of its points.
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
        let (mut known, mut spared_until) = (context(name), 0);
        while are_on() {
            let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
            let mut fiber = Fiber::new(known, move || {
                note_place(None);
                pass(&CONTEXT.get().unwrap_or(known), 2);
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
            (work, known) = (rest, fiber.context.unwrap_or(known));
            drop(fiber);
            // What woke it while it stood still is not known any more, so it has another look.
            if turns == 1 {
                wait_once(|_| {}).await;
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
            host::Process,
            storm::{Executor, Order},
        },
    };

    /// Two tasks count in one row, each step a read and a write without an await between them. Gives the row.
    fn count(seed: Option<u64>) -> u8 {
        let (executor, tables, done) = (Executor::new(), MemBackend::new(), Arc::new(Mutex::new(0)));
        seed.inspect(|seed| begin(executor.clone(), *seed, 1_000_000, drop));
        let read =
            |tables: &MemBackend| tables.get(Table::Meta, b"n").expect("a read").map_or(0, |row| row[0]);
        for _ in 0..2 {
            let (host, tables, done) = (executor.clone(), tables.clone(), done.clone());
            let counting = async move {
                for _ in 0..100 {
                    let write = Write::Put(Table::Meta, "n".into(), vec![read(&tables) + 1].into());
                    tables.write(Batch { writes: vec![write] }).expect("a write");
                    host.sleep(1_000).await;
                }
                *lock(&done) += 1;
            };
            executor.spawn(Process::WORLD, task(&executor, "counter", counting));
        }
        executor.run(&Rng::of(0, "order"), Order::Turn, executor.sleep(2_000_000));
        end();
        assert_eq!(*lock(&done), 2, "no wake is lost");
        read(&tables)
    }

    #[test]
    fn an_update_is_lost_between_two_locks() {
        assert_eq!(count(None), 200);
        assert!((0..10).filter(|seed| count(Some(*seed)) < 200).count() >= 3);
    }
}
