//! Wraps an archive store for the command-line tools, so that reads are retried while the store throttles or fails for
//! a while. A restore makes thousands of reads, and can't be resumed.
//!
//! The retries of the `object_store` crate don't suffice: they are silent, and last as long for a wrong endpoint as for
//! a busy store.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::error::StoreError;
use crate::{
    archive::{ArchiveStore, Call, Listed, TIMELINES, Upload},
    go,
    sync::{Mutex, lock},
};

/// The longest time for which a command retries one read from an archive store.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// How long a read is retried after broken responses if the store has never responded, so that the endpoint may simply
/// be wrong.
const FIRST_RETRY_MAX: Duration = Duration::from_secs(10);

/// How long a read is retried after broken responses while listings succeed, which suggests that the problem is with
/// that one object.
const OBJECT_RETRY_MAX: Duration = Duration::from_secs(45);

const BACKOFF: Range<Duration> = Duration::from_millis(200)..Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(15);

/// The availability of an archive store as observed in earlier reads. It determines how long a failed read is retried.
#[derive(Clone, Copy)]
pub(super) enum Health {
    Unknown,
    Responded,
    /// A read has failed for all of [`RETRY_MAX`]. Further reads are not retried, so that a restore that falls back to
    /// older snapshots does not wait again for each.
    Down,
}

impl Health {
    /// Returns how long a read that fails with `kind` is retried, or `None` if it is not retried.
    pub fn retry_time(self, kind: ErrorKind) -> Option<Duration> {
        use ErrorKind::{ConnectionAborted, NotConnected, ResourceBusy, TimedOut};
        match (self, kind) {
            (Self::Responded, ResourceBusy | ConnectionAborted | NotConnected | TimedOut)
            | (Self::Unknown, ResourceBusy) => Some(RETRY_MAX),
            (Self::Unknown, ConnectionAborted) => Some(FIRST_RETRY_MAX),
            _ => None,
        }
    }
}

/// A wrapper around an archive store that retries failed reads and listings with backoff. Writes are not retried.
pub(super) struct Retrying {
    store: Arc<dyn ArchiveStore>,
    warn: fn(&str),
    health: Mutex<Health>,
    warned_at: Mutex<Option<Instant>>,
}

impl Retrying {
    pub fn new(store: Arc<dyn ArchiveStore>, warn: fn(&str)) -> Self {
        Self { store, warn, health: Mutex::new(Health::Unknown), warned_at: Mutex::new(None) }
    }

    async fn retry<'a, T>(&self, read: impl Fn() -> Call<'a, T>) -> io::Result<T> {
        let mut first_failure = None;
        let mut backoff = BACKOFF.start;
        loop {
            let error = match read().await {
                Ok(found) => {
                    *lock(&self.health) = Health::Responded;
                    return Ok(found);
                }
                Err(error) => error,
            };

            let Some(limit) = lock(&self.health).retry_time(error.kind()) else { return Err(error) };
            let failing_since = *first_failure.get_or_insert_with(Instant::now);
            let waited = Duration::from_secs(failing_since.elapsed().as_secs());
            if waited >= RETRY_MAX {
                *lock(&self.health) = Health::Down;
            }
            let is_suspect = error.kind() == ErrorKind::ConnectionAborted && waited >= OBJECT_RETRY_MAX;
            if waited >= limit || (is_suspect && self.store.list(TIMELINES, "", 1).await.is_ok()) {
                // The store may have recovered just now.
                return read().await.map_err(|error| {
                    StoreError::io(
                        error.kind(),
                        format!("{error}; gave up after {}", go::format_duration(waited)),
                    )
                });
            }

            self.report(&error, limit - waited);
            tokio::time::sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
            backoff = BACKOFF.end.min(2 * backoff);
        }
    }

    fn report(&self, error: &io::Error, remaining: Duration) {
        let mut warned = lock(&self.warned_at);
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            (self.warn)(&format!(
                "waiting for the store, and retrying for up to {}: {error}",
                go::format_duration(remaining)
            ));
        }
    }
}

impl ArchiveStore for Retrying {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        Box::pin(self.retry(move || self.store.list(dir, after, limit)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        Box::pin(self.retry(move || self.store.get(name)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        Box::pin(self.retry(move || self.store.get_range(name, range.clone())))
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
        self.store.put_new(name, bytes)
    }

    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>> {
        self.store.upload(name)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        self.store.delete(name)
    }
}
