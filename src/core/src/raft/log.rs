//! The Raft log in memory: the entries after the last compaction (`base`), and the indices up to which they have been
//! written, committed and applied. All roles share it, and it produces the log writes and the committed entries of each
//! `Ready`.
//!
//! ```text
//!   base      applied   handed     durable      offered          last
//!     |----------|---------|----------|------------|--------------|
//!                          handed <= min(commit, durable)
//! ```
//!
//! Entries up to `offered` have been passed to the disk, those up to `durable` acknowledged by it, and those up to
//! `handed` passed to the state machine. Each write in flight records the last index that it `covers`, and a truncation
//! lowers that for all writes at once. So an acknowledgement never counts for an entry that was overwritten in the
//! meantime, even if the very same entry was appended again since.

use std::collections::VecDeque;

use super::{Entry, HardState, LogId, Payload, PersistId, Snapshot};
use crate::{
    membership::Change,
    types::{Index, NodeId, Term},
};

/// The bytes that size limits count for each entry in addition to its payload, so that empty entries count, too.
const ENTRY_OVERHEAD: usize = 24;

impl Entry {
    /// Returns the entry's size in bytes for Raft's limits: its payload plus a fixed overhead.
    pub fn size(&self) -> usize {
        ENTRY_OVERHEAD + self.payload.size()
    }
}

/// A log write that the disk has not acknowledged yet.
#[derive(Clone, Copy, Debug)]
struct Write {
    id: PersistId,
    term: Term,
    vote: Option<NodeId>,
    /// The index up to which the log is durable once this write completes. It is lowered if the log is truncated
    /// meanwhile.
    covers: Index,
    /// The commit index that is durable once this write completes.
    commit: Index,
    /// The value of [`Log::clock`], in ticks, when the write was issued.
    issued_at: u64,
}

#[derive(Debug)]
pub(super) struct Log {
    base: LogId,
    entries: VecDeque<Entry>,
    /// The total size of the entries in memory, in bytes.
    bytes: usize,
    uncommitted_bytes: usize,
    offered: Index,
    durable: Index,
    commit: Index,
    /// The commit index that is known to be durable, and so would survive a restart.
    commit_durable: Index,
    /// The index of the newest committed configuration change.
    committed_change_index: Index,
    handed: Index,
    applied: Index,
    /// A received snapshot that has not been returned to the driver yet.
    snapshot: Option<Snapshot>,
    /// The index of the received snapshot that is not durable yet, if any.
    installing: Option<Index>,
    writes: VecDeque<Write>,
    last_id: PersistId,
    clock: u64,
    /// How many ticks the most recently acknowledged write took.
    last_write_ticks: u64,
    /// The hard state that was last passed to the driver for writing. It may not be durable yet.
    written_hard_state: HardState,
    durable_vote: (Term, Option<NodeId>),
}

/// The contents of one log write, which become the fields of the same names in a `Ready`.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub hard: Option<HardState>,
    pub snapshot: Option<Snapshot>,
    pub entries: Vec<Entry>,
    pub persist: Option<PersistId>,
}

impl Log {
    /// Creates the log from restored `entries`, which must directly follow `base` without gaps. All of them are treated
    /// as durable.
    pub fn new(base: LogId, entries: Vec<Entry>, hard: HardState, commit: Index, applied: Index) -> Self {
        let mut log = Self {
            base,
            entries: VecDeque::new(),
            bytes: 0,
            uncommitted_bytes: 0,
            offered: base.index,
            durable: base.index,
            commit: base.index,
            commit_durable: commit,
            committed_change_index: base.index,
            handed: applied,
            applied,
            snapshot: None,
            installing: None,
            writes: VecDeque::new(),
            last_id: PersistId(0),
            clock: 0,
            last_write_ticks: 0,
            written_hard_state: hard,
            durable_vote: (hard.term, hard.vote),
        };
        for entry in entries {
            log.append(entry);
        }
        log.offered = log.last().index;
        log.durable = log.offered;
        log.commit_to(commit);
        assert!(log.base.index <= applied && applied <= log.commit, "restored applied index is out of range");
        log
    }

