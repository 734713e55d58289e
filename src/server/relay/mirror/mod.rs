//! Keeps a watch stream delivering events while its member is stalled, by running the same watches at the relay target.
//!
//! ```text
//!   healthy:    client ◀─────────── the local stream, which creates and authorizes all watches
//!
//!   degraded:   client ◀── merge ◀─┬─ the local stream
//!                                  └─ its *mirror*: a stream at the relay target, with a watch for each local one
//! ```
//!
//! A stream of a healthy member has no mirror and no merge. Its `WatchTable` records how far each watch has been sent,
//! and that is all that a mirror needs to start. The merge stays until the local stream has caught up with the client.
//!
//! The client sees no change, so it does not need to know how to resume. The mirror may fail or be dropped at any time:
//! the local stream then delivers the remaining events, as late as it would have anyway.
//!
//! `degraded` runs a stream while it needs the merge. It drives the state machines `merge` and `target_stream`.
//! `admission` holds back a new watch until the member may create it.

mod admission;
mod degraded;
mod merge;
mod target_stream;
#[cfg(test)]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_stream::{stream, try_stream};
use futures_util::{StreamExt as _, stream::BoxStream};

use self::degraded::DegradedStream;
use super::{condition::Conditions, floor::Floor};
use crate::{
    server::api::{
        Messages, Method, Reserved, WhenWoken,
        call::{self, Call, Responding},
        watch::{WatchSession, WatchStep},
    },
    wire::etcdserverpb as pb,
};

/// Serves a watch stream on this member. While the member is stalled, the same watches also run at the relay target,
/// and the events from both are merged.
pub(super) fn serve(
    method: &'static Method,
    call: Call,
    conditions: Conditions,
    floor: Arc<Floor>,
) -> Responding {
    call::watch_stream(call, move |client, watcher, requests| async move {
        let admit = admission::admit_watches(conditions.clone(), floor);
        let is_covered = Arc::new(AtomicBool::new(false));
        let is_relayed = Box::new({
            let is_covered = Arc::clone(&is_covered);
            move || is_covered.load(Relaxed)
        });
        let session = WatchSession::open(client, watcher, requests, Some(admit), Some(is_relayed)).await?;
        Ok(responses(session, method.path, conditions, is_covered))
    })
}

/// Returns the responses for the client of `session`. The stream alternates between the healthy and the degraded mode.
fn responses(
    mut session: WatchSession,
    path: &'static str,
    conditions: Conditions,
    is_covered: Arc<AtomicBool>,
) -> Messages<Reserved<pb::WatchResponse>> {
    // All streams of the member wait for the same channel, so each poll of it would take a lock that they share.
    let mut degradations = WhenWoken::new(degradations(conditions.clone()));
    Box::pin(try_stream! {
        loop {
            let first_request = loop {
                let step = tokio::select! {
                    biased;
                    Some(()) = degradations.next() => break None,
                    step = session.next_step() => step,
                };
                let Some(step) = step? else { return };
                match step {
                    // This watch starts at a revision of a relay target, even if that target is gone by now.
                    WatchStep::Request(request) if request.relayed_revision > 0 => break Some(request),
                    step => {
                        if let Some(response) = session.pass_on(step) {
                            yield response;
                        }
                    }
                }
            };

            // Boxed, so that a healthy stream does not carry this state.
            let mut degraded = Box::new(DegradedStream::new(&mut session, path, conditions.clone(), &is_covered));
            if let Some(request) = first_request {
                degraded.submit(request);
            }
            while let Some(response) = degraded.next_response().await? {
                yield response;
            }
        }
    })
}

/// Yields each time that the member's condition has changed, and it has a relay target.
fn degradations(mut conditions: Conditions) -> BoxStream<'static, ()> {
    Box::pin(stream! {
        while conditions.changed().await.is_ok() {
            let has_target = conditions.borrow_and_update().target.is_some();
            if has_target {
                yield;
            }
        }
    })
}
