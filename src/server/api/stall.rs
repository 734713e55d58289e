//! The last resort against a client that holds memory and does not go on: its connection is closed.

use std::{sync::Arc, time::Duration};

use super::budget::{Budget, LARGE_VALUE_BYTES, Pace, Pool, StallTimer};

const TICK_MS: u64 = 250;

/// How long a client may make no progress while nobody waits. A response keeps rows on the disk that were compacted since.
const IDLE_MS: u64 = 600_000;

/// Watches a request or response that holds bytes of `pool`, until its `pace` is dropped. It may also keep `shared` bytes
/// that another connection has reserved.
pub(crate) fn watch_for_stall(budget: &Budget, pace: &Arc<Pace>, pool: &Arc<Pool>, shared: usize) {
    let (pace, pool, scheduler) = (Arc::downgrade(pace), pool.clone(), budget.scheduler.clone());
    let buffers = budget.buffers.clone();
    budget.scheduler.spawn(Box::pin(async move {
        let mut stalled = StallTimer::default();
        loop {
            scheduler.sleep(Duration::from_millis(TICK_MS)).await;
            let Some(pace) = pace.upgrade() else { return };
            let held = pool.held_by(&pace.connection).max(shared);
            let is_in_the_way = held > 0 && pool.keeps_waiting(&pace.connection, held);
            stalled.tick(&pace, TICK_MS);
            if !is_in_the_way {
                stalled.reset();
            }
            // Nobody waits long for a buffer, so for those the client's idle time before the wait counts.
            let buffered = buffers.held_by(&pace.connection);
            let blocks_buffers = stalled.is_frozen()
                && buffered > LARGE_VALUE_BYTES
                && buffers.keeps_waiting(&pace.connection, buffered);
            if blocks_buffers || stalled.is_over(held, pool.capacity()) || stalled.idle_millis() >= IDLE_MS {
                return pace.connection.evict(held + buffered);
            }
        }
    }));
}
