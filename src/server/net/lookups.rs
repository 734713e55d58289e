//! Shares the lookups of names among their callers, and remembers the last good answer for each name.
//!
//! With one name server down, each lookup takes 5 s, which is longer than a dial may take. So a lookup runs in a task
//! of its own, and its answer serves the next dial even if all its callers have given up.
//!
//! | the lookup | [`Lookups::for_dial`] returns | [`Lookups::current`] returns | the last good answer is |
//! |---|---|---|---|
//! | finds the name | its answer | its answer | replaced |
//! | finds that the name does not exist | the error | the error | discarded |
//! | fails | the last good answer | the error | kept |
//! | takes longer than [`DIAL_WAIT`] | the last good answer | its result, later | as above, later |
//!
//! Without a last good answer, both methods do the same. Neither skips the lookup, so a changed record takes effect at
//! once while the name servers work. This module does no I/O, and the simulator runs it with its own name servers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::Shared};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use crate::sync::{Mutex, lock};

/// How long a lookup may have been running before dials use the last good answer. It is well below the timeouts of
/// dials, and above the time that a working name server needs.
const DIAL_WAIT: Duration = Duration::from_millis(200);

/// A successful lookup that has taken longer than this stays shared for one more such period. Its callers may have
/// timed out, and each retry would otherwise start another lookup that is just as slow.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);

/// The maximum number of names that have a lookup in flight or a last good answer. It also limits the threads that slow
/// lookups can block, to half of tokio's pool.
const NAMES_MAX: usize = 256;

/// Why a lookup has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// The name does not exist, or has no address.
    #[error("no such host")]
    NoSuchHost,
    /// The name may exist, but the lookup has failed, for example because no name server has responded.
    #[error("{0}")]
    Failed(String),
}

/// The lookups in flight and the last good answers, by name. `T` is the type of an answer. Clones share the table.
#[derive(Clone, Default)]
pub struct Lookups<T> {
    entries: Arc<Mutex<BTreeMap<String, Entry<T>>>>,
}

/// What is known about one name. An entry with neither a lookup nor a last good answer is removed.
#[derive(Default)]
struct Entry<T> {
    lookup: Option<Lookup<T>>,
    last_good: Option<T>,
    /// When the name was last dialled. A full table drops the name that was dialled least recently.
    dialled_at: Option<Instant>,
    /// Whether a failure has been logged since the last good answer.
    has_warned: bool,
}

/// A lookup that callers can wait for.
#[derive(Clone)]
struct Lookup<T> {
    started_at: Instant,
    result: Shared<oneshot::Receiver<Result<T, LookupError>>>,
}

impl<T: Clone> Lookup<T> {
    async fn wait(self) -> Result<T, LookupError> {
        match self.result.await {
            Ok(result) => result,
            // The task ran in the runtime of another embedded member or of a backup store, which has shut down.
            Err(_) => Err(LookupError::Failed("operation was canceled".into())),
        }
    }
}

