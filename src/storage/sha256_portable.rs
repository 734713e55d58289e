//! The SHA-256 hasher for the checksums of backups in the simulator. It replaces `sha256.rs` in madsim builds, which do
//! not include AWS-LC.

use sha2::Digest as _;

/// An incremental SHA-256 hasher.
pub(crate) struct Sha256(sha2::Sha256);

impl Sha256 {
    pub fn new() -> Self {
        Self(sha2::Sha256::new())
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finalize(self) -> Vec<u8> {
        self.0.finalize().to_vec()
    }
}
