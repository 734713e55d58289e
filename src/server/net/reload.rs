//! Caches a value that is loaded from files, and reloads it when they change. `tls` uses it so that certificates, keys,
//! CAs and revocation lists can be replaced without a restart.
//!
//! Invariants: no lock is held while the files are read, so a hung disk does not delay those who only need the value.
//! If the new files are unusable, the old value stays and the error is logged.

use std::{io, os::unix::fs::MetadataExt};

use super::{certificates::FileError, file_checks::FileChecks};
use crate::sync::{Mutex, lock};

/// Identifies the version of a file. Unlike the mtime, the ctime can't be preserved by a copy.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    ctime_seconds: i64,
    ctime_nanos: i64,
}

/// A value, and the versions of the files that it was loaded from.
#[derive(Debug)]
struct Stamped<T> {
    /// The stamp of each file, or `None` if the file could not be found.
    stamps: Vec<Option<Stamp>>,
    value: T,
}

#[derive(Debug)]
struct State<T> {
    loaded: Option<Stamped<T>>,
    /// Why the files could not be loaded at the last attempt.
    error: Option<FileError>,
    /// How often a value has been loaded.
    loads: u64,
}

/// A value loaded from TLS files, with the versions of those files, so that it can be reloaded when they change.
#[derive(Debug)]
pub(super) struct Reloaded<T> {
    state: Mutex<State<T>>,
    /// Schedules the calls of `refresh` for handshakes.
    pub checks: FileChecks,
}

impl<T> Default for Reloaded<T> {
    fn default() -> Self {
        let state = State { loaded: None, error: None, loads: 0 };
        Self { state: Mutex::new(state), checks: FileChecks::default() }
    }
}

fn read_stamp(path: &str) -> Option<Stamp> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(Stamp {
        inode: metadata.ino(),
        size: metadata.len(),
        ctime_seconds: metadata.ctime(),
        ctime_nanos: metadata.ctime_nsec(),
    })
}

impl<T: Clone> Reloaded<T> {
    /// Returns the most recently loaded value, or an error that says why none has been loaded yet.
    pub fn get(&self) -> io::Result<T> {
        let state = lock(&self.state);
        match (&state.loaded, &state.error) {
            (Some(loaded), _) => Ok(loaded.value.clone()),
            (None, Some(error)) => Err(io::Error::other(error.to_string())),
            (None, None) => Err(io::Error::other("TLS files are still being loaded")),
        }
    }

    /// Returns why the files could not be loaded at the last attempt, or that the current attempt hangs. That error
    /// names `paths`.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub fn error(&self, paths: &str) -> Option<FileError> {
        if self.checks.is_hung() {
            let why = "the read hangs; check the file system".to_owned();
            return Some(FileError::Open { path: paths.to_owned(), why });
        }
        lock(&self.state).error.clone()
    }

    /// Returns how often a value has been loaded.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub fn loads(&self) -> u64 {
        lock(&self.state).loads
    }

    /// Reloads the value with `read` if any file in `paths` has changed.
    pub fn refresh(
        &self,
        paths: &[&str],
        read: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<(), FileError> {
        // Take the stamps before reading the files, so that a change during the read is noticed next time.
        let stamps: Vec<Option<Stamp>> = paths.iter().copied().map(read_stamp).collect();
        let mut state = lock(&self.state);
        if state.loaded.as_ref().is_some_and(|loaded| loaded.stamps == stamps) {
            // A link may have been switched back to the files that are loaded.
            state.error = None;
            return Ok(());
        }
        drop(state);

        let value = read().inspect_err(|error| self.record_error(error))?;
        let mut state = lock(&self.state);
        state.loaded = Some(Stamped { stamps, value });
        state.loads += 1;
        state.error = None;
        Ok(())
    }

    fn record_error(&self, error: &FileError) {
        let mut state = lock(&self.state);
        let previous_error = state.error.replace(error.clone());
        let has_value = state.loaded.is_some();
        drop(state);

        // Each handshake tries again, so the same error is logged only once.
        if has_value && previous_error.as_ref() != Some(error) {
            tracing::error!(%error, "failed to load TLS files; keeping the previous ones");
        }
    }
}
