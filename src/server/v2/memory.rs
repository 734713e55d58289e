//! Keeps the v2 API's responses within the server's memory budget. Unlike a streamed response, each is encoded in full,
//! so the handlers reserve memory for it and send it in chunks to detect stalled clients.

use std::convert::Infallible;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use futures_util::{Stream, stream};
use hyper::{Response, header};

use super::{Api, call::Call};
use crate::{
    runtime::Runtime,
    server::api::{Budget, CHUNK_BYTES, Connection, Pace, Permit, watch_for_stall},
    v2::Request,
};

/// The factor by which a result's size is multiplied for the memory budget. The result exists three times: as an event,
/// in the store's event history, and as JSON.
const COPIES: usize = 3;

/// Splits a response body that is already counted in the memory budget into a stream of chunks. Tracking the progress
/// of the chunks reveals a client that has stopped reading.
pub(super) fn chunks(
    mut text: Bytes,
    budget: &Budget,
    connection: &Connection,
) -> impl Stream<Item = Result<Bytes, Infallible>> + use<> {
    let pace = Pace::new(connection);
    if text.len() > CHUNK_BYTES {
        watch_for_stall(budget, &pace, &budget.plans, text.len());
    }
    stream::iter(std::iter::from_fn(move || {
        pace.advance(CHUNK_BYTES);
        if text.is_empty() {
            return None;
        }
        let chunk = text.split_to(text.len().min(CHUNK_BYTES));
        Some(Ok(Permit::tie(pace.clone(), chunk)))
    }))
}

/// Converts a response whose body is already counted in the memory budget for sending. A large body is streamed in
/// chunks by [`chunks`].
pub(super) fn paced(
    mut response: Response<Bytes>,
    budget: &Budget,
    connection: &Connection,
) -> Response<Body> {
    let bytes = response.body().len();
    if bytes <= CHUNK_BYTES {
        return response.map(Body::from);
    }
    response.headers_mut().insert(header::CONTENT_LENGTH, bytes.into());
    response.map(|text| Body::from_stream(chunks(text, budget, connection)))
}

impl<R: Runtime> Api<R> {
    /// Waits until memory is reserved for the result of a write or a watch, and stores the reservation in `call`.
    /// Unlike a read, such a request cannot be repeated if its result does not fit. Small results need no reservation.
    pub(super) async fn reserve_result(&self, call: &Call, request: &Request) {
        loop {
            let bytes = self.host.store.result_bytes(request);
            if bytes < CHUNK_BYTES {
                return;
            }
            let permit = self.host.budget.plans.acquire("", call.connection(), COPIES * bytes).await;
            // The value may have grown meanwhile.
            if self.host.store.result_bytes(request) <= 2 * bytes {
                call.result_memory.get_or_init(|| permit);
                return;
            }
        }
    }

    /// Counts an error response against the memory budget, and prepares it for sending. Such a response can be large,
    /// because a failed comparison includes the stored value.
    pub(super) async fn meter_failure(&self, call: &Call, response: Response<Body>) -> Response<Body> {
        let (head, body) = response.into_parts();
        let budget = &self.host.budget;
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        let text = budget.hold(call.connection(), body);
        paced(Response::from_parts(head, text), budget, call.connection())
    }
}
