//! Keeps a member's simple auth tokens, which the API uses to identify the user of a request. A token consists of 16
//! letters, a dot, and the index of the log entry that issued it.
//!
//! Since 3.5.3, etcd writes the index of the preceding entry instead, because it uses its consistent index, which
//! advances only after the entry is applied. Earlier versions and Kontiki write the entry's own index. Each etcd
//! version accepts only its own form; Kontiki accepts both.

use std::collections::{BTreeMap, BTreeSet};

use super::change::Session;
use crate::types::{Index, Instant};

/// The default time after which an unused token expires, in milliseconds: 300 s, as in etcd.
const TTL_DEFAULT_MS: u64 = 300_000;

/// The maximum number of simple tokens that a member keeps. Beyond that, the least recently used token is evicted.
const TOKENS_MAX: usize = 1 << 20;

/// Using a token postpones its expiry only if that gains at least this many milliseconds, so that frequent uses cause
/// few updates.
const REFRESH_MIN_MS: u64 = 500;

/// The simple tokens that one member accepts, each with its user. A token expires when it has been unused for the TTL.
#[derive(Clone, Debug)]
pub struct Tokens {
    ttl_ms: u64,
    tokens_max: usize,
    tokens: BTreeMap<String, TokenInfo>,
    expiries: BTreeSet<(Instant, String)>,
}

#[derive(Clone, Debug)]
struct TokenInfo {
    user: String,
    expires_at: Instant,
}

impl Tokens {
    /// Creates an empty token store. A token expires `ttl_ms` milliseconds after its last use; 0 selects the default of
    /// 300 s.
    pub fn new(ttl_ms: u64) -> Self {
        let ttl_ms = if ttl_ms == 0 { TTL_DEFAULT_MS } else { ttl_ms };
        Self { ttl_ms, tokens_max: TOKENS_MAX, tokens: BTreeMap::new(), expiries: BTreeSet::new() }
    }

    /// Issues or revokes tokens, as the `session` change from an applied log entry demands.
    pub fn note(&mut self, session: Session, now: Instant) {
        match session {
            Session::Issued { token, user } => self.issue(token, user, now),
            Session::Ended(user) => {
                self.tokens.retain(|_, info| info.user != user);
                self.expiries.retain(|(_, token)| self.tokens.contains_key(token));
            }
            Session::AllEnded => self.clear(),
        }
    }

    /// Removes all tokens.
    pub fn clear(&mut self) {
        self.tokens.clear();
        self.expiries.clear();
    }

    /// Returns whether the store is at capacity, so that issuing a token would evict another.
    #[doc(hidden)]
    pub fn is_full(&self) -> bool {
        self.tokens.len() >= self.tokens_max
    }

    fn issue(&mut self, token: String, user: String, now: Instant) {
        self.remove_expired(now);
        if self.is_full()
            && let Some((_, idle)) = self.expiries.pop_first()
        {
            self.tokens.remove(&idle);
        }
        let expires_at = now.after(self.ttl_ms);
        if let Some(info) = self.tokens.insert(token.clone(), TokenInfo { user, expires_at }) {
            self.expiries.remove(&(info.expires_at, token.clone()));
        }
        self.expiries.insert((expires_at, token));
    }

    /// Returns the name of the user that `token` belongs to, and restarts the token's TTL. Returns `None` if the token
    /// is unknown or has expired.
    pub fn user_of(&mut self, token: &str, now: Instant) -> Option<String> {
        self.remove_expired(now);
        // An unknown token may be etcd's form of a known one, with the index of the preceding entry.
        let own_form;
        let token = if self.tokens.contains_key(token) {
            token
        } else {
            own_form = with_index_offset(token, 1)?;
            &own_form
        };
        let info = self.tokens.get_mut(token)?;
        let expires_at = now.after(self.ttl_ms);
        if expires_at.since(info.expires_at) >= REFRESH_MIN_MS {
            self.expiries.remove(&(info.expires_at, token.to_owned()));
            info.expires_at = expires_at;
            self.expiries.insert((expires_at, token.to_owned()));
        }
        Some(info.user.clone())
    }

    fn remove_expired(&mut self, now: Instant) {
        while let Some((expires_at, _)) = self.expiries.first()
            && *expires_at < now
        {
            if let Some((_, token)) = self.expiries.pop_first() {
                self.tokens.remove(&token);
            }
        }
    }

    /// Returns the number of stored tokens.
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Returns whether no tokens are stored.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }
}

