//! A semaphore that counts bytes and serves waiting clients fairly, by user and then by connection. The memory budget
//! and the write window are built from these pools.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot};

use super::queue::{FairQueue, Ticket};
use crate::{
    server::{
        api::requester::{ALLOWANCE_BYTES, Connection, Resource},
        limits::Limit,
    },
    sync::{Mutex, lock},
};

pub(crate) struct Pool {
    resource: Resource,
    capacity: usize,
    /// The maximum bytes that one connection may hold, except that a single permit may be larger. At most one pool per
    /// `Resource` has such a cap.
    connection_max: Option<usize>,
    state: Mutex<State>,
}

struct State {
    used: usize,
    /// The requests that wait for bytes. A flow is a connection id and whether the request is large, so a connection's
    /// large and small requests queue separately.
    waiting: FairQueue<(usize, bool), (Connection, oneshot::Sender<()>)>,
}

/// Returns whether a pool can grant `bytes`. A request for more than half of `capacity` needs only half to be free, so
/// that it does not have to wait for every small holder to finish.
fn fits(bytes: usize, used: usize, capacity: usize) -> bool {
    used + bytes.min(capacity / 2) <= capacity
}

impl State {
    fn dispatch(&mut self, capacity: usize) {
        while let Some((bytes, (_, waiter))) = self.waiting.pop_if(|bytes| fits(bytes, self.used, capacity)) {
            self.used += bytes;
            // If the waiter has just been cancelled, its `Queued` guard releases the bytes.
            let _ = waiter.send(());
        }
    }
}

impl Pool {
    /// Creates a pool with no per-connection cap, for bytes that the server releases without depending on the client.
    pub fn new(resource: Resource, capacity: usize) -> Arc<Self> {
        Self::with_cap(resource, capacity, None)
    }

    /// Creates a pool for bytes that a client can pin by not reading or sending. Each connection is capped at
    /// `capacity / connections`, so one client can't fill the pool.
    pub fn shared_by(connections: usize, resource: Resource, capacity: usize) -> Arc<Self> {
        Self::with_cap(resource, capacity, Some((capacity / connections).min(u32::MAX as usize)))
    }

    fn with_cap(resource: Resource, capacity: usize, connection_max: Option<usize>) -> Arc<Self> {
        let state = Mutex::new(State { used: 0, waiting: FairQueue::new() });
        Arc::new(Self { resource, capacity, connection_max, state })
    }

