//! A semaphore of bytes that clients wait for in a fair order.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::queue::{FairQueue, Ticket};
use crate::{
    server::{
        api::asker::{ALLOWANCE_BYTES, Connection, Resource},
        limits::Limit,
    },
    sync::{Mutex, lock},
};

pub(crate) struct Pool {
    resource: Resource,
    state: Mutex<State>,
}

struct State {
    capacity: usize,
    used: usize,
    /// A connection's large and small requests are separate flows.
    waiting: FairQueue<(usize, bool), (Connection, oneshot::Sender<()>)>,
}

/// A request for more than half of the pool needs only half, so that it does not wait until every small holder is gone.
/// A quota allows no such excess.
fn fits(resource: Resource, bytes: usize, used: usize, capacity: usize) -> bool {
    used + bytes.min(if matches!(resource, Resource::Quotas) { capacity } else { capacity / 2 }) <= capacity
}

impl State {
    fn dispatch(&mut self, resource: Resource) {
        while let Some((bytes, (_, waiter))) =
            self.waiting.pop_if(|bytes| fits(resource, bytes, self.used, self.capacity))
        {
            self.used += bytes;
            // A waiter that has just left gives the bytes back.
            let _ = waiter.send(());
        }
    }
}

impl Pool {
    pub fn new(resource: Resource, capacity: usize) -> Arc<Self> {
        Arc::new(Self { resource, state: Mutex::new(State { capacity, used: 0, waiting: FairQueue::new() }) })
    }

    pub fn used(&self) -> usize {
        lock(&self.state).used
    }

    pub fn capacity(&self) -> usize {
        lock(&self.state).capacity
    }

    /// Sets the capacity to what `resize` makes of it, and of whether anybody waits.
    pub fn resize(&self, resize: impl FnOnce(usize, bool) -> usize) {
        let mut state = lock(&self.state);
        state.capacity = resize(state.capacity, !state.waiting.is_empty());
        state.dispatch(self.resource);
    }

    /// What a connection holds beyond its allowance.
    pub fn held_by(&self, connection: &Connection) -> usize {
        connection.holding(self.resource).pooled.load(Relaxed)
    }

    /// Whether another connection waits that has at most what `holder` has `held`.
    pub fn keeps_waiting(&self, holder: &Connection, held: usize) -> bool {
        lock(&self.state).waiting.items().any(|(waiter, _)| waiter != holder && self.held_by(waiter) <= held)
    }

    /// Takes `bytes` if nobody has to wait for that.
    pub fn try_acquire(self: &Arc<Self>, connection: &Connection, bytes: usize) -> Option<Permit> {
        self.acquire_if(connection, bytes, |used, capacity| fits(self.resource, bytes, used, capacity))
    }

    /// Takes `bytes` from the connection's allowance, or else if nobody waits and the bytes in use and the capacity are `fine`.
    pub fn acquire_if(
        self: &Arc<Self>,
        connection: &Connection,
        bytes: usize,
        fine: impl FnOnce(usize, usize) -> bool,
    ) -> Option<Permit> {
        if bytes <= self.resource.allowed_at_once()
            && let Ok(allowed) = connection.holding(self.resource).allowance.try_acquire_many(bytes as u32)
        {
            allowed.forget();
            return Some(self.permit(connection, bytes, false));
        }
        let mut state = lock(&self.state);
        (state.waiting.is_empty() && fine(state.used, state.capacity)).then(|| {
            state.used += bytes;
            self.permit(connection, bytes, true)
        })
    }

    /// Counts bytes that exist already.
    pub fn force(self: &Arc<Self>, connection: &Connection, bytes: usize) -> Permit {
        self.try_acquire(connection, bytes).unwrap_or_else(|| {
            lock(&self.state).used += bytes;
            self.permit(connection, bytes, true)
        })
    }

