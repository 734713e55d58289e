//! A generic wrapper that observes the frames of a response body as they are sent. Usage accounting, request timing and
//! tracing each implement `Tap`, instead of a whole HTTP body.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::{Status, body::Body};

/// The result of polling a response body for its next frame.
pub(crate) type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// An observer that intercepts each poll of a response body, and is dropped together with that body.
pub(crate) trait Tap: Send + Unpin + Sized + 'static {
    /// Calls `poll` to get the next frame of the wrapped body, observes the frame, and returns it.
    fn poll_frame(&mut self, poll: impl FnOnce() -> Polled) -> Polled;

    fn wrap(self, body: Body) -> Body {
        Body::new(Tapped { body, tap: self })
    }
}

struct Tapped<T> {
    body: Body,
    tap: T,
}

impl<T: Tap> HttpBody for Tapped<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let Self { body, tap } = &mut *self;
        tap.poll_frame(|| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
