//! Reads the bodies of requests to the peer port, other than snapshots, into memory. Anyone who can reach the port can
//! send them, so all bodies in flight share one memory limit.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use tokio::sync::Semaphore;

use super::seam::{Body, Environment, within};
use crate::server::limits::Limit;

/// The maximum size in bytes of one request body on the peer port. It does not apply to snapshots.
const BYTES_MAX: usize = 64 << 20;

/// The maximum total size in bytes of all request bodies that are being read at the same time.
const TOTAL_BYTES_MAX: usize = 2 * BYTES_MAX;

/// The timeout for receiving a whole request body on the peer port.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The memory budget shared by all peer request bodies that are being read. Each permit of the semaphore is one byte.
pub(super) struct Bodies(Semaphore);

impl Default for Bodies {
    fn default() -> Self {
        Self(Semaphore::new(TOTAL_BYTES_MAX))
    }
}

impl Bodies {
    /// Reads a whole request body into memory. Returns `None` if the body is cut off, times out, is too large, or does
    /// not fit into the budget that it shares with other bodies.
    pub async fn read(&self, env: &impl Environment, body: Body) -> Option<Bytes> {
        within(env, TIMEOUT, self.collect(body)).await.ok()?
    }

    async fn collect(&self, mut body: Body) -> Option<Bytes> {
        // The permits return to the budget when this function ends.
        let mut reserved = self.0.try_acquire_many(0).ok()?;
        let mut bytes = BytesMut::new();
        while let Some(data) = body.next().await {
            let data = data.ok()?;
            if bytes.len() + data.len() > BYTES_MAX {
                Limit::PeerBodies.record_reached();
                return None;
            }
            let Ok(permits) = self.0.try_acquire_many(data.len() as u32) else {
                Limit::PeerBodies.record_reached();
                return None;
            };
            reserved.merge(permits);
            bytes.extend_from_slice(&data);
        }
        Some(bytes.freeze())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn all_bodies_share_one_limit() {
        let bodies = Bodies(Semaphore::new(10));
        let seven = || stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(b"seven b"))]);
        let mut unfinished = Box::pin(bodies.collect(Body::Chunks(seven().chain(stream::pending()).boxed())));
        assert_eq!((&mut unfinished).now_or_never(), None);
        assert_eq!(
            bodies.collect(Body::Chunks(seven().boxed())).await,
            None,
            "there is room for three bytes"
        );
        assert_eq!(bodies.collect(Body::Whole("abc".into())).await.as_deref(), Some(&b"abc"[..]));
        drop(unfinished);
        assert_eq!(bodies.collect(Body::Chunks(seven().boxed())).await.as_deref(), Some(&b"seven b"[..]));
    }
}
