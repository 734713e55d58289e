//! Reconstructs a member's Raft log and hard state from the WAL records that have been synced. The `Invariants` oracle
//! uses it to know what would survive a power loss, without relying on the member's own recovery.

use kontiki::raft::{Entry, HardState, SnapshotMeta};

use crate::history::{LogFact, TermRun};

/// A decoded record of a member's WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A log entry, which replaces any entry at its index and all after it.
    Entry(Entry),
    /// The Raft hard state: term, vote and commit index.
    State(HardState),
    /// The metadata of a snapshot: either a local flush of the backend (a checkpoint), or a snapshot received from a
    /// peer.
    Snapshot(SnapshotMeta),
}

/// A member's Raft log and hard state as far as they are synced to its WAL, and would survive a power loss.
#[derive(Clone, Debug, Default)]
pub struct DurableLog {
    /// The term and index of the entry just before the first one in `entries`. The term is 0 if it is unknown.
    base: LogFact,
    entries: Vec<Entry>,
    hard_state: HardState,
    snapshot: SnapshotMeta,
    /// A snapshot record that is beyond the commit index. It takes effect only if the next WAL record commits it.
    unconfirmed_snapshot: Option<SnapshotMeta>,
}

impl DurableLog {
    /// Applies the next durable WAL record to the log.
    pub fn take(&mut self, record: Record) {
        let mut snapshot = self.unconfirmed_snapshot.take();
        match record {
            Record::Entry(entry) => {
                self.push(entry);
                return;
            }
            Record::State(hard) => self.hard_state = hard,
            Record::Snapshot(meta) if meta.last.index > self.hard_state.commit => {
                self.unconfirmed_snapshot = Some(meta);
                return;
            }
            Record::Snapshot(meta) => snapshot = Some(meta),
        }
        if let Some(meta) = snapshot.filter(|meta| meta.last.index <= self.hard_state.commit) {
            self.continue_from(meta.last.into());
            if meta.last.index >= self.snapshot.last.index {
                self.snapshot = meta;
            }
        }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let index = entry.index.0;
        // The missing entries before this one were in WAL segments that have been removed.
        if index <= self.base.index || index > self.last().index + 1 {
            self.base = LogFact { term: 0, index: index.saturating_sub(1) };
        }
        self.entries.truncate(index.saturating_sub(self.base.index + 1) as usize);
        self.entries.push(entry);
    }

    /// Makes the log continue from a snapshot that ends at the entry `last`. All entries are discarded unless the log
    /// contains that entry.
    pub(super) fn continue_from(&mut self, last: LogFact) {
        if last.index == self.base.index && self.base.term == 0 {
            self.base = last;
        } else if !self.holds(last) {
            self.base = last;
            self.entries.clear();
        }
    }

    /// Returns the member's durable term: that of the hard state, or of the last entry if it is newer, which happens
    /// when a write was cut off.
    pub fn term(&self) -> u64 {
        self.hard_state.term.0.max(self.last().term)
    }

    /// Returns the node id that the member durably voted for in its current term, if any.
    pub fn vote(&self) -> Option<u64> {
        if self.hard_state.term.0 != self.term() {
            return None;
        }
        self.hard_state.vote.map(|vote| vote.0)
    }

    /// Returns the commit index in the durable hard state.
    pub fn commit(&self) -> u64 {
        self.hard_state.commit.0
    }

    /// Returns the metadata of the newest snapshot in the WAL, from which a restart would continue.
    pub fn snapshot(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// Returns the term and index of the last durable entry, or the log's base if there are no entries.
    pub fn last(&self) -> LogFact {
        self.entries.last().map_or(self.base, |entry| LogFact { term: entry.term.0, index: entry.index.0 })
    }

    pub(super) fn base(&self) -> LogFact {
        self.base
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.base.index + 1)? as usize)
    }

    /// Returns the term of the entry at `index`. `None` beyond the log's end, and where a snapshot has replaced the
    /// entries.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.base.index && self.base.term > 0 {
            return Some(self.base.term);
        }
        self.entry(index).map(|entry| entry.term.0)
    }

    /// Returns true if the log contains the entry `id`, or a snapshot covers its index.
    pub(super) fn holds(&self, id: LogFact) -> bool {
        match self.term_at(id.index) {
            Some(term) => term == id.term,
            None => id.index <= self.base.index,
        }
    }

    /// Returns the first known index of each term in the log, in order.
    pub(super) fn runs(&self) -> Vec<TermRun> {
        let mut runs = Vec::new();
        if self.base.term > 0 {
            runs.push(TermRun { first: self.base.index, term: self.base.term });
        }
        for run in self.entries.chunk_by(|a, b| a.term == b.term) {
            runs.push(TermRun { first: run[0].index.0, term: run[0].term.0 });
        }
        runs
    }
}
