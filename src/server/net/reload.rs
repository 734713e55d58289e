//! Caches a value that is loaded from files, and reloads it when they change. `tls` uses it so that certificates, keys,
//! CAs and revocation lists can be replaced without a restart.
//!
//! Invariants: at most one thread at a time reads the files, so a hung disk blocks only one thread. If the new files
//! are unusable, the old value stays and the error is logged.

use std::{
    io,
    os::unix::fs::MetadataExt,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use super::certificates::FileError;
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

/// A value loaded from TLS files, with the versions of those files, so that it can be reloaded when they change.
#[derive(Debug)]
pub(super) struct Reloaded<T> {
    loaded: Mutex<Option<Stamped<T>>>,
    /// The lock that a thread holds while it reads the files. It stores the error of the last load, if that failed.
    reading: Mutex<Option<FileError>>,
    /// How often a value has been loaded.
    loads: AtomicU64,
}

impl<T> Default for Reloaded<T> {
    fn default() -> Self {
        Self { loaded: Mutex::default(), reading: Mutex::default(), loads: AtomicU64::new(0) }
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
        if let Some(loaded) = lock(&self.loaded).as_ref() {
            return Ok(loaded.value.clone());
        }
        match self.reading.try_lock().as_deref() {
            Ok(Some(error)) => Err(io::Error::other(error.to_string())),
            Ok(None) | Err(_) => Err(io::Error::other("TLS files are still being loaded")),
        }
    }

    /// Returns why the files could not be loaded at the last attempt, unless another attempt is running.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub fn error(&self) -> Option<FileError> {
        self.reading.try_lock().ok()?.clone()
    }

    /// Returns how often a value has been loaded.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub fn loads(&self) -> u64 {
        self.loads.load(SeqCst)
    }

    /// Reloads the value with `read` if any file in `paths` has changed. Returns at once if another thread is already
    /// reloading and an older value is available.
    pub fn refresh(
        &self,
        paths: &[&str],
        read: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<(), FileError> {
        let has_value = lock(&self.loaded).is_some();
        let reading = if has_value { self.reading.try_lock().ok() } else { Some(lock(&self.reading)) };
        let Some(mut last_error) = reading else { return Ok(()) };

        // Take the stamps before reading the files, so that a change during the read is noticed next time.
        let stamps: Vec<Option<Stamp>> = paths.iter().copied().map(read_stamp).collect();
        let is_unchanged = lock(&self.loaded).as_ref().is_some_and(|loaded| loaded.stamps == stamps);
        if is_unchanged {
            // A link may have been switched back to the files that are loaded.
            *last_error = None;
            return Ok(());
        }

        match read() {
            Ok(value) => {
                *lock(&self.loaded) = Some(Stamped { stamps, value });
                self.loads.fetch_add(1, SeqCst);
                *last_error = None;
                Ok(())
            }
            Err(error) => {
                // Each handshake tries again, so the same error is logged only once.
                if has_value && last_error.as_ref() != Some(&error) {
                    tracing::error!(%error, "failed to load TLS files; keeping the previous ones");
                }
                *last_error = Some(error.clone());
                Err(error)
            }
        }
    }
}
