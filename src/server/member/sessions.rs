//! A member's users' sessions: the tokens that the member knows, and the workers that hash and compare passwords.
//! Passwords have their own workers because hashing takes long.

use std::sync::Arc;

use bytes::Bytes;

use super::blocking_pool::BlockingPool;
use crate::{
    auth::{Session, Tokens},
    error::Refusal,
    runtime::{Entropy, Runtime},
    server::{
        api::{Asker, LogLimit},
        limits::Limit,
        settings::{MemberOptions, PasswordHasher, TokenSigner},
    },
    sync::{Mutex, lock},
    types::Instant,
};

/// How many passwords are hashed or compared at the same time. Like the readers, they take half of the
/// processors, but at least two. At a lower priority instead, they would starve on a busy machine.
const PASSWORD_WORKERS_MAX: usize = 4;

/// How many passwords may wait. Beyond that, clients that have many waiting passwords are refused.
const PASSWORDS_WAITING_MAX: usize = 4_096;

/// How many letters a simple token begins with.
const NONCE_LETTERS: usize = 16;

pub(crate) struct Sessions {
    tokens: Mutex<Tokens>,
    passwords: BlockingPool,
    hasher: Arc<dyn PasswordHasher>,
    signer: Option<Arc<dyn TokenSigner>>,
    /// Limits the log's lines about invalid tokens.
    pub invalid_tokens: Arc<LogLimit>,
}

impl Sessions {
    pub fn new<R: Runtime>(runtime: &R, options: &MemberOptions) -> Self {
        Self {
            tokens: Mutex::new(Tokens::new(options.token_ttl.as_millis() as u64)),
            passwords: BlockingPool::start(
                runtime,
                "password",
                options.readers.clamp(2, PASSWORD_WORKERS_MAX),
                PASSWORDS_WAITING_MAX,
            ),
            hasher: options.password_hasher.clone(),
            signer: options.token_signer.clone(),
            invalid_tokens: LogLimit::new("invalid auth tokens"),
        }
    }

    /// Records the tokens that applied entries created or ended. Must be called before readers see the changed
    /// users: a token that has ended must not be accepted at the newer revision.
    pub fn note(&self, sessions: Vec<Session>, now: Instant) {
        if sessions.is_empty() {
            return;
        }
        let mut tokens = lock(&self.tokens);
        sessions.into_iter().for_each(|session| tokens.note(session, now));
        if tokens.is_full() {
            Limit::Tokens.reached();
        }
    }

    /// Forgets all tokens: authorization was turned off, or a snapshot stands for entries that may have ended them.
    pub fn end_all(&self) {
        lock(&self.tokens).clear();
    }

    /// Signs tokens. None if tokens are simple.
    pub fn signer(&self) -> Option<&dyn TokenSigner> {
        self.signer.as_deref()
    }

    /// The user that a simple token stands for.
    pub fn user_of(&self, token: &str, now: Instant) -> Option<String> {
        lock(&self.tokens).user_of(token, now)
    }

    /// Hashes a password with a new salt.
    pub async fn hash(
        &self,
        password: String,
        entropy: &impl Entropy,
        asker: Asker,
    ) -> Result<String, Refusal> {
        let (one, two) = (entropy.next_u64(), entropy.next_u64());
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&one.to_le_bytes());
        salt[8..].copy_from_slice(&two.to_le_bytes());
        let hasher = self.hasher.clone();
        self.passwords.run(asker, move || Some(hasher.hash(&password, salt))).await
    }

    /// Whether a password is the one that was hashed.
    pub async fn matches(&self, password: String, hash: Bytes, asker: Asker) -> Result<bool, Refusal> {
        let hasher = self.hasher.clone();
        self.passwords.run(asker, move || Some(hasher.matches(&password, &hash))).await
    }
}

/// Returns the random letters that a new token begins with.
pub(crate) fn new_nonce(entropy: &impl Entropy) -> String {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let bytes = std::iter::repeat_with(|| entropy.next_u64().to_le_bytes()).flatten();
    // Only bytes below 208, which is 4 * 52, so that each letter is as likely as any other.
    let letters = bytes.filter(|byte| *byte < 208).map(|byte| LETTERS[usize::from(byte) % 52]);
    letters.take(NONCE_LETTERS).map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    #[derive(Clone)]
    struct Counting(Arc<AtomicU64>);

    impl Entropy for Counting {
        fn next_u64(&self) -> u64 {
            self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed)
        }
    }

    #[test]
    fn a_nonce_is_sixteen_letters() {
        let entropy = Counting(Arc::new(AtomicU64::new(u64::MAX)));
        let (one, two) = (new_nonce(&entropy), new_nonce(&entropy));
        assert_eq!((one.len(), two.len()), (16, 16));
        assert!((one.clone() + &two).bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, two);
        let many: String = (0..100).map(|_| new_nonce(&entropy)).collect();
        assert!(('a'..='z').chain('A'..='Z').all(|letter| many.contains(letter)), "{many}");
    }
}
