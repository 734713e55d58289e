//! Serves a client's HTTP/2 connection with `h2`, in one task.
//!
//! ```text
//!   a turn:  read frames ─▶ start new streams ─▶ poll the streams that were woken ─▶ again? ─▶ one write
//! ```
//!
//! hyper would give each stream a task of its own. Those tasks compete for the connection's lock, wake each other
//! across threads, and have their responses written one by one. Here short requests run in the connection's task, and
//! all responses that are ready leave in one system call. Only streams that may compute for a long time get their own
//! task.

#[cfg(not(fuzzing))]
pub(crate) mod client;
pub(super) mod filter;
mod request;
mod response;
mod socket;

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{Arc, atomic::AtomicU64},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{FuturesUnordered, Stream},
};
use h2::{Ping, PingPong, Reason};
use http_body_util::Either;
use hyper::{
    Request, Response,
    body::{Body, Incoming},
};
use tokio::sync::watch;

use self::socket::Socket;
use super::turn::Turns;
use super::{tasks::unconstrained, timed_io::TimedIo};
use crate::{
    server::limits::Limit,
    wire::grpc::{COMPRESSION, CONNECTION_WINDOW_BYTES, HEADERS_BYTES_MAX},
};

/// The maximum number of streams on a connection that the client has reset before the server accepted them. A busy
/// client that cancels all its requests in flight is not an attacker, yet h2's default of 20 would close its connection
/// along with all its watches.
pub(crate) const PENDING_RESETS_MAX: usize = 4096;

/// The maximum number of bytes of one response that h2 buffers until the socket accepts them.
const SEND_BUFFER_BYTES: usize = 128 << 10;

/// h2's budget in bytes for buffered small DATA frames, each of which counts as 256 bytes. h2 only buffers the frames
/// read in one round of the connection's task, so no client can reach this limit.
const SMALL_FRAMES_BYTES_MAX: usize = 64 * socket::ROUND_BYTES_MAX;

/// A request body, either from hyper (left) or from this module's HTTP/2 server (right).
pub(crate) type Received = Either<Incoming, axum::body::Body>;

/// A request handler that this module's HTTP/2 server can call.
pub(crate) trait Respond: Send + 'static {
    type Body: Body<Data = Bytes, Error: Send> + Send + Unpin + 'static;

    fn respond(&mut self, request: Request<Received>) -> BoxFuture<'static, Response<Self::Body>>;
}

/// The settings for serving one client's HTTP/2 connection.
#[derive(Debug)]
pub(crate) struct Options {
    pub streams_max: u32,
    /// Returns whether a request with the given path runs in the connection's task instead of being spawned. Compressed
    /// requests are always spawned, because compressing their responses may take long.
    pub is_inline: fn(&str) -> bool,
    /// The keepalive interval and timeout: how long the client may be silent before it is pinged, and how long it then
    /// has to respond. `None` disables the server's pings.
    pub keepalive: Option<(Duration, Duration)>,
    /// The HTTP/2 receive window of each stream, in bytes.
    pub stream_bytes: u32,
    /// The number of received bytes that streams leave unread while they wait for the memory budget. The connection's
    /// receive window grows by this amount; otherwise the waiting streams would block the streams that hold the memory.
    pub parked: Option<watch::Receiver<usize>>,
    /// A counter of the bytes read from and written to the connection.
    pub transferred: Arc<AtomicU64>,
}

/// An event other than a frame that a connection's task reacts to: a shutdown, a keepalive timeout, or a change in the
/// number of unread bytes that wait for memory.
enum Signal {
    Stopped,
    Silent,
    Parked(watch::Receiver<usize>),
}

