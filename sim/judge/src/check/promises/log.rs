//! The log that the durable records of a WAL add up to.

use kontiki::raft::{Entry, HardState, SnapshotMeta};

use crate::history::{LogFact, TermRun};

/// A record of a WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// It replaces the entry at its index, and all after it.
    Entry(Entry),
    /// Term, vote and commit index.
    State(HardState),
    /// A checkpoint, or a snapshot from a peer.
    Snapshot(SnapshotMeta),
}

/// What a power loss now would leave of a member's log, at least.
#[derive(Clone, Debug, Default)]
pub struct DurableLog {
    /// The entry before the first. Its term is 0 if it is not known.
    base: LogFact,
    entries: Vec<Entry>,
    hard: HardState,
    snapshot: SnapshotMeta,
    /// A snapshot's record beyond the commit index. It counts only if the next record commits it.
    unconfirmed: Option<SnapshotMeta>,
}

impl DurableLog {
    /// Takes the next record.
    pub fn take(&mut self, record: Record) {
        let mut snapshot = self.unconfirmed.take();
        match record {
            Record::Entry(entry) => return self.push(entry),
            Record::State(hard) => self.hard = hard,
            Record::Snapshot(meta) if meta.last.index > self.hard.commit => {
                return self.unconfirmed = Some(meta);
            }
            Record::Snapshot(meta) => snapshot = Some(meta),
        }
        if let Some(meta) = snapshot.filter(|meta| meta.last.index <= self.hard.commit) {
            self.continue_from(meta.last.into());
            if meta.last.index >= self.snapshot.last.index {
                self.snapshot = meta;
            }
        }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let index = entry.index.0;
        // What is missing before it was in segments that are gone.
        if index <= self.base.index || index > self.last().index + 1 {
            self.base = LogFact { term: 0, index: index.saturating_sub(1) };
        }
        self.entries.truncate(index.saturating_sub(self.base.index + 1) as usize);
        self.entries.push(entry);
    }

    /// A snapshot replaces a log that lacks its last entry.
    pub(super) fn continue_from(&mut self, last: LogFact) {
        if last.index == self.base.index && self.base.term == 0 {
            self.base = last;
        } else if !self.holds(last) {
            self.base = last;
            self.entries.clear();
        }
    }

    /// The term. An entry of a newer one than the hard state's is from a write that was cut off.
    pub fn term(&self) -> u64 {
        self.hard.term.0.max(self.last().term)
    }

    /// Who has the vote of that term.
    pub fn vote(&self) -> Option<u64> {
        self.hard.vote.filter(|_| self.hard.term.0 == self.term()).map(|vote| vote.0)
    }

    /// The commit index.
    pub fn commit(&self) -> u64 {
        self.hard.commit.0
    }

    /// The newest snapshot: a start continues from there.
    pub fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// The last entry.
    pub fn last(&self) -> LogFact {
        self.entries.last().map_or(self.base, |entry| LogFact { term: entry.term.0, index: entry.index.0 })
    }

    pub(super) fn base(&self) -> LogFact {
        self.base
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.base.index + 1)? as usize)
    }

    /// The term at an index; none beyond the log's end, and where a snapshot has replaced the entries.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index && self.base.term > 0 {
            return Some(self.base.term);
        }
        self.entry(index).map(|entry| entry.term.0)
    }

    /// Whether it has an entry, or a snapshot in its place.
    pub(super) fn holds(&self, id: LogFact) -> bool {
        self.term_at(id.index).map_or(id.index <= self.base.index, |term| term == id.term)
    }

    /// Where each of its terms begins, as far as that is known.
    pub(super) fn runs(&self) -> Vec<TermRun> {
        let base = (self.base.term > 0).then_some(TermRun { first: self.base.index, term: self.base.term });
        let firsts = self.entries.chunk_by(|a, b| a.term == b.term).map(|run| &run[0]);
        base.into_iter()
            .chain(firsts.map(|first| TermRun { first: first.index.0, term: first.term.0 }))
            .collect()
    }
}
