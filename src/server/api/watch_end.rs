//! Closes a watch stream once all its watches have been cancelled and the client has half-closed it, so that no further
//! watch can be created. `call::watches` wraps every watch stream in it.
//!
//! etcd keeps such a stream open until the connection closes. jetcd leaves one behind for each watch, and would
//! otherwise run out of streams on its connection.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
};

use futures_util::{StreamExt as _, stream};

use super::{budget::Charged, receive::Messages};
use crate::{
    error::Refusal,
    server::limits::Limit,
    wire::etcdserverpb::{self as pb, watch_request::RequestUnion},
};

/// Tracks the requests on one watch stream, to detect when the client can expect no more responses. The requests are
/// read only while the responses are being polled.
#[derive(Default)]
pub(super) struct RequestTracker {
    creations: AtomicUsize,
    /// Whether the client's latest request was a progress request that has not had its response yet.
    awaits_progress: AtomicBool,
    is_closed: AtomicBool,
}

impl RequestTracker {
    pub fn observe(self: Arc<Self>, mut requests: Messages<pb::WatchRequest>) -> Messages<pb::WatchRequest> {
        let next = stream::poll_fn(move |context| {
            let next = requests.poll_next_unpin(context);
            match &next {
                Poll::Ready(Some(Ok(pb::WatchRequest { request_union: Some(request) }))) => {
                    self.creations
                        .fetch_add(matches!(request, RequestUnion::CreateRequest(_)).into(), Relaxed);
                    self.awaits_progress.store(matches!(request, RequestUnion::ProgressRequest(_)), Relaxed);
                }
                Poll::Ready(None) => self.is_closed.store(true, Relaxed),
                Poll::Ready(Some(_)) | Poll::Pending => {}
            }
            next
        });
        next.boxed()
    }

    /// Returns whether the client has half-closed the stream, awaits no progress response, and has sent exactly
    /// `creations` create requests.
    fn expects_nothing_after(&self, creations: usize) -> bool {
        self.is_closed.load(Relaxed)
            && !self.awaits_progress.load(Relaxed)
            && self.creations.load(Relaxed) == creations
    }

    /// Wraps `responses` so that the stream ends once the client has half-closed it, every request has had its
    /// response, and no watch remains.
    pub fn until_finished(
        self: Arc<Self>,
        mut responses: Messages<Charged<pb::WatchResponse>>,
    ) -> Messages<Charged<pb::WatchResponse>> {
        let (mut answered, mut watches) = (0, BTreeSet::new());
        let next = stream::poll_fn(move |context| {
            let next = responses.poll_next_unpin(context);
            match &next {
                Poll::Ready(Some(Ok((response, _)))) if response.created => {
                    answered += 1;
                    if response.canceled && response.cancel_reason == Refusal::TooManyRequests.to_string() {
                        Limit::Watches.reached();
                    }
                    watches.extend((!response.canceled).then_some(response.watch_id));
                }
                Poll::Ready(Some(Ok((response, _)))) if response.canceled => {
                    _ = watches.remove(&response.watch_id)
                }
                Poll::Ready(Some(Ok((response, _)))) if response.watch_id == -1 => {
                    self.awaits_progress.store(false, Relaxed)
                }
                Poll::Pending
                    if answered > 0 && watches.is_empty() && self.expects_nothing_after(answered) =>
                {
                    return Poll::Ready(None);
                }
                Poll::Ready(_) | Poll::Pending => {}
            }
            next
        });
        next.boxed()
    }
}
