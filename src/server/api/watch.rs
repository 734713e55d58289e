//! The watch service: passes requests and frames between a client's stream and the hub.

use std::{pin::pin, sync::Arc};

use async_stream::stream;
use futures_util::{Stream, stream::StreamExt};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use super::{
    RequestTimer, WatchClient, WatchInput, WatchStream, Work,
    budget::Charged,
    client::{Client, OnLearner},
    convert,
    encode::unread_bytes,
    error,
    receive::Messages,
    stream_end::{Covered, cut},
};
use crate::{
    error::Refusal,
    knob::Knob,
    sync::lock,
    watch::{Frame, WatchRequest},
    wire::{etcdserverpb as pb, kv},
};

/// How many frames are taken from the hub's queue at once.
const FRAMES_MAX: Knob<usize> = Knob::new("watch.frames_max", 64, 1..=4);

pub(super) async fn watch(
    client: Client,
    watcher: Arc<WatchClient>,
    requests: Messages<pb::WatchRequest>,
) -> Result<Messages<Charged<pb::WatchResponse>>, Status> {
    watch_with(client, watcher, requests, None).await
}

/// Opens a stream of the hub for `watcher`, and returns the responses to `requests`.
pub(crate) async fn watch_with(
    client: Client,
    watcher: Arc<WatchClient>,
    requests: Messages<pb::WatchRequest>,
    covered: Option<Covered>,
) -> Result<Messages<Charged<pb::WatchResponse>>, Status> {
    client.admit(OnLearner::Refuse)?;
    let cut = cut(&client, covered);
    let watches = client.member().open_watch(watcher).await?;
    Ok(serve(client, watches, requests, cut).boxed())
}

/// Pairs a response with the view of the backend from which its placeholders are read, if it has any.
fn with_source(
    client: &Client,
    watcher: &WatchClient,
    response: pb::WatchResponse,
) -> Charged<pb::WatchResponse> {
    let charge = response.events.iter().any(|event| unread_bytes(event).is_some()).then(|| {
        let mut charge = client.charge();
        charge.placeholders = Some(lock(&watcher.sources).pop_front().expect("placeholders have no source"));
        Box::new(charge)
    });
    (response, charge)
}

/// What happens next on a stream.
enum Step {
    Cut(Refusal),
    Asked(Option<Result<pb::WatchRequest, Status>>, OwnedSemaphorePermit),
    Frames(usize),
}

/// Refuses a watch, with the reason as Go prints an error with its code.
fn refused(refusal: &Refusal) -> WatchRequest {
    WatchRequest::Refused(format!("rpc error: code = {:?} desc = {refusal}", refusal.code()))
}

fn work_of(frame: &Frame) -> Work {
    if frame.created { Work::WatchCreated } else { Work::WatchEvents(frame.events.len()) }
}

/// Serves a stream until the caller drops what this returns.
fn serve(
    client: Client,
    mut watches: WatchStream,
    mut requests: Messages<pb::WatchRequest>,
    cut: impl Future<Output = Refusal> + Send + 'static,
) -> impl Stream<Item = Result<Charged<pb::WatchResponse>, Status>> + Send {
    stream! {
        let mut cut = pin!(cut);
        let mut frames = Vec::new();
        let member = client.member();
        // A client that has closed its side of the stream still receives events, as with etcd.
        let mut asks = true;
        let mut predates_auth = false;
        let end: Status = loop {
            let permits = watches.requests.clone();
            let asked = async {
                // The semaphore is never closed; if it were, no more requests would be read.
                let Ok(taken) = permits.acquire_owned().await else { return std::future::pending().await };
                Step::Asked(requests.next().await, taken)
            };
            let step = tokio::select! {
                biased;
                refusal = &mut cut => Step::Cut(refusal),
                asked = asked, if asks => asked,
                count = watches.frames.recv_many(&mut frames, FRAMES_MAX.get()) => Step::Frames(count),
            };
            match step {
                Step::Cut(refusal) => break refusal.into(),
                Step::Asked(Some(Ok(request)), taken) => {
                    if let Some(mut request) = kv::watch_request(request) {
                        if let WatchRequest::Create(create) = &request {
                            match client.authorize_watch(&watches, &create.range).await {
                                Ok(is_authenticated) => predates_auth |= !is_authenticated,
                                // A refused watch is over for good, while an ended stream is opened again.
                                Err(Refusal::Timeout) => break Refusal::Timeout.into(),
                                Err(refusal) => request = refused(&refusal),
                            }
                        }
                        watches.send(WatchInput::Asked { stream: watches.id, request, taken });
                    }
                }
                Step::Asked(Some(Err(status)), _) => {
                    break error::from_transport(status, member.limits().message_bytes_max());
                }
                Step::Asked(None, _) => asks = false,
                Step::Frames(0) => break Refusal::Stopped.into(),
                Step::Frames(count) => {
                    let header = convert::full(client.header());
                    for frame in frames.drain(..) {
                        if predates_auth && frame.is_revocation() {
                            yield Err(error::auth_enabled());
                            return;
                        }
                        client.usage().frame(watches.id, &frame);
                        // The stream goes on behind the `yield` when the connection can take more.
                        let _timer = RequestTimer::start(member, work_of(&frame));
                        yield Ok(with_source(&client, &watches.client, kv::watch_response(frame, header)));
                    }
                    watches.send(WatchInput::Drained(watches.id, count));
                }
            }
        };
        yield Err(end);
    }
}
