//! The parts of tokio that connections need and madsim lacks. `simulated/tasks.rs` has their counterparts.

pub(crate) use hyper_util::rt::{TokioExecutor as Executor, TokioTimer as Timer};
pub(crate) use tokio::task::{JoinSet, coop::unconstrained};

/// Starts a task that may block its thread.
pub(crate) fn spawn_blocking(
    runtime: &tokio::runtime::Handle,
    task: impl Future<Output = ()> + Send + 'static,
) {
    runtime.spawn_blocking(|| futures_executor::block_on(task));
}