impl<T: Clone + Default + Send + Sync + 'static> Lookups<T> {
    /// Returns the result of the shared lookup of `name`, and never the last good answer. If there is no shared lookup,
    /// `query` becomes that lookup.
    pub async fn current(
        &self,
        name: &str,
        query: impl Future<Output = Result<T, LookupError>> + Send + 'static,
    ) -> Result<T, LookupError> {
        self.join_or_start(name, query)?.wait().await
    }

    /// Like [`Self::current`], but returns the last good answer for `name` if the lookup fails or is slow.
    pub async fn for_dial(
        &self,
        name: &str,
        query: impl Future<Output = Result<T, LookupError>> + Send + 'static,
    ) -> Result<T, LookupError> {
        let lookup = self.join_or_start(name, query)?;
        let Some(last_good) = self.note_dial(name) else {
            return lookup.wait().await;
        };
        let remaining = DIAL_WAIT.saturating_sub(lookup.started_at.elapsed());
        match timeout(remaining, lookup.wait()).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(LookupError::NoSuchHost)) => Err(LookupError::NoSuchHost),
            Ok(Err(LookupError::Failed(_))) | Err(_) => Ok(last_good),
        }
    }

    /// Records that `name` is being dialled, and returns its last good answer.
    fn note_dial(&self, name: &str) -> Option<T> {
        let mut entries = lock(&self.entries);
        let entry = entries.get_mut(name)?;
        entry.dialled_at = Some(Instant::now());
        entry.last_good.clone()
    }

    fn join_or_start(
        &self,
        name: &str,
        query: impl Future<Output = Result<T, LookupError>> + Send + 'static,
    ) -> Result<Lookup<T>, LookupError> {
        let mut entries = lock(&self.entries);
        if entries.len() >= NAMES_MAX && !entries.contains_key(name) {
            evict(&mut entries)?;
        }
        let entry = entries.entry(name.to_owned()).or_default();
        if let Some(lookup) = &entry.lookup {
            return Ok(lookup.clone());
        }
        let (sender, receiver) = oneshot::channel();
        let started_at = Instant::now();
        let lookup = Lookup { started_at, result: receiver.shared() };
        entry.lookup = Some(lookup.clone());
        // A runtime that is shutting down drops a new task at once, and dropping this task takes the lock.
        drop(entries);

        let task = LookupTask { lookups: self.clone(), name: name.to_owned(), started_at };
        tokio::spawn(task.run(query, sender));
        Ok(lookup)
    }
}

/// Removes the least recently dialled name that has no lookup in flight. Names that were never dialled go first.
fn evict<T>(entries: &mut BTreeMap<String, Entry<T>>) -> Result<(), LookupError> {
    let idle = entries.iter().filter(|(_, entry)| entry.lookup.is_none());
    let Some((oldest, _)) = idle.min_by_key(|(_, entry)| entry.dialled_at) else {
        return Err(LookupError::Failed(format!("{NAMES_MAX} other lookups are in flight")));
    };
    let oldest = oldest.clone();
    entries.remove(&oldest);
    Ok(())
}

/// The task that runs the lookup of one name. The lookup is shared until this is dropped.
struct LookupTask<T> {
    lookups: Lookups<T>,
    name: String,
    started_at: Instant,
}

impl<T: Clone> LookupTask<T> {
    async fn run(
        self,
        query: impl Future<Output = Result<T, LookupError>>,
        callers: oneshot::Sender<Result<T, LookupError>>,
    ) {
        let result = query.await;
        self.record(&result);
        if result.is_ok() && self.started_at.elapsed() > SLOW_LOOKUP {
            let _ = callers.send(result);
            sleep(SLOW_LOOKUP).await;
        } else {
            // A caller that gets this result and asks again must start a new lookup.
            drop(self);
            let _ = callers.send(result);
        }
    }

    fn record(&self, result: &Result<T, LookupError>) {
        let mut entries = lock(&self.lookups.entries);
        let entry = entries.get_mut(&self.name).expect("a name with a lookup is never evicted");
        match result {
            Ok(answer) => {
                entry.last_good = Some(answer.clone());
                entry.has_warned = false;
            }
            Err(LookupError::NoSuchHost) => entry.last_good = None,
            Err(LookupError::Failed(error)) => {
                let dials_last_good = entry.last_good.is_some() && entry.dialled_at.is_some();
                if dials_last_good && !entry.has_warned {
                    entry.has_warned = true;
                    tracing::warn!(
                        host = self.name,
                        error,
                        "failed to resolve host; dialing its last known addresses"
                    );
                }
            }
        }
    }
}

impl<T> Drop for LookupTask<T> {
    fn drop(&mut self) {
        let mut entries = lock(&self.lookups.entries);
        let Some(entry) = entries.get_mut(&self.name) else { return };
        entry.lookup = None;
        if entry.last_good.is_none() {
            entries.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests;
