//! What one response holds of the budget, from the read until the socket has its bytes.

use std::{fmt, sync::Arc};

use super::{
    pool::Permit,
    remainder::{Remainder, Source},
    shares::{Budget, UNCOUNTED_BYTES_MAX},
};
use crate::{
    error::Refusal,
    server::{api::asker::Connection, limits::Limit},
    sync::{Mutex, lock},
};

/// The part of the budget that one response takes. Dropping it gives the bytes back.
pub struct Charge {
    /// None if nothing is counted, and all key-values are read at once.
    pub(crate) budget: Option<Arc<Budget>>,
    connection: Connection,
    /// The bytes of the key-values in the response, and their permits.
    kept: Mutex<(usize, Vec<Permit>)>,
    /// What the response holds until its end.
    pub(crate) plan: Option<Permit>,
    /// Bytes of plans that are not released before this message is sent, though others have their permits.
    pub(crate) held_elsewhere: usize,
    /// The key-values that found no room in the response, in order.
    pub(crate) remainders: Vec<Remainder>,
    /// Where the placeholders in a response of a watch are read from.
    pub(crate) placeholders: Option<Arc<dyn Source>>,
}

impl fmt::Debug for Charge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Charge").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl Budget {
    /// Starts the charge of a response. The caller must send or read its remainders.
    pub fn open(self: &Arc<Self>, connection: Connection) -> Charge {
        Charge::new(Some(self.clone()), connection)
    }
}

impl Charge {
    pub(crate) fn new(budget: Option<Arc<Budget>>, connection: Connection) -> Self {
        Self {
            budget,
            connection,
            kept: Mutex::default(),
            plan: None,
            held_elsewhere: 0,
            remainders: Vec::new(),

            placeholders: None,
        }
    }

    /// A charge that is not counted, for a response that is known to be a single key.
    pub fn of_little() -> Self {
        Self::new(None, Connection::default())
    }

    /// The connection that the response goes to.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// How many bytes of key-values it has.
    pub fn bytes(&self) -> usize {
        lock(&self.kept).0
    }

    /// An empty charge for another message to the same client.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.budget.clone(), self.connection.clone())
    }

    /// Moves the charge out, so that it can go along with work on another thread.
    #[must_use]
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, self.sibling())
    }

    fn add(&self, bytes: usize, acquire: impl FnOnce(&Budget, usize) -> Option<Permit>) -> bool {
        let (total, permits) = &mut *lock(&self.kept);
        if let Some(budget) =
            self.budget.as_ref().filter(|_| bytes > 0 && *total + bytes > UNCOUNTED_BYTES_MAX.get())
        {
            let Some(permit) = acquire(budget, *total) else { return false };
            permits.push(permit);
        }
        *total += bytes;
        true
    }

    /// Takes `bytes` more if there are some to spare, and the response then has at most `bytes_max`.
    pub(crate) fn keep(&self, bytes: usize, bytes_max: usize) -> bool {
        let fits = |total| self.budget.is_none() || bytes == 0 || total + bytes <= bytes_max;
        fits(self.bytes()) && self.add(bytes, |budget, _| budget.spare(&self.connection, bytes))
    }

    /// Takes `bytes` more, without waiting.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`] if other responses leave no room for them.
    pub fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        let acquire = |budget: &Budget, own| {
            budget.buffers.acquire_if(&self.connection, bytes, |used, _| {
                used.saturating_sub(own) <= budget.bytes_max / 64 || used + bytes <= budget.bytes_max
            })
        };
        self.add(bytes, acquire).then_some(()).ok_or_else(|| Limit::Memory.refuse())
    }

    /// Sets the charge to `bytes`.
    ///
    /// # Errors
    /// As [`Charge::grow`].
    pub fn set(&self, bytes: usize) -> Result<(), Refusal> {
        drop(self.take_kept());
        self.grow(bytes)
    }

    /// Takes the permits of the key-values in the response.
    pub(crate) fn take_kept(&self) -> Vec<Permit> {
        std::mem::take(&mut *lock(&self.kept)).1
    }

    /// Reserves `bytes` until the response ends, if that takes no waiting.
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        let Some(budget) = self.budget.as_ref().filter(|_| bytes > UNCOUNTED_BYTES_MAX.get()) else {
            return true;
        };
        self.plan = budget.plans.try_acquire(&self.connection, bytes);
        self.plan.is_some()
    }

    /// Waits for what [`Self::try_reserve`] has not got.
    pub(crate) async fn reserve(&mut self, user: &str, bytes: usize) {
        if let Some(budget) = &self.budget {
            self.plan = Some(budget.plans.acquire(user, &self.connection, bytes).await);
        }
    }

    /// Whether a client that does not take the message holds more than its bytes.
    pub(crate) fn holds_more(&self) -> bool {
        !self.remainders.is_empty() || self.placeholders.is_some() || self.held_elsewhere > 0
    }

    /// Pairs a message with the charge, unless the charge holds nothing.
    pub(in crate::server::api) fn attach<T>(self, message: T) -> Charged<T> {
        let holds =
            self.bytes() > UNCOUNTED_BYTES_MAX.get() || self.plan.is_some() || !self.remainders.is_empty();
        (message, holds.then(|| Box::new(self)))
    }
}

/// A message for a client, with what it holds of the budget until it is sent.
pub(crate) type Charged<T> = (T, Option<Box<Charge>>);
