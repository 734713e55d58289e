//! Ends a watch stream so that its client can resume it elsewhere.
//!
//! A client resumes from the last revision that it was sent. For a quiet watch that may be compacted, so each gets progress first.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use tonic::Status;

use super::{MemberApi, admit::Evictions};
use crate::{
    error::Refusal,
    watch::WatchId,
    wire::etcdserverpb::{self as pb, watch_request::RequestUnion},
};

/// How long an evicted stream waits for its progress. It has none while a watch is behind, or starts in the future.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(250);

/// The responses of `serve`, until the next eviction.
pub(super) fn evictable<S: Stream<Item = Result<pb::WatchResponse, Status>> + Send + 'static>(
    member: impl MemberApi,
    evictions: Evictions,
    requests: impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + 'static,
    serve: impl FnOnce(BoxStream<'static, Result<pb::WatchRequest, Status>>) -> S,
) -> BoxStream<'static, Result<pb::WatchResponse, Status>> {
    let (evicted, overdue) = (evictions.clone().next(), evictions.clone().next());
    let ask = |()| {
        Ok(pb::WatchRequest {
            request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
        })
    };
    let mut responses = Box::pin(serve(stream::select(requests, stream::once(evicted).map(ask)).boxed()));
    Box::pin(async_stream::stream! {
        let mut watches = BTreeSet::new();
        let mut overdue = pin!(async { overdue.await; member.sleep(PROGRESS_TIMEOUT).await });
        loop {
            let response = tokio::select! { biased; response = responses.next() => response, () = &mut overdue => break };
            let Some(response) = response else { return };
            match &response {
                Ok(ended) if ended.canceled => _ = watches.remove(&ended.watch_id),
                Ok(begun) if begun.created => _ = watches.insert(begun.watch_id),
                Ok(progress) if is_progress(progress) && evictions.0.has_changed().unwrap_or(false) => {
                    // Not all clients know the progress of a whole stream.
                    for watch_id in watches {
                        yield Ok(pb::WatchResponse { watch_id, ..progress.clone() });
                    }
                    break;
                }
                Ok(_) | Err(_) => {}
            }
            yield response;
        }
        yield Err(Refusal::Timeout.into());
    })
}

fn is_progress(response: &pb::WatchResponse) -> bool {
    response.watch_id == WatchId::NONE.0 && response.events.is_empty()
}
