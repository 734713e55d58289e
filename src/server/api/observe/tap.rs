//! The one wrapper for the body of a response.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tonic::{Status, body::Body};

/// What a poll of a body gives.
pub(crate) type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// Stands between a body and whoever sends it, and is dropped with that body.
pub(crate) trait Tap: Send + Unpin + Sized + 'static {
    /// Returns the body's next frame, which `poll` gets.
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
