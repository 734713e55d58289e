//! Access to the live cluster for `ctl undo`, `export` and `import`. It sends requests with retries, reads a key range
//! in pages of bounded size, and tracks which leases still exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::plan::Page;
use crate::{
    cli::{
        ctl::{
            Session,
            client::{CallError, Client, Retry},
            log::Logger,
        },
        fail::{Exit, Failure},
        unary::Unary,
    },
    error::Refusal,
    types::{KeyRange, KeyValue, LeaseId, Revision},
    wire::{RawKeyValue, etcdserverpb as pb},
};

const PAGE_KEYS_MAX: i64 = 2_048;
/// The target size in bytes of one page of a range read. The key limit of each request is adapted to approach it.
const PAGE_BYTES: usize = 4 << 20;
/// The maximum size in bytes of a response with several keys. A larger response is dropped unread, and the caller
/// requests fewer keys.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The maximum number of attempts for a request that times out or is rejected with "too many requests".
const ATTEMPTS_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const LEASES_IN_FLIGHT: usize = 32;
/// The number of leases in the `Leases` cache at which it is cleared, to bound its memory.
const LEASES_MAX: usize = 65_536;

pub struct Cluster {
    /// The gRPC client. It does not log failed attempts, because `undo` expects and handles many error responses.
    pub client: Client,
    pub timeout: Duration,
    /// The cluster's revision when the command started.
    pub revision: Revision,
}

impl Cluster {
    /// Counts the keys in `range`, to check access and to learn the cluster's current revision. Fails with the usual
    /// `ctl` errors if the cluster is unreachable or the user may not read the range.
    pub async fn reach(session: &Session, range: &KeyRange) -> Result<Self, CallError> {
        let count = pb::RangeRequest { count_only: true, ..request(range, Revision(0)) };
        let header = session.call(Retry::Repeatable, count).await?.header.unwrap_or_default();
        Ok(Self {
            client: session.client.clone().with_logger(Logger::Silent),
            timeout: session.settings.command_timeout,
            revision: Revision(header.revision),
        })
    }

    /// Sends `request`, which must be safe to repeat, and retries it after a timeout or a "too many requests" error.
    pub async fn call<M: Unary + Clone>(&self, request: M) -> Result<M::Response, CallError> {
        self.call_with_retries(&self.client, request).await
    }

    /// Like [`Self::call`], for a read of several keys. Returns `None` if the response would exceed
    /// `RESPONSE_BYTES_MAX` or another size limit.
    pub async fn call_bounded<M: Unary + Clone>(&self, request: M) -> Result<Option<M::Response>, CallError> {
        let client = self.client.clone().decoding_at_most(RESPONSE_BYTES_MAX);
        match self.call_with_retries(&client, request).await {
            Err(error) if error.is_too_large() => Ok(None),
            response => response.map(Some),
        }
    }

