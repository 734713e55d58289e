//! The SHA-256 hasher for the checksums of backups, built on AWS-LC. On processors without SHA instructions, AWS-LC is
//! twice as fast as the portable implementation.

use aws_lc_rs::digest::{Context, SHA256};

/// An incremental SHA-256 hasher.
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
