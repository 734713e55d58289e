//! A stream that collects small writes, for both ends of a connection.

use std::{
    future::Future,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, Sleep};

use super::{
    Stream,
    http2::filter::{pings::CALM_DOWN, repaired::Repaired},
};

/// Collects small writes into large ones. A write fails if the other end accepts nothing for too long.
///
/// It does not announce vectored writes, although it could do them. With vectored writes, h2 would write each DATA
/// frame above 256 bytes separately, and most key-values are that large.
pub(crate) struct TimedIo {
    io: TokioIo<Repaired<Stream>>,
    /// Bytes that were accepted. Those before `written` have been written.
    held: Vec<u8>,
    written: usize,
    held_max: usize,
    timeout: Option<Duration>,
    deadline: Option<Pin<Box<Sleep>>>,
    waiting: bool,
    /// Whether the client was sent a GOAWAY for too many pings.
    goaway_sent: bool,
}

/// How many bytes are held until a flush. If there are more, they are written at once.
const HELD_BYTES_MAX: usize = 16 * 1024;
const CORKED_BYTES_MAX: usize = 128 * 1024;

impl TimedIo {
    pub(crate) fn new(stream: Stream, timeout: Option<Duration>) -> Self {
        let io = TokioIo::new(Repaired::new(stream));
        Self {
            io,
            held: Vec::new(),
            written: 0,
            held_max: HELD_BYTES_MAX,
            timeout,
            deadline: None,
            waiting: false,
            goaway_sent: false,
        }
    }

    /// Also closes the connection if the client's pings are often less than `time_min` apart.
    pub(crate) fn with_pings(mut self, time_min: Duration) -> Self {
        self.io.inner_mut().count_pings(time_min);
        self
    }

    /// For an owner that flushes only when it has written all that it has: more is held.
    pub(super) fn corked(self) -> Self {
        Self { held_max: CORKED_BYTES_MAX, ..self }
    }

    /// The bytes that wait for a flush.
    pub(super) fn held(&self) -> &[u8] {
        &self.held
    }

    /// Waits until the first bytes show whether the client speaks HTTP/2.
    pub(crate) async fn is_http2(&mut self) -> io::Result<bool> {
        self.io.inner_mut().is_http2().await
    }

    /// Waits until a client that speaks HTTP/2 begins a request.
    pub(crate) async fn first_request(&mut self) -> io::Result<()> {
        self.io.inner_mut().first_request().await
    }

    /// Writes the held bytes, then `more`. Returns how many bytes of `more` were written; 0 only if `more` is
    /// empty.
    fn write_on(&mut self, context: &mut Context<'_>, more: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let held = self.held.len() - self.written;
            if held + more.len() == 0 {
                return Poll::Ready(Ok(0));
            }
            let slices = [io::IoSlice::new(&self.held[self.written..]), io::IoSlice::new(more)];
            let polled = Pin::new(&mut self.io).poll_write_vectored(context, &slices);
            let taken = ready!(self.watch(context, polled))?;
            if taken == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if taken < held {
                self.written += taken;
                continue;
            }
            self.held.clear();
            self.written = 0;
            if taken > held || more.is_empty() {
                return Poll::Ready(Ok(taken - held));
            }
        }
    }

    /// Starts the timeout at a write's first `Pending`, and stops it when a byte is accepted.
    fn watch<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let Some(timeout) = self.timeout else { return polled };
        if polled.is_ready() {
            self.waiting = false;
            return polled;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        if !self.waiting {
            self.waiting = true;
            deadline.as_mut().reset(Instant::now() + timeout);
        }
        match deadline.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::Error::from(io::ErrorKind::TimedOut))),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Read for TimedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl Write for TimedIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (held, held_max) = (self.held.len(), self.held_max);
        if held + bytes.len() > held_max {
            return self.write_on(context, bytes);
        }
        if held + bytes.len() > HELD_BYTES_MAX {
            self.held.reserve_exact(held_max - held);
        }
        self.held.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_on(context, &[]))?;
        // Idle connections are many.
        if self.held.capacity() > HELD_BYTES_MAX {
            self.held = Vec::new();
        }
        if self.io.inner().too_many_pings() {
            if !std::mem::replace(&mut self.goaway_sent, true) {
                self.held.extend_from_slice(CALM_DOWN);
            }
            ready!(self.write_on(context, &[]))?;
            let polled = Pin::new(&mut self.io).poll_flush(context);
            ready!(self.watch(context, polled))?;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        // TLS accepts bytes before they are sent, and sends the last of them here.
        let polled = Pin::new(&mut self.io).poll_flush(context);
        self.watch(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_on(context, &[]))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
