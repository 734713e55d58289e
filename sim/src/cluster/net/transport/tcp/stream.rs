//! Exposes a simulated connection as an `AsyncRead` and `AsyncWrite` byte stream, for the production listeners and HTTP
//! clients under the madsim driver.
//!
//! A write goes to the send buffer. Its segments leave one by one, and all connections into a machine share that
//! machine's bandwidth in turns. A writer blocks while a full window of bytes is unsent or unread.

use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use kontiki::internals::wire::SimulatedSocket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Packet, Socket, WINDOW_MAX};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    drivers::host::Host,
};

/// The resolution of madsim's timers. A segment that is due to be sent within this time is sent at once.
const TIMER_MIN: Micros = 1_000;

/// One end of a simulated TCP connection, as a byte stream. Dropping it closes the connection.
pub(in super::super) struct TcpStream<H: Host> {
    socket: Socket<H>,
    /// The flow-control window of this end's writes during the fault phase, in bytes.
    window: usize,
    /// The common name in the certificate of the other end.
    common_name: Option<String>,
    resets_on_close: AtomicBool,
}

impl<H: Host> TcpStream<H> {
    pub fn new(socket: Socket<H>, common_name: Option<String>) -> Self {
        let rng = &socket.net.rng;
        let window = if rng.chance(300_000) { rng.log_between(256, 16 << 10) as usize } else { WINDOW_MAX };
        Self { socket, window, common_name, resets_on_close: AtomicBool::new(false) }
    }
}

impl<H: Host> Socket<H> {
    fn remote(&self) -> Address {
        lock(&self.connection).ends[1 - self.side].address
    }

    /// Transmits the segments in the send buffer, at the pace of the receiver's bandwidth, until the buffer is empty. A
    /// segment stays in the buffer until it has been sent, so a non-empty buffer means that draining is in progress.
    fn drain_send_buffer(&self) {
        while let Some(bytes) = self.first_segment_len() {
            let leaves_at = self.net.reserve_bandwidth(self.remote(), bytes);
            if leaves_at >= self.net.host.now() + TIMER_MIN {
                let socket = self.clone();
                let resume = move || {
                    socket.send_first_segment();
                    socket.drain_send_buffer();
                };
                self.net.host.at(leaves_at, Box::new(resume));
                return;
            }
            self.send_first_segment();
        }
    }

    /// Returns the length of the send buffer's first segment, which is 0 for a close. `None` if the buffer is empty.
    fn first_segment_len(&self) -> Option<usize> {
        let connection = lock(&self.connection);
        let segment = connection.ends[self.side].unsent.front()?;
        Some(segment.as_ref().map_or(0, Bytes::len))
    }

    fn send_first_segment(&self) {
        let segment = lock(&self.connection).ends[self.side].unsent.pop_front();
        match segment {
            Some(Some(data)) => self.write(Packet { data, ..Packet::default() }),
            Some(None) => self.put(None),
            None => {}
        }
    }

    /// Discards the bytes that this end has written and that have not reached the other end, as an abortive close does.
    fn discard_undelivered(&self) {
        let connection = &mut *lock(&self.connection);
        connection.ends[self.side].unsent.clear();
        let receiver = &mut connection.ends[1 - self.side];
        for (_, packet) in receiver.incoming.iter_mut().skip(receiver.readable) {
            let Some(packet) = packet else { continue };
            receiver.unread_bytes -= std::mem::take(&mut packet.data).len();
        }
    }

    /// Returns whether the other end has finished writing, and all its bytes have been read.
    fn is_at_end(&self) -> bool {
        let end = &lock(&self.connection).ends[self.side];
        end.readable > 0 && matches!(end.incoming.front(), Some((_, None)))
    }
}

impl<H: Host> AsyncRead for TcpStream<H> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        while buffer.remaining() > 0 && !self.socket.is_at_end() {
            let polled = self.socket.poll_read(context, |packet| {
                let len = packet.data.len().min(buffer.remaining());
                packet.data.split_to(len)
            });
            match polled {
                Poll::Pending | Poll::Ready(Err(_)) if buffer.filled().len() > before => break,
                polled => buffer.put_slice(&ready!(polled)?),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<H: Host> AsyncWrite for TcpStream<H> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Socket { net, connection, side, .. } = &self.socket;
        let window = if net.is_liveness_phase() { WINDOW_MAX } else { self.window };
        let segment_bytes = net.segment_bytes(self.socket.remote());
        let mut connection = lock(connection);
        let receiver = &connection.ends[1 - side];
        let unread = receiver.unread_bytes;
        let is_broken = receiver.closed || connection.half_open;
        let end = &mut connection.ends[*side];
        let unsent: usize = end.unsent.iter().flatten().map(Bytes::len).sum();
        let capacity = window.saturating_sub(unread + unsent);
        // As in TCP, a write may succeed after the other end has closed, so the caller can still read what arrived
        // before the close.
        if end.closed || (end.has_seen_close && is_broken && capacity == 0) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if capacity == 0 {
            net.probe.count("writer held back by a full window");
            end.is_writer_blocked = true;
            end.waker = Some(context.waker().clone());
            return Poll::Pending;
        }

        let taken = &bytes[..bytes.len().min(capacity)];
        let was_idle = end.unsent.is_empty();
        // Small writes share a segment, unless that is already being transmitted.
        let is_last_waiting = end.unsent.len() > 1;
        let last = match end.unsent.pop_back_if(|last| is_last_waiting && last.is_some()) {
            Some(Some(segment)) => segment,
            _ => Bytes::new(),
        };
        let joined = Bytes::from([&last, taken].concat());
        end.unsent.extend(joined.chunks(segment_bytes).map(|segment| Some(joined.slice_ref(segment))));
        drop(connection);
        if was_idle {
            self.socket.drain_send_buffer();
        }
        Poll::Ready(Ok(taken.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.finish_writing();
        Poll::Ready(Ok(()))
    }
}

impl<H: Host> SimulatedSocket for TcpStream<H> {
    fn remote(&self) -> Option<SocketAddr> {
        Some(([10, 0, 0, self.socket.remote() as u8], self.socket.number as u16).into())
    }

    fn common_name(&self) -> Option<String> {
        self.common_name.clone()
    }

    fn discard_unsent_on_close(&self) -> io::Result<()> {
        self.resets_on_close.store(true, Relaxed);
        Ok(())
    }
}

impl<H: Host> Drop for TcpStream<H> {
    fn drop(&mut self) {
        if self.resets_on_close.load(Relaxed) {
            self.socket.discard_undelivered();
        }
        // The tasks that are left at the end of a run are dropped outside madsim's runtime.
        if madsim::time::TimeHandle::try_current().is_some() {
            self.socket.close();
        }
    }
}

impl<H: Host> fmt::Debug for TcpStream<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.socket.number)
    }
}
