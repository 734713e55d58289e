//! Checks a snapshot while it streams by: decrypts it if necessary, and compares it with the SHA-256 at its end.

use bytes::Bytes;

use super::keys::Filter;
use crate::{error::Fault, interchange::has_checksum, storage::Sha256};

const HASH_BYTES: usize = 32;

/// Why an object whose key is known can't be read.
pub(crate) const UNDECRYPTABLE: &str = "it fails to decrypt with its key";

/// What is wrong with the SHA-256 at the end of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashError {
    /// The snapshot, which has this many bytes, does not end with a hash.
    Missing(u64),
    Wrong,
}

/// Hashes a plain snapshot of unknown length, and compares the result with its last bytes.
pub(crate) struct TrailingHash {
    hash: Sha256,
    length: u64,
    /// The last bytes so far, up to `HASH_BYTES`. They are not hashed yet, because they may be the hash.
    tail: Vec<u8>,
}

impl TrailingHash {
    pub fn new() -> Self {
        Self { hash: Sha256::new(), length: 0, tail: Vec::new() }
    }

    pub fn push(&mut self, chunk: &[u8]) {
        self.length += chunk.len() as u64;
        let body_bytes = (self.tail.len() + chunk.len()).saturating_sub(HASH_BYTES);
        let body_bytes_in_tail = body_bytes.min(self.tail.len());
        let (body, rest) = chunk.split_at(body_bytes - body_bytes_in_tail);
        self.hash.update(&self.tail[..body_bytes_in_tail]);
        self.hash.update(body);
        self.tail.drain(..body_bytes_in_tail);
        self.tail.extend_from_slice(rest);
    }

    pub fn finish(self) -> Result<(), HashError> {
        if !has_checksum(self.length) {
            return Err(HashError::Missing(self.length));
        }
        if self.hash.finalize() == self.tail { Ok(()) } else { Err(HashError::Wrong) }
    }
}

/// Receives the plain chunks of a snapshot.
pub(crate) type Take<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), Fault> + Send);

/// An incremental check of a snapshot in an archive. The object is passed in chunk by chunk.
pub(crate) struct SnapshotCheck {
    /// `None` once the decryption has failed.
    decryptor: Option<Box<dyn Filter>>,
    hash: TrailingHash,
}

impl SnapshotCheck {
    pub fn new(decryptor: Box<dyn Filter>) -> Self {
        Self { decryptor: Some(decryptor), hash: TrailingHash::new() }
    }

    /// Adds the next chunk of the object, and passes its plain bytes to `take`. Fails only if `take` fails.
    pub fn push(&mut self, chunk: Bytes, take: Take<'_>) -> Result<(), Fault> {
        if let Some(decryptor) = &mut self.decryptor {
            decryptor.push(chunk);
        }
        self.drain(take)
    }

    /// Passes the last plain bytes to `take`. The inner error describes the snapshot's damage.
    pub fn finish(mut self, take: Take<'_>) -> Result<Result<(), &'static str>, Fault> {
        if let Some(decryptor) = &mut self.decryptor {
            decryptor.end();
        }
        self.drain(take)?;
        if self.decryptor.is_none() {
            return Ok(Err(UNDECRYPTABLE));
        }
        Ok(self.hash.finish().map_err(|error| match error {
            HashError::Missing(_) => "file is truncated",
            HashError::Wrong => "SHA-256 mismatch",
        }))
    }

    fn drain(&mut self, take: Take<'_>) -> Result<(), Fault> {
        while let Some(decryptor) = &mut self.decryptor {
            match decryptor.pull() {
                Ok(Some(plain)) => {
                    self.hash.push(&plain);
                    take(&plain)?;
                }
                Ok(None) => break,
                Err(_) => self.decryptor = None,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_hash_is_found_whatever_the_size_of_the_chunks() {
        let mut snapshot = vec![7; 5120];
        snapshot.extend(<sha2::Sha256 as sha2::Digest>::digest(&snapshot));
        let check = |snapshot: &[u8], chunk_bytes: usize| {
            let mut hash = TrailingHash::new();
            snapshot.chunks(chunk_bytes).for_each(|chunk| hash.push(chunk));
            hash.finish()
        };
        for chunk_bytes in [1, 31, 32, 33, 999, 5120, 5121, 9000] {
            assert_eq!(check(&snapshot, chunk_bytes), Ok(()));
        }
        assert_eq!(check(&snapshot[..5120], 999), Err(HashError::Missing(5120)));
        snapshot[4000] = 8;
        assert_eq!(check(&snapshot, 999), Err(HashError::Wrong));
    }
}
