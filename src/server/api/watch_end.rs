//! Ends a watch stream whose watches are all over, and that can get no other because its client has closed its side.
//!
//! etcd keeps such a stream until the connection closes. jetcd leaves one behind for each watch, and would use up the streams of its
//! connection.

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

/// What the client of one stream has asked for. Its requests are read only while its responses are polled.
#[derive(Default)]
pub(super) struct Asked {
    creations: AtomicUsize,
    /// Set while the last request is one for the progress, and has no response.
    awaits_progress: AtomicBool,
    is_closed: AtomicBool,
}

impl Asked {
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

    /// Whether the client has closed its side, and has asked for no more than so many `creations`.
    fn expects_nothing_after(&self, creations: usize) -> bool {
        self.is_closed.load(Relaxed)
            && !self.awaits_progress.load(Relaxed)
            && self.creations.load(Relaxed) == creations
    }

    /// The responses, up to the last that the client can expect.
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
