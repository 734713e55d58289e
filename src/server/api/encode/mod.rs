//! Encodes the bodies of gRPC responses for the adapters in `call`, and sends large messages in chunks. It replaces
//! tonic's encoder, which would encode each message whole into a buffer that the stream then keeps.

mod chunks;
mod parts;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use hyper::{
    HeaderMap,
    body::Frame,
    header::{CONTENT_TYPE, HeaderValue},
};
use tonic::{Status, body::Body};

pub(crate) use self::chunks::CHUNK_BYTES;
pub(crate) use self::parts::Split;
use self::{chunks::Chunks, parts::Parts};
use super::{
    budget::{DeferredValues, Pace, Permit, Reservation, Reserved},
    client::Client,
};
use crate::wire::grpc::{COMPRESSION, PREFIX_BYTES};

/// Messages of at most this many bytes are encoded in one step. On a stream, such messages are batched until the batch
/// reaches this size.
const SMALL_BYTES: usize = 16 << 10;

/// Encodes the response to one gRPC call, with gzip if `compresses` is set.
pub(crate) struct Encoder {
    pub client: Client,
    pub compresses: bool,
}

impl Encoder {
    /// Builds an HTTP response that carries one message, followed by the gRPC status OK.
    pub fn unary<A: Split>(self, (message, reservation): Reserved<A>) -> http::Response<Body> {
        let unread: usize = reservation
            .iter()
            .flat_map(|reservation| &reservation.deferred)
            .map(DeferredValues::unread)
            .sum();
        let bytes = message.encoded_len();
        self.client.usage().sent_bytes += (PREFIX_BYTES + bytes + unread) as u64;
        if bytes > SMALL_BYTES || self.compresses || reservation.is_some() {
            return self.stream(stream::iter([Ok((message, reservation))]), None);
        }

        let mut out = Vec::with_capacity(PREFIX_BYTES + bytes);
        append(&message, bytes, &mut out);
        grpc_response(Body::new(Small::Message(out.into())))
    }

    /// Builds an HTTP response that streams `messages`. If `pace` is given, it is advanced by the bytes that are handed
    /// to the connection.
    pub fn stream<A: Split>(
        self,
        messages: impl Stream<Item = Result<Reserved<A>, Status>> + Send + Unpin + 'static,
        pace: Option<Arc<Pace>>,
    ) -> http::Response<Body> {
        let compresses = self.compresses;
        let body =
            Encoding { encoder: self, messages: Some(messages), large: None, status: Some(Ok(())), pace };
        let mut response = grpc_response(Body::new(body));
        if compresses {
            response.headers_mut().insert(&COMPRESSION, HeaderValue::from_static("gzip"));
        }
        response
    }
}

fn grpc_response(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Appends `message` to `out`, after its five-byte gRPC prefix. `bytes` is the message's encoded length.
fn append(message: &impl Split, bytes: usize, out: &mut Vec<u8>) {
    out.push(0);
    out.extend_from_slice(&(bytes as u32).to_be_bytes());
    message.encode_raw(out);
}

/// A response body of one pre-encoded message, followed by the status OK. The variant is what to send next.
enum Small {
    Message(Bytes),
    Trailers,
    Ended,
}

impl hyper::body::Body for Small {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match std::mem::replace(&mut *self, Self::Ended) {
            Self::Message(data) => {
                *self = Self::Trailers;
                Some(Ok(Frame::data(data)))
            }
            Self::Trailers => Some(trailers(Ok(()))),
            Self::Ended => None,
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Ended)
    }
}

struct Encoding<S> {
    encoder: Encoder,
    /// The stream of messages to send, or `None` once it has ended or failed.
    messages: Option<S>,
    /// The unsent chunks of the current large message. The next message is not polled until these are sent, so that its
    /// producer sees the client's backpressure.
    large: Option<Chunks>,
    /// The final gRPC status to send in the trailers, or `None` once it has been sent.
    status: Option<Result<(), Status>>,
    pace: Option<Arc<Pace>>,
}

impl<A: Split, S: Stream<Item = Result<Reserved<A>, Status>> + Unpin> Encoding<S> {
    fn fail(&mut self, status: Status) {
        self.messages = None;
        self.large = None;
        self.status = Some(Err(status));
    }

    /// Encodes the small messages that are ready into one buffer. Stops at the first large message, or when the batch
    /// is full.
    fn encode_ready_messages(&mut self, context: &mut Context<'_>) -> Bytes {
        let mut out = Vec::new();
        let mut permits = Vec::new();
        while out.len() < SMALL_BYTES
            && self.large.is_none()
            && let Some(messages) = &mut self.messages
            && let Poll::Ready(next) = messages.poll_next_unpin(context)
        {
            match next {
                Some(Ok((message, reservation))) => match self.add(message, reservation, &mut out) {
                    Ok(Some(reservation)) => permits.extend(reservation.take_value_permits()),
                    Ok(None) => {}
                    Err(status) => self.fail(status),
                },
                Some(Err(status)) => self.fail(status),
                None => self.messages = None,
            }
        }
        if permits.is_empty() { out.into() } else { Permit::tie(permits, out) }
    }

    /// Appends a small message to `out`, and returns its memory reservation. For a large message, starts chunked
    /// encoding in `self.large` and returns `None`.
    fn add(
        &mut self,
        message: A,
        reservation: Option<Box<Reservation>>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Box<Reservation>>, Status> {
        let bytes = message.encoded_len();
        let Encoder { client, compresses } = &self.encoder;
        if bytes <= SMALL_BYTES
            && !compresses
            && reservation.as_ref().is_none_or(|reservation| !reservation.holds_more())
        {
            out.reserve(PREFIX_BYTES + bytes);
            append(&message, bytes, out);
            return Ok(reservation);
        }

        let mut reservation = match reservation {
            Some(reservation) => *reservation,
            None => client.reservation(),
        };
        let parts = Parts::of(message, std::mem::take(&mut reservation.deferred));
        self.large =
            Some(chunks::message_chunks(parts, &client.services().budget, reservation, *compresses)?);
        Ok(None)
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        loop {
            let small = self.encode_ready_messages(context);
            // The gathered messages precede the large one that `encode_ready_messages` may have begun.
            if !small.is_empty() {
                return Poll::Ready(Some(small));
            }

            match &mut self.large {
                None if self.messages.is_some() => return Poll::Pending,
                None => return Poll::Ready(None),
                Some(large) => match ready!(large.poll_next_unpin(context)) {
                    Some(Ok(chunk)) => return Poll::Ready(Some(chunk)),
                    Some(Err(status)) => self.fail(status),
                    None => self.large = None,
                },
            }
        }
    }
}

impl<A: Split, S: Stream<Item = Result<Reserved<A>, Status>> + Unpin> hyper::body::Body for Encoding<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(data) = ready!(self.poll_data(context)) else {
            return Poll::Ready(self.status.take().map(trailers));
        };
        if let Some(pace) = &self.pace {
            pace.advance(data.len());
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.status.is_none()
    }
}

fn trailers(status: Result<(), Status>) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    if let Err(status) = status {
        status.add_header(&mut trailers)?;
    }
    Ok(Frame::trailers(trailers))
}
