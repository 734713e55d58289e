//! Helpers that the rules of the Raft oracle share, for iterating over recorded messages and collecting violations.

use crate::{
    check::violation::{LISTED_MAX, Violation, violation_at},
    history::{Boot, EntryFact, Fact, History, LogFact, MessageFact, Micros},
};

/// The violations that the Raft oracle has found, at most `LISTED_MAX` for each rule.
#[derive(Default)]
pub(super) struct Found(pub(super) Vec<Violation>);

impl Found {
    pub(super) fn report(&mut self, rule: &'static str, at: Micros, text: String) {
        if self.0.iter().filter(|violation| violation.rule == rule).count() < LISTED_MAX {
            self.0.push(violation_at(rule, at, text));
        }
    }
}

/// Returns each recorded message, together with the member starts since the previous message. A start counts as later
/// than any message with the same timestamp.
pub(super) fn with_boots(history: &History) -> impl Iterator<Item = (&[Boot], &MessageFact)> {
    let mut later = history.boots.as_slice();
    history.messages.iter().map(move |message| {
        let boots;
        (boots, later) = later.split_at(later.iter().take_while(|boot| boot.at < message.at).count());
        (boots, message)
    })
}

/// Returns true if `fact` is a message that only a leader sends: an append, a heartbeat or a snapshot.
pub(super) const fn is_from_leader(fact: &Fact) -> bool {
    matches!(fact, Fact::Append { .. } | Fact::Heartbeat { .. } | Fact::Snapshot { .. })
}

/// An entry of a recorded append, with its position in the log.
pub(super) struct SentEntry {
    /// The id of the entry before this one.
    pub previous: LogFact,
    pub id: LogFact,
    /// The hash of the entry's payload.
    pub hash: u64,
    /// Whether the entry is a membership change.
    pub is_change: bool,
}

/// Adds their ids to the `entries` of an append that follows `prev`.
pub(super) fn entries(prev: LogFact, entries: &[EntryFact]) -> impl Iterator<Item = SentEntry> {
    let mut before = prev;
    entries.iter().map(move |entry| {
        let id = LogFact { term: entry.term, index: before.index + 1 };
        let previous = std::mem::replace(&mut before, id);
        SentEntry { previous, id, hash: entry.hash, is_change: entry.change }
    })
}