    pub fn used(&self) -> usize {
        lock(&self.state).used
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the bytes of this pool's resource that `connection` holds on top of its private allowance.
    pub fn held_by(&self, connection: &Connection) -> usize {
        connection.holding(self.resource).pooled.load(Relaxed)
    }

    /// Returns whether `holder`, which holds `held` bytes, blocks another connection: one that is waiting for this pool
    /// and holds no more than `held` itself.
    pub fn is_blocking_others(&self, holder: &Connection, held: usize) -> bool {
        lock(&self.state).waiting.items().any(|(waiter, _)| waiter != holder && self.held_by(waiter) <= held)
    }

    /// Acquires `bytes` without waiting. Returns `None` if they are not available, or if that would overtake a waiting
    /// request.
    pub fn try_acquire(self: &Arc<Self>, connection: &Connection, bytes: usize) -> Option<Permit> {
        self.acquire_if(connection, bytes, |used, capacity| fits(bytes, used, capacity))
    }

    /// Acquires `bytes` without waiting: from the connection's private allowance if possible, otherwise from the pool,
    /// provided that no request is queued and `admits(used, capacity)` returns `true`.
    pub fn acquire_if(
        self: &Arc<Self>,
        connection: &Connection,
        bytes: usize,
        admits: impl FnOnce(usize, usize) -> bool,
    ) -> Option<Permit> {
        if let Some(permit) = self.take_allowance(connection, bytes) {
            return Some(permit);
        }

        let cap = match self.cap(connection, bytes) {
            Some((cap, permits)) => Some(cap.try_acquire_many_owned(permits).ok()?),
            None => None,
        };
        let mut state = lock(&self.state);
        if !state.waiting.is_empty() || !admits(state.used, self.capacity) {
            drop(cap);
            return None;
        }
        state.used += bytes;
        Some(self.pooled_permit(connection, bytes, cap))
    }

    /// Acquires `bytes` from the connection's private allowance only. Returns `None` if the allowance can't cover them.
    pub fn take_allowance(&self, connection: &Connection, bytes: usize) -> Option<Permit> {
        if bytes > self.resource.request_allowance() {
            return None;
        }
        let allowance = &connection.holding(self.resource).allowance;
        let taken = allowance.try_acquire_many(bytes as u32).ok()?;
        Some(self.allowance_permit(connection, taken))
    }

    /// Returns the semaphore that enforces the per-connection cap, and the number of its permits that a request for
    /// `bytes` needs. Returns `None` if this pool has no cap.
    fn cap(&self, connection: &Connection, bytes: usize) -> Option<(Arc<Semaphore>, u32)> {
        let max = self.connection_max?;
        let cap = connection.holding(self.resource).cap.get_or_init(|| Arc::new(Semaphore::new(max)));
        Some((cap.clone(), bytes.min(max) as u32))
    }

    /// Acquires `bytes` even if that exceeds the pool's capacity, to account for memory that is already allocated.
    pub fn force(self: &Arc<Self>, connection: &Connection, bytes: usize) -> Permit {
        if let Some(permit) = self.try_acquire(connection, bytes) {
            return permit;
        }
        lock(&self.state).used += bytes;
        self.pooled_permit(connection, bytes, None)
    }

    /// Waits until `bytes` are available from the pool or from the connection's private allowance, and acquires them.
    pub async fn acquire(self: &Arc<Self>, user: &str, connection: &Connection, bytes: usize) -> Permit {
        if let Some(permit) = self.try_acquire(connection, bytes) {
            return permit;
        }
        // Waiting for the write window is normal, and does not count as reaching the memory limit.
        if !matches!(self.resource, Resource::Writes) {
            Limit::Memory.record_reached();
        }
        let allowance = connection.holding(self.resource).allowance.acquire_many(bytes as u32);
        tokio::select! {
            biased;
            permit = self.wait_in_turn(user, connection, bytes) => permit,
            Ok(taken) = allowance, if bytes <= self.resource.request_allowance() => {
                self.allowance_permit(connection, taken)
            }
        }
    }

    /// Waits for `bytes` in the pool's fair queue. A connection at its cap first waits outside the queue for its own
    /// permits to be released, so that it delays no other connection.
    async fn wait_in_turn(self: &Arc<Self>, user: &str, connection: &Connection, bytes: usize) -> Permit {
        let cap = match self.cap(connection, bytes) {
            Some((cap, permits)) => cap.acquire_many_owned(permits).await.ok(),
            None => None,
        };

        let (grant, granted) = oneshot::channel();
        let queued = {
            let mut state = lock(&self.state);
            let flow = (connection.id(), bytes > ALLOWANCE_BYTES);
            let ticket = state.waiting.push(user, flow, bytes, (connection.clone(), grant));
            state.dispatch(self.capacity);
            Queued { pool: self, user, ticket, bytes }
        };
        let _ = granted.await;

        // The permit now owns the granted bytes, so the guard must not release them.
        std::mem::forget(queued);
        self.pooled_permit(connection, bytes, cap)
    }

    fn pooled_permit(
        self: &Arc<Self>,
        connection: &Connection,
        bytes: usize,
        cap: Option<OwnedSemaphorePermit>,
    ) -> Permit {
        connection.holding(self.resource).pooled.fetch_add(bytes, Relaxed);
        Permit {
            pool: Some(self.clone()),
            resource: self.resource,
            connection: connection.clone(),
            bytes,
            cap,
        }
    }

    fn allowance_permit(&self, connection: &Connection, taken: SemaphorePermit<'_>) -> Permit {
        let bytes = taken.num_permits();
        taken.forget();
        Permit { pool: None, resource: self.resource, connection: connection.clone(), bytes, cap: None }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.resource).finish()
    }
}

/// A guard for a request in the pool's queue. If the wait is cancelled, dropping it removes the request, or releases
/// the bytes if they were already granted.
struct Queued<'a> {
    pool: &'a Pool,
    user: &'a str,
    ticket: Ticket,
    bytes: usize,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.pool.state);
        if state.waiting.remove(self.user, self.ticket).is_none() {
            state.used -= self.bytes;
        }
        state.dispatch(self.pool.capacity);
    }
}

