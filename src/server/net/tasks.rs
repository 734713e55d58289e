//! The task and timer helpers from tokio that the network code needs and madsim lacks. A build for madsim uses
//! `simulated/tasks.rs` in place of this file.

pub(crate) use hyper_util::rt::{TokioExecutor as Executor, TokioTimer as Timer};
pub(crate) use tokio::task::{JoinSet, coop::unconstrained};

/// Runs the future `task` on a thread of tokio's blocking pool, so that it may block.
pub(crate) fn spawn_blocking(
    runtime: &tokio::runtime::Handle,
    task: impl Future<Output = ()> + Send + 'static,
) {
    runtime.spawn_blocking(|| futures_executor::block_on(task));
}
