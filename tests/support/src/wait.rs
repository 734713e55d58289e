//! Waiting for a condition, with a deadline that only a hang reaches.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

/// How long anything may take on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Awaits a future, and panics after [`PATIENCE`].
pub async fn within<F: IntoFuture>(what: &str, future: F) -> F::Output {
    timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

/// Retries until `attempt` succeeds. Panics with the last error after [`PATIENCE`].
pub async fn eventually<T, E: Display>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        let pause = match within(what, attempt()).await {
            Ok(value) => return value,
            Err(error) => backoff(began, what, &error),
        };
        sleep(pause).await;
    }
}

/// Waits until a condition holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(()).ok_or("the condition does not hold")).await;
}

/// [`eventually`] for a synchronous test.
#[track_caller]
pub fn eventually_blocking<T, E: Display>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => std::thread::sleep(backoff(began, what, &error)),
        }
    }
}

/// Runs any future of this crate in a synchronous test. Processes outlive the call; gRPC channels don't.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("build a runtime").block_on(future)
}

/// [`eventually`] for an attempt that does not block. Its future is `Send` if the closure is.
pub(crate) async fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => sleep(backoff(began, what, &error)).await,
        }
    }
}

/// The pause before the next attempt grows with the wait, so that long waits leave the CPU to other tests.
#[track_caller]
fn backoff(began: Instant, what: &str, error: &dyn Display) -> Duration {
    let waited = began.elapsed();
    assert!(waited < PATIENCE, "timed out: {what}: {error}");
    (waited / 8).clamp(Duration::from_millis(5), Duration::from_millis(200))
}
