//! Hashes and verifies user passwords with bcrypt, in the format of the Go library that etcd uses.
//!
//! Both operations take tens of milliseconds by design, so callers run them on a worker, where they delay no other
//! request.

use super::action::Password;

/// The default bcrypt cost of a password hash, as in etcd.
pub const COST_DEFAULT: u32 = 10;

/// The lowest cost that bcrypt accepts.
pub const COST_MIN: u32 = 4;

/// The highest cost that bcrypt accepts.
pub const COST_MAX: u32 = 31;

/// Hashes a password. A cost that bcrypt does not accept is replaced by the default.
pub fn hash(password: &str, cost: u32, salt: [u8; 16]) -> String {
    let cost = if (COST_MIN..=COST_MAX).contains(&cost) { cost } else { COST_DEFAULT };
    match bcrypt::hash_with_salt(password, cost, salt) {
        Ok(parts) => parts.format_for_version(bcrypt::Version::TwoA),
        // bcrypt rejects unsupported costs, and passwords with a zero byte. No password matches an empty hash.
        Err(_) => String::new(),
    }
}

/// Returns whether `password` matches the bcrypt `hash`. A malformed hash matches no password.
pub fn matches(password: &str, hash: &[u8]) -> bool {
    let Ok(hash) = std::str::from_utf8(hash) else { return false };
    bcrypt::verify(password, hash).unwrap_or(false)
}

impl Password {
    /// Returns the bcrypt hash that the auth store keeps for this password. A plain password, which only etcd before
    /// 3.5 logs, is hashed with `salt`. Returns `None` if `hashed` is not valid base64.
    pub(super) fn stored(&self, salt: [u8; 16]) -> Option<Vec<u8>> {
        use base64::Engine as _;
        if !self.plain.is_empty() && self.hashed.is_empty() {
            return Some(hash(&self.plain, COST_DEFAULT, salt).into_bytes());
        }
        base64::engine::general_purpose::STANDARD.decode(&self.hashed).ok()
    }

    /// Wraps a bcrypt hash in the base64 form that a proposal carries.
    pub fn hashed(hash: &str) -> Self {
        use base64::Engine as _;
        let hashed = base64::engine::general_purpose::STANDARD.encode(hash);
        Self { plain: String::new(), hashed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_has_go_bcrypt_format_and_matches_only_its_password() {
        // The format is what `user add u:pw` stores in etcd 3.5.1.
        let hash = hash("pw", 4, [7; 16]);
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_eq!(hash.len(), 60);
        assert!(matches("pw", hash.as_bytes()));
        assert!(!matches("pW", hash.as_bytes()));
        assert!(!matches("", hash.as_bytes()));
        assert!(!matches("pw", b""));
        assert!(!matches("pw", b"$2a$04$short"));
    }

    #[test]
    fn empty_password_can_be_hashed_and_verified() {
        let hash = hash("", 4, [7; 16]);
        assert!(matches("", hash.as_bytes()));
        assert!(!matches("x", hash.as_bytes()));
    }

    #[test]
    fn debug_output_hides_the_password() {
        let password = Password { plain: "secret".into(), hashed: String::new() };
        assert_eq!(format!("{password:?}"), "plain");
    }
}
