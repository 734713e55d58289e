//! SHA-256 for backups in the simulator, which is built without AWS-LC.

use sha2::Digest as _;

/// A hash that is being made.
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
