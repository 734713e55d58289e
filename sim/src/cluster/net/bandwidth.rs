//! Finite bandwidth on the way into one member. Its connections take turns, as TCP's do.

use std::sync::Arc;

use super::Net;
use crate::{
    base::units::{Address, Micros},
    drivers::host::{Host, Process},
};

/// A connection sends so much in one turn.
pub(super) const TURN_BYTES: usize = 1_460;

/// The way into one machine.
pub(super) struct Downlink {
    bytes_per_second: u64,
    busy_until: Micros,
}

impl Downlink {
    pub const fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until: 0 }
    }

    /// Queues so many bytes, and returns when they will have got through.
    pub fn reserve(&mut self, now: Micros, bytes: usize) -> Micros {
        self.busy_until = self.busy_until.max(now) + bytes as u64 * 1_000_000 / self.bytes_per_second;
        self.busy_until
    }
}

pub(super) struct Narrow {
    into: Address,
    link: Downlink,
    /// Appends have one connection, so they queue behind each other.
    appends: Arc<tokio::sync::Mutex<()>>,
}

impl<H: Host> Net<H> {
    /// Limits what the member at `into` receives from its peers. On the event loop, the shipped transport's connections are
    /// not limited.
    pub(crate) fn limit_bandwidth(&self, into: Address, bytes_per_second: u64) {
        self.lock().narrow =
            Some(Narrow { into, link: Downlink::new(bytes_per_second), appends: Arc::default() });
    }

    pub(super) fn is_narrow(&self, to: Address) -> bool {
        self.lock().narrow.as_ref().is_some_and(|narrow| narrow.into == to)
    }

    /// Queues so many bytes for `to`, and returns when they will have got through. None if its bandwidth is not limited.
    pub(super) fn reserve_narrow_link(&self, to: Address, bytes: usize) -> Option<Micros> {
        let mut inner = self.lock();
        let narrow = inner.narrow.as_mut().filter(|narrow| narrow.into == to)?;
        Some(narrow.link.reserve(self.host.now(), bytes))
    }

    /// Waits until so many bytes of one connection have got through to `to`.
    pub(super) async fn transmit(&self, to: Address, bytes: usize) {
        for sent in (0..bytes).step_by(TURN_BYTES) {
            let Some(done) = self.reserve_narrow_link(to, (bytes - sent).min(TURN_BYTES)) else { return };
            self.host.sleep_until(done).await;
        }
    }

    /// Carries a message of Raft to a member whose bandwidth is limited.
    pub(super) fn carry_narrowly(
        &self,
        from: Address,
        to: Address,
        number: u64,
        bytes: Vec<u8>,
        is_append: bool,
    ) {
        let queue = self.lock().narrow.as_ref().filter(|_| is_append).map(|narrow| narrow.appends.clone());
        let (net, queue) = (self.clone(), queue.unwrap_or_default());
        let carry = async move {
            let _turn = queue.lock().await;
            net.transmit(to, bytes.len()).await;
            net.carry(from, to, number, bytes, net.link(from, to).delay.0);
        };
        self.host.spawn(Process::WORLD, Box::pin(carry));
    }
}
