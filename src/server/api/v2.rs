//! The trait through which the handlers of the v2 API use a store.

use futures_util::{future::BoxFuture, stream::BoxStream};

use crate::{error::Refusal, v2};

/// Why a v2 request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum V2Error {
    /// The store's error. The request has changed nothing.
    #[error(transparent)]
    Store(#[from] v2::Error),
    /// The member's error. After a timeout, a write may still be applied.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The numbers in the headers of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct V2Header {
    /// The store's index: `X-Etcd-Index`, unless the event or the error has one.
    pub etcd_index: u64,
    /// The commit index: `X-Raft-Index`.
    pub raft_index: u64,
    /// `X-Raft-Term`.
    pub raft_term: u64,
}

/// A registered watcher. Dropping its events ends the registration.
#[non_exhaustive]
pub struct V2Watch {
    /// The store's index when the watch began, for `X-Etcd-Index`.
    pub start_index: u64,
    /// One event, or many for a request with `stream`. They end early if the watcher falls behind or the member stops.
    pub events: BoxStream<'static, v2::Event>,
}

/// A v2 store, as the API sees it. It checks no permissions. Paths in requests, events and errors are the store's own
/// (`/1/a` for the key `/a`).
pub trait V2Api: Send + Sync + 'static {
    /// Reads or writes. A write and a read with `quorum` wait for the cluster, at most for the request timeout.
    fn request(&self, request: v2::Request) -> BoxFuture<'_, Result<v2::Event, V2Error>>;

    /// Watches the request's path, with its `recursive`, `stream` and `since`.
    fn watch(&self, request: v2::Request) -> BoxFuture<'_, Result<V2Watch, V2Error>>;

    /// About how many bytes of values the result of a request would have now, so that their memory can be reserved.
    fn result_bytes(&self, request: &v2::Request) -> usize {
        request.value.len()
    }

    /// The headers of a response made now.
    fn v2_header(&self) -> V2Header;

    /// The store's counters.
    fn store_stats(&self) -> v2::Stats;

    /// The member's wall clock, from which the expiration of a TTL is computed.
    fn now(&self) -> v2::Timestamp;
}
