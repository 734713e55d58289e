//! The private tokio runtime on which the directory and bucket stores do their I/O, with timeouts. It keeps request
//! signing, TLS and a hanging file system off the threads that serve clients.

use std::{io, sync::Arc, time::Duration};

use tokio::{
    runtime::{Builder, Runtime},
    sync::Semaphore,
    task::JoinSet,
};

use super::error::StoreError;
use crate::{archive::Call, go};

/// How long an archive store may take to respond to a request, or to send the next bytes of a response.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

/// The slowest transfer rate that timeouts allow for: a request's timeout grows by one second for each this many bytes
/// that it carries.
const BYTES_PER_SECOND_MIN: usize = 128 << 10;

/// The maximum number of concurrent blocking file operations. An operation that hangs keeps its slot after its timeout,
/// so hung threads can't pile up.
const BLOCKING_MAX: usize = 4;

/// The private tokio runtime of an archive store. Dropping it does not wait for its tasks, which may hang.
pub(super) struct Executor {
    /// The tokio runtime; `None` only while the executor is being dropped.
    runtime: Option<Runtime>,
    blocking: Arc<Semaphore>,
}

impl Executor {
    pub fn start() -> io::Result<Arc<Self>> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("archive store")
            .enable_all()
            .build()?;
        Ok(Arc::new(Self { runtime: Some(runtime), blocking: Arc::new(Semaphore::new(BLOCKING_MAX)) }))
    }

    pub fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the store's runtime was shut down")
    }

    /// Returns a future that runs `call` on the store's runtime. The call starts when that future is first polled, and
    /// is cancelled when it is dropped.
    pub fn run<T: Send + 'static>(self: &Arc<Self>, call: Call<'static, T>) -> Call<'static, T> {
        let executor = Arc::clone(self);
        Box::pin(async move {
            // Unlike a plain `JoinHandle`, a `JoinSet` aborts its task when it is dropped.
            let mut task = JoinSet::new();
            task.spawn_on(call, executor.runtime().handle());
            task.join_next().await.expect("the set has no task")?
        })
    }

    /// Runs `work` on a thread that may block, with a timeout that allows for transferring `bytes`.
    pub fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        bytes: usize,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Call<'static, T> {
        let blocking = Arc::clone(&self.blocking);
        self.run(Box::pin(async move {
            let permit = with_timeout(0, blocking.acquire_owned()).await?;
            let task = tokio::task::spawn_blocking(move || {
                // The thread holds the permit, so that work that hangs keeps its slot after the timeout.
                let _permit = permit;
                work()
            });
            with_timeout(bytes, task).await??
        }))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Awaits `request` with a timeout that grows with `bytes`, the size of its payload. Fails with `TimedOut` when the
/// timeout expires.
pub(super) async fn with_timeout<T>(bytes: usize, request: impl Future<Output = T>) -> io::Result<T> {
    let limit = RESPONSE_MAX + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
    tokio::time::timeout(limit, request).await.map_err(|_| {
        let text = format!("the store did not respond within {}", go::format_duration(limit));
        StoreError::io(io::ErrorKind::TimedOut, text)
    })
}
