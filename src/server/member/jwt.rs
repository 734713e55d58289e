//! JWT auth tokens (`--auth-token jwt,…`), which are signed and so need not be stored by any member. This module parses
//! the flag and implements `TokenSigner`. The tokens have etcd's claims: the user, the auth revision, and the expiry
//! time. The permission check rejects a token with an older auth revision, as it does for simple tokens.

use std::{
    sync::{Arc, Once},
    time::Duration,
};

use serde_json::json;

use crate::{
    error::{Fault, Refusal},
    go,
    server::{
        net::pki::jwt::{Keys, TokenError},
        settings::TokenSigner,
    },
};

/// The audience that a JWT with an `aud` claim must name, unless `--auth-token` has an `aud` option.
const AUDIENCE_DEFAULT: &str = "etcd";

/// The lifetime of a JWT if `--auth-token` has no `ttl` option.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Parses the value of `--auth-token`, and returns the token signer that it selects. Returns `None` for simple tokens.
pub(crate) fn of_flag(value: &str) -> Result<Option<Arc<dyn TokenSigner>>, Fault> {
    parse_signer(value).map_err(|why| Fault::Refused(format!("--auth-token: {why}")))
}

fn parse_signer(value: &str) -> Result<Option<Arc<dyn TokenSigner>>, String> {
    let (kind, options) = value.split_once(',').unwrap_or((value, ""));
    // Only `jwt` uses its options. For the other types, only their syntax is checked.
    match kind {
        "" => {
            parse_options(options)?;
            Ok(Some(Arc::new(NoTokens)))
        }
        "simple" => {
            parse_options(options)?;
            Ok(None)
        }
        "jwt" => Ok(Some(Arc::new(Jwt::of_options(options)?))),
        other => Err(format!("unknown token type {other:?}: use simple or jwt")),
    }
}

/// The token signer for an empty `--auth-token`. It issues and accepts no tokens, so users can authenticate only by
/// client certificate.
#[derive(Debug)]
struct NoTokens;

impl TokenSigner for NoTokens {
    fn sign(&self, _: &str, _: u64, _: u64) -> Option<String> {
        None
    }

    fn verify(&self, _: &str, _: u64) -> Option<(String, u64)> {
        None
    }

    fn refusal(&self) -> Refusal {
        Refusal::AuthFailed
    }
}

/// Parses the comma-separated `name=value` options that follow the token type in `--auth-token`.
fn parse_options(options: &str) -> Result<Vec<(&str, &str)>, String> {
    options
        .split(',')
        .filter(|option| !option.is_empty())
        .map(|option| {
            option.split_once('=').ok_or_else(|| format!("invalid option {option:?}: use name=value"))
        })
        .collect()
}

/// Signs and verifies JWT auth tokens, with the keys and options from `--auth-token jwt,…`.
struct Jwt {
    keys: Keys,
    ttl: Duration,
    audience: String,
    audience_warning: Once,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt")
            .field("ttl", &self.ttl)
            .field("audience", &self.audience)
            .finish_non_exhaustive()
    }
}

impl Jwt {
    fn of_options(options: &str) -> Result<Self, String> {
        let mut public = Vec::new();
        let mut private = Vec::new();
        let mut method = None;
        let mut ttl = TTL_DEFAULT;
        let mut audience = AUDIENCE_DEFAULT;
        // An empty value means the default, as in etcd.
        for (name, value) in parse_options(options)?.into_iter().filter(|(_, value)| !value.is_empty()) {
            match name {
                "pub-key" => public = read(value)?,
                "priv-key" => private = read(value)?,
                "sign-method" => method = Some(value),
                "aud" => audience = value,
                "ttl" => {
                    let nanos = go::parse_nanoseconds(value).ok().and_then(|nanos| u64::try_from(nanos).ok());
                    let Some(nanos) = nanos else { return Err(format!("ttl: invalid duration {value:?}")) };
                    ttl = Duration::from_nanos(nanos);
                }
                other => tracing::warn!(option = other, "unknown option of --auth-token jwt"),
            }
        }
        let keys = Keys::new(method.ok_or("sign-method is missing")?, &private, &public)?;
        Ok(Self { keys, ttl, audience: audience.into(), audience_warning: Once::new() })
    }
}

/// Reads a JWT key file, once at startup. The file is the operator's and not part of the member's data, so it does not
/// go through the storage layer.
#[allow(clippy::disallowed_methods)]
fn read(path: &str) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("{path}: {error}"))
}

impl TokenSigner for Jwt {
    fn sign(&self, user: &str, revision: u64, unix_seconds: u64) -> Option<String> {
        // `unix_seconds` is rounded down, so round a fractional TTL up. Otherwise a token could be expired when it is
        // issued.
        let ttl = self.ttl.as_secs() + u64::from(self.ttl.subsec_nanos() > 0);
        let claims = json!({"exp": unix_seconds.saturating_add(ttl), "revision": revision, "username": user});
        self.keys.sign(claims.to_string().as_bytes())
    }