/// Returns the index of the log entry that issued a simple token, or `None` if `token` is not a simple token.
pub fn index_of(token: &str) -> Option<Index> {
    let (_, index) = token.split_once('.')?;
    // `parse` alone would accept a leading `+`.
    if !index.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    index.parse().ok().map(Index)
}

/// Converts a simple token to the form that etcd 3.5.3 and later issue for the same login, whose log index is one
/// lower. Returns `None` if `token` is not a simple token.
#[doc(hidden)]
pub fn with_preceding_index(token: &str) -> Option<String> {
    with_index_offset(token, -1)
}

/// Returns whether this etcd version ends its simple tokens with the index of the log entry before the one that issued
/// them.
#[doc(hidden)]
pub fn uses_preceding_index(etcd_version: [u32; 3]) -> bool {
    etcd_version >= [3, 5, 3]
}

/// Returns `token` with `by` added to its log index, or `None` if it is not a simple token or the index overflows.
fn with_index_offset(token: &str, by: i64) -> Option<String> {
    let (nonce, digits) = token.split_once('.')?;
    let index = index_of(token)?.0;
    // An index with leading zeros must not become a valid token.
    if index.to_string() != digits {
        return None;
    }
    let shifted_index = index.checked_add_signed(by)?;
    Some(format!("{nonce}.{shifted_index}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issued(token: &str, user: &str) -> Session {
        Session::Issued { token: token.into(), user: user.into() }
    }

    #[test]
    fn token_expires_only_when_unused_for_the_ttl() {
        let mut tokens = Tokens::new(1_000);
        tokens.note(issued("a.1", "u"), Instant(0));
        for now in [600, 1_200, 2_000] {
            assert_eq!(tokens.user_of("a.1", Instant(now)).as_deref(), Some("u"), "at {now}");
        }
        assert_eq!(tokens.user_of("a.1", Instant(3_001)), None);
        assert!(tokens.is_empty());
        assert!(tokens.expiries.is_empty());
    }

    #[test]
    fn tokens_are_revoked_per_user_or_all_at_once() {
        let mut tokens = Tokens::new(0);
        for (token, user) in [("a.1", "u"), ("b.2", "v"), ("c.3", "u"), ("d.4", "w")] {
            tokens.note(issued(token, user), Instant(5));
        }
        tokens.note(Session::Ended("u".into()), Instant(5));
        assert_eq!(tokens.user_of("a.1", Instant(5)), None);
        assert_eq!(tokens.user_of("b.2", Instant(5)).as_deref(), Some("v"));
        assert_eq!((tokens.len(), tokens.expiries.len()), (2, 2));
        tokens.note(Session::AllEnded, Instant(5));
        assert!(tokens.is_empty() && tokens.expiries.is_empty());
    }

    #[test]
    fn least_recently_used_token_is_evicted_at_capacity() {
        let mut tokens = Tokens { tokens_max: 2, ..Tokens::new(10_000) };
        tokens.note(issued("a.1", "u"), Instant(0));
        tokens.note(issued("b.2", "u"), Instant(1));
        assert!(tokens.user_of("a.1", Instant(5_000)).is_some());
        tokens.note(issued("c.3", "u"), Instant(5_001));
        assert_eq!(tokens.user_of("b.2", Instant(5_001)), None);
        assert!(tokens.user_of("a.1", Instant(5_001)).is_some());
        assert_eq!((tokens.len(), tokens.expiries.len()), (2, 2));
    }

    #[test]
    fn token_is_accepted_with_own_or_preceding_index() {
        let mut tokens = Tokens::new(1_000);
        tokens.note(issued("a.10", "u"), Instant(0));
        assert_eq!(with_preceding_index("a.10").as_deref(), Some("a.9"));
        assert_eq!(tokens.user_of("a.9", Instant(900)).as_deref(), Some("u"));
        assert_eq!(tokens.user_of("a.10", Instant(1_800)).as_deref(), Some("u"));
        for other in ["a.8", "a.11", "a.09", "b.9", "a", "a.18446744073709551615"] {
            assert_eq!(tokens.user_of(other, Instant(1_800)), None, "{other}");
        }
        tokens.note(Session::Ended("u".into()), Instant(1_800));
        assert_eq!(tokens.user_of("a.9", Instant(1_800)), None);
    }

    #[test]
    fn index_of_parses_only_well_formed_tokens() {
        assert_eq!(index_of("IPYFgnYQqSffALtC.108"), Some(Index(108)));
        for wrong in ["", "abc", "a.b", "a.1.2", "a.", "a.-1", "a.+1", "a.99999999999999999999999"] {
            assert_eq!(index_of(wrong), None, "{wrong}");
        }
    }
}
