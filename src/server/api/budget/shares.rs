//! Divides the API's share of the memory budget into pools for request bodies, decoded requests, responses and lease
//! renewals. All client connections of a member reserve from one `Budget`.

use std::{convert::Infallible, fmt::Debug, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{
    interned::Interned,
    pool::{Permit, Pool},
};
use crate::{
    error::Refusal,
    knob::Knob,
    server::{
        api::requester::{ALLOWANCE_BYTES, Connection, Resource},
        limits::Limit,
    },
};

/// Messages of at most this many bytes are not counted against the memory budget, since the stream's own overhead is
/// about as large.
pub(crate) const UNCOUNTED_BYTES_MAX: Knob<usize> = Knob::new("shares.uncounted_bytes_max", 2 << 10, 1..=64);

/// A value above this size in bytes waits for a buffer that fits it whole. Without one, the value is read again for
/// each chunk that is sent.
pub(crate) const LARGE_VALUE_BYTES: usize = 128 << 10;

/// The approximate memory, in bytes, that a follower uses for one lease renewal that it forwards to the leader.
const RENEWAL_BYTES: usize = 4 << 10;

/// The maximum number of lease renewals in flight, not counting those within the connections' private allowances. Every
/// further renewal has to wait behind these for the leader.
const RENEWALS_MAX: usize = 4_096;

/// Access to the timers and tasks of the member's runtime. The memory budget uses it for timeouts and stall detection.
pub(crate) trait Scheduler: Debug + Send + Sync {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// The memory budget for all client requests and responses in flight, divided into pools.
#[derive(Debug)]
pub(crate) struct Budget {
    pub uploads: Arc<Pool>,
    /// A reserve pool that admits one request from each connection that holds no upload memory. Without it, two clients
    /// on slow links could hold all of `uploads` and block everyone else for a long time.
    newcomers: Arc<Pool>,
    /// The pool for request bodies that must not wait for `uploads`. It may use whatever memory the other pools leave
    /// free.
    overflow: Arc<Pool>,
    /// The pool for decompressed requests, and for decoded transactions with many operations. A request acquires from
    /// it after `uploads`.
    pub operations: Arc<Pool>,
    pub plans: Arc<Pool>,
    pub buffers: Arc<Pool>,
    renewals: Arc<Pool>,
    pub interned: Interned,
    pub bytes_max: usize,
    pub scheduler: Arc<dyn Scheduler>,
}

impl Budget {
    pub fn new(bytes_max: usize, scheduler: Arc<dyn Scheduler>) -> Arc<Self> {
        Arc::new(Self {
            uploads: Pool::shared_by(2, Resource::Uploads, bytes_max / 3),
            newcomers: Pool::new(Resource::Uploads, bytes_max / 32),
            overflow: Pool::new(Resource::Uploads, bytes_max / 3),
            operations: Pool::shared_by(2, Resource::Operations, bytes_max / 8),
            plans: Pool::shared_by(2, Resource::Plans, bytes_max / 3),
            buffers: Pool::shared_by(8, Resource::Buffers, bytes_max / 3),
            renewals: Pool::new(Resource::Renewals, (bytes_max / 6).min(RENEWALS_MAX * RENEWAL_BYTES)),
            interned: Interned::default(),
            bytes_max,
            scheduler,
        })
    }

    /// Returns the bytes currently reserved in all pools, not counting the connections' private allowances.
    pub fn used(&self) -> usize {
        [
            &self.uploads,
            &self.newcomers,
            &self.overflow,
            &self.operations,
            &self.plans,
            &self.buffers,
            &self.renewals,
        ]
        .into_iter()
        .map(|pool| pool.used())
        .sum()
    }

    /// Reserves `bytes` for the body of a request. Returns `None` if that would require waiting.
    pub fn try_upload(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        if let Some(permit) = self.uploads.try_acquire(connection, bytes) {
            return Some(permit);
        }
        self.newcomers.acquire_if(connection, bytes, |used, capacity| {
            let is_newcomer = self.uploads.held_by(connection) == 0;
            is_newcomer && used + bytes <= capacity
        })
    }

    /// Reserves memory for up to `count` lease renewals, and returns the number covered and the permit. If memory is
    /// short, the number is limited to what fits in the connection's private allowance, so that a renewal never has to
    /// wait for another client.
    pub async fn for_renewals(&self, connection: &Connection, count: usize) -> (usize, Permit) {
        if let Some(permit) = self.renewals.try_acquire(connection, count * RENEWAL_BYTES) {
            return (count, permit);
        }
        let count = count.min(ALLOWANCE_BYTES / RENEWAL_BYTES);
        let permit = Box::pin(self.renewals.acquire("", connection, count * RENEWAL_BYTES)).await;
        (count, permit)
    }

    /// Reserves an optional response buffer, without waiting. Returns `None` rather than use the last quarter of the
    /// buffer pool, which is kept for responses that can't proceed without a buffer.
    pub fn spare(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        self.buffers.acquire_if(connection, bytes, |used, capacity| used + bytes <= capacity / 4 * 3)
    }

    /// Reserves an optional response buffer like [`Self::spare`], but only from the shared pool. The connection's
    /// private allowance stays free for the chunks that the response has yet to read.
    pub fn spare_of_pool(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        // A request for more than the allowance can only be granted from the pool.
        let mut permit = self.spare(connection, bytes.max(ALLOWANCE_BYTES + 1))?;
        permit.shrink_to(bytes);
        Some(permit)
    }

    /// Counts `bytes` against the `plans` pool, even beyond its capacity, until the returned buffer is dropped. This is
    /// for response data that can't be regenerated later.
    pub fn hold(&self, connection: &Connection, bytes: Bytes) -> Bytes {
        let Ok(held) =
            self.interned.hold(bytes, |bytes| Ok::<_, Infallible>(self.plans.force(connection, bytes)));
        held
    }

    /// Reserves `bytes` for a request that must not wait, or fails with a "too many requests" error. The more a
    /// connection already holds, the more it must leave free for others.
    pub fn borrow(&self, connection: &Connection, bytes: usize) -> Result<Permit, Refusal> {
        let others: usize =
            [&self.uploads, &self.plans, &self.buffers].into_iter().map(|pool| pool.used()).sum();
        let limit = self.bytes_max.saturating_sub(others).max(self.bytes_max / 6);
        let needed = bytes + self.overflow.held_by(connection) / 8;
        self.overflow
            .acquire_if(connection, bytes, |used, _| used == 0 || used + needed <= limit)
            .ok_or_else(|| Limit::Memory.refuse())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct NoTime;

    impl Scheduler for NoTime {
        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }

        fn spawn(&self, _: BoxFuture<'static, ()>) {}
    }

    #[test]
    fn renewals_proceed_in_small_batches_when_their_pool_is_full() {
        use futures_util::FutureExt as _;

        let budget = Budget::new(384 << 20, Arc::new(NoTime));
        let heavy = Connection::default();
        let light = Connection::default();
        let flood: Vec<_> =
            std::iter::from_fn(|| budget.for_renewals(&heavy, 1_000).now_or_never()).collect();
        assert_eq!(flood.iter().map(|(count, _)| count).sum::<usize>(), RENEWALS_MAX + 16);
        assert!(matches!(budget.for_renewals(&light, 1_000).now_or_never(), Some((16, _))));
    }

    #[test]
    fn third_client_gets_one_upload_after_two_fill_the_pool() {
        let budget = Budget::new(96 << 20, Arc::new(NoTime));
        let held = <[Connection; 3]>::default()
            .map(|client| Vec::from_iter(std::iter::from_fn(|| budget.try_upload(&client, 1 << 20))));
        assert_eq!(held.each_ref().map(Vec::len), [16, 16, 1]);
    }
}
