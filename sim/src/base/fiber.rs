//! Fibers: coroutines with their own stacks, which can be suspended in the middle of synchronous code. The simulator
//! runs members' tasks and threads on them, so that it can preempt those although it has only one real thread.

use std::{
    cell::Cell,
    future::Future,
    pin::{Pin, pin},
    sync::Mutex,
};

use futures_util::{FutureExt as _, StreamExt as _};
use generator::{Generator, Gn};

use super::{lock::lock, units::Micros};

/// The size of a fiber's stack, in machine words: as large as the stack of a real thread.
const STACK_WORDS: usize = 1 << 18;

/// The reason why a fiber returned control to its scheduler.
pub(crate) enum Turn {
    /// The fiber was preempted, and must stay suspended for this many microseconds while other tasks run.
    Stopped(Micros),
    /// The fiber polled a task once, and the task is still pending. Holds the task's future.
    Pending(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// The fiber's code has finished.
    Done,
}

/// Per-fiber state from which `drivers::holds` decides where to inject pauses: the kind of task, and the locks that it
/// takes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context {
    /// A hash of the task's name, which identifies the kind of task.
    pub task: u64,
    /// The name of the kind of task, for traces.
    pub name: &'static str,
    /// Hashes of the source locations of the last two outermost locks that the task took, newest first.
    pub trail: [u64; 2],
    /// The number of locks that the fiber currently holds.
    pub locks: u32,
    /// Whether the outermost lock that the fiber holds is exempt from injected pauses, so that releasing it must not
    /// pause the fiber.
    pub is_lock_exempt: bool,
    /// Whether the task is exempt from injected pauses because it was paused recently and needs time to catch up.
    pub spared: bool,
}

thread_local! {
    /// The context of the running fiber. `None` outside fibers, and in sections that must not be preempted.
    pub(crate) static CONTEXT: Cell<Option<Context>> = const { Cell::new(None) };
}

/// A guard that restores the saved value of `CONTEXT` when it is dropped, also during a panic.
struct Restore(Option<Context>);

impl Drop for Restore {
    fn drop(&mut self) {
        CONTEXT.set(self.0);
    }
}

/// Runs `act` with preemption disabled. It wraps simulator code that a member calls: such code must observe and record
/// a single instant, and it holds the simulator's own locks, so it must not be paused when it takes one of the member's
/// locks.
pub(crate) fn atomically<T>(act: impl FnOnce() -> T) -> T {
    let _outer = Restore(CONTEXT.take());
    act()
}

type Code = Generator<'static, (), Turn>;

/// A pool of the stacks of finished fibers. Mapping a fresh stack costs more than all the work of a typical fiber.
static SPARE: Mutex<Vec<Code>> = Mutex::new(Vec::new());

/// A coroutine with its own stack. If it is dropped before it finishes, the stack is unwound.
pub(crate) struct Fiber {
    /// The generator that owns the fiber's stack. It is `None` only after `drop` has taken it.
    code: Option<Code>,
    /// The fiber's context, saved when it was last suspended and restored when it resumes.
    pub context: Option<Context>,
    panicked: bool,
}

impl Fiber {
    pub fn new(context: Context, code: impl FnOnce() -> Turn + Send + 'static) -> Self {
        let spare = lock(&SPARE).pop();
        let mut stack = spare.unwrap_or_else(|| Gn::<()>::new_opt(STACK_WORDS, || Turn::Done));
        stack.init_code(code);
        Self { code: Some(stack), context: Some(context), panicked: false }
    }

    /// Sets whether the fiber is exempt from injected pauses. An exempt fiber may still yield to ready tasks.
    pub fn spare(&mut self, spared: bool) -> &mut Self {
        if let Some(context) = &mut self.context {
            context.spared = spared;
        }
        self
    }

    /// Runs the fiber until it suspends itself or finishes, and returns the reason.
    pub fn resume(&mut self) -> Turn {
        let _outer = Restore(CONTEXT.replace(self.context));
        // The flag stays set if the fiber's code panics.
        self.panicked = true;
        let turn = self.code.as_mut().and_then(Code::resume);
        self.panicked = false;
        self.context = CONTEXT.get();
        turn.unwrap_or(Turn::Done)
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        let Some(mut code) = self.code.take() else { return };
        // After a panic the state of the stack is unknown, so it is not reused.
        if self.panicked {
            return;
        }
        if !code.is_done() {
            atomically(|| code.cancel());
        }
        lock(&SPARE).push(code);
    }
}

/// Suspends the running fiber until it is resumed. The scheduler receives `turn` as the result of [`Fiber::resume`].
#[allow(deprecated, reason = "the other way hands a value through all calls, and these are the server's")]
pub(crate) fn give_up_turn(turn: Turn) {
    // `async_stream` keeps the stream that is being polled in a thread-local, which other fibers overwrite. Suspending
    // inside an empty stream restores the thread-local afterwards.
    let stop = async_stream::stream! { generator::yield_with(turn) };
    let _ = pin!(stop).next().now_or_never();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fibers_suspended_inside_streams_keep_their_items() {
        let mut fibers = [1, 2].map(|item| {
            Fiber::new(Context::default(), move || {
                let items = async_stream::stream! {
                    give_up_turn(Turn::Stopped(0));
                    yield item;
                };
                Turn::Stopped(pin!(items).next().now_or_never().flatten().unwrap_or(0))
            })
        });
        for (at, expected) in [(0, 0), (1, 0), (0, 1), (1, 2)] {
            assert!(matches!(fibers[at].resume(), Turn::Stopped(item) if item == expected));
        }
    }
}
