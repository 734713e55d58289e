//! Helpers with which tests wait for a future or poll for a condition, instead of sleeping for a fixed time. They share
//! one generous timeout, which only a hung test should reach.

use std::{
    fmt::Display,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

/// The timeout for every wait in the tests. It is long enough that only a hang reaches it, even on a busy machine.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Awaits `future`, and panics if it takes longer than [`HANG_TIMEOUT`]. `what` describes it in the panic message.
pub async fn within<F: IntoFuture>(what: &str, future: F) -> F::Output {
    timeout(HANG_TIMEOUT, future).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

/// Retries until `attempt` succeeds. Panics with the last error after [`HANG_TIMEOUT`].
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

/// Polls `holds` until it returns `true`. Panics with the description `what` after [`HANG_TIMEOUT`].
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    eventually(what, async || holds().await.then_some(()).ok_or("the condition does not hold")).await;
}

/// The blocking form of [`eventually`], for synchronous tests: retries until `attempt` succeeds, and panics with the
/// last error after [`HANG_TIMEOUT`].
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

/// Runs `future` on a temporary Tokio runtime, for synchronous tests. Processes that it starts outlive the call, but
/// gRPC channels don't.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("build a runtime").block_on(future)
}

/// Retries the synchronous, non-blocking closure `attempt` until it succeeds, like [`eventually`]. The returned future
/// is `Send` if the closure is.
pub(crate) async fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => sleep(backoff(began, what, &error)).await,
        }
    }
}

/// Returns the pause before the next attempt of a wait that started at `began`. It grows with the wait, so that long
/// waits leave the CPU to other tests. Panics with `error` once [`HANG_TIMEOUT`] has passed.
#[track_caller]
fn backoff(began: Instant, what: &str, error: &dyn Display) -> Duration {
    let waited = began.elapsed();
    assert!(waited < HANG_TIMEOUT, "timed out: {what}: {error}");
    (waited / 8).clamp(Duration::from_millis(5), Duration::from_millis(200))
}
