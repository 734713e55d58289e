//! Tasks, on any runtime.

use std::future::Future;

use futures_util::future::{AbortHandle, abortable};
use tokio::sync::oneshot;

use super::Runtime;

/// A task that was started. It goes on running if this is dropped.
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
            // To the one who waits, it makes no difference whether the task was aborted or finished.
            let _ = work.await;
            let _ = done.send(());
        });
        Self { abort, ended }
    }

    /// Ends the task at its next await.
    pub fn abort(&self) {
        self.abort.abort();
    }

    /// Waits until the task has ended.
    pub async fn ended(self) {
        let _ = self.ended.await;
    }
}

/// Yields once, so that all other runnable tasks run first: a task that wakes itself goes to the end of the queue.
pub async fn behind_others() {
    let mut yielded = false;
    let turn = |context: &mut std::task::Context<'_>| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    };
    std::future::poll_fn(turn).await;
}

/// A worker as a task: passes what has arrived in `inbox` to `work`, until all senders are gone.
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
