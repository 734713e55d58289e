//! Turns an h2 stream into the request body that a handler reads, for the HTTP/2 server of this module.
//!
//! Most bodies arrive complete with their headers. The others are drained from h2 as they arrive, even while the
//! handler is not reading: h2 buffers each frame separately, at about 256 bytes a frame, and lease renewals pile up
//! while there is no leader. The receive window reopens only for bytes that the handler has read, so flow control
//! bounds the buffer here.

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use axum::body::Body;
use bytes::Bytes;
use h2::{FlowControl, Reason, RecvStream};
use hyper::body::Frame;

use super::filter::frames::PAYLOAD_BYTES_MAX;
use crate::sync::{Mutex, MutexGuard, lock};

/// Returns the request body for the handler. If the body has not fully arrived, also returns a future that the caller
/// must poll to feed it.
pub(super) fn receive(mut stream: RecvStream, context: &mut Context<'_>) -> (Body, Option<BodyFeeder>) {
    let mut inbox = Inbox::default();
    if let Poll::Ready(Some(Ok(first))) = stream.poll_data(context) {
        // Some clients end the body with an empty frame.
        let second = if !stream.is_end_stream()
            && let Poll::Ready(Some(Ok(data))) = stream.poll_data(context)
        {
            data
        } else {
            Bytes::new()
        };
        if second.is_empty() && stream.is_end_stream() {
            release_capacity(stream.flow_control(), first.len());
            return (first.into(), None);
        }
        inbox.add(&first);
        inbox.add(&second);
    }
    let inbox = Shared(Arc::new(Mutex::new(inbox)));
    let reading = BufferedBody { inbox: inbox.clone(), window: stream.flow_control().clone() };
    (Body::new(reading), Some(BodyFeeder { inbox, stream }))
}

/// Reopens the stream's receive window by `bytes`. Errors are ignored, because they only occur for a closed stream.
fn release_capacity(window: &mut FlowControl, bytes: usize) {
    let _ = window.release_capacity(bytes);
}

/// A buffer for the bytes of a request body that have arrived but that the handler has not read yet.
#[derive(Default)]
struct Inbox {
    /// The unread bytes, with small frames merged into chunks of at most the maximum frame size.
    chunks: VecDeque<Vec<u8>>,
    /// Set once the stream has ended or the handler has dropped the body. An error holds the reason why the stream was
    /// reset.
    end: Option<Result<(), Reason>>,
    reader: Option<Waker>,
    filler: Option<Waker>,
}

impl Inbox {
    fn add(&mut self, data: &[u8]) {
        match self.chunks.back_mut() {
            Some(last) if last.len() + data.len() <= PAYLOAD_BYTES_MAX => last.extend_from_slice(data),
            _ if data.is_empty() => {}
            _ => self.chunks.push_back(data.to_vec()),
        }
    }
}

#[derive(Clone)]
struct Shared(Arc<Mutex<Inbox>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Inbox> {
        lock(&self.0)
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// A future that moves a request's data from h2 into its `Inbox`, until the stream ends or the handler drops the body.
pub(super) struct BodyFeeder {
    inbox: Shared,
    stream: RecvStream,
}

impl Future for BodyFeeder {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { inbox, stream } = &mut *self;
        let mut inbox = inbox.lock();
        while inbox.end.is_none() {
            match stream.poll_data(context) {
                Poll::Ready(Some(Ok(data))) => inbox.add(&data),
                Poll::Ready(Some(Err(error))) => {
                    inbox.end = Some(Err(error.reason().unwrap_or(Reason::CANCEL)))
                }
                Poll::Ready(None) => inbox.end = Some(Ok(())),
                Poll::Pending => {
                    inbox.filler.get_or_insert_with(|| context.waker().clone());
                    return Poll::Pending;
                }
            }
            wake(&mut inbox.reader);
        }
        Poll::Ready(())
    }
}

impl Drop for BodyFeeder {
    fn drop(&mut self) {
        let mut inbox = self.inbox.lock();
        inbox.end.get_or_insert(Err(Reason::CANCEL));
        wake(&mut inbox.reader);
    }
}

/// The request body given to a handler. It reads from the `Inbox` and reopens the receive window for each chunk read.
struct BufferedBody {
    inbox: Shared,
    window: FlowControl,
}

impl hyper::body::Body for BufferedBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Self { inbox, window } = &mut *self;
        let mut inbox = inbox.lock();
        if let Some(chunk) = inbox.chunks.pop_front() {
            release_capacity(window, chunk.len());
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        match inbox.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(reason)) => Poll::Ready(Some(Err(reason.into()))),
            None => {
                inbox.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.chunks.is_empty() && inbox.end == Some(Ok(()))
    }
}

impl Drop for BufferedBody {
    fn drop(&mut self) {
        let mut inbox = self.inbox.lock();
        let unread_bytes = inbox.chunks.drain(..).map(|chunk| chunk.len()).sum();
        release_capacity(&mut self.window, unread_bytes);
        inbox.end.get_or_insert(Ok(()));
        wake(&mut inbox.filler);
    }
}
