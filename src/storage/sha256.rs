//! SHA-256 for backups. On processors without instructions for it, AWS-LC's is twice as fast as the portable one.

use aws_lc_rs::digest::{Context, SHA256};

/// A hash that is being made.
pub(crate) struct Sha256(Context);

impl Sha256 {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finalize(self) -> Vec<u8> {
        self.0.finish().as_ref().to_vec()
    }
}
