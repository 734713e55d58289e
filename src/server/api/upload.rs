//! Reserves memory from the budget for a request's body before the body is read. Until then, flow control holds the
//! client back. The gRPC router and the HTTP APIs both use it.

use std::sync::Arc;

use super::{
    budget::{Budget, Pace, Permit},
    requester::Connection,
    stall::watch_for_stall,
};
use crate::{
    error::Refusal,
    wire::grpc::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES},
};

/// How many streams of one connection can wait for memory with full flow-control windows, and still leave part of the
/// default connection window to the other streams.
const UNREAD_STREAMS_MAX: usize = (CONNECTION_WINDOW_BYTES / STREAM_WINDOW_BYTES - 1) as usize;

/// How many bytes of an HTTP request body may be read before memory has to be reserved for it.
const UNRESERVED_BYTES_MAX: usize = 8 << 10;

/// The memory reservation for one request's body, with stall detection while the client sends it.
pub(crate) struct Upload {
    budget: Arc<Budget>,
    pub connection: Connection,
    pub permit: Option<Permit>,
    /// The upload's progress, for stall detection. Set while the client holds pooled memory and has more to send.
    pace: Option<Arc<Pace>>,
}

impl Upload {
    pub fn new(budget: Arc<Budget>, connection: Connection) -> Self {
        Self { budget, connection, permit: None, pace: None }
    }

    /// Returns the size, in bytes, of the whole memory budget for requests and responses.
    pub fn budget_bytes(&self) -> usize {
        self.budget.bytes_max
    }

    /// Tries to reserve `bytes` for the request body. Returns `false` if that would require waiting.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        self.permit = self.budget.try_upload(&self.connection, bytes);
        self.permit.is_some()
    }

    /// Reserves `bytes` for the request body from the overflow pool, which no other request waits for. Fails instead of
    /// waiting if that pool is exhausted.
    pub fn borrow(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.permit = Some(self.budget.borrow(&self.connection, bytes)?);
        Ok(())
    }

    /// Waits until `bytes` are reserved for the request body, while the client's data sits unread in the stream's
    /// flow-control window. Fails if the connection has so many waiting streams that the budget can't cover their
    /// windows.
    pub fn wait(&self, bytes: usize) -> impl Future<Output = Result<Permit, Refusal>> + Send + use<> {
        let budget = self.budget.clone();
        let connection = self.connection.clone();
        async move {
            let window = connection.stream_window().unwrap_or(STREAM_WINDOW_BYTES) as usize;
            let (unread, _parked) = connection.park(bytes.min(window));
            let can_grow = connection.stream_window().is_some();
            let _window_permit = if unread <= UNREAD_STREAMS_MAX * window {
                None
            } else if can_grow {
                Some(budget.borrow(&connection, bytes.min(window))?)
            } else {
                // The window of this connection can't grow, so the stream must be read.
                return budget.borrow(&connection, bytes);
            };
            Ok(budget.uploads.acquire("", &connection, bytes).await)
        }
    }

    /// Reserves `bytes` for an HTTP request body, waiting if necessary, once the bytes `buffered` so far exceed
    /// `UNRESERVED_BYTES_MAX`. Call it before each read of the body.
    pub async fn admit(&mut self, buffered: usize, bytes: usize) -> Result<(), Refusal> {
        if buffered > UNRESERVED_BYTES_MAX && self.permit.is_none() && !self.try_reserve(bytes) {
            self.permit = Some(self.wait(bytes).await?);
        }
        self.expect_more();
        Ok(())
    }

    /// Records that the server is waiting for more of the request body. If the request holds pooled memory, this starts
    /// stall detection.
    pub fn expect_more(&mut self) {
        if self.pace.is_none() && self.permit.as_ref().is_some_and(Permit::is_pooled) {
            let pace = self.pace.insert(Pace::new(&self.connection));
            watch_for_stall(&self.budget, pace, &self.budget.uploads, 0);
        }
    }

    pub fn advance(&self, bytes: usize) {
        if let Some(pace) = &self.pace {
            pace.advance(bytes);
        }
    }

    /// Ends stall detection because the client has sent the whole message, and returns the permit for its memory, if
    /// any.
    pub fn finish(&mut self) -> Option<Permit> {
        self.pace = None;
        self.permit.take()
    }
}
