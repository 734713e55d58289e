//! The pools of the API's share of the memory budget.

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
        api::asker::{ALLOWANCE_BYTES, Connection, Resource},
        limits::Limit,
    },
};

/// A message of this size is not counted: its stream takes as much.
pub(crate) const UNCOUNTED_BYTES_MAX: Knob<usize> = Knob::new("shares.uncounted_bytes_max", 2 << 10, 1..=64);

/// A larger value waits for a buffer of its size, because without one it is read again for each piece.
pub(crate) const LARGE_VALUE_BYTES: usize = 128 << 10;

/// About what a follower takes for a renewal that it forwards.
const RENEWAL_BYTES: usize = 4 << 10;

/// So many renewals are in flight at most, besides the allowances. Each further one waits behind them for the leader.
const RENEWALS_MAX: usize = 4_096;

/// The timers and tasks of the member's runtime, with which waits for memory are limited.
pub(crate) trait Scheduler: Debug + Send + Sync {
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// The memory of all requests and responses in flight.
#[derive(Debug)]
pub(crate) struct Budget {
    pub uploads: Arc<Pool>,
    /// For one request of each connection that has nothing of `uploads`, which two clients on slow links may hold for long.
    newcomers: Arc<Pool>,
    /// Bytes of requests that can't wait for `uploads`. It has what the other pools leave free.
    overflow: Arc<Pool>,
    /// Decompressed requests, and decoded transactions with many operations. They wait for it after `uploads`.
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

    /// The bytes that are reserved now, besides the connections' allowances.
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

    /// Memory for the body of a request, if that takes no waiting.
    pub fn try_upload(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        let fits = |used, capacity| self.uploads.held_by(connection) == 0 && used + bytes <= capacity;
        self.uploads
            .try_acquire(connection, bytes)
            .or_else(|| self.newcomers.acquire_if(connection, bytes, fits))
    }

    /// Memory for up to `count` renewals, and for how many. If it is short, that is only as many as the connection's allowance holds,
    /// so that no renewal depends on another client.
    pub async fn for_renewals(&self, connection: &Connection, count: usize) -> (usize, Permit) {
        if let Some(permit) = self.renewals.try_acquire(connection, count * RENEWAL_BYTES) {
            return (count, permit);
        }
        let count = count.min(ALLOWANCE_BYTES / RENEWAL_BYTES);
        (count, Box::pin(self.renewals.acquire("", connection, count * RENEWAL_BYTES)).await)
    }

    /// A buffer that a response can do without, so it leaves a quarter of the pool to those that can't.
    pub fn spare(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        self.buffers.acquire_if(connection, bytes, |used, capacity| used + bytes <= capacity / 4 * 3)
    }

    /// [`Self::spare`], but it leaves the connection's allowance to the pieces that the response still has to read.
    pub fn spare_of_pool(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        let mut permit = self.spare(connection, bytes.max(ALLOWANCE_BYTES + 1))?;
        permit.shrink_to(bytes);
        Some(permit)
    }

    /// Counts a part of a response that can't be made again later among the plans, whether or not they have room.
    pub fn hold(&self, connection: &Connection, bytes: Bytes) -> Bytes {
        let Ok(held) =
            self.interned.hold(bytes, |bytes| Ok::<_, Infallible>(self.plans.force(connection, bytes)));
        held
    }

    /// Memory for a request that can't wait. The more a connection holds, the more it must leave to others.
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
    fn renewals_pass_a_flood_in_small_batches() {
        use futures_util::FutureExt as _;

        let (budget, heavy, light) =
            (Budget::new(384 << 20, Arc::new(NoTime)), Connection::default(), Connection::default());
        let flood: Vec<_> =
            std::iter::from_fn(|| budget.for_renewals(&heavy, 1_000).now_or_never()).collect();
        assert_eq!(flood.iter().map(|(count, _)| count).sum::<usize>(), RENEWALS_MAX + 16);
        assert!(matches!(budget.for_renewals(&light, 1_000).now_or_never(), Some((16, _))));
    }

    #[test]
    fn it_takes_two_clients_to_hold_all_uploads_and_one_request_of_a_third_passes() {
        let budget = Budget::new(96 << 20, Arc::new(NoTime));
        let held = <[Connection; 3]>::default()
            .map(|client| Vec::from_iter(std::iter::from_fn(|| budget.try_upload(&client, 1 << 20))));
        assert_eq!(held.each_ref().map(Vec::len), [16, 16, 1]);
    }
}
