//! Lets a connection's task poll again at once when it is woken while it runs. The HTTP/2 server and the HTTP/1.1
//! client use this. One poll by tokio is a *turn*, which consists of up to `ROUNDS_MAX` *rounds* of the connection's
//! work.
//!
//! A connection's streams wake it whenever they have queued a frame. tokio puts a task that is woken while it runs at
//! the back of the queue, and wakes another thread to take it. Here the task runs another round instead.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

/// The maximum number of times that `Turns::run` polls its work in a row before it yields to other tasks.
const ROUNDS_MAX: usize = 4;

const IDLE: u8 = 0;
const RUNNING: u8 = 1;
const WOKEN: u8 = 2;

/// A waker that intercepts wake-ups while its task is running, so that the task can poll again at once instead of being
/// rescheduled by tokio.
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
    /// Polls `round` until it is ready. If it is woken while running, it is polled again at once, up to `ROUNDS_MAX`
    /// times. `finish` is polled each time before the task yields, for example to flush writes, and an error from it
    /// ends the run.
    pub async fn run<T, E>(
        mut round: impl FnMut(&mut Context<'_>) -> Poll<Result<T, E>>,
        mut finish: impl FnMut(&mut Context<'_>) -> Poll<Result<(), E>>,
    ) -> Result<T, E> {
        let turns = Arc::new(Self::default());
        let waker = Waker::from(Arc::clone(&turns));
        poll_fn(|task| {
            turns.task.register(task.waker());
            let context = &mut Context::from_waker(&waker);
            for _ in 0..ROUNDS_MAX {
                turns.state.store(RUNNING, SeqCst);
                if let Poll::Ready(result) = round(context) {
                    return Poll::Ready(result);
                }
                let was_woken = turns.state.load(SeqCst) != RUNNING;
                if !was_woken {
                    break;
                }
            }

            let _ = finish(context)?;
            // A wake-up during the last round or during `finish` was intercepted, and must still reach tokio.
            let was_woken = turns.state.compare_exchange(RUNNING, IDLE, SeqCst, SeqCst).is_err();
            if was_woken {
                task.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn no_wakeup_is_lost_and_finish_runs_once_per_turn() {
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
