//! Helpers for async tasks that work on any `Runtime`, real or simulated: an abortable task handle, a yield, and a
//! batching worker loop.

use std::{
    future::{Future, poll_fn},
    task::Poll,
};

use futures_util::future::{AbortHandle, abortable};
use tokio::sync::oneshot;

use super::Runtime;

/// A handle to a spawned task. Dropping the handle does not stop the task.
#[derive(Debug)]
pub struct Task {
    abort: AbortHandle,
    ended: oneshot::Receiver<()>,
}

impl Task {
    /// Starts `work` on `runtime`.
    pub fn start(runtime: &impl Runtime, work: impl Future<Output = ()> + Send + 'static) -> Self {
        let (work, abort) = abortable(work);
        let (done, ended) = oneshot::channel();
        runtime.spawn(async move {
            // `ended` does not distinguish an aborted task from a finished one.
            let _ = work.await;
            let _ = done.send(());
        });
        Self { abort, ended }
    }

    /// Cancels the task at its next await point.
    pub fn abort(&self) {
        self.abort.abort();
    }

    /// Waits until the task has finished or has been aborted.
    pub async fn ended(self) {
        let _ = self.ended.await;
    }
}

/// Yields once, so that all other runnable tasks run first: a task that wakes itself goes to the end of the queue.
pub async fn behind_others() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Runs a worker as an async task: passes the items from `inbox` to `work` in batches of at most `batch_max`, until all
/// senders are dropped.
#[allow(dead_code, reason = "only runtimes without threads need it")]
pub async fn work_in_batches<T>(
    mut inbox: tokio::sync::mpsc::UnboundedReceiver<T>,
    batch_max: usize,
    mut work: impl FnMut(Vec<T>),
) {
    let mut batch = Vec::new();
    while inbox.recv_many(&mut batch, batch_max).await > 0 {
        work(std::mem::take(&mut batch));
    }
}
