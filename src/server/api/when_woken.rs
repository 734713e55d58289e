//! A stream adapter that skips polls until the inner stream has been woken. Keep-alive and watch streams use it to save
//! CPU.
//!
//! A response body is polled several times for each message that it sends, and each poll reaches everything that it
//! waits for. Most of these polls find nothing, yet they take the locks of the request body, of `h2` and of channels.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::{Stream, StreamExt as _, task::AtomicWaker};

/// A stream adapter that avoids redundant polls. After the inner stream returns `Pending`, it is not polled again until
/// it has called its waker.
pub(crate) struct WhenWoken<S> {
    stream: S,
    signal: Arc<Signal>,
    /// The waker passed to the inner stream. It clears the pending flag in `signal`, and wakes the polling task.
    waker: Waker,
}

#[derive(Default)]
struct Signal {
    is_pending: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_pending.store(false, SeqCst);
        self.task.wake();
    }
}

impl<S> WhenWoken<S> {
    pub fn new(stream: S) -> Self {
        let signal = Arc::new(Signal::default());
        Self { stream, waker: Arc::clone(&signal).into(), signal }
    }
}

impl<S: Stream + Unpin> Stream for WhenWoken<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let Self { stream, signal, waker } = self.get_mut();
        signal.task.register(context.waker());
        if signal.is_pending.load(SeqCst) {
            return Poll::Pending;
        }
        // Set before the poll, so that a wake during the poll clears it.
        signal.is_pending.store(true, SeqCst);
        let next = stream.poll_next_unpin(&mut Context::from_waker(waker));
        if next.is_ready() {
            signal.is_pending.store(false, SeqCst);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn a_pending_stream_is_polled_again_only_after_a_wake() {
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let polls = Cell::new(0);
        let mut numbers = WhenWoken::new(stream::poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_recv(context)
        }));
        assert_eq!(([(); 3].map(|()| numbers.next().now_or_never()), polls.get()), ([None; 3], 1));
        // The wake must reach the task that has polled last, although the inner stream was not polled for it.
        tokio::spawn(async move { (1..=2).try_for_each(|number| sender.send(number)) });
        assert_eq!((numbers.collect::<Vec<_>>().await, polls.get()), (vec![1, 2], 4));
    }
}
