//! Sends a handler's response on its h2 stream, for the HTTP/2 server of this module. It follows the client's flow
//! control, and cancels the handler if the stream is reset or its gRPC deadline passes.

use std::{
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use h2::{Reason, SendStream, server::SendResponse};
use hyper::{
    HeaderMap, Response,
    body::Body,
    header::{self, HeaderName, HeaderValue},
};
use time::{OffsetDateTime, macros::format_description};
use tokio::time::Instant;

use crate::wire::grpc::parse_timeout;

/// The number of bytes that a stream may queue in h2 before it waits for send capacity. Most responses are smaller and
/// never wait.
const UNCHECKED_BYTES_MAX: usize = 16 << 10;

/// The approximate memory overhead, in bytes, of queueing one frame in h2.
const FRAME_BYTES: usize = 256;

/// The properties of a request that affect how its response is sent.
pub(super) struct Call {
    pub deadline: Option<Instant>,
    /// Whether the request body is still arriving. If so, a stream reset must be detected before the handler is polled,
    /// which would mistake it for a failure.
    pub is_sending: bool,
}

/// Returns the deadline from a gRPC request's `grpc-timeout` header. Returns `None` for other content types, because
/// the JSON gateway handles that header itself.
pub(super) fn grpc_deadline(headers: &HeaderMap) -> Option<Instant> {
    static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
    let timeout = parse_timeout(headers.get(&TIMEOUT)?.to_str().ok()?)?;
    let is_grpc = headers.get(header::CONTENT_TYPE)?.as_bytes().starts_with(b"application/grpc");
    let deadline = Instant::now().checked_add(timeout);
    if is_grpc { deadline } else { None }
}

/// Awaits the response from `handler` and sends it. If the client resets the stream or the deadline passes, the handler
/// is cancelled by dropping it.
pub(super) async fn send<B: Body<Data = Bytes> + Unpin>(
    handler: impl Future<Output = Response<B>> + Unpin,
    mut reply: SendResponse<Bytes>,
    Call { deadline, is_sending }: Call,
) {
    // A write whose deadline has already passed must not be proposed.
    let is_in_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
    tokio::select! {
        biased;
        () = respond(handler, &mut reply, is_sending), if is_in_time => return,
        Some(()) = OptionFuture::from(deadline.map(tokio::time::sleep_until)) => {}
    }
    // If the response has already begun, reset the stream: a status could follow half a message.
    let status = tonic::Status::deadline_exceeded("context deadline exceeded");
    if reply.send_response(status.into_http(), true).is_err() {
        reply.send_reset(Reason::CANCEL);
    }
}

async fn respond<B: Body<Data = Bytes> + Unpin>(
    mut handler: impl Future<Output = Response<B>> + Unpin,
    reply: &mut SendResponse<Bytes>,
    is_sending: bool,
) {
    let (stream, body) = {
        let responded = run_unless_reset(
            is_sending,
            |context| reply.poll_reset(context),
            |context| Pin::new(&mut handler).poll(context),
        );
        let Some((mut head, body)) = responded.await.map(Response::into_parts) else { return };
        complete_headers(&mut head.headers, body.size_hint().exact());
        match reply.send_response(Response::from_parts(head, ()), body.is_end_stream()) {
            Ok(_) if body.is_end_stream() => return,
            Ok(stream) => (stream, body),
            Err(_) => {
                reply.send_reset(Reason::INTERNAL_ERROR);
                return;
            }
        }
    };
    drop(handler);
    // Sending fails if the client has gone or the body has failed. The stream is over either way.
    let _ = send_body(body, stream, is_sending).await;
}

/// Polls `work` to completion, or returns `None` if `reset` becomes ready first. With `reset_first`, `reset` is checked
/// before each poll of `work`; otherwise only when `work` is pending, which is cheaper.
fn run_unless_reset<R, T>(
    reset_first: bool,
    mut reset: impl FnMut(&mut Context<'_>) -> Poll<R>,
    mut work: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> impl Future<Output = Option<T>> {
    poll_fn(move |context| {
        if reset_first && reset(context).is_ready() {
            return Poll::Ready(None);
        }
        match work(context) {
            Poll::Pending if !reset_first => reset(context).map(|_| None),
            polled => polled.map(Some),
        }
    })
}

/// Adds `Date` and `Content-Length` to a response, and removes the connection headers of HTTP/1.1, which HTTP/2
/// forbids. gRPC responses are left unchanged: as in etcd, they carry none of these.
fn complete_headers(headers: &mut HeaderMap, length: Option<u64>) {
    if headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/grpc") {
        return;
    }
    for name in ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade"] {
        headers.remove(name);
    }
    if let Some(length @ 1..) = length {
        headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    let format = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    if let Ok(now) = OffsetDateTime::now_utc().format(format)
        && let Ok(date) = HeaderValue::try_from(now)
    {
        headers.entry(header::DATE).or_insert(date);
    }
}

/// Sends `body` and its trailers on `stream`, following flow control. Returns `None` if the stream was reset or the
/// body failed. With `reset_first`, the body is never polled after a reset.
pub(super) async fn send_body<B: Body<Data = Bytes> + Unpin>(
    mut body: B,
    mut stream: SendStream<Bytes>,
    reset_first: bool,
) -> Option<()> {
    let mut unchecked = 0;
    loop {
        let next = run_unless_reset(
            reset_first,
            |context| stream.poll_reset(context),
            |context| Pin::new(&mut body).poll_frame(context).map_err(drop),
        );
        let data = match next.await? {
            None => return stream.send_data(Bytes::new(), true).ok(),
            Some(Err(())) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return None;
            }
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => data,
                Err(frame) => {
                    let trailers = frame.into_trailers().ok()?;
                    return stream.send_trailers(trailers).ok();
                }
            },
        };

        unchecked += FRAME_BYTES + data.len();
        stream.send_data(data, body.is_end_stream()).ok()?;
        if body.is_end_stream() {
            return Some(());
        }
        if unchecked >= UNCHECKED_BYTES_MAX {
            unchecked = 0;
            wait_for_capacity(&mut stream).await?;
        }
    }
}

/// Waits until the receiver's flow-control window covers all data queued on `stream` and at least one more byte.
/// Returns `None` if the stream was reset.
async fn wait_for_capacity(stream: &mut SendStream<Bytes>) -> Option<()> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|context| stream.poll_capacity(context)).await?.ok()?;
    }
    // Release the reservation: the next frame may take long, and other streams need the connection's window.
    stream.reserve_capacity(0);
    Some(())
}