    fn verify(&self, token: &str, unix_seconds: u64) -> Option<(String, u64)> {
        let error = match self.keys.verify(token, &self.audience, unix_seconds) {
            Ok(claims) => return Some(claims),
            Err(error) => error,
        };
        if matches!(error, TokenError::Audience(_)) && !self.audience_warning.is_completed() {
            // etcd accepts these tokens, so the rejection would surprise their owner.
            self.audience_warning.call_once(|| {
                tracing::warn!(%error, "rejected a JWT token; to accept its audience, add aud=NAME to --auth-token");
            });
        } else {
            tracing::debug!(%error, "failed to parse a JWT token");
        }
        None
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;

    fn with_secret(secret: &str, options: &str) -> Result<Jwt, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        std::fs::write(&path, secret).expect("written");
        Jwt::of_options(&format!("priv-key={},{options}", path.display()))
    }

    #[test]
    fn token_identifies_its_user_until_it_expires() {
        let jwt = with_secret("s", "sign-method=HS256,ttl=1m").expect("good options");
        let token = jwt.sign("u", 7, 1_000).expect("signed");
        assert_eq!(jwt.verify(&token, 1_059), Some(("u".into(), 7)));
        assert_eq!(jwt.verify(&token, 1_060), None);
        assert_eq!(jwt.verify("nonsense", 1_000), None);
        let other = with_secret("t", "sign-method=HS256").expect("good options");
        assert_eq!(other.verify(&token, 1_000), None);
        let longer = with_secret("s", "sign-method=HS512").expect("good options");
        assert_eq!(longer.verify(&token, 1_000), None);
    }

    #[test]
    fn invalid_options_give_specific_errors() {
        let why = |options: &str| Jwt::of_options(options).expect_err("it is wrong");
        assert_eq!(why(""), "sign-method is missing");
        assert_eq!(why("sign-method=HS256"), "priv-key is missing");
        assert_eq!(why("x"), "invalid option \"x\": use name=value");
        assert!(why("sign-method=none").starts_with("unknown sign-method \"none\""));
        assert!(why("sign-method=RS256,priv-key=,ttl=").starts_with("priv-key is missing"));
        assert!(why("priv-key=/nosuch").starts_with("/nosuch: "));
        let why = with_secret("s", "sign-method=RS256,pub-key=/dev/null").expect_err("these are no keys");
        assert!(why.starts_with("priv-key: no private key found"), "{why}");
        assert!(of_flag("simple").is_ok_and(|signer| signer.is_none()));
        assert!(of_flag("paper").is_err() && of_flag("simple,x").is_err());
    }

    /// An Ed25519 private key that is used only in these tests. `PUBLIC` is its public key.
    const PRIVATE: &str = "MC4CAQAwBQYDK2VwBCIEICxxbMOJO0P/GJOO/gBygG61y68yBY6AvfumKhnBbkN0";
    const PUBLIC: &str = "MCowBQYDK2VwAyEAxTWk+p8cK3OZYXdncctNX6R/nOWIvKNDDO0SL1XcDCA=";
    /// An Ed25519 public key that does not match `PRIVATE`.
    const OTHER_PUBLIC: &str = "MCowBQYDK2VwAyEAfZJtDAXDFoc8FXN2CV2cjonw+iVQZrarTnzWVCSb5ik=";

    fn with_pair(private: Option<&str>, public: &str) -> Result<Jwt, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let mut options = "sign-method=EdDSA".to_owned();
        for (option, what, key) in [("priv-key", "PRIVATE", private), ("pub-key", "PUBLIC", Some(public))] {
            let Some(key) = key else { continue };
            let path = dir.path().join(option);
            let pem = format!("-----BEGIN {what} KEY-----\n{key}\n-----END {what} KEY-----\n");
            std::fs::write(&path, pem).expect("written");
            options += &format!(",{option}={}", path.display());
        }
        Jwt::of_options(&options)
    }

    #[test]
    fn private_and_public_key_must_match() {
        let both = with_pair(Some(PRIVATE), PUBLIC).expect("a pair");
        let token = both.sign("u", 7, 1_000).expect("signed");
        let reader = with_pair(None, PUBLIC).expect("one that signs nothing");
        assert_eq!(reader.sign("u", 7, 1_000), None);
        assert_eq!(reader.verify(&token, 1_000), Some(("u".into(), 7)));
        assert_eq!(with_pair(None, OTHER_PUBLIC).expect("as well").verify(&token, 1_000), None);
        let why = with_pair(Some(PRIVATE), OTHER_PUBLIC).expect_err("they are no pair");
        assert_eq!(why, "priv-key and pub-key do not match");
    }
}
