//! Limits the memory that all answers to ranges take together, until their clients have received them.
//!
//! A range is read in chunks, and each chunk is charged before the next is read. The charge goes along with the
//! answer ([`Charge::attach`]), and ends when the answer's bytes have been sent or dropped (`edge`). So clients
//! that read slowly, or many that read much, harm only themselves. An answer that does not fit is refused with
//! etcd's `too many requests`, unless its connection holds only a little ([`fits`]). One answer alone always fits,
//! however large, because etcd would send it.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tonic::Response;

use super::asker::{Connection, fits};
use crate::error::Refusal;

/// An answer is alone if all others together have no more than this part of the budget.
const NEARLY_NOTHING_PART: usize = 64;

/// The bytes of answers under way, and their limit.
#[derive(Debug)]
pub(crate) struct Budget {
    used: AtomicUsize,
    /// How many connections hold a part of it.
    holders: AtomicUsize,
    bytes_max: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), holders: AtomicUsize::new(0), bytes_max })
    }

    /// The bytes that are charged now.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Starts the charge of an answer over `connection`, with no bytes yet.
    pub fn open(self: &Arc<Self>, connection: Connection) -> Charge {
        Charge { budget: Arc::clone(self), connection, bytes: AtomicUsize::new(0) }
    }
}

/// The part of the budget that one answer takes. Dropping it gives the bytes back.
pub struct Charge {
    budget: Arc<Budget>,
    connection: Connection,
    bytes: AtomicUsize,
}

impl fmt::Debug for Charge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Charge").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

impl Charge {
    /// A charge that is not counted, for an answer that is known to be a single key.
    pub fn of_little() -> Self {
        Budget::new(usize::MAX).open(Connection::default())
    }

    /// The connection that the answer goes to.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// How many bytes it has.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Moves the charge out, so that it can go along with work on another thread.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let empty = self.budget.open(self.connection.clone());
        std::mem::replace(self, empty)
    }

    /// Takes `bytes` more.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`] if other answers leave no room for them.
    pub fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        if bytes == 0 {
            return Ok(());
        }
        let Self { budget, connection, .. } = self;
        let own = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let used = budget.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let before = connection.hold(bytes);
        if before == 0 {
            budget.holders.fetch_add(1, Ordering::Relaxed);
        }
        let holders = budget.holders.load(Ordering::Relaxed);
        // Requests are counted too, so the part of the others is never exactly zero.
        let alone = used - own <= budget.bytes_max / NEARLY_NOTHING_PART;
        if alone || fits(used, before + bytes, holders, budget.bytes_max) {
            Ok(())
        } else {
            Err(Refusal::TooManyRequests)
        }
    }

    fn shrink(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
        if self.connection.give_back(bytes) == 0 {
            self.budget.holders.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Sets the charge to `bytes`.
    ///
    /// # Errors
    /// As [`Charge::grow`].
    pub fn set(&self, bytes: usize) -> Result<(), Refusal> {
        let before = self.bytes();
        self.shrink(before.saturating_sub(bytes));
        self.grow(bytes.saturating_sub(before))
    }

    /// Makes a response that keeps the charge until it has been sent.
    pub(super) fn attach<T>(self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if self.bytes() > 0 {
            response.extensions_mut().insert(Arc::new(self));
        }
        response
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink(self.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_share_a_budget_and_one_alone_may_pass_it() {
        let budget = Budget::new(100);
        let (greedy, other) = (Connection::default(), Connection::default());
        let request = budget.open(greedy.clone());
        assert_eq!(request.grow(1), Ok(()));
        let large = budget.open(greedy.clone());
        assert_eq!(large.grow(90), Ok(()));
        assert_eq!(large.grow(90), Ok(()), "alone, it gets what it needs");
        let small = budget.open(other.clone());
        assert_eq!(small.grow(3), Ok(()), "who has little goes on");
        assert_eq!(small.grow(10), Err(Refusal::TooManyRequests));
        assert_eq!(budget.open(greedy).grow(1), Err(Refusal::TooManyRequests));
        drop((small, large, request));
        let (one, two) = (budget.open(other.clone()), budget.open(other));
        assert_eq!(one.grow(50), Ok(()));
        assert_eq!(two.grow(50), Ok(()));
        assert_eq!(one.grow(1), Err(Refusal::TooManyRequests));
        drop((one, two));
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
        assert_eq!(budget.holders.load(Ordering::Relaxed), 0);
    }
}
