//! Remembers recent successful logins, so that a repeated one with the right password skips bcrypt. This module does no
//! I/O.
//!
//! An entry is an HMAC of the user, the stored hash and the password, under a key that exists only in this process. So
//! a changed password matches no entry. Wrong passwords are never remembered, and each costs a whole bcrypt.

use std::collections::BTreeMap;

use hmac::{Hmac, Mac as _};
use sha2::Sha256;

use crate::{
    server::settings::PasswordHasher,
    sync::{Mutex, lock},
    types::Instant,
};

/// For how many milliseconds an entry stays after its password was checked with bcrypt. Using it does not extend that.
const LIFETIME_MS: u64 = 600_000;

/// The maximum number of users with an entry. While it is reached, other users' logins are not remembered.
const USERS_MAX: usize = 4_096;

/// What a client has claimed, and what the member has stored for that user.
#[derive(Clone, Copy)]
pub(super) struct Login<'a> {
    pub user: &'a str,
    pub hash: &'a [u8],
    pub password: &'a str,
}

/// Returns whether the password of `login` is right. Unless `cache` knows that, it asks `hasher`, which takes long.
pub(super) fn verify(
    cache: &Mutex<LoginCache>,
    hasher: &dyn PasswordHasher,
    login: Login<'_>,
    now: Instant,
) -> bool {
    if lock(cache).contains(login, now) {
        return true;
    }
    let matches = hasher.matches(login.password, login.hash);
    if matches {
        lock(cache).insert(login, now);
    }
    matches
}

struct Entry {
    tag: [u8; 32],
    expires: Instant,
}

pub(super) struct LoginCache {
    key: [u8; 32],
    entries: BTreeMap<String, Entry>,
}

impl LoginCache {
    pub fn new(key: [u8; 32]) -> Self {
        Self { key, entries: BTreeMap::new() }
    }

    /// Returns whether `login` has succeeded recently.
    fn contains(&mut self, login: Login<'_>, now: Instant) -> bool {
        self.entries.retain(|_, entry| now < entry.expires);
        let Some(entry) = self.entries.get(login.user) else { return false };
        // `verify_slice` compares in constant time.
        self.hmac(login).verify_slice(&entry.tag).is_ok()
    }

    /// Remembers `login`, whose password bcrypt has accepted.
    fn insert(&mut self, login: Login<'_>, now: Instant) {
        if self.entries.len() >= USERS_MAX && !self.entries.contains_key(login.user) {
            return;
        }
        let tag = self.hmac(login).finalize().into_bytes().into();
        self.entries.insert(login.user.to_owned(), Entry { tag, expires: now.after(LIFETIME_MS) });
    }

    fn hmac(&self, login: Login<'_>) -> Hmac<Sha256> {
        let mut hmac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC takes a key of any length");
        for field in [login.user.as_bytes(), login.hash, login.password.as_bytes()] {
            hmac.update(&(field.len() as u64).to_le_bytes());
            hmac.update(field);
        }
        hmac
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOGIN: Login<'_> = Login { user: "ann", hash: b"hash", password: "right" };

    #[test]
    fn entry_matches_only_its_user_hash_and_password_until_it_expires() {
        let mut cache = LoginCache::new([7; 32]);
        assert!(!cache.contains(LOGIN, Instant(0)));
        cache.insert(LOGIN, Instant(0));
        let others = [
            Login { user: "bob", ..LOGIN },
            Login { hash: b"changed", ..LOGIN },
            Login { password: "wrong", ..LOGIN },
            Login { hash: b"hashr", password: "ight", ..LOGIN },
        ];
        assert!(!others.into_iter().any(|other| cache.contains(other, Instant(1))));
        assert!(cache.contains(LOGIN, Instant(LIFETIME_MS - 1)));
        assert!(!cache.contains(LOGIN, Instant(LIFETIME_MS)));
        assert!(cache.entries.is_empty());
    }

    #[test]
    fn each_guess_is_hashed_and_evicts_nothing() {
        #[derive(Debug, Default)]
        struct Counting(Mutex<u32>);

        impl PasswordHasher for Counting {
            fn hash(&self, password: &str, _: [u8; 16]) -> String {
                password.to_owned()
            }

            fn matches(&self, password: &str, _: &[u8]) -> bool {
                *lock(&self.0) += 1;
                password == LOGIN.password
            }
        }

        let cache = Mutex::new(LoginCache::new([7; 32]));
        let hasher = Counting::default();
        let results = ["right", "right", "guess", "guess", "right"].map(|password| {
            let is_right = verify(&cache, &hasher, Login { password, ..LOGIN }, Instant(0));
            (is_right, *lock(&hasher.0))
        });
        assert_eq!(results, [(true, 1), (true, 1), (false, 2), (false, 3), (true, 3)]);
    }

    #[test]
    fn full_cache_keeps_its_entries() {
        let mut cache = LoginCache::new([7; 32]);
        for number in 0..USERS_MAX {
            cache.insert(Login { user: &number.to_string(), ..LOGIN }, Instant(0));
        }
        cache.insert(LOGIN, Instant(0));
        assert!(!cache.contains(LOGIN, Instant(0)));
        assert!(cache.contains(Login { user: "0", ..LOGIN }, Instant(0)));
    }
}