    /// Waits for `bytes`, from the pool or from the connection's allowance.
    pub async fn acquire(self: &Arc<Self>, user: &str, connection: &Connection, bytes: usize) -> Permit {
        if let Some(permit) = self.try_acquire(connection, bytes) {
            return permit;
        }
        // Writes take turns in normal operation.
        if !matches!(self.resource, Resource::Writes | Resource::Quotas) {
            Limit::Memory.reached();
        }
        let (grant, granted) = oneshot::channel();
        let queued = {
            let mut state = lock(&self.state);
            let ticket = state.waiting.push(
                user,
                (connection.id(), bytes > ALLOWANCE_BYTES),
                bytes,
                (connection.clone(), grant),
            );
            state.dispatch(self.resource);
            Queued { pool: self, user, ticket, bytes }
        };
        let allowance = connection.holding(self.resource).allowance.acquire_many(bytes as u32);
        tokio::select! {
            biased;
            _ = granted => {
                std::mem::forget(queued);
                self.permit(connection, bytes, true)
            }
            Ok(allowed) = allowance, if bytes <= self.resource.allowed_at_once() => {
                allowed.forget();
                self.permit(connection, bytes, false)
            }
        }
    }

    fn permit(self: &Arc<Self>, connection: &Connection, bytes: usize, is_pooled: bool) -> Permit {
        if is_pooled {
            connection.holding(self.resource).pooled.fetch_add(bytes, Relaxed);
        }
        Permit {
            pool: is_pooled.then(|| self.clone()),
            resource: self.resource,
            connection: connection.clone(),
            bytes,
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.resource).finish()
    }
}

/// Withdraws a request that no longer waits.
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
        state.dispatch(self.pool.resource);
    }
}

/// Bytes of a pool. Dropping the permit gives them back.
#[derive(Debug)]
pub(crate) struct Permit {
    /// None if the bytes are from the connection's allowance.
    pool: Option<Arc<Pool>>,
    resource: Resource,
    connection: Connection,
    bytes: usize,
}

impl Permit {
    /// Whether other connections may have to wait for these bytes.
    pub fn is_pooled(&self) -> bool {
        self.pool.is_some()
    }

    pub fn pooled_bytes(&self) -> usize {
        if self.is_pooled() { self.bytes } else { 0 }
    }

    /// Gives back what it has beyond `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let (freed, holding) = (self.bytes.saturating_sub(bytes), self.connection.holding(self.resource));
        self.bytes -= freed;
        let Some(pool) = &self.pool else { return holding.allowance.add_permits(freed) };
        holding.pooled.fetch_sub(freed, Relaxed);
        let mut state = lock(&pool.state);
        state.used -= freed;
        state.dispatch(self.resource);
    }

    /// Ties permits, or what holds them, to `bytes`: they last until the last slice of those is dropped.
    pub fn tie(permits: impl Send + 'static, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct Tied<B, P>(B, P);
        impl<B: AsRef<[u8]>, P> AsRef<[u8]> for Tied<B, P> {
            fn as_ref(&self) -> &[u8] {
                self.0.as_ref()
            }
        }
        Bytes::from_owner(Tied(bytes, permits))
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
    fn a_light_client_passes_a_heavy_one_and_nothing_leaks() {
        let (pool, heavy, light) =
            (Pool::new(Resource::Plans, 2 * MB), Connection::default(), Connection::default());
        let mut oversized = pool.try_acquire(&heavy, 9 * MB).expect("the pool is empty");
        let mut waits = [&heavy, &heavy, &heavy, &light].map(|client| Box::pin(pool.acquire("", client, MB)));
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert_eq!((pool.keeps_waiting(&heavy, 9 * MB), pool.keeps_waiting(&light, 0)), (true, false));
        oversized.shrink_to(0);
        let granted = [1, 2, 3].map(|n| waits[n].as_mut().now_or_never());
        assert_eq!(granted.each_ref().map(Option::is_some), [false, false, true]);
        drop((waits, granted));
        assert_eq!((pool.used(), pool.held_by(&heavy), pool.held_by(&light)), (0, 0, 0));
    }

    #[test]
    fn an_allowance_needs_no_other_client() {
        let (pool, client) = (Pool::new(Resource::Buffers, MB), Connection::default());
        let _all = pool.force(&Connection::default(), MB);
        let first = pool.try_acquire(&client, ALLOWANCE_BYTES).expect("it is its own");
        let mut second = Box::pin(pool.acquire("", &client, 1));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some_and(|permit| !permit.is_pooled()));
    }
}
