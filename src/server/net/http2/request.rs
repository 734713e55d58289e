//! The body of a request.
//!
//! Most have come whole with their headers. The others are taken from h2 as they come, whether or not their handler reads:
//! h2 keeps each frame apart, at some 256 bytes a frame, and renewals of leases do pile up while there is no leader. The
//! window opens again only for what the handler has read, so flow control bounds what waits here.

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

/// Returns the body for the handler, and the future that fills it if more is to come.
pub(super) fn receive(mut stream: RecvStream, context: &mut Context<'_>) -> (Body, Option<Filling>) {
    let mut inbox = Inbox::default();
    if let Poll::Ready(Some(Ok(first))) = stream.poll_data(context) {
        // Some clients end the body with an empty frame.
        let second = if stream.is_end_stream() { Poll::Ready(None) } else { stream.poll_data(context) };
        let second = if let Poll::Ready(Some(Ok(second))) = second { second } else { Bytes::new() };
        if second.is_empty() && stream.is_end_stream() {
            release(stream.flow_control(), first.len());
            return (first.into(), None);
        }
        inbox.add(&first);
        inbox.add(&second);
    }
    let inbox = Shared(Arc::new(Mutex::new(inbox)));
    let reading = Reading { inbox: inbox.clone(), window: stream.flow_control().clone() };
    (Body::new(reading), Some(Filling { inbox, stream }))
}

/// Lets the client send `bytes` more. That fails only for a stream that is over.
fn release(window: &mut FlowControl, bytes: usize) {
    let _ = window.release_capacity(bytes);
}

/// What has come and is not read yet.
#[derive(Default)]
struct Inbox {
    /// None is longer than a frame can be.
    chunks: VecDeque<Vec<u8>>,
    /// Set when no more is to come, or to be read.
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
    waker.take().into_iter().for_each(Waker::wake);
}

/// Moves a stream's data into its inbox, until it ends or the handler drops the body.
pub(super) struct Filling {
    inbox: Shared,
    stream: RecvStream,
}

impl Future for Filling {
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

impl Drop for Filling {
    fn drop(&mut self) {
        let mut inbox = self.inbox.lock();
        inbox.end.get_or_insert(Err(Reason::CANCEL));
        wake(&mut inbox.reader);
    }
}

/// The handler's end of an inbox.
struct Reading {
    inbox: Shared,
    window: FlowControl,
}

impl hyper::body::Body for Reading {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Self { inbox, window } = &mut *self;
        let mut inbox = inbox.lock();
        if let Some(chunk) = inbox.chunks.pop_front() {
            release(window, chunk.len());
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        let Some(end) = inbox.end else {
            inbox.reader = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(end.err().map(|reason| Err(reason.into())))
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.chunks.is_empty() && inbox.end == Some(Ok(()))
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut inbox = self.inbox.lock();
        release(&mut self.window, inbox.chunks.drain(..).map(|chunk| chunk.len()).sum());
        inbox.end.get_or_insert(Ok(()));
        wake(&mut inbox.filler);
    }
}
