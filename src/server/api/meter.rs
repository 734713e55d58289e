//! Limits what clients' requests take until they are answered: memory, and places among the requests that are
//! served.
//!
//! A message that is begun and never finished keeps its bytes in memory, and so does one whose handler is at work.
//! So its length is reserved before the rest is read (`upload`), and many connections together can't take all
//! memory. Also, only a limited number of requests of each connection is served at the same time. The others wait,
//! and take almost nothing.

use std::{
    future::Future,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::sync::{AcquireError, OwnedSemaphorePermit};
use tonic::{
    Status,
    codegen::{Body as HttpBody, StdError},
};

use super::{
    asker::Connection,
    budget::{Permit, UNCOUNTED_BYTES_MAX},
    observe::notes,
    upload::Upload,
};
use crate::error::Refusal;

/// The size of what comes before each message: whether it is compressed, and its length.
pub(super) const PREFIX_BYTES: usize = 5;

/// The message in a body that has just one, uncompressed. None for anything else: tonic knows what to say to that.
pub(super) fn unframed(mut body: Bytes, bytes_max: usize) -> Option<Bytes> {
    let (compressed, length) = (body.try_get_u8().ok()?, body.try_get_u32().ok()? as usize);
    (compressed == 0 && length == body.len() && length <= bytes_max).then_some(body)
}

/// A message with its prefix.
pub(super) fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// The memory and the place that a request holds until it is answered.
pub(super) struct Taken {
    connection: Connection,
    memory: OnceLock<Permit>,
    /// The first bytes of the body, for the log. Streams have none.
    first: OnceLock<Bytes>,
    place: OnceLock<OwnedSemaphorePermit>,
}

impl Taken {
    pub fn new(connection: Connection) -> Arc<Self> {
        Arc::new(Self { connection, memory: OnceLock::new(), first: OnceLock::new(), place: OnceLock::new() })
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Where the client is.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.connection.remote()
    }

    /// The first bytes of the request's body.
    pub fn first(&self) -> &[u8] {
        self.first.get().map_or(&[], |first| first)
    }
}

/// How a request's body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intake {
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
pub(super) struct Metered<B> {
    body: B,
    taken: Arc<Taken>,
    intake: Intake,
    counting: Counting,
    messages: Messages,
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

/// How much is kept of a request's body.
const FIRST_BYTES_MAX: usize = 16 << 10;

/// How much larger gzip's output may be than its input.
const UNZIPPED_PARTS_MAX: usize = 1032;

impl<B> Metered<B> {
    pub fn new(
        body: B,
        taken: Arc<Taken>,
        intake: Intake,
        upload: Option<Upload>,
        counting: Counting,
    ) -> Self {
        let place = if intake == Intake::InTurn { Place::Wanted } else { Place::Settled };
        let (messages, admission, held, peeked) = Default::default();
        Self { body, taken, intake, counting, messages, upload, admission, held, peeked, ended: false, place }
    }

    /// Passes on a frame; keeps the first one.
    fn pass(&self, frame: Option<Frame<Bytes>>) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        notes::received(frame.as_ref().and_then(Frame::data_ref).map_or(0, Bytes::len));
        if self.intake != Intake::Messages
            && let Some(data) = frame.as_ref().and_then(Frame::data_ref)
        {
            self.taken.first.get_or_init(|| match data.get(..FIRST_BYTES_MAX) {
                Some(first) => Bytes::copy_from_slice(first),
                None => data.clone(),
            });
        }
        Poll::Ready(frame.map(Ok))
    }

    /// Begins to reserve the memory of a message whose length is in `data`.
    fn count(&mut self, data: &[u8]) -> Result<(), Refusal> {
        let (Some(upload), Counting { message_bytes_max, unzips }) = (&mut self.upload, self.counting) else {
            return Ok(());
        };
        upload.advance(data.len());
        let Some((is_zipped, length)) = self.messages.pass(data) else { return Ok(()) };
        upload.finish();
        let bytes =
            if is_zipped && unzips { (length * UNZIPPED_PARTS_MAX).min(message_bytes_max) } else { length };
        match self.intake {
            _ if bytes <= UNCOUNTED_BYTES_MAX.get() || length > message_bytes_max => {}
            Intake::Messages if self.messages.seen == 0 => {}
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
        if self.messages.seen > 0 || !self.ended && self.intake != Intake::Messages {
            upload.expect_more();
        } else if let Some(permit) = upload.finish().filter(|_| self.intake != Intake::Messages) {
            self.taken.memory.get_or_init(|| permit);
        }
        Poll::Ready(Ok(()))
    }
}

impl<B: HttpBody<Data = Bytes, Error: Into<StdError>> + Unpin> Metered<B> {
    /// Waits for the first frame, and returns its bytes if they are the whole body. It can still be read afterwards.
    pub async fn whole(&mut self) -> Result<Option<Bytes>, StdError> {
        let first = self.frame().await.transpose()?;
        let whole = first.as_ref().and_then(Frame::data_ref).filter(|_| self.is_end_stream()).cloned();
        self.peeked = first;
        Ok(whole)
    }
}

impl<B> HttpBody for Metered<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<StdError>,
{
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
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
                    let next = next.transpose().map_err(Into::<StdError>::into)?;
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
        ready!(this.place.poll(&this.taken, context));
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
    /// Ready once there is a place, which then belongs to `taken`.
    fn poll(&mut self, taken: &Taken, context: &mut Context<'_>) -> Poll<()> {
        let place = match self {
            Self::Settled => return Poll::Ready(()),
            Self::Wanted => {
                let places = taken.connection.places();
                match places.clone().try_acquire_owned() {
                    Ok(place) => Ok(place),
                    Err(_) => {
                        *self = Self::Waits(Box::pin(places.clone().acquire_owned()));
                        return self.poll(taken, context);
                    }
                }
            }
            Self::Waits(waits) => ready!(waits.as_mut().poll(context)),
        };
        // The semaphore is never closed; if it were, no request would have to wait.
        if let Ok(place) = place {
            let _ = taken.place.set(place);
        }
        *self = Self::Settled;
        Poll::Ready(())
    }
}

/// The position in a body of several messages.
#[derive(Debug, Default)]
struct Messages {
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the current message have arrived, with its prefix.
    seen: usize,
}

impl Messages {
    /// Counts more bytes. If a prefix ends in them, returns whether the last such message is compressed, and its length.
    fn pass(&mut self, mut data: &[u8]) -> Option<(bool, usize)> {
        let mut begun = None;
        while !data.is_empty() {
            if self.seen < PREFIX_BYTES {
                let (now, rest) = data.split_at(data.len().min(PREFIX_BYTES - self.seen));
                self.prefix[self.seen..self.seen + now.len()].copy_from_slice(now);
                self.seen += now.len();
                if let (PREFIX_BYTES, [flag, length @ ..]) = (self.seen, self.prefix) {
                    begun = Some((flag != 0, u32::from_be_bytes(length) as usize));
                }
                data = rest;
            }
            if self.seen >= PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                let whole = PREFIX_BYTES + u32::from_be_bytes(length) as usize;
                let (now, rest) = data.split_at(data.len().min(whole - self.seen));
                self.seen = (self.seen + now.len()) % whole;
                data = rest;
            }
        }
        begun
    }
}

#[cfg(test)]
mod tests {
    use super::Messages;

    #[test]
    fn the_last_prefix_is_found_in_any_pieces() {
        let bytes = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02d";
        for piece in 1..bytes.len() {
            let mut messages = Messages::default();
            let left = bytes.chunks(piece).filter_map(|piece| messages.pass(piece)).last();
            assert_eq!((left, messages.seen), (Some((false, 2)), 6), "in pieces of {piece}");
        }
        assert_eq!(Messages::default().pass(&bytes[..4]), None);
    }
}
