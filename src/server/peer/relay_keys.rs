//! The secret keys with which a member verifies that a relayed client request comes from another member.
//!
//! A relayed request may name a user without a password, and a client's certificate is often valid at the peer port
//! too. So each process generates a secret, and sends each peer a separate key, only to the URLs in its member list. A
//! removed member's key is invalid at once, and the other members' keys need not change.

use hyper::header::HeaderValue;

/// Generates a random 128-bit secret for relay keys, in hexadecimal, with rand's cryptographically secure generator.
pub(super) fn new_key() -> HeaderValue {
    format!("{:032x}", rand::random::<u128>()).parse().expect("hex digits are a header value")
}

#[cfg(not(fuzzing))]
impl super::HttpPeers {
    /// Returns the URL of the peer `id`, and the key that the peer issued for relaying client requests to it. Returns
    /// `None` if the peer is unknown or has issued no key.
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
