//! The madsim versions of the task and timer helpers in `net/tasks.rs`. They let the same network code run on madsim,
//! which lacks those parts of tokio.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    task::{AbortHandle, JoinError, JoinHandle},
    time::Instant,
};

/// Returns `future` unchanged. It replaces tokio's `unconstrained`, because madsim has no cooperative budget to opt out
/// of.
pub(crate) fn unconstrained<F>(future: F) -> F {
    future
}

/// Spawns `task` as an ordinary task. In production it gets a blocking thread, but the simulated disk never blocks.
pub(crate) fn spawn_blocking(
    runtime: &tokio::runtime::Handle,
    task: impl Future<Output = ()> + Send + 'static,
) {
    runtime.spawn(task);
}

/// The madsim replacement for tokio's `JoinSet`: a set of tasks that are aborted when the set is dropped.
pub(crate) struct JoinSet<T>(FuturesUnordered<JoinHandle<T>>);

impl<T: Send + 'static> JoinSet<T> {
    pub fn new() -> Self {
        Self(FuturesUnordered::new())
    }

    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        let task = tokio::spawn(task);
        let abort = task.abort_handle();
        self.0.push(task);
        abort
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        self.0.next().await
    }

    pub async fn shutdown(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
        while self.join_next().await.is_some() {}
    }
}

impl<T> Drop for JoinSet<T> {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

/// Runs hyper's tasks on the current madsim node.
#[derive(Clone, Default)]
pub(crate) struct Executor(());

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        tokio::spawn(task);
    }
}

/// Runs hyper's timeouts on simulated time.
#[derive(Default)]
pub(crate) struct Timer(());

impl hyper::rt::Timer for Timer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(Instant::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(Sleep(tokio::time::sleep_until(deadline)))
    }
}

struct Sleep(tokio::time::Sleep);

impl hyper::rt::Sleep for Sleep {}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.0).poll(context)
    }
}
