//! Code on a stack of its own, which can stop anywhere and go on when others have run.

use std::{
    cell::Cell,
    future::Future,
    pin::{Pin, pin},
    sync::Mutex,
};

use futures_util::{FutureExt as _, StreamExt as _};
use generator::{Generator, Gn};

use super::{lock::lock, units::Micros};

/// A stack, in words: as large as that of a real thread.
const STACK_WORDS: usize = 1 << 18;

/// Why a fiber gave up its turn.
pub(crate) enum Turn {
    /// Others go first for so long.
    Stopped(Micros),
    /// It has polled a task, which has more to do.
    Pending(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// It is done.
    Done,
}

/// What is known of the code that runs on a fiber.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context {
    /// What kind of task it is, as a hash.
    pub task: u64,
    /// The same, for a reader.
    pub name: &'static str,
    /// The place of the last lock that it took, and of the one before, as hashes.
    pub trail: [u64; 2],
    /// How many locks it holds.
    pub locks: u32,
    /// Whether the outermost of those locks is no point.
    pub is_passing: bool,
    /// It was held a moment ago, and has to catch up before it is held again.
    pub spared: bool,
}

thread_local! {
    /// None outside of fibers, and where one must not stop.
    pub(crate) static CONTEXT: Cell<Option<Context>> = const { Cell::new(None) };
}

/// Puts a context back when it is dropped, also in a panic.
struct Restore(Option<Context>);

impl Drop for Restore {
    fn drop(&mut self) {
        CONTEXT.set(self.0);
    }
}

/// Runs code of the simulator that a member has called. What it sees and notes is of one moment, and it takes locks of
/// its own, so the member's locks are no reason to stop there.
pub(crate) fn atomically<T>(act: impl FnOnce() -> T) -> T {
    let _outer = Restore(CONTEXT.take());
    act()
}

type Code = Generator<'static, (), Turn>;

/// The stacks of fibers that have ended. To map a new one costs more than most fibers ever do.
static SPARE: Mutex<Vec<Code>> = Mutex::new(Vec::new());

/// A fiber. If it is dropped before its end, its stack is unwound.
pub(crate) struct Fiber {
    /// None once it is dropped.
    code: Option<Code>,
    /// As it was when the fiber stopped.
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

    /// Says whether it is spared long holds for now.
    pub fn spare(&mut self, spared: bool) -> &mut Self {
        self.context.iter_mut().for_each(|context| context.spared = spared);
        self
    }

    /// Runs it until it gives up its turn.
    pub fn resume(&mut self) -> Turn {
        let _outer = Restore(CONTEXT.replace(self.context));
        self.panicked = true;
        let turn = self.code.as_mut().and_then(Code::resume);
        (self.panicked, self.context) = (false, CONTEXT.get());
        turn.unwrap_or(Turn::Done)
    }
}

impl Drop for Fiber {
    fn drop(&mut self) {
        // After a panic nothing is known of the stack.
        let Some(mut code) = self.code.take().filter(|_| !self.panicked) else { return };
        if !code.is_done() {
            atomically(|| code.cancel());
        }
        lock(&SPARE).push(code);
    }
}

/// Leaves the fiber that runs now, until it is resumed.
#[allow(deprecated, reason = "the other way hands a value through all calls, and these are the server's")]
pub(crate) fn give_up_turn(turn: Turn) {
    // `async_stream` keeps the stream that is being polled in a thread-local, which other fibers overwrite. An empty
    // stream around the stop puts it back afterwards.
    let stop = async_stream::stream! { generator::yield_with(turn) };
    let _: Option<Option<()>> = pin!(stop).next().now_or_never();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fibers_that_stop_inside_streams_keep_their_items() {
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
