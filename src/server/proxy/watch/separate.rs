//! A stream of several watches, made of one stream for each. It serves a `Cluster` that was written before `Cluster::watches`.
//!
//! Such a cluster takes no request on an open stream, so progress is only what each watch's own notifications report.

use std::collections::BTreeMap;

use async_stream::try_stream;
use futures_util::stream::{self, AbortHandle, Abortable, SelectAll, StreamExt as _};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    server::proxy::runtime::{Answers, Caller, Runtime},
    wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
};

pub(super) fn watches(
    runtime: Runtime,
    caller: Caller,
    mut requests: mpsc::UnboundedReceiver<WatchRequest>,
) -> Answers<WatchResponse> {
    Box::pin(try_stream! {
        let (mut streams, mut open, mut watch_id) = (SelectAll::<Abortable<Answers<WatchResponse>>>::new(), BTreeMap::<i64, AbortHandle>::new(), 0);
        loop {
            let next = tokio::select! {
                biased;
                Some(request) = requests.recv() => Ok(request),
                Some(response) = streams.next() => Err(response),
                else => return,
            };
            match next.map(|request| request.request_union) {
                Ok(Some(RequestUnion::CreateRequest(create))) => {
                    // A response must come whole: the fragments of different streams would be mixed.
                    let create = WatchCreateRequest { fragment: false, ..create };
                    let ended = stream::once(async { Err(Status::unavailable("upstream watch has ended")) });
                    watch_id += 1;
                    let responses = runtime.cluster.watch(&caller, create).await?.chain(ended);
                    let responses = responses.map(move |response| Ok::<_, Status>(WatchResponse { watch_id, ..response? }));
                    let (mut responses, abort) = stream::abortable(responses.boxed());
                    let created: WatchResponse = responses.next().await.expect("the stream ends with an error")?;
                    if !created.canceled {
                        open.insert(watch_id, abort);
                        streams.push(responses);
                    }
                    yield created;
                }
                Ok(Some(RequestUnion::CancelRequest(cancel))) => {
                    if let Some(abort) = open.remove(&cancel.watch_id) {
                        abort.abort();
                        yield WatchResponse { watch_id: cancel.watch_id, canceled: true, ..Default::default() };
                    }
                }
                Ok(Some(RequestUnion::ProgressRequest(_)) | None) => {}
                Err(response) => {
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
