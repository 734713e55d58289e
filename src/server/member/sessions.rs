//! A member's local authentication state: the simple tokens that it knows, and the workers that hash and compare
//! passwords. Passwords have their own workers because hashing is slow.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    blocking_pool::BlockingPool,
    login_cache::{self, Login, LoginCache},
};
use crate::{
    auth::{Session, Tokens},
    error::Refusal,
    runtime::{Entropy, Runtime},
    server::{
        api::{LogLimit, Requester},
        limits::Limit,
        settings::{MemberOptions, PasswordHasher, TokenSigner},
    },
    sync::{Mutex, lock},
    types::Instant,
};

/// The maximum number of threads that hash or compare passwords. Like the reader threads, they use half of the
/// processors, but at least two. They are limited in number, not in priority, because at a low priority they would
/// starve on a busy machine.
const PASSWORD_WORKERS_MAX: usize = 4;

/// The queue limit for password hashing jobs. Beyond it, clients that already have many queued jobs are rejected.
const PASSWORDS_WAITING_MAX: usize = 4_096;

/// The number of random letters at the start of a simple auth token.
const NONCE_LETTERS: usize = 16;

pub(crate) struct Sessions {
    tokens: Mutex<Tokens>,
    passwords: BlockingPool,
    hasher: Arc<dyn PasswordHasher>,
    logins: Arc<Mutex<LoginCache>>,
    signer: Option<Arc<dyn TokenSigner>>,
    /// Rate-limits the log messages about invalid auth tokens.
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
            logins: Arc::new(Mutex::new(LoginCache::new(runtime.entropy().secret_key()))),
            signer: options.token_signer.clone(),
            invalid_tokens: LogLimit::new("invalid auth tokens"),
        }
    }

    /// Records the simple tokens that applied entries have created or invalidated. Must be called before readers see
    /// the changed users, so that an invalidated token is never accepted at the newer auth revision.
    pub fn note(&self, sessions: Vec<Session>, now: Instant) {
        if sessions.is_empty() {
            return;
        }
        let mut tokens = lock(&self.tokens);
        for session in sessions {
            tokens.note(session, now);
        }
        if tokens.is_full() {
            Limit::Tokens.record_reached();
        }
    }

    /// Invalidates all simple tokens. Called when auth is disabled, or when a snapshot replaces entries that may have
    /// invalidated tokens.
    pub fn end_all(&self) {
        lock(&self.tokens).clear();
    }

    /// Returns the signer of auth tokens, or `None` if the member uses simple tokens.
    pub fn signer(&self) -> Option<&dyn TokenSigner> {
        self.signer.as_deref()
    }

    /// Returns the name of the user that a simple token belongs to, or `None` if the token is unknown or has expired.
    pub fn user_of(&self, token: &str, now: Instant) -> Option<String> {
        lock(&self.tokens).user_of(token, now)
    }

    /// Hashes a password with a new salt.
    pub async fn hash(
        &self,
        password: String,
        entropy: &impl Entropy,
        requester: Requester,
    ) -> Result<String, Refusal> {
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&entropy.next_u64().to_le_bytes());
        salt[8..].copy_from_slice(&entropy.next_u64().to_le_bytes());
        let hasher = self.hasher.clone();
        self.passwords.run(requester, move || Some(hasher.hash(&password, salt))).await
    }

    /// Returns whether `password` matches the `hash` that is stored for `requester.user`. The comparison runs on a
    /// password worker, and skips bcrypt if the same login has succeeded recently.
    pub async fn matches(
        &self,
        password: String,
        hash: Bytes,
        requester: Requester,
        now: Instant,
    ) -> Result<bool, Refusal> {
        let hasher = self.hasher.clone();
        let logins = self.logins.clone();
        let user = requester.user.clone();
        // A queued job is cancelled when its caller leaves. If the cache were asked before the queue, a guesser could
        // abandon each attempt that gets no response at once, and would never pay for bcrypt.
        let compare = move || {
            let login = Login { user: &user, hash: &hash, password: &password };
            Some(login_cache::verify(&logins, &*hasher, login, now))
        };
        self.passwords.run(requester, compare).await
    }
}

/// Returns the random letters that a new simple token begins with.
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
        let one = new_nonce(&entropy);
        let two = new_nonce(&entropy);
        assert_eq!((one.len(), two.len()), (16, 16));
        assert!((one.clone() + &two).bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, two);
        let many: String = (0..100).map(|_| new_nonce(&entropy)).collect();
        assert!(('a'..='z').chain('A'..='Z').all(|letter| many.contains(letter)), "{many}");
    }
}
