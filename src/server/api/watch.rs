//! The handler of etcd's `Watch` gRPC service. A [`WatchSession`] connects one client's stream to the member's watch
//! hub, and records what passes in its [`WatchTable`].
//!
//! ```text
//!   client ──▶ watch_requests ──┐                           ┌──▶ watch hub
//!                               ├─▶ next_step ─▶ pass_on ───┤
//!   watch hub ──▶ frames ───────┘                (table)    └──▶ client
//! ```
//!
//! The session does not run by itself: its owner takes each step, and passes it on. So the relay can put its mirror
//! between the two while the member is degraded, and leave it out at all other times.

use std::sync::Arc;

use async_stream::try_stream;
use futures_util::{FutureExt as _, StreamExt as _, stream::BoxStream};
use tonic::Status;

use super::{
    Delivery, WatchClient, WatchInput, WatchStream, Work,
    budget::Reserved,
    client::{Client, OnLearner},
    convert, error,
    receive::Messages,
    stream_end::{IsRelayed, wait_for_close_reason},
    watch_requests::{AdmitWatch, CheckedRequest, checked_requests},
    watch_table::WatchTable,
    when_woken::WhenWoken,
};
use crate::{
    error::Refusal,
    knob::Knob,
    server::limits::Limit,
    watch::WatchRequest,
    wire::{
        etcdserverpb::{self as pb, watch_request::RequestUnion},
        kv,
    },
};

/// The maximum number of watch responses that a stream takes from its queue from the watch hub in one batch.
const FRAMES_MAX: Knob<usize> = Knob::new("watch.frames_max", 64, 1..=4);

/// Serves a watch stream that is never mirrored, such as one that another member has relayed here.
pub(super) async fn watch(
    client: Client,
    watcher: Arc<WatchClient>,
    requests: Messages<pb::WatchRequest>,
) -> Result<Messages<Reserved<pb::WatchResponse>>, Status> {
    let mut session = WatchSession::open(client, watcher, requests, None, None).await?;
    Ok(Box::pin(try_stream! {
        while let Some(step) = session.next_step().await? {
            if let Some(response) = session.pass_on(step) {
                yield response;
            }
        }
    }))
}

/// The next thing to pass on in a watch stream. It is not yet recorded in the stream's table.
pub(crate) enum WatchStep {
    /// A request of the client, for the watch hub.
    Request(CheckedRequest),
    /// A response of the watch hub, for the client.
    Response(Reserved<pb::WatchResponse>),
}

/// The frames that a stream has taken from the watch hub at once.
#[derive(Default)]
struct Batch {
    /// The frames that have not been returned yet, newest first.
    remaining: Vec<Delivery>,
    /// The number of frames to report to the hub once all are sent.
    count: usize,
    /// The header that the responses share, apart from its revision.
    header: pb::ResponseHeader,
}

/// One client's watch stream on this member. Dropping it closes the stream in the watch hub.
pub(crate) struct WatchSession {
    pub table: WatchTable,
    client: Client,
    hub: WatchStream,
    /// The client's requests, or `None` once it has half-closed the stream. It still gets events then, as with etcd.
    requests: Option<WhenWoken<Messages<CheckedRequest>>>,
    /// Yields the reason once the server must close the stream.
    closing: WhenWoken<BoxStream<'static, Refusal>>,
    batch: Batch,
    /// The response that is being sent, and since when, in microseconds on the member's clock.
    sending: Option<(Work, u64)>,
    /// Whether a watch was created while authentication was disabled.
    predates_auth: bool,
}