/// A grant of bytes from a pool or from a connection's private allowance. Dropping the permit releases the bytes.
#[derive(Debug)]
pub(crate) struct Permit {
    /// The pool that the bytes came from, or `None` if they came from the connection's private allowance.
    pool: Option<Arc<Pool>>,
    resource: Resource,
    connection: Connection,
    bytes: usize,
    cap: Option<OwnedSemaphorePermit>,
}

impl Permit {
    /// Stops counting this permit against its connection's cap, for a buffer that other connections may share and keep
    /// alive.
    pub fn shared(mut self) -> Self {
        self.cap = None;
        self
    }

    /// Returns whether the bytes came from a shared pool, where other connections may be waiting for them, rather than
    /// from the connection's private allowance.
    pub fn is_pooled(&self) -> bool {
        self.pool.is_some()
    }

    pub fn pooled_bytes(&self) -> usize {
        if self.is_pooled() { self.bytes } else { 0 }
    }

    /// Reduces the permit to at most `bytes`, and releases the excess.
    pub fn shrink_to(&mut self, bytes: usize) {
        let freed = self.bytes.saturating_sub(bytes);
        let holding = self.connection.holding(self.resource);
        self.bytes -= freed;
        let Some(pool) = &self.pool else {
            holding.allowance.add_permits(freed);
            return;
        };

        holding.pooled.fetch_sub(freed, Relaxed);
        if let Some(cap) = &mut self.cap {
            let excess = cap.num_permits().saturating_sub(bytes);
            drop(cap.split(excess));
        }
        let mut state = lock(&pool.state);
        state.used -= freed;
        state.dispatch(pool.capacity);
    }

    /// Wraps `bytes` in a buffer that owns `permits`, so that the permits are released only when the last slice of the
    /// buffer is dropped.
    pub fn tie(permits: impl Send + 'static, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct Tied<B, P> {
            bytes: B,
            _permits: P,
        }

        impl<B: AsRef<[u8]>, P> AsRef<[u8]> for Tied<B, P> {
            fn as_ref(&self) -> &[u8] {
                self.bytes.as_ref()
            }
        }

        Bytes::from_owner(Tied { bytes, _permits: permits })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MB: usize = 1_000_000;

    #[test]
    fn light_client_overtakes_heavy_one_and_no_bytes_leak() {
        let pool = Pool::new(Resource::Plans, 2 * MB);
        let heavy = Connection::default();
        let light = Connection::default();
        let mut oversized = pool.try_acquire(&heavy, 9 * MB).expect("the pool is empty");
        let mut waits = [&heavy, &heavy, &heavy, &light].map(|client| Box::pin(pool.acquire("", client, MB)));
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert_eq!(
            (pool.is_blocking_others(&heavy, 9 * MB), pool.is_blocking_others(&light, 0)),
            (true, false)
        );
        oversized.shrink_to(0);
        let granted = [1, 2, 3].map(|n| waits[n].as_mut().now_or_never());
        assert_eq!(granted.each_ref().map(Option::is_some), [false, false, true]);
        drop((waits, granted));
        assert_eq!((pool.used(), pool.held_by(&heavy), pool.held_by(&light)), (0, 0, 0));
    }

    #[test]
    fn connection_at_its_cap_waits_without_blocking_others() {
        let pool = Pool::shared_by(4, Resource::Buffers, 8 * MB);
        let frozen = Connection::default();
        let mut held: Vec<_> = std::iter::from_fn(|| pool.try_acquire(&frozen, MB)).collect();
        let mut next = Box::pin(pool.acquire("", &frozen, MB / 2));
        assert!(held.len() == 2 && next.as_mut().now_or_never().is_none());
        assert!(pool.try_acquire(&Connection::default(), 3 * MB).is_some(), "one permit may exceed the cap");
        held[0].shrink_to(MB / 2);
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn connection_allowance_is_usable_while_the_pool_is_full() {
        let pool = Pool::new(Resource::Buffers, MB);
        let client = Connection::default();
        let _all = pool.force(&Connection::default(), MB);
        let first = pool.try_acquire(&client, ALLOWANCE_BYTES).expect("it is its own");
        let mut second = Box::pin(pool.acquire("", &client, 1));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some_and(|permit| !permit.is_pooled()));
    }
}
