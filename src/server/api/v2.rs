//! Defines `V2Api`, the interface between the HTTP handlers of etcd's v2 API and a store. The member's native v2 store
//! implements it, and so does the emulation in `v2v3`.

use futures_util::{future::BoxFuture, stream::BoxStream};

use crate::{error::Refusal, v2};

/// Why a v2 request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum V2Error {
    /// An error from the v2 store, such as a missing key. The request has changed nothing.
    #[error(transparent)]
    Store(#[from] v2::Error),
    /// An error from the member rather than from the v2 store. After a timeout, a write may still be applied.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The index and term values for the HTTP headers of a v2 API response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct V2Header {
    /// The v2 store's current index. It is sent as `X-Etcd-Index`, unless the response's event or error carries its own
    /// index.
    pub etcd_index: u64,
    /// The Raft commit index, sent as `X-Raft-Index`.
    pub raft_index: u64,
    /// The current Raft term, sent as `X-Raft-Term`.
    pub raft_term: u64,
}

/// A registered watch on the v2 store. Dropping its `events` stream cancels the watch.
#[non_exhaustive]
pub struct V2Watch {
    /// The v2 store's index when the watch began, sent as `X-Etcd-Index`.
    pub start_index: u64,
    /// The watch's events: just one, unless the request set `stream`. The stream closes early if the watcher falls
    /// behind or the member stops.
    pub events: BoxStream<'static, v2::Event>,
}

/// The interface through which the v2 API's handlers use a store. It checks no permissions. Paths in requests, events
/// and errors are the store's internal ones, such as `/1/a` for the key `/a`.
pub trait V2Api: Send + Sync + 'static {
    /// Runs a v2 read or write. Writes, and reads with `quorum` set, wait for the cluster for up to the request
    /// timeout.
    fn request(&self, request: v2::Request) -> BoxFuture<'_, Result<v2::Event, V2Error>>;

    /// Starts a watch on the request's path, honoring its `recursive`, `stream` and `since` options.
    fn watch(&self, request: v2::Request) -> BoxFuture<'_, Result<V2Watch, V2Error>>;

    /// Estimates how many bytes of values the result of `request` would contain, so that memory can be reserved before
    /// it runs.
    fn result_bytes(&self, request: &v2::Request) -> usize {
        request.value.len()
    }

    /// Returns the current index and term values for the headers of a v2 response.
    fn v2_header(&self) -> V2Header;

    /// Returns the v2 store's operation counters, as `/v2/stats/store` reports them.
    fn store_stats(&self) -> v2::Stats;

    /// Returns the member's wall-clock time, from which TTL expirations are computed.
    fn now(&self) -> v2::Timestamp;
}
