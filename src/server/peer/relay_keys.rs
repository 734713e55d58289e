//! How a member knows that a relayed request comes from another member.
//!
//! A relayed request may name a user without a password, and a client's certificate is often valid at the peer port. So each process
//! draws a secret, and sends each peer a key of its own, only to the URLs in its member list. The key of a removed member is void at once,
//! and no other needs to be sent again.

use hyper::header::HeaderValue;

/// From rand's cryptographic generator.
pub(super) fn new_key() -> HeaderValue {
    format!("{:032x}", rand::random::<u128>()).parse().expect("hex digits are a header value")
}

#[cfg(not(fuzzing))]
impl super::HttpPeers {
    /// The URL of a peer that accepts relayed requests, and its key.
    pub(crate) fn relay_address(&self, id: crate::types::NodeId) -> Option<(String, HeaderValue)> {
        let peer = self.shared.peer(id)?;
        Some((peer.url(), peer.relay_key()?))
    }

    pub(crate) fn is_own_relay_key(&self, key: &HeaderValue) -> bool {
        self.shared
            .relay_keys()
            .iter()
            .any(|own| subtle::ConstantTimeEq::ct_eq(own.as_bytes(), key.as_bytes()).into())
    }
}
