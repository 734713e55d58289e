//! The id of a backup's key, as it stands in the names of encrypted objects.

use std::fmt;

/// How many characters of a public key identify it. That leaves at least 65 random bits.
const ID_BYTES: usize = 20;

/// What identifies a key in object names and messages: the beginning of its public key, such as
/// `age1ql3z7hjy54pw3hyw`. The whole public key stays out of the archive, because anybody could encrypt to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId([u8; ID_BYTES]);

impl KeyId {
    /// Returns the id of `public_key`, which may itself be an id. Returns `None` for other text.
    pub fn of(public_key: &str) -> Option<Self> {
        let id: [u8; ID_BYTES] = *public_key.as_bytes().first_chunk()?;
        let is_bech32 = id.iter().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        if id.starts_with(b"age1") && is_bech32 { Some(Self(id)) } else { None }
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}
