//! Cheap, insecure replacements for JWT signatures and bcrypt, which simulated members use to save CPU time. No
//! simulated client tries to forge a token or crack a hash.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use kontiki::server::settings::{Bcrypt, PasswordHasher, TokenSigner};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::base::lock::lock;

/// Replaces JWT with unsigned plain-text tokens that hold the user, the auth revision and the expiry time. The field is
/// the tokens' TTL. No simulated client forges them.
#[derive(Debug)]
pub(super) struct PlainSigner(pub Duration);

impl TokenSigner for PlainSigner {
    fn sign(&self, user: &str, revision: u64, unix_seconds: u64) -> Option<String> {
        Some(format!("{user} {revision} {}", unix_seconds + self.0.as_secs()))
    }

    fn verify(&self, token: &str, unix_seconds: u64) -> Option<(String, u64)> {
        let (rest, expires_at) = token.rsplit_once(' ')?;
        let (user, revision) = rest.rsplit_once(' ')?;
        let expires_at: u64 = expires_at.parse().ok()?;
        if unix_seconds > expires_at {
            return None;
        }
        Some((user.to_owned(), revision.parse().ok()?))
    }
}

/// A fast password hasher that replaces bcrypt, which would take a tenth of a dense run's CPU time. It remembers the
/// password of each hash for the oracles, and its hashes are as long as bcrypt's. Hashes that clients send are real,
/// and are verified with bcrypt.
#[derive(Debug, Default)]
pub(super) struct RecordingHasher(pub Mutex<BTreeMap<String, String>>);

const PREFIX: &str = "$simulation$";

fn quick_hash(password: &str, salt: u64) -> String {
    format!("{PREFIX}{salt:016x}{:032x}", xxh3_128_with_seed(password.as_bytes(), salt))
}

/// Extracts the salt from a hash made by `quick_hash`. Returns `None` for any other hash, such as bcrypt's.
fn salt_of(hash: &[u8]) -> Option<u64> {
    let digits = str::from_utf8(hash).ok()?.strip_prefix(PREFIX)?;
    u64::from_str_radix(digits.get(..16)?, 16).ok()
}

impl PasswordHasher for RecordingHasher {
    fn hash(&self, password: &str, salt: [u8; 16]) -> String {
        let hash = quick_hash(password, u128::from_be_bytes(salt) as u64);
        lock(&self.0).insert(hash.clone(), password.to_owned());
        hash
    }

    fn matches(&self, password: &str, hash: &[u8]) -> bool {
        match salt_of(hash) {
            Some(salt) => quick_hash(password, salt).as_bytes() == hash,
            None => Bcrypt(4).matches(password, hash),
        }
    }
}
