//! The watch service: passes requests and frames between a client's stream and the hub.

use std::{pin::pin, sync::Arc};

use async_stream::stream;
use futures_util::{
    Stream,
    stream::{BoxStream, StreamExt},
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Response, Status, Streaming};

use super::{
    Api, MemberApi, Timer, WatchClient, WatchInput, WatchStream, Work,
    admit::cut,
    client::{Client, Credentials, OnLearner},
    convert, error,
    observe::notes,
};
use crate::{
    error::Refusal,
    knob::Knob,
    watch::{Frame, WatchRequest},
    wire::{
        etcdserverpb::{self as pb, watch_server::Watch},
        kv,
    },
};

/// How many frames are taken from the hub's queue at once.
const FRAMES_MAX: Knob<usize> = Knob::new("watch.frames_max", 64, 1..=4);

#[tonic::async_trait]
impl<M: MemberApi> Watch for Api<M> {
    type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.watch_over(request).await
    }
}

impl<M: MemberApi> Api<M> {
    /// [`Watch::watch`] for any stream of requests.
    pub async fn watch_over<R>(
        &self,
        request: Request<R>,
    ) -> Result<Response<<Self as Watch>::WatchStream>, Status>
    where
        R: Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static,
    {
        let credentials = Client::admit(&self.member, &request, OnLearner::Refuse)?.credentials();
        let cut = cut(&self.member, &request);
        let mut watches = self.member.open_watch().await?;
        watches.password = request.extensions().get().copied();
        if let Some(client) = request.extensions().get::<Arc<WatchClient>>() {
            watches.client.get_or_init(|| client.clone());
            client.user.get_or_init(|| watches.user.clone());
        }
        Ok(Response::new(serve(self.member.clone(), credentials, watches, request.into_inner(), cut).boxed()))
    }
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
fn serve<M, R>(
    member: M,
    credentials: Credentials,
    mut watches: WatchStream,
    mut requests: R,
    cut: impl Future<Output = Refusal> + Send + 'static,
) -> impl Stream<Item = Result<pb::WatchResponse, Status>> + Send
where
    M: MemberApi,
    R: Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin,
{
    stream! {
        let mut cut = pin!(cut);
        let mut frames = Vec::new();
        let client = Client::new(&member, credentials);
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
                    let header = convert::full(member.header());
                    for frame in frames.drain(..) {
                        if predates_auth && frame.is_revocation() {
                            yield Err(error::auth_enabled());
                            return;
                        }
                        notes::frame(watches.id, &frame);
                        // The stream goes on behind the `yield` when the connection can take more.
                        let _timer = Timer::start(&member, work_of(&frame));
                        yield Ok(kv::watch_response(frame, header));
                    }
                    watches.send(WatchInput::Drained(watches.id, count));
                }
            }
        };
        yield Err(end);
    }
}
