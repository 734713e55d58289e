//! Limits the bandwidth of the traffic into one member, for checks of how it catches up over a slow link. Its
//! connections share the bandwidth by taking turns, much as TCP connections do.

use std::sync::Arc;

use super::Net;
use crate::{
    base::units::{Address, Micros},
    drivers::host::{Host, Process},
};

/// The number of bytes that a connection sends on a bandwidth-limited link before other connections get a turn: one TCP
/// segment.
pub(super) const TURN_BYTES: usize = 1_460;

/// The bandwidth-limited link that all traffic into one machine shares.
pub(super) struct Downlink {
    bytes_per_second: u64,
    busy_until: Micros,
}

impl Downlink {
    pub const fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until: 0 }
    }

    /// Queues `bytes` bytes behind the link's earlier traffic, and returns the time at which they will have been
    /// transmitted.
    pub fn reserve(&mut self, now: Micros, bytes: usize) -> Micros {
        self.busy_until = self.busy_until.max(now) + bytes as u64 * 1_000_000 / self.bytes_per_second;
        self.busy_until
    }
}

pub(super) struct BandwidthLimit {
    into: Address,
    link: Downlink,
    /// Makes Raft appends queue behind each other, because in production they share one connection.
    appends: Arc<tokio::sync::Mutex<()>>,
}

impl<H: Host> Net<H> {
    /// Limits the bandwidth from its peers to the member at `into`. With the event-loop driver, connections of the
    /// production peer transport are not limited.
    pub(crate) fn limit_bandwidth(&self, into: Address, bytes_per_second: u64) {
        self.lock().narrow =
            Some(BandwidthLimit { into, link: Downlink::new(bytes_per_second), appends: Arc::default() });
    }

    pub(super) fn is_narrow(&self, to: Address) -> bool {
        self.lock().narrow.as_ref().is_some_and(|narrow| narrow.into == to)
    }

    /// Queues `bytes` bytes on the link into `to`, and returns the time at which they will have been transmitted.
    /// Returns `None` if that member's bandwidth is not limited.
    pub(super) fn reserve_narrow_link(&self, to: Address, bytes: usize) -> Option<Micros> {
        let mut inner = self.lock();
        let narrow = inner.narrow.as_mut().filter(|narrow| narrow.into == to)?;
        Some(narrow.link.reserve(self.host.now(), bytes))
    }

    /// Waits until one connection has transmitted `bytes` bytes to `to`. Returns at once if that member's bandwidth is
    /// not limited.
    pub(super) async fn transmit(&self, to: Address, bytes: usize) {
        for sent in (0..bytes).step_by(TURN_BYTES) {
            let Some(done) = self.reserve_narrow_link(to, (bytes - sent).min(TURN_BYTES)) else { return };
            self.host.sleep_until(done).await;
        }
    }

    /// Delivers a Raft message to a member whose bandwidth is limited, after the time that its transmission takes.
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
