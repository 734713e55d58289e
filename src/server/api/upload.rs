//! Reserves the memory of a request before its body is read. Until then, flow control holds the client back.

use std::sync::Arc;

use super::{
    asker::Connection,
    budget::{Budget, Pace, Permit},
    stall::watch_for_stall,
};
use crate::{
    error::Refusal,
    wire::grpc::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES},
};

/// So many unread streams leave a part of the connection's usual window to the others.
const UNREAD_STREAMS_MAX: usize = (CONNECTION_WINDOW_BYTES / STREAM_WINDOW_BYTES - 1) as usize;

/// So much of an HTTP body is read before its memory is reserved.
const UNRESERVED_BYTES_MAX: usize = 8 << 10;

/// The memory of one request.
pub(crate) struct Upload {
    budget: Arc<Budget>,
    pub connection: Connection,
    pub permit: Option<Permit>,
    /// Set while a client with a permit has more to send.
    pace: Option<Arc<Pace>>,
}

impl Upload {
    pub fn new(budget: Arc<Budget>, connection: Connection) -> Self {
        Self { budget, connection, permit: None, pace: None }
    }

    /// The memory of all requests and responses.
    pub fn budget_bytes(&self) -> usize {
        self.budget.bytes_max
    }

    /// Reserves `bytes` if that takes no waiting.
    pub fn try_reserve(&mut self, bytes: usize) -> bool {
        self.permit = self.budget.try_upload(&self.connection, bytes);
        self.permit.is_some()
    }

    /// Reserves `bytes` that others never wait for.
    pub fn borrow(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.budget.borrow(&self.connection, bytes).map(|permit| self.permit = Some(permit))
    }

    /// Waits for a permit. Meanwhile the client fills the stream's window. It is refused if it has so many such streams that
    /// their windows find no room.
    pub fn wait(&self, bytes: usize) -> impl Future<Output = Result<Permit, Refusal>> + Send + use<> {
        let (budget, connection) = (self.budget.clone(), self.connection.clone());
        async move {
            let window = connection.stream_window().unwrap_or(STREAM_WINDOW_BYTES) as usize;
            let (unread, _parked) = connection.park(bytes.min(window));
            let _window = match connection.stream_window() {
                _ if unread <= UNREAD_STREAMS_MAX * window => None,
                Some(_) => Some(budget.borrow(&connection, bytes.min(window))?),
                // The window of this connection can't grow, so the stream must be read.
                None => return budget.borrow(&connection, bytes),
            };
            Ok(budget.uploads.acquire("", &connection, bytes).await)
        }
    }

    /// Called before each read of an HTTP body, with how much of it is `buffered`, and how much memory it will take.
    pub async fn admit(&mut self, buffered: usize, bytes: usize) -> Result<(), Refusal> {
        if buffered > UNRESERVED_BYTES_MAX && self.permit.is_none() && !self.try_reserve(bytes) {
            self.permit = Some(self.wait(bytes).await?);
        }
        self.expect_more();
        Ok(())
    }

    /// The request waits for its client.
    pub fn expect_more(&mut self) {
        if self.pace.is_none() && self.permit.as_ref().is_some_and(Permit::is_pooled) {
            watch_for_stall(
                &self.budget,
                self.pace.insert(Pace::new(&self.connection)),
                &self.budget.uploads,
                0,
            );
        }
    }

    pub fn advance(&self, bytes: usize) {
        self.pace.iter().for_each(|pace| pace.advance(bytes));
    }

    /// The client has sent all. Returns the permit.
    pub fn finish(&mut self) -> Option<Permit> {
        self.pace = None;
        self.permit.take()
    }
}
