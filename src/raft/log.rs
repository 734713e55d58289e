//! The log in memory: entries behind a base, and how far each of them has come.
//!
//! ```text
//!   base      applied   handed     durable      offered          last
//!     |----------|---------|----------|------------|--------------|
//!                          handed <= min(commit, durable)
//! ```
//!
//! `offered` went to the disk, `durable` came back. A write that is under way remembers how far it reaches
//! (`covers`), and a truncation cuts that back for all writes at once: so its acknowledgement never vouches for
//! an entry that was overwritten in the meantime, even if the very same entry came back since.

use std::collections::VecDeque;

use super::{Entry, HardState, LogId, Payload, PersistId, Snapshot};
use crate::{
    membership::Change,
    types::{Index, NodeId, Term},
};

/// What an entry costs besides its payload, so that empty ones are not free.
const ENTRY_OVERHEAD: usize = 24;

impl Entry {
    /// The bytes that limits count for it.
    pub fn size(&self) -> usize {
        ENTRY_OVERHEAD + self.payload.size()
    }
}

/// A write that the disk has not acknowledged.
#[derive(Clone, Copy, Debug)]
struct Write {
    id: PersistId,
    term: Term,
    vote: Option<NodeId>,
    /// Entries (or the snapshot) up to here are durable with it, as the log is now.
    covers: Index,
    /// The commit index that is durable with it.
    commit: Index,
    /// When it was handed out, by [`Log::clock`].
    since: u64,
}

#[derive(Debug)]
pub(super) struct Log {
    base: LogId,
    entries: VecDeque<Entry>,
    /// Of all entries, and of those that are not committed.
    bytes: usize,
    uncommitted_bytes: usize,
    offered: Index,
    durable: Index,
    commit: Index,
    /// The commit index that a restart would know of.
    commit_durable: Index,
    /// The newest committed change of the configuration.
    change: Index,
    handed: Index,
    applied: Index,
    /// A snapshot to be handed out for installation.
    snapshot: Option<Snapshot>,
    /// The newest snapshot that was received and is not durable.
    installing: Option<Index>,
    writes: VecDeque<Write>,
    last_id: PersistId,
    clock: u64,
    /// How many ticks the last acknowledgement took.
    last_write: u64,
    /// The hard state as last handed out, and the part of it that is durable.
    written: HardState,
    durable_vote: (Term, Option<NodeId>),
}

/// What a write consists of.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub hard: Option<HardState>,
    pub snapshot: Option<Snapshot>,
    pub entries: Vec<Entry>,
    pub persist: Option<PersistId>,
}

