//! Records the stages of a request for callers that pass no context: the trace is found through the thread that polls the request.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{cell::RefCell, future::poll_fn, pin::pin, sync::Arc};

use crate::server::api::{Logged, Noted, Stage, Trace};

thread_local! {
    static TRACE: RefCell<Option<Arc<Trace>>> = const { RefCell::new(None) };
}

/// The trace of the innermost [`traced`] that is being polled.
pub(super) fn current_trace() -> Option<Arc<Trace>> {
    TRACE.with_borrow(Clone::clone)
}

/// Runs the work on a request, and has its stages noted in `trace`.
pub async fn traced<F: Future>(trace: Arc<Trace>, work: F) -> F::Output {
    /// Puts the outer trace back, also in a panic.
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

/// Notes that the request that this task works on has passed a stage.
pub fn passed(stage: Stage) {
    if let Some(trace) = current_trace() {
        trace.passed(stage, tokio::time::Instant::now());
    }
}

impl Logged {
    /// Notes the id of the request that this task works on, if it is traced, until the result is dropped.
    pub fn note(&self, id: u64) -> Option<Noted<'_>> {
        current_trace().map(|trace| self.trace(id, trace))
    }
}
