//! Tracks the memory that one response has reserved from the budget, from the backend read until the bytes are written
//! to the socket. The member's read and write paths add to the reservation, and the response encoder releases it.

use std::{fmt, sync::Arc};

use super::{
    deferred::{DeferredValues, Source},
    pool::Permit,
    shares::{Budget, UNCOUNTED_BYTES_MAX},
};
use crate::{
    error::Refusal,
    server::{api::requester::Connection, limits::Limit},
    sync::{Mutex, lock},
};

/// The memory of the key-values that are already in a response.
#[derive(Default)]
struct ValueMemory {
    bytes: usize,
    /// The permits that cover `bytes`, except for the first few, which are not counted against the budget.
    permits: Vec<Permit>,
}

/// The memory that one response has reserved from the memory budget. Dropping it releases the memory.
pub struct Reservation {
    /// The budget to reserve from. `None` means that the response is unmetered, and all its key-values are read at
    /// once.
    pub(crate) budget: Option<Arc<Budget>>,
    connection: Connection,
    values: Mutex<ValueMemory>,
    /// The permit for memory that the response holds until it is fully sent, such as the cursor state of a range.
    pub(crate) plan: Option<Permit>,
    /// Bytes of the `plans` pool that stay reserved until this message is sent, but whose permit is owned elsewhere,
    /// such as by the enclosing stream. Stall detection counts them against the client.
    pub(crate) externally_held_bytes: usize,
    /// The deferred values, in response order: key-values that did not fit in memory, and are read while the response
    /// is sent.
    pub(crate) deferred: Vec<DeferredValues>,
    /// For a watch response, the backend view from which to read the key-values that the response contains only as
    /// placeholders.
    pub(crate) placeholders: Option<Arc<dyn Source>>,
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl Budget {
    /// Creates an empty memory reservation for a response to `connection`. The caller must send or read any deferred
    /// values that end up in its `deferred`.
    pub fn open(self: &Arc<Self>, connection: Connection) -> Reservation {
        Reservation::new(Some(self.clone()), connection)
    }
}

impl Reservation {
    pub(crate) fn new(budget: Option<Arc<Budget>>, connection: Connection) -> Self {
        Self {
            budget,
            connection,
            values: Mutex::default(),
            plan: None,
            externally_held_bytes: 0,
            deferred: Vec::new(),
            placeholders: None,
        }
    }

    /// Creates an unmetered reservation, outside the memory budget, for a response that is known to contain a single
    /// key.
    pub fn unmetered() -> Self {
        Self::new(None, Connection::default())
    }

    /// Returns the connection on which the response will be sent.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the total size, in bytes, of the key-values that this reservation covers.
    pub fn bytes(&self) -> usize {
        lock(&self.values).bytes
    }

    /// Returns an empty reservation with the same budget and connection, for another message to the same client.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.budget.clone(), self.connection.clone())
    }

    /// Moves the reservation out and leaves an empty one, so that it can be passed to another thread.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, self.sibling())
    }

    /// Adds `bytes` of key-values. If they count against the budget, calls `acquire` with the bytes covered so far, and
    /// returns `false` if it grants no permit.
    fn add(&self, bytes: usize, acquire: impl FnOnce(&Budget, usize) -> Option<Permit>) -> bool {
        let mut values = lock(&self.values);
        if let Some(budget) = self.budget.as_ref()
            && bytes > 0
            && values.bytes + bytes > UNCOUNTED_BYTES_MAX.get()
        {
            let Some(permit) = acquire(budget, values.bytes) else { return false };
            values.permits.push(permit);
        }
        values.bytes += bytes;
        true
    }

    /// Tries to reserve `bytes` more for key-values, without waiting. Returns `false` if the budget has no spare
    /// memory, or if the response would exceed `bytes_max`.
    pub(crate) fn keep(&self, bytes: usize, bytes_max: usize) -> bool {
        let covered_bytes = self.bytes();
        if self.budget.is_some() && bytes > 0 && covered_bytes + bytes > bytes_max {
            return false;
        }
        self.add(bytes, |budget, _| budget.spare(&self.connection, bytes))
    }

    /// Reserves `bytes` more for the response, without waiting.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`] if other responses leave too little of the memory budget.
    pub fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        let is_added = self.add(bytes, |budget, own_bytes| {
            budget.buffers.acquire_if(&self.connection, bytes, |used, _| {
                // A response may exceed the whole budget while the others hold almost nothing.
                let is_almost_alone = used.saturating_sub(own_bytes) <= budget.bytes_max / 64;
                is_almost_alone || used + bytes <= budget.bytes_max
            })
        });
        if is_added { Ok(()) } else { Err(Limit::Memory.refuse()) }
    }

    /// Releases the memory reserved for key-values, and reserves `bytes` instead.
    ///
    /// # Errors
    /// Fails like [`Reservation::grow`] if the memory budget is exhausted.
    pub fn set(&self, bytes: usize) -> Result<(), Refusal> {
        drop(self.take_value_permits());
        self.grow(bytes)
    }

    /// Removes and returns the permits that cover the key-values already in the response.
    pub(crate) fn take_value_permits(&self) -> Vec<Permit> {
        std::mem::take(&mut *lock(&self.values)).permits
    }

    /// Tries to reserve `bytes` until the response is fully sent. Returns `false` if that would require waiting.
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        let Some(budget) = &self.budget else { return true };
        if bytes <= UNCOUNTED_BYTES_MAX.get() {
            return true;
        }
        self.plan = budget.plans.try_acquire(&self.connection, bytes);
        self.plan.is_some()
    }

    /// Waits until `bytes` are available, and reserves them until the response is fully sent. Use it after
    /// [`Self::try_reserve`] fails.
    pub(crate) async fn reserve(&mut self, user: &str, bytes: usize) {
        if let Some(budget) = &self.budget {
            self.plan = Some(budget.plans.acquire(user, &self.connection, bytes).await);
        }
    }

    /// Returns whether the unsent message pins more than its own bytes: deferred values, a backend view, or memory
    /// whose permit is owned elsewhere.
    pub(crate) fn holds_more(&self) -> bool {
        !self.deferred.is_empty() || self.placeholders.is_some() || self.externally_held_bytes > 0
    }

    /// Pairs `message` with this reservation. A reservation that holds nothing of the budget is dropped, and becomes
    /// `None`.
    pub(in crate::server::api) fn attach<T>(self, message: T) -> Reserved<T> {
        let holds_memory =
            self.bytes() > UNCOUNTED_BYTES_MAX.get() || self.plan.is_some() || !self.deferred.is_empty();
        let reservation = if holds_memory { Some(Box::new(self)) } else { None };
        (message, reservation)
    }
}

/// A response message, paired with the memory reservation (if any) that it holds until it is sent.
pub(crate) type Reserved<T> = (T, Option<Box<Reservation>>);
