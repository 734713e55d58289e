//! A value that is read from files, and again whenever they change.
//!
//! Invariants: At most one thread at a time reads the files, so a disk that hangs holds one thread. Files that can't be
//! used leave the value as it was, and the log says why.

use std::{io, os::unix::fs::MetadataExt};

use super::certificates::FileError;
use crate::sync::{Mutex, lock};

/// Identifies the version of a file: its inode, its size, and the time of the inode's last change. A copy can't
/// preserve that time, unlike the time of modification.
type Stamp = Option<(u64, u64, i64, i64)>;

/// A value, and the versions of the files that it was read from.
#[derive(Debug)]
pub(super) struct Reloaded<T> {
    loaded: Mutex<Option<(Vec<Stamp>, T)>>,
    /// Locked while the files are read. Holds the last error.
    reading: Mutex<Option<FileError>>,
}

impl<T> Default for Reloaded<T> {
    fn default() -> Self {
        Self { loaded: Mutex::default(), reading: Mutex::default() }
    }
}

fn stamp(path: &str) -> Stamp {
    let found = std::fs::metadata(path).ok()?;
    Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}

impl<T: Clone> Reloaded<T> {
    /// The last value that was read, or why there is none.
    pub fn get(&self) -> io::Result<T> {
        let value = lock(&self.loaded).as_ref().map(|(_, value)| value.clone());
        value.ok_or_else(|| match self.reading.try_lock().as_deref() {
            Ok(Some(error)) => io::Error::other(error.to_string()),
            Ok(None) | Err(_) => io::Error::other("TLS files are still being loaded"),
        })
    }

    /// Calls `read` if the files at `paths` have changed, unless there is a value and another thread is reading.
    pub fn refresh(
        &self,
        paths: &[&str],
        read: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<(), FileError> {
        let has_value = lock(&self.loaded).is_some();
        let reading = if has_value { self.reading.try_lock().ok() } else { Some(lock(&self.reading)) };
        let Some(mut last_error) = reading else { return Ok(()) };
        // Take the stamps before reading the files, so that a change during the read is noticed next time.
        let stamps: Vec<Stamp> = paths.iter().copied().map(stamp).collect();
        if lock(&self.loaded).as_ref().is_some_and(|(known, _)| *known == stamps) {
            return Ok(());
        }
        let outcome = read().map(|value| *lock(&self.loaded) = Some((stamps, value)));
        if let Err(error) = &outcome
            && has_value
            && last_error.as_ref() != Some(error)
        {
            tracing::error!(%error, "failed to load TLS files; keeping the previous ones");
        }
        *last_error = outcome.clone().err();
        outcome
    }
}
