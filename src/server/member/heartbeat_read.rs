//! Holds a read barrier back until the member's next heartbeat, so that it wakes no thread of its own.
//!
//! A leader confirms the barrier with the heartbeats that it sends anyway. A follower sends its request for a read
//! index in the same write as its response to a heartbeat.

use super::jobs::{PendingResponse, Waiter};
use crate::{
    sync::{Mutex, lock},
    types::Instant,
};

/// The one read barrier that waits for a heartbeat, if there is any.
#[derive(Default)]
pub(super) struct HeartbeatRead(Mutex<Option<HeldRead>>);

struct HeldRead {
    not_before: Instant,
    waiter: Waiter,
}

impl HeartbeatRead {
    /// Holds a read barrier until the first heartbeat at or after `not_before`, and returns the receiver for its
    /// result. It replaces any barrier that is still held.
    pub fn hold(&self, not_before: Instant) -> PendingResponse {
        let (waiter, response) = Waiter::new();
        *lock(&self.0) = Some(HeldRead { not_before, waiter });
        response
    }

    /// Returns the waiter of the held barrier, if that is due at `now` and its caller still waits.
    pub fn take_due(&self, now: Instant) -> Option<Waiter> {
        let due = lock(&self.0).take_if(|held| held.not_before <= now)?;
        if due.waiter.is_gone() {
            return None;
        }
        Some(due.waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn barrier_is_released_once_when_it_is_due_and_still_awaited() {
        let read = HeartbeatRead::default();
        let _answer = read.hold(Instant(150));
        assert!(read.take_due(Instant(149)).is_none());
        assert!(read.take_due(Instant(150)).is_some());
        assert!(read.take_due(Instant(250)).is_none());

        drop(read.hold(Instant(300)));
        assert!(read.take_due(Instant(300)).is_none());
    }
}
