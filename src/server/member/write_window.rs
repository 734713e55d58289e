//! The write window, which limits the total cost of this member's writes that are proposed but not yet applied.
//!
//! The log is one queue for all clients, so everything in it delays a light client's write. Heavy clients wait here
//! instead, in a fair order, for a slot as large as their write's [cost](super::write_cost). The window has a fixed
//! size. A write leaves it when it is applied, or after a fixed time in which it has only waited for disks or the
//! network. So high latency can't block the window.

use std::{sync::Arc, time::Duration};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::quota_writes::Reservation;
use crate::{
    knob::Knob,
    server::api::{Connection, Permit, Pool, Resource},
};

const WINDOW_BYTES: Knob<usize> = Knob::new("write_window.bytes_min", 1_536 << 10, 4_096..=65_536);

/// How long a write may hold its slot in the write window, per voter, for up to `SLOT_VOTERS_MAX` voters. The time
/// scales with the voters because their writes all share the log.
const SLOT_TIME: Duration = Duration::from_millis(30);
const SLOT_VOTERS_MAX: usize = 3;

pub(super) struct WriteWindow {
    slots: Arc<Pool>,
    /// Limits the total cost of the writes in flight, including those that have given up their slot in the window but
    /// are not applied yet.
    in_flight: Arc<Semaphore>,
    in_flight_max: u32,
}

/// The permits that an admitted write holds until it is applied: its slot in the write window, and its quota
/// reservations.
pub(super) struct Admitted {
    /// The write's estimated cost.
    pub price: usize,
    pub slot: Permit,
    /// The write's permit from the limit on all writes in flight. `None` if its slot came from the connection's own
    /// small allowance.
    pub in_flight: Option<OwnedSemaphorePermit>,
    pub quotas: Option<Reservation>,
    /// The write's permit from the limit that applies while disk space is scarce.
    pub disks: Option<OwnedSemaphorePermit>,
}

impl WriteWindow {
    pub fn new(in_flight_max: usize) -> Self {
        let in_flight_max = in_flight_max.clamp(WINDOW_BYTES.get(), 1 << 28);
        let slots = Pool::new(Resource::Writes, WINDOW_BYTES.get());
        Self {
            slots,
            in_flight: Arc::new(Semaphore::new(in_flight_max)),
            in_flight_max: in_flight_max as u32,
        }
    }

    /// Returns the bytes that writes currently hold, summed over the window's slots and the in-flight limit.
    #[cfg(feature = "internals")]
    pub fn held_bytes(&self) -> usize {
        self.slots.used() + self.in_flight_max as usize - self.in_flight.available_permits()
    }

    /// Admits a small write without queueing, from its connection's own allowance. Returns `None` if the allowance is
    /// too small.
    pub fn skip_queue(&self, connection: &Connection, price: usize) -> Option<Admitted> {
        let slot = self.slots.take_allowance(connection, price)?;
        Some(Admitted { price, slot, in_flight: None, quotas: None, disks: None })
    }

    /// Waits for a slot in the write window. The cost is recomputed with `price_now` after the wait, and the write
    /// queues again if it has more than doubled.
    pub async fn enter(
        &self,
        user: &str,
        connection: &Connection,
        price_now: impl Fn() -> usize,
    ) -> Admitted {
        let mut queued_price = price_now();
        loop {
            let mut slot = self.slots.acquire(user, connection, queued_price).await;
            let price = price_now();
            if price <= 2 * queued_price {
                slot.shrink_to(price);
                let bytes = slot.pooled_bytes().min(self.in_flight_max as usize) as u32;
                let in_flight = if slot.is_pooled() {
                    self.in_flight.clone().acquire_many_owned(bytes).await.ok()
                } else {
                    None
                };
                return Admitted { price, slot, in_flight, quotas: None, disks: None };
            }
            queued_price = price;
        }
    }
}

/// Returns how long a write of the cost `price` may hold its slot while it only waits for disks or the network, in a
/// cluster of `voters`.
pub(super) fn slot_time(price: usize, voters: usize) -> Duration {
    let voters = voters.clamp(1, SLOT_VOTERS_MAX);
    let full_time = SLOT_TIME * voters as u32;
    let window = WINDOW_BYTES.get();
    // A write above half of the window shares it with no other of its size. It leaves sooner, so that the unused part
    // of the window does not lower the rate.
    if price > window / 2 && price < window {
        return full_time * price as u32 / window as u32;
    }
    full_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_that_is_alone_in_the_window_holds_it_for_its_share_of_the_time() {
        let millis = |price| slot_time(price, 5).as_millis();
        assert_eq!([1 << 10, 768 << 10, 1_024 << 10, 64 << 20].map(millis), [90, 90, 60, 90]);
    }
}
