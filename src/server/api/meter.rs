//! Admission control for request bodies. The router wraps each body in `Metered`, which limits the memory and the
//! request slots that clients hold until they get a response.
//!
//! A partly received message occupies memory, and so does one whose handler is running. So a message's declared length
//! is reserved (see `upload`) before the rest is read, and many connections together can't exhaust memory. In addition,
//! each connection has a limited number of requests served concurrently. The others wait, at almost no cost.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame};
use tokio::sync::{AcquireError, OwnedSemaphorePermit};
use tonic::{Status, body::Body};

use super::{
    RequestContext,
    budget::{Permit, UNCOUNTED_BYTES_MAX},
    client::Client,
    upload::Upload,
};
use crate::{
    error::Refusal,
    server::limits::Limit,
    wire::grpc::{Framing, PREFIX_BYTES, unframed},
};

/// The admission mode of a gRPC method: whether its requests need one of the connection's concurrency slots, and how
/// their memory is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionMode {
    /// The request needs one of its connection's concurrency slots, and its handler sees the end of the body only once
    /// it has one. The body is read before the wait, because an unread body would fill the connection's flow-control
    /// window and block other requests.
    Queued,
    /// The request is served without a concurrency slot. It may block on another request from the same connection, as
    /// `Lock` does on `Unlock`, and that request must be able to get through.
    Exempt,
    /// The request is a stream of messages, and takes no concurrency slot. Only a partly received message counts
    /// against the memory budget.
    Messages,
}

/// A request body that enforces admission control while it is read: it reserves memory for each message and, if
/// required, waits for a concurrency slot.
pub(crate) struct Metered {
    body: Body,
    client: Client,
    admission_mode: AdmissionMode,
    counting: Counting,
    messages: Framing,
    /// The memory reservation for the request body, or `None` if the router's caller has already reserved the memory.
    upload: Option<Upload>,
    /// The pending wait for the current message's memory. No more of the body is read until it completes.
    admission: Option<BoxFuture<'static, Result<Permit, Refusal>>>,
    /// The most recent body frame, withheld until the next frame arrives or the body would block. The final frame is
    /// withheld until the request has a concurrency slot.
    held: Option<Frame<Bytes>>,
    /// Body data that was read ahead, such as by [`Metered::peek_whole_body`]. The next poll returns it first.
    peeked: Option<Frame<Bytes>>,
    has_ended: bool,
    slot: Slot,
}

/// The parameters that determine how much memory is reserved for a request message.
#[derive(Clone, Copy)]
pub(super) struct Counting {
    /// The maximum size of a request message, in bytes. A larger message is rejected without being read.
    pub message_bytes_max: usize,
    /// Whether to reserve a compressed message's worst-case decompressed size, rather than its size on the wire.
    pub unzips: bool,
}

/// The maximum ratio of decompressed size to compressed size that gzip can achieve.
const GZIP_RATIO_MAX: usize = 1032;

impl Metered {
    pub(super) fn new(
        body: Body,
        client: Client,
        admission_mode: AdmissionMode,
        upload: Option<Upload>,
        counting: Counting,
    ) -> Self {
        let slot = if admission_mode == AdmissionMode::Queued { Slot::Wanted } else { Slot::Settled };

        Self {
            body,
            client,
            admission_mode,
            counting,
            messages: Framing::default(),
            upload,
            admission: None,
            held: None,
            peeked: None,
            has_ended: false,
            slot,
        }
    }

