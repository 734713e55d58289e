//! The latest events, for watches that begin in the past.
//!
//! The backend has a row for each event. A running member keeps large events in memory without their values.

use std::collections::{BTreeMap, VecDeque};

use super::{Action, Event};
use crate::knob::Knob;

/// How many indexes the history covers.
pub(super) const EVENTS_MAX: u64 = 1_000;

/// How many bytes of keys and values it holds.
const BYTES_MAX: usize = 256 << 20;

/// Larger events lose their values in memory.
const KEPT_BYTES_MAX: Knob<usize> = Knob::new("history.kept_bytes_max", 2 << 10, 1..=64);

/// The events after an index, in order. Changes of the cluster take an index, but have no event here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    /// The events up to this index are gone.
    pub cleared: u64,
    events: VecDeque<Event>,
    bytes: usize,
    /// The events that have lost their values, with the bytes of those.
    shed: BTreeMap<u64, usize>,
    /// The last event that [`Self::shed`] has seen.
    examined: u64,
}

impl History {
    pub fn push(&mut self, mut event: Event) {
        event.etcd_index = event.index();
        self.bytes += event.bytes();
        self.events.push_back(event);
    }

    /// Drops what is too old for a store at `index`, and returns the indexes of those events.
    pub fn trim(&mut self, index: u64) -> Vec<u64> {
        self.cleared = self.cleared.max(index.saturating_sub(EVENTS_MAX));
        let mut dropped = Vec::new();
        while let Some(oldest) = self.events.front()
            && (oldest.index() <= self.cleared || self.bytes > BYTES_MAX)
        {
            self.bytes -= oldest.bytes() + self.shed.remove(&oldest.index()).unwrap_or(0);
            self.cleared = self.cleared.max(oldest.index());
            dropped.push(oldest.index());
            self.events.pop_front();
        }
        dropped
    }

    /// Drops the values of large events. The backend has the rows of all events.
    pub fn shed(&mut self) {
        for event in self.events.iter_mut().rev().take_while(|event| event.index() > self.examined) {
            if event.bytes() > KEPT_BYTES_MAX.get() {
                let dropped =
                    event.nodes_mut().filter_map(|node| node.value.take()).map(|value| value.len()).sum();
                self.shed.insert(event.index(), dropped);
            }
        }
        self.examined = self.events.back().map_or(0, Event::index);
    }

    /// The bytes of one of the events, with the values that it has lost.
    pub fn bytes_of(&self, event: &Event) -> usize {
        event.bytes() + self.shed.get(&event.index()).unwrap_or(&0)
    }

    pub fn is_shed(&self, index: u64) -> bool {
        self.shed.contains_key(&index)
    }

    /// The events from `index` on.
    pub fn since(&self, index: u64) -> impl Iterator<Item = &Event> {
        self.events.range(self.events.partition_point(|event| event.index() < index)..)
    }

    /// The first event from `index` on that a watch of `path` returns. As in etcd, the rules are wider than those for a
    /// waiting watcher: hidden keys count, and so does a deleted directory whose path is any prefix of `path`.
    pub fn find(&self, path: &str, recursive: bool, index: u64) -> Option<&Event> {
        let is_below = |key: &str| key.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'));
        self.since(index).filter(|event| !event.refresh).find(|event| {
            let key = event.key();
            let removes_dir = matches!(event.action, Action::Delete | Action::Expire)
                && event.prev_node.as_ref().is_some_and(|node| node.dir);
            key == path || (recursive && is_below(key)) || (removes_dir && path.starts_with(key))
        })
    }
}
