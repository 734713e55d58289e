//! The connection's bytes as h2 gets them: it reads a limited amount in a round, and its flushes wait for the turn's end.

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

/// After so many bytes the streams take their frames, before h2 reads more.
pub(super) const ROUND_BYTES_MAX: usize = 64 << 10;

/// grpc-go measures the bandwidth: it replies to most responses with a WINDOW_UPDATE and a PING, of so many bytes together.
const PROBE_BYTES: usize = 30;

/// The header of a PING's acknowledgement. Eight bytes follow.
const PING_ACK: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];

/// If a request has come with a PING, the acknowledgement waits up to this long, to share a write with the response.
const PING_ACK_DELAY_MAX: Duration = Duration::from_millis(50);

const LINGER_MAX: Duration = Duration::from_secs(5);

/// Clones are the same one: h2 owns one, and the task another.
#[derive(Clone)]
pub(super) struct Socket(Arc<Mutex<State>>);

struct State {
    io: TokioIo<TimedIo>,
    read_in_round: usize,
    read_since_flush: usize,
    /// Ends the wait of an acknowledgement. It is not reset by a flush, so one timer serves many of them.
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

    /// Sends what h2 has written.
    pub fn flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state();
        let is_lone_ack = state.io.inner().held().strip_prefix(&PING_ACK).is_some_and(|rest| rest.len() == 8);
        if is_lone_ack && state.read_since_flush > PROBE_BYTES {
            let timer =
                state.ack_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(PING_ACK_DELAY_MAX)));
            ready!(timer.as_mut().poll(context));
            state.ack_timer = None;
        }
        state.read_since_flush = 0;
        Pin::new(&mut state.io).poll_flush(context)
    }

    /// Reads until the client closes, too. The system may still hold the end of a response. It would drop that and reset the connection
    /// if anything arrived for a closed socket, such as a window update.
    pub async fn linger(mut self) {
        self.begin_round();
        let drained = async {
            while self.read(&mut [0; 256]).await.is_ok_and(|read| read > 0) {
                self.begin_round();
            }
        };
        let _ = tokio::time::timeout(LINGER_MAX, Box::pin(drained)).await;
    }

    /// How long the client has sent nothing.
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
        let (mut state, before) = (self.state(), buffer.filled().len());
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

    /// h2 flushes after each large frame.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.state().io).poll_shutdown(context)
    }
}
