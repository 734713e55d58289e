//! Limits what clients' requests take until they are answered: memory, and places among the requests that are
//! served.
//!
//! A message that is begun and never finished keeps its bytes in memory, and so does one whose handler is at work.
//! So its length is reserved before the rest is read (`upload`), and many connections together can't take all
//! memory. Also, only a limited number of requests of each connection is served at the same time. The others wait,
//! and take almost nothing.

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

/// How a request's body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intake {
    /// The whole body is read first. Then the request waits for a place, and only then does its handler see the end
    /// of the body. An unread body would fill the connection's window, and other requests could not be sent.
    InTurn,
    /// The request needs no place. It may wait for another request of the same connection, which then must get
    /// through.
    AtOnce,
    /// One message after the other. The bytes of complete messages no longer count.
    Messages,
}

/// A request's body, which counts what it takes.
pub(crate) struct Metered {
    body: Body,
    client: Client,
    intake: Intake,
    counting: Counting,
    messages: Framing,
    /// None if the caller has reserved the memory.
    upload: Option<Upload>,
    /// While this waits, nothing more is read.
    admission: Option<BoxFuture<'static, Result<Permit, Refusal>>>,
    /// The newest frame, held back until the next one comes or has to be waited for. If it is the last one, it is held
    /// back until the request has a place.
    held: Option<Frame<Bytes>>,
    /// A frame that [`Metered::whole`] has looked at. It is passed on next.
    peeked: Option<Frame<Bytes>>,
    ended: bool,
    place: Place,
}

/// How much a message counts for.
#[derive(Clone, Copy)]
pub(super) struct Counting {
    /// A larger message is refused unread.
    pub message_bytes_max: usize,
    /// Whether a compressed message counts for as much as it may become.
    pub unzips: bool,
}

/// How much larger gzip's output may be than its input.
const UNZIPPED_PARTS_MAX: usize = 1032;

impl Metered {
    pub(super) fn new(
        body: Body,
        client: Client,
        intake: Intake,
        upload: Option<Upload>,
        counting: Counting,
    ) -> Self {
        let place = if intake == Intake::InTurn { Place::Wanted } else { Place::Settled };
        let (messages, admission, held, peeked) = Default::default();
        Self {
            body,
            client,
            intake,
            counting,
            messages,
            upload,
            admission,
            held,
            peeked,
            ended: false,
            place,
        }
    }