impl Log {
    /// A log of durable entries that follow each other and the base.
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
            change: base.index,
            handed: applied,
            applied,
            snapshot: None,
            installing: None,
            writes: VecDeque::new(),
            last_id: PersistId(0),
            clock: 0,
            last_write: 0,
            written: hard,
            durable_vote: (hard.term, hard.vote),
        };
        entries.into_iter().for_each(|entry| log.append(entry));
        log.offered = log.last().index;
        log.durable = log.offered;
        log.commit_to(commit);
        assert!(log.base.index <= applied && applied <= log.commit, "restored applied index is out of range");
        log
    }

    /// What holds after every change of the log.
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
        assert!(self.change <= self.commit, "configuration change index is beyond commit index");
        assert!(self.durable_vote.0 <= self.written.term, "durable term is beyond written term");
        let covered = self.writes.back().map_or(self.durable, |write| write.covers);
        assert!(covered <= self.offered, "pending write covers truncated entries");
    }

    pub fn base(&self) -> LogId {
        self.base
    }

    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The commit index as others may hear of it. A change of the configuration counts only when it would after a restart,
    /// too: a member that is removed ends when it hears of that, and then nobody could tell this one, nor vote for it.
    pub fn commit_told(&self) -> Index {
        if self.change > self.commit_durable { self.change.prev() } else { self.commit }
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
    pub fn installing(&self) -> bool {
        self.installing.is_some()
    }

    pub fn last(&self) -> LogId {
        self.entries.back().map_or(self.base, |entry| LogId { term: entry.term, index: entry.index })
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    fn get(&self, index: Index) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Entries from `from` up to and with `to`, at most `bytes_max` of them or one. `from` is behind the base.
    pub fn slice(&self, from: Index, to: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(from > self.base.index, "slice starts at a compacted index");
        let mut size = 0;
        let mut slice = Vec::new();
        for entry in self.entries.range((from.0 - self.base.index.0 - 1) as usize..) {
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
        self.entries.iter().skip(self.applied().0.saturating_sub(self.base.index.0) as usize)
    }

    /// The indices of changes of the configuration in (`after`, `to`].
    pub fn changes(&self, after: Index, to: Index) -> Vec<Index> {
        let from = after.max(self.base.index);
        self.entries
            .range((from.0 - self.base.index.0).min(self.entries.len() as u64) as usize..)
            .take_while(|entry| entry.index <= to)
            .filter(|entry| matches!(entry.payload, Payload::Change(_)))
            .map(|entry| entry.index)
            .collect()
    }

    /// The change of the configuration at `index`, if there is one.
    pub fn change_at(&self, index: Index) -> Option<&Change> {
        match self.get(index).map(|entry| &entry.payload) {
            Some(Payload::Change(change)) => Some(change),
            Some(Payload::Empty | Payload::Command(_)) | None => None,
        }
    }

    /// The last place at or before `index` with a term of at most `term`: where two logs may still agree, seen
    /// from the one that lacks the other's (`index`, `term`). The term is 0 where it is no longer known.
    pub fn agree_at_most(&self, index: Index, term: Term) -> LogId {
        let mut at = index.min(self.last().index);
        while at > self.base.index {
            match self.term_at(at) {
                Some(own) if own <= term => return LogId { term: own, index: at },
                Some(_) | None => at = at.prev(),
            }
        }
        LogId { term: self.term_at(at).unwrap_or_default(), index: at }
    }

    pub fn append(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.index, last.index.next(), "gap in the log");
        assert!(entry.term >= last.term, "entry term regressed");
        self.bytes += entry.size();
        self.uncommitted_bytes += entry.size();
        self.entries.push_back(entry);
    }

    /// Takes a leader's entries: skips those that are here, and drops what conflicts with the first that is not
    /// (Raft figure 2). They begin at or before the log's end + 1. Err(index) is where they contradict what is
    /// committed, or what the leader has sent before, up to `verified`; then nothing was changed.
    pub fn merge(&mut self, entries: Vec<Entry>, verified: Index) -> Result<(), Index> {
        let known =
            |entry: &Entry| entry.index < self.base.index || self.term_at(entry.index) == Some(entry.term);
        let Some(at) = entries.iter().position(|entry| !known(entry)) else {
            return Ok(());
        };
        let first = entries[at].index;
        if first <= self.commit.max(verified) {
            return Err(first);
        }
        self.truncate_from(first);
        assert!(self.durable < first, "new entries are already marked durable");
        entries.into_iter().skip(at).for_each(|entry| self.append(entry));
        self.check();
        Ok(())
    }

    fn truncate_from(&mut self, first: Index) {
        assert!(first > self.commit, "truncating committed entries");
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= first) {
            self.bytes -= entry.size();
            self.uncommitted_bytes -= entry.size();
        }
        self.cut_back(first.prev());
    }

    /// What lies behind `keep` in this log has been replaced, on the disk and in all writes under way.
    fn cut_back(&mut self, keep: Index) {
        self.offered = self.offered.min(keep);
        self.durable = self.durable.min(keep);
        for write in &mut self.writes {
            write.covers = write.covers.min(keep);
        }
    }

    /// Raises the commit index, if it is a raise.
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last().index, "commit index is beyond the last index");
        while self.commit < index {
            self.commit = self.commit.next();
            self.uncommitted_bytes -= self.get(self.commit).map_or(0, Entry::size);
            if self.change_at(self.commit).is_some() {
                self.change = self.commit;
            }
        }
        self.check();
    }

    /// Replaces the whole log by a snapshot that is ahead of the commit index.
    pub fn restore(&mut self, snapshot: Snapshot) {
        let last = snapshot.meta.last;
        assert!(last.index > self.commit, "snapshot is not ahead of commit index");
        assert!(!self.installing(), "a snapshot is already being installed");
        self.cut_back(self.commit);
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

    /// Drops entries up to `index`, which are applied.
    pub fn compact(&mut self, index: Index) {
        assert!(index <= self.applied, "compacting unapplied entries");
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.bytes -= entry.size();
            self.base = LogId { term: entry.term, index: entry.index };
        }
        assert!(self.base.index >= index, "log starts before the compaction index");
        self.check();
    }

    /// Whether the state machine may have got this far.
    pub fn applied_to(&mut self, index: Index) -> bool {
        let possible = index >= self.applied && index <= self.handed;
        if possible {
            self.applied = index;
            self.check();
        }
        possible
    }

    /// The next entries to apply: committed and durable, each given once. A change of the configuration waits until it is
    /// durable, too, that it is committed.
    pub fn take_committed(&mut self, bytes_max: usize) -> Vec<Entry> {
        let to = self.commit.min(self.durable);
        if to <= self.handed {
            return Vec::new();
        }
        let mut entries = self.slice(self.handed.next(), to, bytes_max);
        let waits =
            |entry: &Entry| entry.index > self.commit_durable && matches!(entry.payload, Payload::Change(_));
        if let Some(at) = entries.iter().position(waits) {
            entries.truncate(at);
        }
        self.handed = entries.last().map_or(self.handed, |entry| entry.index);
        assert!(self.handed <= to, "delivered entries that are not committed and durable");
        self.check();
        entries
    }

    /// The next write, if anything changed since the last.
    pub fn take_batch(&mut self, term: Term, vote: Option<NodeId>) -> Batch {
        let hard = HardState { term, vote, commit: self.commit };
        let mut batch = Batch { snapshot: self.snapshot.take(), ..Batch::default() };
        let last = self.last().index;
        if self.offered < last {
            batch.entries = self.slice(self.offered.next(), last, usize::MAX);
            self.offered = last;
        }
        let promises = (hard.term, hard.vote) != (self.written.term, self.written.vote);
        let written = self.writes.back().map_or(self.commit_durable, |write| write.commit);
        let changed = self.change > written;
        if hard != self.written || changed {
            let before = self.written;
            assert!(hard.term >= before.term && hard.commit >= before.commit, "hard state regressed");
            let voted = hard.term == before.term && before.vote.is_some();
            assert!(!voted || hard.vote == before.vote, "voted twice in one term");
            self.written = hard;
            batch.hard = Some(hard);
        }
        if promises || changed || batch.snapshot.is_some() || !batch.entries.is_empty() {
            self.last_id = PersistId(self.last_id.0 + 1);
            let id = self.last_id;
            self.writes.push_back(Write {
                id,
                term,
                vote,
                covers: last,
                commit: self.commit,
                since: self.clock,
            });
            batch.persist = Some(id);
        }
        batch
    }

    /// Takes the disk's acknowledgement of this write and all before it. False if there was no such write.
    pub fn persisted(&mut self, id: PersistId) -> bool {
        if id > self.last_id {
            return false;
        }
        self.last_write = self.oldest_write();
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
    pub fn vote_durable(&self, term: Term, vote: Option<NodeId>) -> bool {
        self.durable_vote == (term, vote)
    }

    pub fn tick(&mut self) {
        self.clock += 1;
    }

    /// How many ticks the oldest write has been under way.
    pub fn oldest_write(&self) -> u64 {
        self.writes.front().map_or(0, |write| self.clock - write.since)
    }

    /// The index that the oldest write in flight makes durable.
    pub fn oldest_write_covers(&self) -> Index {
        self.writes.front().map_or(self.durable, |write| write.covers)
    }

    /// How many ticks a write takes at present.
    pub fn write_ticks(&self) -> u64 {
        self.last_write.max(self.oldest_write())
    }
}