    /// Asserts the invariants between the log's indices and sizes. It is called after the log changes.
    fn check(&self) {
        let last = self.last().index;
        assert_eq!(last.0 - self.base.index.0, self.entries.len() as u64, "gap in the log");
        assert!(self.base.index <= self.commit && self.commit <= last, "commit index is out of range");
        assert!(
            self.applied <= self.handed && self.handed <= self.commit,
            "applied index is beyond commit index"
        );
        assert!(
            self.durable <= self.offered && self.offered <= last,
            "durable index is beyond written index"
        );
        assert!(self.uncommitted_bytes <= self.bytes, "uncommitted size exceeds log size");
        assert!(self.commit < last || self.uncommitted_bytes == 0, "committed log has uncommitted bytes");
        assert!(self.entries.is_empty() == (self.bytes == 0), "log size does not match its entries");
        assert!(self.handed <= self.durable.max(self.base.index), "applying non-durable entries");
        assert!(self.commit_durable <= self.commit, "durable commit index is beyond commit index");
        assert!(
            self.committed_change_index <= self.commit,
            "configuration change index is beyond commit index"
        );
        assert!(self.durable_vote.0 <= self.written_hard_state.term, "durable term is beyond written term");
        let covered = self.writes.back().map_or(self.durable, |write| write.covers);
        assert!(covered <= self.offered, "pending write covers truncated entries");
    }

