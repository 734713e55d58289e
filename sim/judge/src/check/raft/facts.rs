//! What several rules of raft read from messages, and how they tell what they found.

use crate::{
    check::violation::{LISTED_MAX, Violation},
    history::{Boot, EntryFact, Fact, History, LogFact, MessageFact, Micros},
};

/// What was found, some of each rule.
#[derive(Default)]
pub(super) struct Found(pub(super) Vec<Violation>);

impl Found {
    pub(super) fn tell(&mut self, rule: &'static str, at: Micros, text: String) {
        if self.0.iter().filter(|violation| violation.rule == rule).count() < LISTED_MAX {
            self.0.push(Violation { rule, text, ops: Vec::new(), watches: Vec::new(), at });
        }
    }
}

/// Each message, with the starts since the message before it. A start comes after the messages of its microsecond.
pub(super) fn with_boots(history: &History) -> impl Iterator<Item = (&[Boot], &MessageFact)> {
    let mut later = history.boots.as_slice();
    history.messages.iter().map(move |message| {
        let boots;
        (boots, later) = later.split_at(later.iter().take_while(|boot| boot.at < message.at).count());
        (boots, message)
    })
}

/// Whether the message is one that only a leader sends.
pub(super) const fn leads(fact: &Fact) -> bool {
    matches!(fact, Fact::Append { .. } | Fact::Heartbeat { .. } | Fact::Snapshot { .. })
}

/// The entries of an append with what is before each.
pub(super) fn entries(prev: LogFact, entries: &[EntryFact]) -> impl Iterator<Item = (LogFact, LogFact, u64)> {
    let mut before = prev;
    entries.iter().map(move |entry| {
        let this = LogFact { term: entry.term, index: before.index + 1 };
        (std::mem::replace(&mut before, this), this, entry.hash)
    })
}
