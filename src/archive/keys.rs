//! The keys of an encrypted archive, and the records with which the archive switches from one key to the next.
//!
//! The name of an encrypted object contains the [`KeyId`] of its key. So a reader knows that it lacks a key before it
//! reads a byte, and an object that fails to decrypt with the right key is damaged. The cipher itself is behind the
//! trait [`Key`]: production uses `age`, and the simulator a deterministic stand-in.

use std::{fmt, io, sync::Arc};

use bytes::{Bytes, BytesMut};

use super::{
    key_id::KeyId,
    names::{TIMELINES, number},
};
use crate::error::Fault;

/// Encrypts or decrypts one object, chunk by chunk. After each `push` and after `end`, call `pull` until it returns
/// `None`.
pub trait Filter: Send {
    /// Adds the next chunk of the input.
    fn push(&mut self, chunk: Bytes);

    /// Marks the end of the input.
    fn end(&mut self);

    /// Returns the next chunk of the output, or `None` if the input so far gives no more.
    fn pull(&mut self) -> io::Result<Option<Bytes>>;

    /// Returns all the output that the input so far gives.
    fn pull_all(&mut self) -> io::Result<Bytes> {
        let Some(first) = self.pull()? else { return Ok(Bytes::new()) };
        let Some(second) = self.pull()? else { return Ok(first) };
        let mut output = BytesMut::from(first);
        output.extend_from_slice(&second);
        while let Some(chunk) = self.pull()? {
            output.extend_from_slice(&chunk);
        }
        Ok(output.freeze())
    }
}

/// The filter of an object that is not encrypted.
#[derive(Default)]
pub(crate) struct Unchanged(Option<Bytes>);

impl Filter for Unchanged {
    fn push(&mut self, chunk: Bytes) {
        assert!(self.0.is_none(), "the previous chunk was not pulled");
        self.0 = Some(chunk);
    }

    fn end(&mut self) {}

    fn pull(&mut self) -> io::Result<Option<Bytes>> {
        Ok(self.0.take())
    }
}

/// Passes a whole object through `filter`.
pub(crate) fn filter_whole(mut filter: Box<dyn Filter>, object: Bytes) -> io::Result<Bytes> {
    filter.push(object);
    filter.end();
    filter.pull_all()
}

/// One secret key of a backup.
pub trait Key: Send + Sync {
    /// Returns the id that the names of this key's objects contain.
    fn id(&self) -> KeyId;

    /// Returns a filter that compresses and encrypts one object.
    fn encryptor(&self) -> io::Result<Box<dyn Filter>>;

    /// Returns a filter that reverses [`Self::encryptor`]. It fails if the object is damaged.
    fn decryptor(&self) -> Box<dyn Filter>;
}

/// The secret keys with which a member or a command reads backups. A member encrypts with the first, unless the
/// archive has already left that key behind. The default has no keys.
#[derive(Clone, Default)]
pub struct BackupKeys(Vec<Arc<dyn Key>>);

impl BackupKeys {
    pub(crate) fn new(keys: Vec<Arc<dyn Key>>) -> Self {
        Self(keys)
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|key| key.id())
    }

    /// Returns whether these keys can read an object that is encrypted with `key`, or is plain if that is `None`.
    pub(crate) fn can_read(&self, key: Option<KeyId>) -> bool {
        key.is_none_or(|key| self.ids().any(|id| id == key))
    }

    /// Returns the filter that decrypts `object`, whose name has `key`. Fails if that key is missing.
    pub(crate) fn decryptor(
        &self,
        object: &dyn fmt::Display,
        key: Option<KeyId>,
    ) -> Result<Box<dyn Filter>, Fault> {
        match key {
            None => Ok(Box::new(Unchanged::default())),
            Some(key) => Ok(self.find(object, key)?.decryptor()),
        }
    }

    /// Returns the filter that encrypts `object`, whose name has `key`. Fails if that key is missing.
    pub(crate) fn encryptor(
        &self,
        object: &dyn fmt::Display,
        key: Option<KeyId>,
    ) -> Result<Box<dyn Filter>, Fault> {
        let Some(key) = key else { return Ok(Box::new(Unchanged::default())) };
        self.find(object, key)?.encryptor().map_err(|error| Fault::io(format!("encrypt {object}"), error))
    }

    /// Returns the key `id`, or an error which says that `object` needs it.
    pub(crate) fn find(&self, object: &dyn fmt::Display, id: KeyId) -> Result<&dyn Key, Fault> {
        match self.0.iter().find(|key| key.id() == id) {
            Some(key) => Ok(&**key),
            None => Err(Fault::Refused(format!("{object} is encrypted with {}", self.describe_missing(id)))),
        }
    }

    /// Describes the key `id`, which is not among these keys, as the end of a sentence.
    pub(crate) fn describe_missing(&self, id: KeyId) -> String {
        if self.0.is_empty() {
            return format!("the key {id}: give its file with --backup-key-file");
        }
        let ids: Vec<String> = self.ids().map(|id| id.to_string()).collect();
        format!("the key {id}, but --backup-key-file has only {}: add that key to the file", ids.join(", "))
    }
}

impl fmt::Debug for BackupKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

/// The record that an archive's new objects are encrypted with `key` from now on, in all timelines. The greatest record
/// is in force. `Display` gives the name of its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeySwitch {
    /// Counts the archive's switches, from 1. Two members that switch at once may use the same number.
    pub number: u64,
    pub key: KeyId,
}

impl KeySwitch {
    /// Parses a full object name. Returns `None` unless it is exactly that of a switch.
    pub fn of_name(name: &str) -> Option<Self> {
        let file = name.strip_prefix(TIMELINES)?.strip_prefix("/key_")?;
        let (count, key) = file.split_once('_')?;
        let switch = Self { number: number(count)?, key: KeyId::of(key)? };
        if switch.to_string() == name { Some(switch) } else { None }
    }
}

impl fmt::Display for KeySwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TIMELINES}/key_{:04}_{}", self.number, self.key)
    }
}
