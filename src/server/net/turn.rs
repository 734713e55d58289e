//! Runs a task in turns of several rounds.
//!
//! The streams of a connection wake it whenever they have queued a frame. For tokio, a task that is woken while it runs
//! goes to the back of the queue, and another thread is woken to take it. Here it gets another round instead.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

/// After so many rounds, other tasks have their turn.
const ROUNDS_MAX: usize = 4;

const IDLE: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

/// The waker of the rounds.
#[derive(Default)]
pub(crate) struct Turns {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Turns {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == IDLE {
            self.task.wake();
        }
    }
}

impl Turns {
    /// Polls `round` until it is ready. `finish` is polled after the last round of each turn, and may fail.
    pub async fn run<T, E>(
        mut round: impl FnMut(&mut Context<'_>) -> Poll<Result<T, E>>,
        mut finish: impl FnMut(&mut Context<'_>) -> Poll<Result<(), E>>,
    ) -> Result<T, E> {
        let turns = Arc::new(Self::default());
        let waker = Waker::from(Arc::clone(&turns));
        let turn = |task: &mut Context<'_>| {
            turns.task.register(task.waker());
            let context = &mut Context::from_waker(&waker);
            for _ in 0..ROUNDS_MAX {
                turns.state.store(RUNNING, SeqCst);
                if let Poll::Ready(result) = round(context) {
                    return Poll::Ready(result);
                }
                if turns.state.load(SeqCst) == RUNNING {
                    break;
                }
            }
            let _ = finish(context)?;
            if turns.state.compare_exchange(RUNNING, IDLE, SeqCst, SeqCst).is_err() {
                task.waker().wake_by_ref();
            }
            Poll::Pending
        };
        poll_fn(turn).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn no_wake_is_lost_and_a_turn_ends_with_one_finish() {
        let calls = RefCell::new(String::new());
        let round = |context: &mut Context<'_>| {
            calls.borrow_mut().push('r');
            match calls.borrow().len() {
                ..=6 => context.waker().wake_by_ref(),
                7 => drop(tokio::spawn({
                    let waker = context.waker().clone();
                    async { waker.wake() }
                })),
                9 => {}
                _ => return Poll::Ready(Ok::<_, ()>(())),
            }
            Poll::Pending
        };
        let finish = |context: &mut Context<'_>| {
            calls.borrow_mut().push('f');
            if calls.borrow().len() == 10 {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        };
        assert_eq!((Turns::run(round, finish).await, calls.take()), (Ok(()), "rrrrfrrfrfr".into()));
    }
}