    /// Returns `frame` to the body's reader, and records its bytes in the request's context.
    fn pass(&self, frame: Option<Frame<Bytes>>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            self.client.context().note_received(data, self.admission_mode != AdmissionMode::Messages);
        }
        Poll::Ready(frame.map(Ok))
    }

    /// Scans newly received `data` for a gRPC length prefix and, if it finds one, starts reserving memory for that
    /// message.
    fn count(&mut self, data: &[u8]) -> Result<(), Refusal> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        upload.advance(data.len());
        let Some((is_zipped, length)) = self.messages.pass(data).last_prefix else { return Ok(()) };
        // A new message begins, so the memory of the previous one is released.
        upload.finish();

        let Counting { message_bytes_max, unzips } = self.counting;
        let bytes =
            if is_zipped && unzips { (length * GZIP_RATIO_MAX).min(message_bytes_max) } else { length };
        // A message above the size limit needs no memory, because it is rejected without being read.
        if bytes <= UNCOUNTED_BYTES_MAX.get() || length > message_bytes_max {
            return Ok(());
        }

        match self.admission_mode {
            // On a stream, only a partly received message counts.
            AdmissionMode::Messages if !self.messages.is_in_message() => {}
            // These requests may hold memory for as long as other clients like, so they use the overflow pool.
            AdmissionMode::Exempt | AdmissionMode::Messages => upload.borrow(bytes)?,
            AdmissionMode::Queued => {
                if !upload.try_reserve(bytes) {
                    self.admission = Some(Box::pin(upload.wait(bytes)));
                }
            }
        }
        Ok(())
    }

    /// Returns `Ready` once memory has been reserved for the message that is being received.
    fn poll_admission(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let Some(upload) = &mut self.upload else { return Poll::Ready(Ok(())) };
        if let Some(admission) = &mut self.admission {
            let admitted = ready!(admission.as_mut().poll(context));
            self.admission = None;
            upload.permit = Some(admitted?);
        }

        let has_single_message = self.admission_mode != AdmissionMode::Messages;
        let awaits_end_of_body = has_single_message && !self.has_ended;
        if self.messages.is_in_message() || awaits_end_of_body {
            upload.expect_more();
            return Poll::Ready(Ok(()));
        }

        // A single message keeps its memory while its handler runs. A stream's message releases it now.
        let permit = upload.finish();
        if has_single_message && let Some(permit) = permit {
            self.client.context().hold_memory(permit);
        }
        Poll::Ready(Ok(()))
    }

    /// Buffers the body and returns a copy, leaving the body readable from the start. Returns `None` if the message
    /// exceeds the size limit.
    pub async fn buffer(&mut self) -> Result<Option<Bytes>, Status> {
        let bytes_max = self.counting.message_bytes_max;
        if let Some(whole) = self.peek_whole_body().await?
            && unframed(whole.clone(), bytes_max).is_some()
        {
            return Ok(Some(whole));
        }

        let mut bytes = Vec::new();
        let mut length = None;
        let mut is_valid = true;
        while is_valid && let Some(frame) = self.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if length.is_none() {
                length = declared_length(&bytes);
            }
            is_valid = length.is_none_or(|length| length <= bytes_max);
            // A handler ignores what follows the first message.
            bytes.truncate(PREFIX_BYTES + length.unwrap_or(0));
        }

        let bytes = Bytes::from(bytes.into_boxed_slice());
        self.peeked = Some(Frame::data(bytes.clone()));
        if is_valid { Ok(Some(bytes)) } else { Ok(None) }
    }

    /// Peeks at the first frame, and returns its bytes if they are the entire body. The frame is not consumed.
    pub async fn peek_whole_body(&mut self) -> Result<Option<Bytes>, Status> {
        let first = self.frame().await.transpose()?;
        let whole = match &first {
            Some(frame) if self.is_end_stream() => frame.data_ref().cloned(),
            _ => None,
        };
        self.peeked = first;
        Ok(whole)
    }

    /// Counts the `next` frame of the body, where `None` is its end, and withholds it. Returns the frame that was
    /// withheld before, if `next` replaces it.
    fn withhold(&mut self, next: Option<Frame<Bytes>>) -> Result<Option<Frame<Bytes>>, Refusal> {
        self.has_ended = next.is_none() || self.body.is_end_stream();
        let Some(frame) = next else { return Ok(None) };
        if let Some(data) = frame.data_ref() {
            // Some clients end the body with an empty frame.
            if data.is_empty() {
                return Ok(None);
            }
            self.count(data)?;
        }
        Ok(self.held.replace(frame))
    }
}

/// Returns the message length in the gRPC prefix at the start of `body`, or `None` if the prefix is incomplete.
fn declared_length(body: &[u8]) -> Option<usize> {
    let prefix = body.get(..PREFIX_BYTES)?;
    let (_, length) = Framing::default().pass(prefix).last_prefix?;
    Some(length)
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if let Some(frame) = this.peeked.take() {
            return Poll::Ready(Some(Ok(frame)));
        }

        while !this.has_ended {
            ready!(this.poll_admission(context))?;
            let passed = match Pin::new(&mut this.body).poll_frame(context) {
                Poll::Pending if this.held.is_none() => return Poll::Pending,
                Poll::Pending => this.held.take(),
                Poll::Ready(next) => this.withhold(next.transpose()?).map_err(Status::from)?,
            };
            if passed.is_some() {
                return this.pass(passed);
            }
        }

        // The handler gets the final frame only once the request has its memory and its slot.
        ready!(this.poll_admission(context))?;
        ready!(this.slot.poll(this.client.context(), context));
        let last = this.held.take();
        this.pass(last)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.has_ended && self.held.is_none() && self.peeked.is_none()
    }
}

/// The state of a request's wait for one of its connection's concurrency slots.
enum Slot {
    /// The request will need a concurrency slot once its whole body has arrived.
    Wanted,
    /// The request is queued for a concurrency slot, behind earlier requests on its connection.
    Waits(Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>),
    /// The request has a concurrency slot, or does not need one.
    Settled,
}

impl Slot {
    /// Returns `Ready` once a concurrency slot has been acquired, or none is needed. The slot is stored in the context
    /// `request`.
    fn poll(&mut self, request: &RequestContext, context: &mut Context<'_>) -> Poll<()> {
        let slot = match self {
            Self::Settled => return Poll::Ready(()),
            Self::Wanted => {
                let slots = request.connection.slots();
                match slots.clone().try_acquire_owned() {
                    Ok(slot) => Ok(slot),
                    Err(_) => {
                        Limit::Requests.record_reached();
                        *self = Self::Waits(Box::pin(slots.clone().acquire_owned()));
                        return self.poll(request, context);
                    }
                }
            }
            Self::Waits(waits) => ready!(waits.as_mut().poll(context)),
        };
        // The semaphore is never closed; if it were, no request would have to wait.
        if let Ok(slot) = slot {
            request.hold_slot(slot);
        }
        *self = Self::Settled;
        Poll::Ready(())
    }
}
