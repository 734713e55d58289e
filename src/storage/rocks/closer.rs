//! Closes replaced backends on threads of their own, because the last reader of one is often an async task that must
//! not block.

use std::{
    mem,
    thread::{self, JoinHandle},
};

use crate::sync::{Mutex, lock};

/// The threads that close replaced backends. A backend shares it with those that replace it.
///
/// Dropping it waits for the threads. RocksDB aborts the process if a database is being closed while `exit` destroys
/// RocksDB's static objects.
#[derive(Default)]
pub(super) struct Closer {
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Closer {
    /// Runs `close` on a new thread. If no thread can be started, `close` is dropped here, and with it the database
    /// that it owns.
    pub(super) fn start(&self, close: impl FnOnce() + Send + 'static) {
        let started = thread::Builder::new().name("old backend".into()).spawn(close);
        let mut threads = lock(&self.threads);
        threads.retain(|thread| !thread.is_finished());
        if let Ok(thread) = started {
            threads.push(thread);
        }
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        let threads = mem::take(&mut *lock(&self.threads));
        for thread in threads {
            // The panic hook has reported a panic of that thread.
            let _ = thread.join();
        }
    }
}
