//! Limits the bandwidth of the traffic into one member, for checks of how it catches up over a slow link. Its
//! connections share the bandwidth by taking turns, much as TCP connections do.

use tokio::sync::oneshot;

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
    /// Resolves when the latest Raft append has been transmitted. Appends keep their order, because in production they
    /// share one connection.
    last_append: Option<oneshot::Receiver<()>>,
}

impl<H: Host> Net<H> {
    /// Limits the bandwidth from its peers to the member at `into`. With the event-loop driver, connections of the
    /// production peer transport are not limited.
    pub(crate) fn limit_bandwidth(&self, into: Address, bytes_per_second: u64) {
        self.lock().narrow =
            Some(BandwidthLimit { into, link: Downlink::new(bytes_per_second), last_append: None });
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
    pub(super) fn deliver_with_limited_bandwidth(
        &self,
        from: Address,
        to: Address,
        number: u64,
        bytes: Vec<u8>,
        is_append: bool,
    ) {
        let net = self.clone();
        // The position in the queue is taken now, because spawned tasks may start in any order.
        let (transmitted, this_append) = oneshot::channel();
        let previous = match &mut self.lock().narrow {
            Some(narrow) if is_append => narrow.last_append.replace(this_append),
            _ => None,
        };
        let carry = async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            net.transmit(to, bytes.len()).await;
            net.carry(from, to, number, bytes, net.link(from, to).delay.0);
            let _ = transmitted.send(());
        };
        self.host.spawn(Process::SIMULATOR, Box::pin(carry));
    }
}
