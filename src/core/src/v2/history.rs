//! The v2 store's recent events, which serve watches that start at a past index.
//!
//! The backend has a row for each event. To save memory, a running member keeps large events without their values, and
//! reads those from the backend when needed.

use std::collections::{BTreeMap, VecDeque};

use super::{Action, Event, path::is_within};
use crate::knob::Knob;

/// How many of the latest v2 store indexes the event history covers.
pub(super) const EVENTS_MAX: u64 = 1_000;

/// The maximum total size of the keys and values in the v2 event history. Beyond it, the oldest events are dropped.
const BYTES_MAX: usize = 256 << 20;

/// An event with more bytes of keys and values than this is kept in memory without its values, which stay in the
/// backend.
const IN_MEMORY_BYTES_MAX: Knob<usize> = Knob::new("history.kept_bytes_max", 2 << 10, 1..=64);

/// The v2 store's recent events, in index order. Changes to the cluster's members or version consume an index, but have
/// no event here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The index up to which, inclusive, events have been dropped from the history.
    pub cleared_through: u64,
    events: VecDeque<Event>,
    bytes: usize,
    /// The events whose values were dropped from memory: each event's index, and the size of those values in bytes.
    shed_bytes: BTreeMap<u64, usize>,
    /// The index of the newest event that [`Self::shed`] has examined, so that the next call checks only later ones.
    examined_through: u64,
}

impl History {
    pub fn push(&mut self, mut event: Event) {
        event.etcd_index = event.index();
        self.bytes += event.bytes();
        self.events.push_back(event);
    }

    /// Drops the oldest events that exceed the history's limits, given the store's current `index`. Returns the indexes
    /// of the dropped events.
    pub fn trim(&mut self, index: u64) -> Vec<u64> {
        self.cleared_through = self.cleared_through.max(index.saturating_sub(EVENTS_MAX));
        let mut dropped = Vec::new();
        while let Some(oldest) = self.events.front()
            && (oldest.index() <= self.cleared_through || self.bytes > BYTES_MAX)
        {
            let shed_bytes = self.shed_bytes.remove(&oldest.index()).unwrap_or(0);
            self.bytes -= oldest.bytes() + shed_bytes;
            self.cleared_through = self.cleared_through.max(oldest.index());
            dropped.push(oldest.index());
            self.events.pop_front();
        }
        dropped
    }

    /// Drops the values of large events from memory. The rows of all events must already be in the backend.
    pub fn shed(&mut self) {
        for event in self.events.iter_mut().rev().take_while(|event| event.index() > self.examined_through) {
            if event.bytes() > IN_MEMORY_BYTES_MAX.get() {
                let mut shed_bytes = 0;
                for node in event.nodes_mut() {
                    if let Some(value) = node.value.take() {
                        shed_bytes += value.len();
                    }
                }
                self.shed_bytes.insert(event.index(), shed_bytes);
            }
        }
        self.examined_through = self.events.back().map_or(0, Event::index);
    }

    /// Returns the full size in bytes of an event in the history, including values that were dropped from memory.
    pub fn bytes_of(&self, event: &Event) -> usize {
        event.bytes() + self.shed_bytes.get(&event.index()).unwrap_or(&0)
    }

    pub fn is_shed(&self, index: u64) -> bool {
        self.shed_bytes.contains_key(&index)
    }

    /// Returns the history's events with an index of at least `index`, in order.
    pub fn since(&self, index: u64) -> impl Iterator<Item = &Event> {
        let start = self.events.partition_point(|event| event.index() < index);
        self.events.range(start..)
    }

    /// Finds the first event from `index` on that a watch of `path` returns. As in etcd, more events match than for a
    /// waiting watcher: hidden keys do, and so does a deleted directory whose path is any string prefix of `path`.
    pub fn find(&self, path: &str, recursive: bool, index: u64) -> Option<&Event> {
        self.since(index).filter(|event| !event.refresh).find(|event| {
            let key = event.key();
            let removes_dir = matches!(event.action, Action::Delete | Action::Expire)
                && event.prev_node.as_ref().is_some_and(|node| node.dir);
            key == path || (recursive && is_within(key, path)) || (removes_dir && path.starts_with(key))
        })
    }
}