    /// Passes on a frame, and counts it in the request's context.
    fn pass(&self, frame: Option<Frame<Bytes>>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
            self.client.context().note_received(data, self.intake != Intake::Messages);
        }
        Poll::Ready(frame.map(Ok))
    }

    /// Begins to reserve the memory of a message whose length is in `data`.
    fn count(&mut self, data: &[u8]) -> Result<(), Refusal> {
        let (Some(upload), Counting { message_bytes_max, unzips }) = (&mut self.upload, self.counting) else {
            return Ok(());
        };
        upload.advance(data.len());
        let Some((is_zipped, length)) = self.messages.pass(data).last_prefix else { return Ok(()) };
        upload.finish();
        let bytes =
            if is_zipped && unzips { (length * UNZIPPED_PARTS_MAX).min(message_bytes_max) } else { length };
        match self.intake {
            _ if bytes <= UNCOUNTED_BYTES_MAX.get() || length > message_bytes_max => {}
            Intake::Messages if !self.messages.is_in_message() => {}
            // These may hold their memory for as long as other clients like.
            Intake::AtOnce | Intake::Messages => upload.borrow(bytes)?,
            Intake::InTurn if upload.try_reserve(bytes) => {}
            Intake::InTurn => self.admission = Some(Box::pin(upload.wait(bytes))),
        }
        Ok(())
    }

    /// Ready once the current message has its memory.
    fn poll_admission(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let Some(upload) = &mut self.upload else { return Poll::Ready(Ok(())) };
        if let Some(admission) = &mut self.admission {
            let admitted = ready!(admission.as_mut().poll(context));
            self.admission = None;
            upload.permit = Some(admitted?);
        }
        if self.messages.is_in_message() || !self.ended && self.intake != Intake::Messages {
            upload.expect_more();
        } else if let Some(permit) = upload.finish().filter(|_| self.intake != Intake::Messages) {
            self.client.context().hold_memory(permit);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the whole body, which can still be read afterwards. None if its message is too large.
    pub async fn buffer(&mut self) -> Result<Option<Bytes>, Status> {
        let bytes_max = self.counting.message_bytes_max;
        if let Some(whole) = self.whole().await?.filter(|whole| unframed(whole.clone(), bytes_max).is_some())
        {
            return Ok(Some(whole));
        }
        let (mut bytes, mut length, mut is_valid) = (Vec::new(), None, true);
        while is_valid && let Some(frame) = self.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
            length =
                length.or_else(|| Some(Framing::default().pass(bytes.get(..PREFIX_BYTES)?).last_prefix?.1));
            is_valid = length.is_none_or(|length| length <= bytes_max);
            // A handler ignores what follows the first message.
            bytes.truncate(PREFIX_BYTES + length.unwrap_or(0));
        }
        let bytes = Bytes::from(bytes.into_boxed_slice());
        self.peeked = Some(Frame::data(bytes.clone()));
        Ok(is_valid.then_some(bytes))
    }

    /// Waits for the first frame, and returns its bytes if they are the whole body. It can still be read afterwards.
    pub async fn whole(&mut self) -> Result<Option<Bytes>, Status> {
        let first = self.frame().await.transpose()?;
        let whole = first.as_ref().and_then(Frame::data_ref).filter(|_| self.is_end_stream()).cloned();
        self.peeked = first;
        Ok(whole)
    }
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
        while !this.ended {
            ready!(this.poll_admission(context))?;
            let passed = match Pin::new(&mut this.body).poll_frame(context) {
                Poll::Pending if this.held.is_none() => return Poll::Pending,
                Poll::Pending => this.held.take(),
                Poll::Ready(next) => {
                    let next = next.transpose()?;
                    this.ended = next.is_none() || this.body.is_end_stream();
                    // Some clients end the body with an empty frame.
                    let next = next.filter(|frame| !frame.data_ref().is_some_and(Bytes::is_empty));
                    if let Some(data) = next.as_ref().and_then(Frame::data_ref) {
                        this.count(data).map_err(Status::from)?;
                    }
                    if next.is_some() { std::mem::replace(&mut this.held, next) } else { None }
                }
            };
            if passed.is_some() {
                return this.pass(passed);
            }
        }
        ready!(this.poll_admission(context))?;
        ready!(this.place.poll(this.client.context(), context));
        let last = this.held.take();
        this.pass(last)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.ended && self.held.is_none() && self.peeked.is_none()
    }
}

/// A place among the requests of a connection that are served at the same time.
enum Place {
    /// The request needs one after its whole body has arrived.
    Wanted,
    /// The request waits for one, behind earlier requests.
    Waits(Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>),
    /// The request has one, or needs none.
    Settled,
}

impl Place {
    /// Ready once there is a place, which then belongs to the `request`.
    fn poll(&mut self, request: &RequestContext, context: &mut Context<'_>) -> Poll<()> {
        let place = match self {
            Self::Settled => return Poll::Ready(()),
            Self::Wanted => {
                let places = request.connection.places();
                match places.clone().try_acquire_owned() {
                    Ok(place) => Ok(place),
                    Err(_) => {
                        Limit::Requests.reached();
                        *self = Self::Waits(Box::pin(places.clone().acquire_owned()));
                        return self.poll(request, context);
                    }
                }
            }
            Self::Waits(waits) => ready!(waits.as_mut().poll(context)),
        };
        // The semaphore is never closed; if it were, no request would have to wait.
        if let Ok(place) = place {
            request.hold_slot(place);
        }
        *self = Self::Settled;
        Poll::Ready(())
    }
}
