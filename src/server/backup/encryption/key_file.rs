//! Reads the file of `--backup-key-file`, which is an identity file of `age`: one secret key on each line, and comments
//! after `#`. No message quotes a line of it.
#![allow(deprecated, reason = "X25519 keys are the only ones that age reads before its version 1.3")]
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

use std::{io, path::Path, sync::Arc};

use age::{Identity, Recipient, pq, secrecy::ExposeSecret as _, x25519};

use super::stream::{Decryptor, Encryptor};
use crate::{
    archive::{BackupKeys, Filter, KeyId, keys::Key},
    error::Fault,
    go,
};

/// The maximum size of a key file. It is enough for hundreds of keys.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A public key, which is enough to encrypt a backup.
pub(crate) struct PublicKey {
    id: KeyId,
    recipient: Box<dyn Recipient + Send + Sync>,
}

impl PublicKey {
    fn new(recipient: impl Recipient + ToString + Send + Sync + 'static) -> Self {
        let id = KeyId::of(&recipient.to_string()).expect("a public key of age begins with age1");
        Self { id, recipient: Box::new(recipient) }
    }

    fn parse(line: &str) -> Option<Self> {
        if let Ok(recipient) = line.parse::<x25519::Recipient>() {
            return Some(Self::new(recipient));
        }
        line.parse::<pq::Recipient>().ok().map(Self::new)
    }

    /// Returns the first key of the key file at `path`, which may be a secret or a public one.
    pub fn read_first(path: &Path) -> Result<Self, Fault> {
        let text = read_text(path)?;
        let (number, line) = key_lines(&text).next().ok_or_else(|| has_no_key(path))?;
        match SecretKey::parse(line) {
            Some(secret) => Ok(secret.public),
            None => Self::parse(line).ok_or_else(|| invalid_line(path, number)),
        }
    }

    /// Returns a filter that compresses and encrypts one backup.
    pub fn encryptor(&self) -> io::Result<Box<dyn Filter>> {
        Ok(Box::new(Encryptor::new(self.id, &*self.recipient)?))
    }
}

struct SecretKey {
    public: PublicKey,
    identity: Arc<dyn Identity + Send + Sync>,
}

impl SecretKey {
    fn parse(line: &str) -> Option<Self> {
        if let Ok(identity) = line.parse::<x25519::Identity>() {
            return Some(Self { public: PublicKey::new(identity.to_public()), identity: Arc::new(identity) });
        }
        let identity = line.parse::<pq::Identity>().ok()?;
        Some(Self { public: PublicKey::new(identity.to_public()), identity: Arc::new(identity) })
    }
}

impl Key for SecretKey {
    fn id(&self) -> KeyId {
        self.public.id
    }

    fn encryptor(&self) -> io::Result<Box<dyn Filter>> {
        self.public.encryptor()
    }

    fn decryptor(&self) -> Box<dyn Filter> {
        Box::new(Decryptor::new(Arc::clone(&self.identity)))
    }
}

impl BackupKeys {
    /// Reads the secret keys in the file at `path`, which has the format of `age-keygen`.
    ///
    /// # Errors
    /// Fails if the file can't be read, has no key, or has a line that is neither a secret key nor a comment.
    pub fn read(path: &Path) -> Result<Self, Fault> {
        let text = read_text(path)?;
        let mut keys: Vec<Arc<dyn Key>> = Vec::new();
        for (number, line) in key_lines(&text) {
            match SecretKey::parse(line) {
                Some(key) => keys.push(Arc::new(key)),
                None if PublicKey::parse(line).is_some() => {
                    let why =
                        format!("line {number} is a public key, which can't decrypt: give the secret key");
                    return Err(refusal(path, &why));
                }
                None => return Err(invalid_line(path, number)),
            }
        }
        if keys.is_empty() {
            return Err(has_no_key(path));
        }
        Ok(Self::new(keys))
    }
}

/// A freshly generated key.
pub(crate) struct NewKey {
    pub public_key: String,
    /// The content of its key file.
    pub file_text: String,
}

impl NewKey {
    pub fn generate() -> Self {
        let identity = x25519::Identity::generate();
        let public_key = identity.to_public().to_string();
        let file_text = format!("# public key: {public_key}\n{}\n", identity.to_string().expose_secret());
        Self { public_key, file_text }
    }
}

#[allow(clippy::disallowed_methods, reason = "the operator's file, which may be a pipe")]
fn read_text(path: &Path) -> Result<String, Fault> {
    use io::Read as _;

    if path.as_os_str().is_empty() {
        return Err(Fault::Refused("--backup-key-file is given, but its value is empty".into()));
    }
    let mut bytes = Vec::new();
    // One byte more than the limit is read, to detect a file that exceeds it.
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| refusal(path, &go::io_text(&error)))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(refusal(path, "it is too large for a key file"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the lines that are neither empty nor comments, each with its number.
fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // Joined files may each begin with a byte order mark.
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

fn refusal(path: &Path, why: &str) -> Fault {
    Fault::Refused(format!("--backup-key-file {}: {why}", path.display()))
}

fn has_no_key(path: &Path) -> Fault {
    refusal(path, "it has no key")
}

fn invalid_line(path: &Path, number: usize) -> Fault {
    let why = format!(
        "line {number} is no key. A key is a line that begins with AGE-SECRET-KEY-, without a passphrase"
    );
    refusal(path, &why)
}