impl WatchSession {
    /// Opens a stream in the watch hub for `watcher`. Each create request among `requests` first waits for `admit`.
    /// While `is_relayed` returns `true`, the stream stays open without a local leader.
    pub async fn open(
        client: Client,
        watcher: Arc<WatchClient>,
        requests: Messages<pb::WatchRequest>,
        admit: Option<AdmitWatch>,
        is_relayed: Option<IsRelayed>,
    ) -> Result<Self, Status> {
        client.admit(OnLearner::Refuse)?;
        let closing = wait_for_close_reason(&client, is_relayed).into_stream().boxed();
        let hub = client.member().open_watch(watcher).await?;
        let requests = checked_requests(client.clone(), &hub, requests, admit);
        Ok(Self {
            table: WatchTable::default(),
            client,
            hub,
            requests: Some(WhenWoken::new(requests)),
            closing: WhenWoken::new(closing),
            batch: Batch::default(),
            sending: None,
            predates_auth: false,
        })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the user whose permissions apply to the stream's watches, once that user is known.
    pub fn user(&self) -> Option<&str> {
        self.hub.client.user.get().map(String::as_str)
    }

    /// Waits for the next request or response. Returns `None`, now and at every later call, once the stream is
    /// finished. An error must fail the stream. Nothing is lost if the future is dropped.
    ///
    /// The call also reports that the previous response has been sent. So it must wait until the connection can take
    /// more, or the hub would not notice a slow client.
    pub async fn next_step(&mut self) -> Result<Option<WatchStep>, Status> {
        self.finish_sending();
        loop {
            if let Some(delivery) = self.batch.remaining.pop() {
                let response = self.begin_sending(delivery)?;
                return Ok(Some(WatchStep::Response(response)));
            }
            if self.table.is_finished() {
                return Ok(None);
            }

            let next_request = async {
                match &mut self.requests {
                    Some(requests) => requests.next().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(refusal) = self.closing.next() => return Err(refusal.into()),
                request = next_request => match request {
                    Some(request) => return Ok(Some(WatchStep::Request(request?))),
                    None => {
                        self.requests = None;
                        self.table.record_half_close();
                    }
                },
                count = self.hub.receive(&mut self.batch.remaining, FRAMES_MAX.get()) => {
                    if count == 0 {
                        return Err(Refusal::Stopped.into());
                    }
                    self.batch.remaining.reverse();
                    self.batch.count = count;
                    self.batch.header = convert::response_header(self.client.header());
                }
            }
        }
    }

    /// Records `step` in the table. Submits it if it is a request, and returns it if it is a response, which the caller
    /// must send.
    pub fn pass_on(&mut self, step: WatchStep) -> Option<Reserved<pb::WatchResponse>> {
        match step {
            WatchStep::Request(request) => {
                self.submit(request);
                None
            }
            WatchStep::Response((mut response, reservation)) => {
                self.table.record_response(&mut response);
                Some((response, reservation))
            }
        }
    }

    /// Records `request` in the table, and sends it to the watch hub.
    pub fn submit(&mut self, request: CheckedRequest) {
        match &request.message {
            RequestUnion::CreateRequest(create) => self.table.record_create(create, request.relayed_revision),
            RequestUnion::ProgressRequest(_) => self.table.record_progress_request(),
            // A watch counts as canceled only with the hub's response.
            RequestUnion::CancelRequest(_) => {}
        }
        self.predates_auth |= request.is_anonymous;
        self.hub.send(WatchInput::Asked {
            stream: self.hub.id,
            request: request.for_hub,
            taken: request.slot,
        });
    }

    /// Requests a bookmark from the watch hub that the client has not asked for. The request takes no slot in the
    /// stream's queue, which a stalled hub may leave full, so the caller must have only one outstanding.
    pub fn request_progress(&self) {
        let no_slot = Arc::clone(&self.hub.requests).try_acquire_many_owned(0);
        let taken = no_slot.expect("the semaphore is never closed");
        self.hub.send(WatchInput::Asked { stream: self.hub.id, request: WatchRequest::Progress, taken });
    }

    /// Converts a frame into a response, and starts to time its sending.
    fn begin_sending(&mut self, delivery: Delivery) -> Result<Reserved<pb::WatchResponse>, Status> {
        let Delivery { frame, previous_values } = delivery;
        if self.predates_auth && frame.is_revocation() {
            return Err(error::auth_enabled());
        }
        if frame.created && frame.canceled && frame.cancel_reason == Refusal::TooManyRequests.to_string() {
            Limit::Watches.record_reached();
        }
        self.client.usage().record_watch_frame(self.hub.id, &frame);

        let work = if frame.created { Work::WatchCreated } else { Work::WatchEvents(frame.events.len()) };
        self.sending = Some((work, self.client.member().micros()));

        let reservation = previous_values.map(|source| {
            let mut reservation = self.client.reservation();
            reservation.placeholders = Some(source);
            Box::new(reservation)
        });
        Ok((kv::watch_response(frame, self.batch.header), reservation))
    }

    /// Records how long the previous response took to send. After the last of a batch, lets the hub send more.
    fn finish_sending(&mut self) {
        let Some((work, began)) = self.sending.take() else { return };
        let member = self.client.member();
        member.took(work, member.micros().saturating_sub(began));
        if self.batch.remaining.is_empty() {
            self.hub.send(WatchInput::Drained(self.hub.id, self.batch.count));
        }
    }
}
