//! The keys of a simulated encrypted backup, and their rolling rotation.
//!
//! `age` draws random bytes of a random length, so its output would differ between two runs of a seed. The cipher here
//! only flips bits, by a pattern that differs for each key.

use std::{io, sync::Arc};

use bytes::Bytes;
use kontiki::{
    archive::BackupKeys,
    internals::{self, Filter, Key, KeyId},
};

/// How many keys a run rotates through.
const KEYS: u8 = 4;

/// After how many starts of members the operator moves the next key to the top of the key file.
const STARTS_PER_KEY: u64 = 2;

struct FlippingKey(u8);

impl Key for FlippingKey {
    fn id(&self) -> KeyId {
        KeyId::of(&format!("age1{:016}", self.0)).expect("it has the form of an id")
    }

    fn encryptor(&self) -> io::Result<Box<dyn Filter>> {
        Ok(self.decryptor())
    }

    fn decryptor(&self) -> Box<dyn Filter> {
        Box::new(Flip { pattern: self.0, output: Vec::new() })
    }
}

struct Flip {
    pattern: u8,
    output: Vec<u8>,
}

impl Filter for Flip {
    fn push(&mut self, chunk: Bytes) {
        self.output.extend(chunk.iter().map(|byte| byte ^ self.pattern));
    }

    fn end(&mut self) {}

    fn pull(&mut self) -> io::Result<Option<Bytes>> {
        let output = std::mem::take(&mut self.output);
        Ok(if output.is_empty() { None } else { Some(output.into()) })
    }
}

/// Returns the key file of a member that starts after `starts` others. It has all keys, and an ever later one first.
pub(crate) fn after_starts(starts: u64) -> BackupKeys {
    let mut keys: Vec<Arc<dyn Key>> = Vec::new();
    for pattern in 1..=KEYS {
        keys.push(Arc::new(FlippingKey(pattern)));
    }
    let rotations = (starts / STARTS_PER_KEY).min(u64::from(KEYS) - 1);
    keys.rotate_left(rotations as usize);
    internals::backup_keys(keys)
}
