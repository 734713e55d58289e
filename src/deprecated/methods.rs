//! The old names of methods that have only been renamed.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::{
    error::{Fault, Refusal},
    interchange::BackupStream,
    runtime::{LeaderRequest, LeaderResponse, Runtime},
    server::{
        Handle,
        api::{Connection, Reservation},
        settings::{Discovery, TlsFiles},
    },
    table::OneMoment,
};

impl<V: OneMoment> BackupStream<V> {
    /// An old name of [`Self::next_chunk`].
    #[deprecated = "use `next_chunk`"]
    pub fn next_piece(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        self.next_chunk(bytes_max)
    }
}

impl Connection {
    /// An old name of [`Self::slots`].
    #[deprecated = "use `slots`"]
    pub fn places(&self) -> &Arc<Semaphore> {
        self.slots()
    }
}

impl Discovery {
    /// An old name of [`Self::is_configured`].
    #[deprecated = "use `is_configured`"]
    pub fn is_asked(&self) -> bool {
        self.is_configured()
    }
}

impl<R: Runtime> Handle<R> {
    /// An old name of [`Self::serve_as_leader`].
    #[deprecated = "use `serve_as_leader`"]
    pub async fn answer_as_leader(&self, request: &LeaderRequest) -> Result<LeaderResponse, Refusal> {
        self.serve_as_leader(request).await
    }

    /// An old name of [`Self::respond_to_member`].
    #[deprecated = "use `respond_to_member`"]
    pub async fn answer_member(&self, request: &[u8]) -> Bytes {
        self.respond_to_member(request).await
    }

    /// An old name of [`Self::transfer_leadership`].
    #[deprecated = "use `transfer_leadership`"]
    pub async fn hand_over(&self) {
        self.transfer_leadership().await;
    }
}

impl Reservation {
    /// An old name of [`Self::unmetered`].
    #[deprecated = "use `unmetered`"]
    pub fn of_little() -> Self {
        Self::unmetered()
    }
}

impl TlsFiles {
    /// An old name of [`Self::requests_certificates`].
    #[deprecated = "use `requests_certificates`"]
    pub fn asks_for_certificates(&self) -> bool {
        self.requests_certificates()
    }
}
