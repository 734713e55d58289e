//! Disconnects clients that hold memory from the budget but have stopped reading or sending. This is the last resort
//! that keeps a pool from staying full. Request uploads and large responses each start a watchdog here.

use std::{sync::Arc, time::Duration};

use super::budget::{Budget, LARGE_VALUE_BYTES, Pace, Pool, StallTimer};

const TICK_MS: u64 = 250;

/// How long, in milliseconds, a transfer may make no progress even if it blocks no other client. A limit is needed
/// because an unsent response pins backend rows that may since have been compacted.
const IDLE_MS: u64 = 600_000;

/// Spawns a watchdog that disconnects the client if a request or response stalls while holding bytes of `pool`. The
/// watchdog exits when `pace` is dropped. `shared` is the number of bytes that the transfer pins but another connection
/// may have reserved.
pub(crate) fn watch_for_stall(budget: &Budget, pace: &Arc<Pace>, pool: &Arc<Pool>, shared: usize) {
    let pace = Arc::downgrade(pace);
    let pool = pool.clone();
    let scheduler = budget.scheduler.clone();
    let buffers = budget.buffers.clone();
    budget.scheduler.spawn(Box::pin(async move {
        let mut stalled = StallTimer::default();
        loop {
            scheduler.sleep(Duration::from_millis(TICK_MS)).await;
            let Some(pace) = pace.upgrade() else { return };

            let held = pool.held_by(&pace.connection).max(shared);
            let blocks_others = held > 0 && pool.is_blocking_others(&pace.connection, held);
            stalled.tick(&pace, TICK_MS);
            if !blocks_others {
                stalled.reset();
            }

            // Waits for buffers time out quickly, so here the client's idle time from before the wait counts too.
            let buffered = buffers.held_by(&pace.connection);
            let blocks_buffers = stalled.is_frozen()
                && buffered > LARGE_VALUE_BYTES
                && buffers.is_blocking_others(&pace.connection, buffered);
            if blocks_buffers
                || stalled.has_timed_out(held, pool.capacity())
                || stalled.idle_millis() >= IDLE_MS
            {
                pace.connection.evict(held + buffered);
                return;
            }
        }
    }));
}
