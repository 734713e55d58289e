//! The I/O wrapper under the HTTP connections of both servers and clients. It coalesces small writes, enforces a write
//! timeout, and passes incoming HTTP/2 frames through the frame filter.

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
    http2::filter::{pings::TOO_MANY_PINGS_GOAWAY, repaired::Repaired},
};

/// A connection that coalesces small writes into large ones. With a timeout, a write fails if the remote end accepts no
/// bytes for that long.
///
/// It does not advertise vectored writes, although it could do them. With vectored writes, h2 would write each DATA
/// frame above 256 bytes separately, and most key-value pairs are that large.
pub(crate) struct TimedIo {
    io: TokioIo<Repaired<Stream>>,
    /// The write buffer. The bytes before offset `written_bytes` have already been passed to the socket.
    buffer: Vec<u8>,
    written_bytes: usize,
    buffer_bytes_max: usize,
    timeout: Option<Duration>,
    deadline: Option<Pin<Box<Sleep>>>,
    is_write_blocked: bool,
    /// Whether the client was sent a GOAWAY for too many pings.
    goaway_sent: bool,
}

/// The default size of a connection's write buffer, in bytes. A write that would overflow it goes to the socket at
/// once, without waiting for a flush.
const BUFFER_BYTES_MAX: usize = 16 * 1024;
const CORKED_BYTES_MAX: usize = 128 * 1024;

impl TimedIo {
    pub(crate) fn new(stream: Stream, timeout: Option<Duration>) -> Self {
        let io = TokioIo::new(Repaired::new(stream));
        Self {
            io,
            buffer: Vec::new(),
            written_bytes: 0,
            buffer_bytes_max: BUFFER_BYTES_MAX,
            timeout,
            deadline: None,
            is_write_blocked: false,
            goaway_sent: false,
        }
    }

    /// Makes the connection close if the client repeatedly sends HTTP/2 pings less than `time_min` apart.
    pub(crate) fn with_pings(mut self, time_min: Duration) -> Self {
        self.io.inner_mut().count_pings(time_min);
        self
    }

    /// Enlarges the write buffer, for a caller that flushes only after it has written everything that is ready.
    pub(super) fn corked(self) -> Self {
        Self { buffer_bytes_max: CORKED_BYTES_MAX, ..self }
    }

    /// Returns the contents of the write buffer, which wait for a flush.
    pub(super) fn buffered(&self) -> &[u8] {
        &self.buffer
    }

    /// Waits until the first bytes show whether the client speaks HTTP/2.
    pub(crate) async fn is_http2(&mut self) -> io::Result<bool> {
        self.io.inner_mut().is_http2().await
    }

    /// Waits until an HTTP/2 client starts its first request, without consuming any input.
    pub(crate) async fn wait_for_first_request(&mut self) -> io::Result<()> {
        self.io.inner_mut().wait_for_first_request().await
    }

    /// Writes the buffered bytes to the socket, followed by `more`. Returns how many bytes of `more` were written,
    /// which is 0 only if `more` is empty.
    fn write_buffered(&mut self, context: &mut Context<'_>, more: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let buffered = self.buffer.len() - self.written_bytes;
            if buffered + more.len() == 0 {
                return Poll::Ready(Ok(0));
            }
            let slices = [io::IoSlice::new(&self.buffer[self.written_bytes..]), io::IoSlice::new(more)];
            let polled = Pin::new(&mut self.io).poll_write_vectored(context, &slices);
            let accepted = ready!(self.apply_timeout(context, polled))?;
            if accepted == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            if accepted < buffered {
                self.written_bytes += accepted;
                continue;
            }
            self.buffer.clear();
            self.written_bytes = 0;
            if accepted > buffered || more.is_empty() {
                return Poll::Ready(Ok(accepted - buffered));
            }
        }
    }

    /// Applies the write timeout to `polled`, the result of polling a write or flush. The timer starts at the first
    /// `Pending` and stops when the socket makes progress; on expiry this returns `TimedOut`.
    fn apply_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Some(timeout) = self.timeout else { return polled };
        if polled.is_ready() {
            self.is_write_blocked = false;
            return polled;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
        if !self.is_write_blocked {
            self.is_write_blocked = true;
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
        let buffered = self.buffer.len();
        let buffer_bytes_max = self.buffer_bytes_max;
        if buffered + bytes.len() > buffer_bytes_max {
            return self.write_buffered(context, bytes);
        }
        if buffered + bytes.len() > BUFFER_BYTES_MAX {
            self.buffer.reserve_exact(buffer_bytes_max - buffered);
        }
        self.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffered(context, &[]))?;
        // Free a large buffer, because there may be many idle connections.
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        if self.io.inner().has_too_many_pings() {
            // A flush that is pending is polled again, and must not queue a second GOAWAY.
            if !self.goaway_sent {
                self.goaway_sent = true;
                self.buffer.extend_from_slice(TOO_MANY_PINGS_GOAWAY);
            }
            ready!(self.write_buffered(context, &[]))?;
            let polled = Pin::new(&mut self.io).poll_flush(context);
            ready!(self.apply_timeout(context, polled))?;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        // TLS accepts bytes before they are sent, and sends the last of them here.
        let polled = Pin::new(&mut self.io).poll_flush(context);
        self.apply_timeout(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_buffered(context, &[]))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