/// Serves an HTTP/2 connection until the client closes it. Once `stop` completes, it accepts no new requests and
/// finishes the responses in flight.
pub(crate) async fn serve(
    io: TimedIo,
    options: Options,
    mut service: impl Respond,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), h2::Error> {
    let socket = Socket::new(io, options.transferred.clone());
    let mut connection = builder(&options).handshake(socket.clone()).await?;
    let mut signals: FuturesUnordered<BoxFuture<'static, Signal>> = FuturesUnordered::new();
    signals.push(stop.map(|()| Signal::Stopped).boxed());
    if let Some(pings) = connection.ping_pong()
        && let Some(keepalive) = options.keepalive
    {
        signals.push(run_keepalive(socket.clone(), pings, keepalive).map(|()| Signal::Silent).boxed());
    }
    signals.extend(options.parked.map(wait_for_parked_change));

    let mut bodies = FuturesUnordered::new();
    let mut streams = FuturesUnordered::new();
    let mut is_stopped = false;
    // Each spawned stream holds a clone, so the reference count tells how many of them are running.
    let tasks = Arc::new(());
    let round = |context: &mut Context<'_>| {
        while let Poll::Ready(Some(signal)) = signals.poll_next_unpin(context) {
            match signal {
                Signal::Stopped => {
                    is_stopped = true;
                    connection.graceful_shutdown();
                }
                // Send no GOAWAY: it would be queued forever behind data that a frozen client does not read.
                Signal::Silent => {
                    is_stopped = false;
                    return Poll::Ready(Ok(()));
                }
                Signal::Parked(parked) => {
                    connection.set_target_window_size(connection_window(&parked));
                    signals.push(wait_for_parked_change(parked));
                }
            }
        }

        socket.begin_round();
        while let Poll::Ready(next) = connection.poll_accept(context) {
            let Some((request, reply)) = next.transpose()? else { return Poll::Ready(Ok(())) };
            let is_inline =
                (options.is_inline)(request.uri().path()) && !request.headers().contains_key(&COMPRESSION);
            let (head, body) = request.into_parts();
            let (body, feeder) = request::receive(body, context);
            let deadline = response::grpc_deadline(&head.headers);
            let call = response::Call { deadline, is_sending: feeder.is_some() };
            bodies.extend(feeder);
            let handler = service.respond(Request::from_parts(head, Either::Right(body)));
            let stream = response::send(handler, reply, call);
            if is_inline {
                streams.push(stream);
            } else {
                let task = tasks.clone();
                drop(tokio::spawn(stream.map(|()| drop(task)).boxed()));
            }
            if streams.len() + Arc::strong_count(&tasks) > options.streams_max as usize {
                Limit::Streams.record_reached();
            }
        }
        poll_all(&mut bodies, context);
        poll_all(&mut streams, context);
        Poll::Pending
    };

    let flush = |context: &mut Context<'_>| socket.flush(context).map_err(|_| Reason::INTERNAL_ERROR.into());
    Turns::run::<_, h2::Error>(round, flush).await.inspect_err(record_if_limit_reached)?;
    if is_stopped {
        socket.linger().await;
    }
    Ok(())
}

/// Counts `error` as a reached limit if h2 closed the connection with `ENHANCE_YOUR_CALM`, which it does at each of its
/// own limits.
fn record_if_limit_reached(error: &h2::Error) {
    if error.is_library() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM) {
        Limit::Frames.record_reached();
    }
}

fn builder(options: &Options) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(options.streams_max)
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
        // No limit: h2 would count every late frame of a rejected request, over the connection's lifetime.
        .max_local_error_reset_streams(None)
        .initial_window_size(options.stream_bytes)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX as u32)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .data_frame_budget(SMALL_FRAMES_BYTES_MAX);
    builder
}

/// Returns the size of the connection's receive window, given the bytes that its streams leave unread.
fn connection_window(parked: &watch::Receiver<usize>) -> u32 {
    // HTTP/2 allows no window of 2 GiB or more.
    let parked_bytes = (*parked.borrow()).min(1 << 30) as u32;
    CONNECTION_WINDOW_BYTES + parked_bytes
}

fn wait_for_parked_change(mut parked: watch::Receiver<usize>) -> BoxFuture<'static, Signal> {
    Box::pin(async move {
        match parked.changed().await {
            Ok(()) => Signal::Parked(parked),
            Err(_) => Signal::Stopped,
        }
    })
}

/// Polls every woken future in `futures`, outside tokio's cooperative budget, under which all but the first hundred or
/// so would make no progress. HTTP/2's flow-control windows bound the work.
fn poll_all<F: Future<Output = ()>>(futures: &mut FuturesUnordered<F>, context: &mut Context<'_>) {
    let all = poll_fn(|context| {
        while let Poll::Ready(Some(())) = Pin::new(&mut *futures).poll_next(context) {}
        Poll::Ready(())
    });
    let _ = pin!(unconstrained(all)).poll(context);
}

/// Runs the server's keepalive: pings the client after `interval` of silence, and completes if nothing arrives within
/// `timeout` of the ping. As in grpc-go, any bytes count as a reply, because the ping may be queued behind a large
/// response.
async fn run_keepalive(socket: Socket, mut pings: PingPong, (interval, timeout): (Duration, Duration)) {
    loop {
        let until_ping = interval.saturating_sub(socket.silent_for());
        if !until_ping.is_zero() {
            tokio::time::sleep(until_ping).await;
            continue;
        }
        // This fails while the previous ping is unanswered; then keep waiting for that ping's pong.
        let _ = pings.send_ping(Ping::opaque());
        match tokio::time::timeout(timeout, poll_fn(|context| pings.poll_pong(context))).await {
            Ok(Ok(_)) => {}
            Err(_) if socket.silent_for() < timeout => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
