//! Emulates an upstream stream with several watches by opening one stream for each watch. The proxy falls back to this
//! for a `Cluster` implementation that does not provide `Cluster::watches`.
//!
//! Such streams accept no further requests, so progress requests are ignored, and progress comes only from each watch's
//! own notifications.

use std::collections::BTreeMap;

use async_stream::try_stream;
use futures_util::stream::{self, AbortHandle, Abortable, SelectAll, StreamExt as _};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    server::proxy::runtime::{Caller, Responses, Runtime},
    wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
};

pub(super) fn watches(
    runtime: Runtime,
    caller: Caller,
    requests: mpsc::UnboundedReceiver<WatchRequest>,
) -> Responses<WatchResponse> {
    merged(requests, move |create| {
        let runtime = runtime.clone();
        let caller = caller.clone();
        async move { runtime.cluster.watch(&caller, create).await }
    })
}

/// What [`merged`] handles next: a request from the proxy, or a response on one of the streams.
enum Input {
    Request(Option<RequestUnion>),
    Response(Result<WatchResponse, Status>),
}

/// Serves the create and cancel `requests` by calling `watch` to open one stream for each watch. Returns the merged
/// responses, in which each watch has a distinct id.
fn merged<F: Future<Output = Result<Responses<WatchResponse>, Status>> + Send>(
    mut requests: mpsc::UnboundedReceiver<WatchRequest>,
    watch: impl Fn(WatchCreateRequest) -> F + Send + 'static,
) -> Responses<WatchResponse> {
    Box::pin(try_stream! {
        let mut streams = SelectAll::<Abortable<Responses<WatchResponse>>>::new();
        let mut open = BTreeMap::<i64, AbortHandle>::new();
        let mut watch_id = 0;
        loop {
            let input = tokio::select! {
                biased;
                Some(request) = requests.recv() => Input::Request(request.request_union),
                Some(response) = streams.next() => Input::Response(response),
                else => return,
            };
            match input {
                Input::Request(Some(RequestUnion::CreateRequest(create))) => {
                    // Turn fragments off, because those of different streams would be interleaved.
                    let create = WatchCreateRequest { fragment: false, ..create };
                    let ended = stream::once(async { Err(Status::unavailable("upstream watch has ended")) });
                    watch_id += 1;
                    let opening = watch(create);
                    let responses = opening
                        .await?
                        .chain(ended)
                        .map(move |response| Ok::<_, Status>(WatchResponse { watch_id, ..response? }));
                    let (mut responses, abort) = stream::abortable(responses.boxed());
                    let created: WatchResponse = responses.next().await.expect("the stream ends with an error")?;
                    if !created.canceled {
                        open.insert(watch_id, abort);
                        streams.push(responses);
                    }
                    yield created;
                }
                Input::Request(Some(RequestUnion::CancelRequest(cancel))) => {
                    if let Some(abort) = open.remove(&cancel.watch_id) {
                        abort.abort();
                        yield WatchResponse { watch_id: cancel.watch_id, canceled: true, ..Default::default() };
                    }
                }
                Input::Request(Some(RequestUnion::ProgressRequest(_)) | None) => {}
                Input::Response(response) => {
                    let response = response?;
                    if response.canceled && let Some(abort) = open.remove(&response.watch_id) {
                        abort.abort();
                    }
                    yield response;
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb::WatchCancelRequest;

    #[tokio::test]
    async fn each_watch_gets_an_id_of_its_own_and_can_be_canceled() {
        let (sender, requests) = mpsc::unbounded_channel();
        let mut responses = merged(requests, |_| async {
            let opened = [WatchResponse { created: true, ..Default::default() }, WatchResponse::default()];
            Ok(stream::iter(opened.map(Ok)).chain(stream::pending()).boxed())
        });
        let create = || RequestUnion::CreateRequest(WatchCreateRequest::default());
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 1 });
        let mut seen = Vec::new();
        for (request, count) in [(create(), 2), (create(), 2), (cancel, 1)] {
            sender.send(WatchRequest { request_union: Some(request) }).unwrap();
            for _ in 0..count {
                let response = responses.next().await.unwrap().unwrap();
                seen.push((response.watch_id, response.created, response.canceled));
            }
        }
        assert_eq!(
            seen,
            [(1, true, false), (1, false, false), (2, true, false), (2, false, false), (1, false, true)]
        );
    }
}
