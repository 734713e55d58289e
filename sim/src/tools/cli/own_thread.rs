//! Gives a run a thread of its own, so that no thread-local state of an earlier run affects it.

use anyhow::Context;

use crate::run::Verdict;

/// Calls `run` on a new thread that has a large stack and is named after `seed`, and waits for its verdict.
///
/// # Errors
/// If the thread can't be started.
#[allow(clippy::disallowed_methods)]
pub fn on_own_thread(seed: u64, run: impl FnOnce() -> Verdict + Send + 'static) -> anyhow::Result<Verdict> {
    let thread = std::thread::Builder::new().name(format!("seed {seed}")).stack_size(16 << 20);
    let run = thread.spawn(run).context("start a thread")?;
    run.join().map_err(|_| anyhow::anyhow!("the run's thread panicked outside the run"))
}
