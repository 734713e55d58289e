//! The registry of v2 watchers that are waiting on one member. The member passes it each applied event, which it
//! matches to watchers by path with etcd's rules. Watchers are not replicated.

use std::collections::BTreeMap;

use super::{Event, path::ancestors};

/// A waiting v2 watch, with the conditions for its events. `S` is the sink that the events are sent to.
#[derive(Debug)]
#[doc(hidden)]
pub struct Watcher<S> {
    pub recursive: bool,
    /// Whether the watcher stays registered after its first event.
    pub stream: bool,
    /// The lowest event index that the watcher accepts.
    pub since: u64,
    pub sink: S,
}

/// The v2 watchers that are waiting on this member, by watched path and watcher id.
#[derive(Debug)]
#[doc(hidden)]
pub struct Watchers<S> {
    by_path: BTreeMap<String, BTreeMap<u64, Watcher<S>>>,
    count: usize,
    last_id: u64,
}

impl<S> Default for Watchers<S> {
    fn default() -> Self {
        Self { by_path: BTreeMap::new(), count: 0, last_id: 0 }
    }
}

impl<S> Watchers<S> {
    pub fn count(&self) -> usize {
        self.count
    }

    /// Registers a watcher for `path`, and returns the id with which to remove it.
    pub fn add(&mut self, path: &str, watcher: Watcher<S>) -> u64 {
        self.last_id += 1;
        self.count += 1;
        self.by_path.entry(path.to_owned()).or_default().insert(self.last_id, watcher);
        self.last_id
    }

    /// Unregisters the watcher `id` of `path`, if it is still registered.
    pub fn remove(&mut self, path: &str, id: u64) {
        self.remove_watchers(path, |watchers| {
            watchers.remove(&id);
        });
    }

    pub fn clear(&mut self) {
        self.by_path.clear();
        self.count = 0;
    }

    /// Calls `send` for each watcher that matches `event`, or watches one of the `removed` paths that the event
    /// deleted. A watcher is then unregistered if it is not a stream, or if `send` returns `false`.
    ///
    /// As in etcd, a stream receives the deletion of its own path twice: once as a removed node, and once as the
    /// event's key.
    pub fn notify(&mut self, event: &Event, removed: &[String], mut send: impl FnMut(&S) -> bool) {
        if event.refresh {
            return;
        }
        let key = event.key();
        for path in removed {
            self.notify_path(path, event, false, &mut send);
        }
        self.notify_path(key, event, false, &mut send);
        for dir in ancestors(key) {
            // A name that begins with `_` hides the key from the watchers of the directories above that name.
            let is_hidden = key[dir.len()..].contains("/_");
            if !is_hidden {
                self.notify_path(dir, event, true, &mut send);
            }
        }
    }

    /// Calls `send` for the watchers of exactly `path` that accept `event`, and unregisters those that are finished.
    fn notify_path(
        &mut self,
        path: &str,
        event: &Event,
        only_recursive: bool,
        send: &mut impl FnMut(&S) -> bool,
    ) {
        self.remove_watchers(path, |watchers| {
            watchers.retain(|_, watcher| {
                if (only_recursive && !watcher.recursive) || event.index() < watcher.since {
                    return true;
                }
                let is_sent = send(&watcher.sink);
                is_sent && watcher.stream
            });
        });
    }

    /// Calls `remove` to remove entries from the watchers of `path`, then updates the watcher count.
    fn remove_watchers(&mut self, path: &str, remove: impl FnOnce(&mut BTreeMap<u64, Watcher<S>>)) {
        let Some(watchers) = self.by_path.get_mut(path) else { return };
        let before = watchers.len();
        remove(watchers);
        self.count -= before - watchers.len();
        if watchers.is_empty() {
            self.by_path.remove(path);
        }
    }
}
