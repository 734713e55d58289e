//! Released functions that record the stages of a request (such as propose, commit and apply) in its trace. Their
//! callers pass no `RequestContext`, so the trace is kept in a thread-local while the request's future is polled.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{cell::RefCell, future::poll_fn, pin::pin, sync::Arc};

use crate::server::api::{Logged, Noted, Stage, Trace};

thread_local! {
    static TRACE: RefCell<Option<Arc<Trace>>> = const { RefCell::new(None) };
}

/// Returns the request trace of the innermost [`traced`] future that this thread is polling, if any.
pub(super) fn current_trace() -> Option<Arc<Trace>> {
    TRACE.with_borrow(Clone::clone)
}

/// Runs `work`, the future that serves a request, and records the request's stages (such as propose, commit and apply)
/// in `trace`.
pub async fn traced<F: Future>(trace: Arc<Trace>, work: F) -> F::Output {
    /// A guard that restores the thread's previous request trace when dropped, even during a panic.
    struct Restore(Option<Arc<Trace>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            TRACE.set(self.0.take());
        }
    }
    let mut work = pin!(work);
    poll_fn(|context| {
        let _restore = Restore(TRACE.replace(Some(trace.clone())));
        work.as_mut().poll(context)
    })
    .await
}

/// Records in the current request's trace that the request has completed `stage`. Does nothing outside [`traced`].
pub fn passed(stage: Stage) {
    if let Some(trace) = current_trace() {
        trace.passed(stage, tokio::time::Instant::now());
    }
}

impl Logged {
    /// Registers the current request's trace under the request id `id`, so that the commit and apply of its log entry
    /// are recorded there until the returned guard is dropped. Returns `None` outside [`traced`].
    pub fn note(&self, id: u64) -> Option<Noted<'_>> {
        current_trace().map(|trace| self.trace(id, trace))
    }
}