    async fn call_with_retries<M: Unary + Clone>(
        &self,
        client: &Client,
        request: M,
    ) -> Result<M::Response, CallError> {
        let mut attempts = 1;
        loop {
            match client.call(Some(self.timeout), Retry::Repeatable, request.clone()).await {
                Err(error) if is_transient(&error) && attempts < ATTEMPTS_MAX => attempts += 1,
                response => return response,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the number of keys in `range` at `revision`, or `None` if that revision is compacted or in the future.
    pub async fn count(&self, range: &KeyRange, revision: Revision) -> Result<Option<i64>, CallError> {
        match self.call(pb::RangeRequest { count_only: true, ..request(range, revision) }).await {
            Err(error)
                if error.is_refusal(Refusal::Compacted) || error.is_refusal(Refusal::FutureRevision) =>
            {
                Ok(None)
            }
            response => Ok(Some(response?.count)),
        }
    }

    pub async fn is_alive(&self, lease: LeaseId) -> Result<bool, CallError> {
        match self.call(pb::LeaseTimeToLiveRequest { id: lease.0, keys: false }).await {
            Err(error) if error.is_refusal(Refusal::LeaseNotFound) => Ok(false),
            response => Ok(response?.ttl >= 0),
        }
    }
}

/// Returns whether a request that failed with `error` may succeed after a pause.
fn is_transient(error: &CallError) -> bool {
    matches!(error, CallError::Deadline) || error.is_refusal(Refusal::TooManyRequests)
}

/// Builds a Range request for `range` at `revision`, where 0 means the latest revision.
fn request(range: &KeyRange, revision: Revision) -> pb::RangeRequest {
    let key = range.start.clone();
    let range_end = range.wire_end();
    pb::RangeRequest { key, range_end, revision: revision.0, ..Default::default() }
}

/// Converts the error of a read made while planning into a failure, which states that nothing was changed.
pub fn read_failure(error: CallError) -> Failure {
    let advice = if matches!(error, CallError::Deadline) {
        ": run the command again with a longer --command-timeout"
    } else {
        ""
    };
    Failure::new(
        Exit::Error,
        format!("failed to read from the cluster: {error}. Nothing was changed{advice}"),
    )
}

pub fn decode(raw: &RawKeyValue) -> Result<KeyValue, CallError> {
    raw.decode_kv().map_err(|error| Status::internal(error.to_string()).into())
}

/// A cursor that reads the keys of a range from the cluster one page at a time, adapting the page size to the size of
/// the values.
pub struct Pages {
    unread: KeyRange,
    /// The revision to read at. With 0, each page is read at the latest revision, so that a compaction can't make the
    /// read fail.
    revision: Revision,
    limit: i64,
}

impl Pages {
    pub fn new(range: &KeyRange, revision: Revision) -> Self {
        // Start with a small page, because the values may be large.
        Self { unread: range.clone(), revision, limit: 16 }
    }

    pub async fn next(&mut self, cluster: &Cluster) -> Result<Page, CallError> {
        let response = loop {
            let request = pb::RangeRequest { limit: self.limit, ..request(&self.unread, self.revision) };
            // A page can't be smaller than one key, so that is read whatever its size.
            if self.limit == 1 {
                break cluster.call(request).await?;
            }
            match cluster.call_bounded(request).await? {
                Some(response) => break response,
                None => self.limit = (self.limit / 16).max(1),
            }
        };

        let bytes: usize = response.kvs.iter().map(|raw| raw.0.len()).sum();
        let fitting = (PAGE_BYTES * response.kvs.len() / bytes.max(1)) as i64;
        self.limit = fitting.min(4 * self.limit).clamp(1, PAGE_KEYS_MAX);

        let keys = response.kvs.iter().map(decode).collect::<Result<_, _>>()?;
        let page = Page { keys, last: !response.more };
        if let Some(last) = page.keys.back() {
            self.unread.start = [&last.key[..], b"\0"].concat().into();
        }
        Ok(page)
    }
}

/// A bounded cache that records, for recently checked leases, whether they have expired or been revoked.
#[derive(Default)]
pub struct Leases {
    lost: BTreeMap<LeaseId, bool>,
}

impl Leases {
    /// Queries the cluster for each of `leases` that is not cached yet, and records whether it still exists.
    pub async fn fetch_unknown(
        &mut self,
        cluster: &Cluster,
        leases: BTreeSet<LeaseId>,
    ) -> Result<(), CallError> {
        self.clear_if_full();
        let unknown = leases.into_iter().filter(|lease| !self.lost.contains_key(lease));
        let learnt: Vec<_> = stream::iter(unknown)
            .map(async |lease| cluster.is_alive(lease).await.map(|alive| (lease, !alive)))
            .buffered(LEASES_IN_FLIGHT)
            .try_collect()
            .await?;
        self.lost.extend(learnt);
        Ok(())
    }

    pub fn mark_lost(&mut self, lease: LeaseId) {
        self.clear_if_full();
        self.lost.insert(lease, true);
    }

    pub fn is_lost(&self, lease: LeaseId) -> bool {
        self.lost.get(&lease) == Some(&true)
    }

    fn clear_if_full(&mut self) {
        if self.lost.len() >= LEASES_MAX {
            self.lost.clear();
        }
    }
}
