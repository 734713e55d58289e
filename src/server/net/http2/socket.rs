//! The socket wrapper that the HTTP/2 server gives to h2. It limits how much h2 reads in one round of the connection's
//! task, and holds h2's writes back until the task flushes, so that many responses share a system call.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

use crate::{
    server::net::timed_io::TimedIo,
    sync::{Mutex, MutexGuard, lock},
};

/// The number of bytes after which h2 stops reading in one round of the connection's task, so that the streams can
/// consume the buffered frames.
pub(super) const ROUND_BYTES_MAX: usize = 64 << 10;

/// The size in bytes of grpc-go's bandwidth probe: a WINDOW_UPDATE and a PING, which it sends after most responses.
const PROBE_BYTES: usize = 30;

/// The HTTP/2 frame header of a PING acknowledgement. Eight bytes of payload follow it.
const PING_ACK: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];

/// The longest time that a PING acknowledgement is delayed when the PING arrived together with a request, so that it
/// can share a write with the response.
const PING_ACK_DELAY_MAX: Duration = Duration::from_millis(50);

const LINGER_MAX: Duration = Duration::from_secs(5);

/// A client's socket with buffered writes and a read limit for each round. Clones share the socket: h2 owns one clone,
/// and the connection's task another.
#[derive(Clone)]
pub(super) struct Socket(Arc<Mutex<State>>);

struct State {
    io: TokioIo<TimedIo>,
    read_in_round: usize,
    read_since_flush: usize,
    /// The timer that bounds the delay of a PING acknowledgement. A flush does not reset it, so one timer serves many
    /// acknowledgements.
    ack_timer: Option<Pin<Box<Sleep>>>,
    last_read: Instant,
    transferred: Arc<AtomicU64>,
}

impl Socket {
    pub fn new(io: TimedIo, transferred: Arc<AtomicU64>) -> Self {
        let state = State {
            io: TokioIo::new(io.corked()),
            read_in_round: 0,
            read_since_flush: 0,
            ack_timer: None,
            last_read: Instant::now(),
            transferred,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    pub fn begin_round(&self) {
        self.state().read_in_round = 0;
    }

    /// Writes the bytes that h2 has buffered to the socket. A lone PING acknowledgement may be delayed, to go out with
    /// the next response.
    pub fn flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        let is_lone_ack =
            state.io.inner().buffered().strip_prefix(&PING_ACK).is_some_and(|rest| rest.len() == 8);
        let came_with_request = state.read_since_flush > PROBE_BYTES;
        if is_lone_ack && came_with_request {
            let timer =
                state.ack_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(PING_ACK_DELAY_MAX)));
            ready!(timer.as_mut().poll(context));
            state.ack_timer = None;
        }
        state.read_since_flush = 0;
        Pin::new(&mut state.io).poll_flush(context)
    }

    /// Reads and discards input until the client closes its end, or `LINGER_MAX` passes. The kernel may still hold the
    /// end of a response. It would drop that and reset the connection if anything, such as a window update, arrived for
    /// a closed socket.
    pub async fn linger(mut self) {
        self.begin_round();
        let drained = async {
            while self.read(&mut [0; 256]).await.is_ok_and(|read| read > 0) {
                self.begin_round();
            }
        };
        let _ = tokio::time::timeout(LINGER_MAX, Box::pin(drained)).await;
    }

    /// Returns the time since the last read from the client.
    pub fn silent_for(&self) -> Duration {
        self.state().last_read.elapsed()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state();
        let before = buffer.filled().len();
        if state.read_in_round >= ROUND_BYTES_MAX {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(Pin::new(&mut state.io).poll_read(context, buffer))?;
        let read = buffer.filled().len() - before;
        state.read_in_round += read;
        state.read_since_flush += read;
        state.transferred.fetch_add(read as u64, Relaxed);
        state.last_read = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.state();
        let written = ready!(Pin::new(&mut state.io).poll_write(context, bytes))?;
        state.transferred.fetch_add(written as u64, Relaxed);
        Poll::Ready(Ok(written))
    }

    /// Does nothing, because h2 flushes after each large frame. The connection's task calls `Socket::flush` to really
    /// send the data.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().io).poll_shutdown(context)
    }
}
