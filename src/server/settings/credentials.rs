//! The traits through which a member signs auth tokens and hashes passwords. The operator configures their
//! implementations with `--auth-token` and `--bcrypt-cost`.

use crate::{auth::password, error::Refusal};

/// Creates and verifies signed auth tokens (`--auth-token jwt`). Unlike simple tokens, these need no state on the
/// members.
pub trait TokenSigner: std::fmt::Debug + Send + Sync {
    /// Creates a token for `user` at the auth revision `revision`. `unix_seconds` is the current time. Returns `None`
    /// if there is no signing key.
    fn sign(&self, user: &str, revision: u64, unix_seconds: u64) -> Option<String>;

    /// Verifies a token at the time `unix_seconds`, and returns its user name and auth revision. Returns `None` if the
    /// signature is invalid or the token has expired.
    fn verify(&self, token: &str, unix_seconds: u64) -> Option<(String, u64)>;

    /// Returns the error response for a client when [`sign`](Self::sign) can't create a token.
    fn refusal(&self) -> Refusal {
        Refusal::VerifyOnly
    }
}

/// Hashes users' passwords, and verifies passwords against stored hashes.
pub trait PasswordHasher: std::fmt::Debug + Send + Sync {
    /// Returns the salted hash of `password`, in the form that is stored in the user's record.
    fn hash(&self, password: &str, salt: [u8; 16]) -> String;

    /// Returns whether `password` matches the stored `hash`.
    fn matches(&self, password: &str, hash: &[u8]) -> bool;
}

/// A password hasher that uses bcrypt, as etcd does. The field is the cost factor (`--bcrypt-cost`).
#[derive(Clone, Copy, Debug)]
pub struct Bcrypt(pub u32);

impl PasswordHasher for Bcrypt {
    fn hash(&self, password: &str, salt: [u8; 16]) -> String {
        password::hash(password, self.0, salt)
    }

    fn matches(&self, password: &str, hash: &[u8]) -> bool {
        password::matches(password, hash)
    }
}