    pub fn base(&self) -> LogId {
        self.base
    }

    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the commit index that may be sent to peers. It covers a configuration change only once this member would
    /// still know after a restart that the change is committed. A removed member exits when it learns of that commit,
    /// and could then neither tell this member about it again nor vote for it.
    pub fn commit_to_send(&self) -> Index {
        if self.committed_change_index > self.commit_durable {
            self.committed_change_index.prev()
        } else {
            self.commit
        }
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn durable(&self) -> Index {
        self.durable
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Whether a received snapshot is not durable yet.
    pub fn is_installing_snapshot(&self) -> bool {
        self.installing.is_some()
    }

    pub fn last(&self) -> LogId {
        match self.entries.back() {
            Some(entry) => LogId { term: entry.term, index: entry.index },
            None => self.base,
        }
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    fn get(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Returns the entries from `from` to `to` inclusive, limited to `bytes_max` bytes but at least one entry. Panics
    /// if `from` has been compacted.
    pub fn slice(&self, from: Index, to: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(from > self.base.index, "slice starts at a compacted index");
        let mut size = 0;
        let mut slice = Vec::new();
        let start = (from.0 - self.base.index.0 - 1) as usize;
        for entry in self.entries.range(start..) {
            size += entry.size();
            if entry.index > to || (size > bytes_max && !slice.is_empty()) {
                break;
            }
            slice.push(entry.clone());
        }
        assert!(slice.first().is_none_or(|first| first.index == from), "slice starts at the wrong index");
        slice
    }

    /// The entries in memory that are not applied yet.
    pub fn unapplied(&self) -> impl Iterator<Item = &Entry> {
        let applied_count = self.applied().0.saturating_sub(self.base.index.0);
        self.entries.iter().skip(applied_count as usize)
    }

    /// Returns the indices of the configuration changes in the range (`after`, `to`].
    pub fn change_indices(&self, after: Index, to: Index) -> Vec<Index> {
        let skipped_count = after.0.saturating_sub(self.base.index.0);
        let start = skipped_count.min(self.entries.len() as u64) as usize;
        self.entries
            .range(start..)
            .take_while(|entry| entry.index <= to)
            .filter(|entry| matches!(entry.payload, Payload::Change(_)))
            .map(|entry| entry.index)
            .collect()
    }

    /// Returns the configuration change in the entry at `index`, if it holds one.
    pub fn change_at(&self, index: Index) -> Option<&Change> {
        match self.get(index).map(|entry| &entry.payload) {
            Some(Payload::Change(change)) => Some(change),
            Some(Payload::Empty | Payload::Command(_)) | None => None,
        }
    }

    /// Returns the last entry at or before `index` whose term is at most `term`. That is the highest point at which
    /// this log can match a log that has the entry (`index`, `term`). The returned term is 0 if the entry has been
    /// compacted.
    pub fn agree_at_most(&self, index: Index, term: Term) -> LogId {
        let mut index = index.min(self.last().index);
        while index > self.base.index {
            if let Some(own_term) = self.term_at(index)
                && own_term <= term
            {
                return LogId { term: own_term, index };
            }
            index = index.prev();
        }
        LogId { term: self.term_at(index).unwrap_or_default(), index }
    }

    pub fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.index, last.index.next(), "gap in the log");
        assert!(entry.term >= last.term, "entry term regressed");
        self.bytes += entry.size();
        self.uncommitted_bytes += entry.size();
        self.entries.push_back(entry);
    }

    /// Merges a leader's entries into the log: skips those already present, truncates the log at the first conflict,
    /// and appends the rest (Raft figure 2). The entries must start at or before the last index + 1.
    ///
    /// Fails with the conflicting index, and changes nothing, if they conflict with a committed entry or with one up to
    /// `verified`, which this leader has sent before.
    pub fn merge(&mut self, entries: Vec<Entry>, verified: Index) -> Result<(), Index> {
        let Some(first_new) = entries.iter().position(|entry| !self.has_entry(entry)) else {
            return Ok(());
        };
        let first = entries[first_new].index;
        if first <= self.commit.max(verified) {
            return Err(first);
        }

        self.truncate_from(first);
        assert!(self.durable < first, "new entries are already marked durable");
        for entry in entries.into_iter().skip(first_new) {
            self.append(entry);
        }
        self.check();
        Ok(())
    }

    /// Whether the log has an entry with the index and term of `entry`, or has been compacted beyond that index.
    fn has_entry(&self, entry: &Entry) -> bool {
        entry.index < self.base.index || self.term_at(entry.index) == Some(entry.term)
    }

    fn truncate_from(&mut self, first: Index) {
        assert!(first > self.commit, "truncating committed entries");
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= first) {
            self.bytes -= entry.size();
            self.uncommitted_bytes -= entry.size();
        }
        self.record_truncation(first.prev());
    }

    /// Records that the entries after `keep` were replaced, so that they no longer count as written or durable, even
    /// when a write in flight completes.
    fn record_truncation(&mut self, keep: Index) {
        self.offered = self.offered.min(keep);
        self.durable = self.durable.min(keep);
        for write in &mut self.writes {
            write.covers = write.covers.min(keep);
        }
    }

    /// Advances the commit index to `index`, if that is higher.
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last().index, "commit index is beyond the last index");
        while self.commit < index {
            self.commit = self.commit.next();
            self.uncommitted_bytes -= self.get(self.commit).map_or(0, Entry::size);
            if self.change_at(self.commit).is_some() {
                self.committed_change_index = self.commit;
            }
        }
        self.check();
    }

    /// Replaces the whole log by a snapshot that is ahead of the commit index.
    pub fn restore(&mut self, snapshot: Snapshot) {
        let last = snapshot.meta.last;
        assert!(last.index > self.commit, "snapshot is not ahead of commit index");
        assert!(!self.is_installing_snapshot(), "a snapshot is already being installed");
        self.record_truncation(self.commit);
        self.entries.clear();
        self.bytes = 0;
        self.uncommitted_bytes = 0;
        self.base = last;
        self.offered = last.index;
        self.commit = last.index;
        self.handed = last.index;
        self.installing = Some(last.index);
        self.snapshot = Some(snapshot);
        assert!(self.durable < last.index, "new snapshot is already marked durable");
        self.check();
    }

    /// Drops the entries up to `index` from memory. They must have been applied.
    pub fn compact(&mut self, index: Index) {
        assert!(index <= self.applied, "compacting unapplied entries");
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.bytes -= entry.size();
            self.base = LogId { term: entry.term, index: entry.index };
        }
        assert!(self.base.index >= index, "log starts before the compaction index");
        self.check();
    }

    /// Advances the applied index. Returns false and changes nothing if `index` is below the applied index, or beyond
    /// the entries that were passed to the state machine.
    pub fn record_applied(&mut self, index: Index) -> bool {
        if index < self.applied || index > self.handed {
            return false;
        }
        self.applied = index;
        self.check();
        true
    }

    /// Returns the next entries to apply, up to `bytes_max` bytes but at least one. They are committed and durable, and
    /// each is returned only once. A configuration change is held back until the commit index that covers it is
    /// durable, too.
    pub fn take_committed(&mut self, bytes_max: usize) -> Vec<Entry> {
        let to = self.commit.min(self.durable);
        if to <= self.handed {
            return Vec::new();
        }
        let mut entries = self.slice(self.handed.next(), to, bytes_max);
        let first_held_back = entries.iter().position(|entry| {
            entry.index > self.commit_durable && matches!(entry.payload, Payload::Change(_))
        });
        if let Some(position) = first_held_back {
            entries.truncate(position);
        }

        if let Some(last) = entries.last() {
            self.handed = last.index;
        }
        assert!(self.handed <= to, "delivered entries that are not committed and durable");
        self.check();
        entries
    }

    /// Returns the snapshot, entries and hard state that must be written since the last call. The batch is empty if
    /// nothing has changed.
    pub fn take_batch(&mut self, term: Term, vote: Option<NodeId>) -> Batch {
        let hard = HardState { term, vote, commit: self.commit };
        let mut batch = Batch { snapshot: self.snapshot.take(), ..Batch::default() };
        let last = self.last().index;
        if self.offered < last {
            batch.entries = self.slice(self.offered.next(), last, usize::MAX);
            self.offered = last;
        }

        let term_or_vote_changed =
            hard.term != self.written_hard_state.term || hard.vote != self.written_hard_state.vote;
        let commit_after_writes = self.writes.back().map_or(self.commit_durable, |write| write.commit);
        let commits_change = self.committed_change_index > commit_after_writes;
        if hard != self.written_hard_state || commits_change {
            let before = self.written_hard_state;
            assert!(hard.term >= before.term && hard.commit >= before.commit, "hard state regressed");
            let voted = hard.term == before.term && before.vote.is_some();
            assert!(!voted || hard.vote == before.vote, "voted twice in one term");
            self.written_hard_state = hard;
            batch.hard = Some(hard);
        }

        // A new commit index alone needs no fsync, unless it commits a configuration change: see `commit_to_send`.
        let needs_sync =
            term_or_vote_changed || commits_change || batch.snapshot.is_some() || !batch.entries.is_empty();
        if needs_sync {
            self.last_id = PersistId(self.last_id.0 + 1);
            let id = self.last_id;
            self.writes.push_back(Write {
                id,
                term,
                vote,
                covers: last,
                commit: self.commit,
                issued_at: self.clock,
            });
            batch.persist = Some(id);
        }
        batch
    }

    /// Records that the write `id` and all earlier ones are durable. Returns false if no such write was issued.
    pub fn record_persisted(&mut self, id: PersistId) -> bool {
        if id > self.last_id {
            return false;
        }
        self.last_write_ticks = self.oldest_write_ticks();
        while let Some(write) = self.writes.pop_front_if(|write| write.id <= id) {
            assert!(write.term >= self.durable_vote.0, "writes completed out of order");
            self.durable = self.durable.max(write.covers);
            self.durable_vote = (write.term, write.vote);
            assert!(write.commit >= self.commit_durable, "commit index regressed");
            self.commit_durable = write.commit;
        }
        if self.installing.is_some_and(|index| index <= self.durable) {
            self.installing = None;
        }
        self.check();
        true
    }

    /// Whether this term and vote would survive a crash.
    pub fn is_vote_durable(&self, term: Term, vote: Option<NodeId>) -> bool {
        self.durable_vote == (term, vote)
    }

    pub fn tick(&mut self) {
        self.clock += 1;
    }

    /// Returns for how many ticks the oldest unacknowledged write has been in flight, or 0 if there is none.
    pub fn oldest_write_ticks(&self) -> u64 {
        self.writes.front().map_or(0, |write| self.clock - write.issued_at)
    }

    /// The index that the oldest write in flight makes durable.
    pub fn oldest_write_covers(&self) -> Index {
        self.writes.front().map_or(self.durable, |write| write.covers)
    }

    /// Estimates the current write latency in ticks: that of the last completed write, or the age of the oldest pending
    /// one if that is higher.
    pub fn write_ticks(&self) -> u64 {
        self.last_write_ticks.max(self.oldest_write_ticks())
    }
}
