//! The encryption of backups: a backup is compressed with gzip, and then encrypted in the
//! [age](https://age-encryption.org/v1) format. So `age -d -i KEY FILE | gunzip` recovers it.
//!
//! | file | what it does |
//! |---|---|
//! | `key_file` | reads and generates keys |
//! | `stream` | encrypts and decrypts chunk by chunk |

mod key_file;
mod stream;
#[cfg(test)]
mod tests;

#[cfg(feature = "cli")]
pub(crate) use self::{
    key_file::{NewKey, PublicKey},
    stream::{HEADER_BYTES_MAX, is_encrypted, key_in_header},
};
