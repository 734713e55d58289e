//! Tracks the applied entries that the archive may still need. The apply worker adds entries through the `Feed`, and
//! the archiver builds deltas from them. This module does no I/O.
//!
//! A *delta* is an archive object with consecutive entries. A *request* is an entry that carries a command. Only a
//! request has a *link*: its index and a digest, by which the archive tells one cluster's history from another's.
//!
//! The WAL stores the entries, and the newest are also cached here. The WAL lacks their revisions and times, so those
//! are kept in *marks*, one for each batch of entries (an apply batch, or several merged). The first mark covers all
//! entries up to it.
//!
//! ```text
//!   log     ──────────┬────────────────────────────────────┬──▶ index
//!              archived_through                         applied
//!   marks   ──────────┤───────┤────┤──────────┤────────┤         each ┤ is the last entry of a mark
//!   cache                        ├─────────────────────────┤     older entries are read from the WAL
//! ```

use std::collections::VecDeque;

use crate::{
    archive::{Link, Point, SKEW_MS, UnixMillis},
    raft::{Entry, LogId},
    types::{Index, Instant, Revision, Term},
};

/// The approximate memory overhead of one cached entry, in bytes, on top of its payload.
const ENTRY_BYTES: usize = 80;

/// The divisor of the entry cache's capacity that gives the target size of a delta. Once that many bytes wait for their
/// upload, a delta is due immediately.
const DELTA_SHARE: usize = 8;

/// The maximum number of marks (revision and time of a batch of entries) in the backlog. Beyond it, neighbouring marks
/// are merged.
const MARKS_MAX: usize = 16_384;

/// The revision and timing of a batch of applied entries, which the WAL does not store and a delta needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The store's revision after the batch of entries was applied.
    pub revision: Revision,
    /// The earliest wall-clock time at which the entries may have been committed. `latest_time` is the latest.
    pub earliest_time: UnixMillis,
    pub latest_time: UnixMillis,
    /// The monotonic time since which the entries have been waiting for their upload.
    pub waiting_since: Instant,
    /// Whether the entries changed any state that is worth an upload, such as keys, leases or users.
    pub changed: bool,
}

impl Stamp {
    /// Returns how many milliseconds this stamp is ahead of `other`, the time that another member's clock gave to the
    /// same entries, or 0 if the clocks agree. Returns `None` if the stamp is too imprecise, or the difference is so
    /// near `SKEW_MS` that the result would flap.
    pub fn ahead_of(self, other: UnixMillis) -> Option<i64> {
        // The mark of an installed snapshot has no time.
        if self.latest_time.0 == 0 || self.latest_time.0 > self.earliest_time.0 + SKEW_MS {
            return None;
        }

        let before_earliest = self.earliest_time.0.saturating_sub(other.0);
        let after_latest = other.0.saturating_sub(self.latest_time.0);
        let distance = before_earliest.max(after_latest);
        if distance <= SKEW_MS / 2 {
            Some(0)
        } else if distance <= SKEW_MS {
            None
        } else {
            Some(self.latest_time.0 as i64 - other.0 as i64)
        }
    }
}

/// The backlog's record of one batch of applied entries: the id of its last entry, its revision and times, and its
/// size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub last: LogId,
    /// The index and digest of the batch's last request. `None` for the mark that is created when the member starts or
    /// installs a snapshot; every other mark ends at a request.
    pub link: Option<Link>,
    pub stamp: Stamp,
    pub bytes: usize,
}

impl Mark {
    pub fn point(&self) -> Point {
        Point { index: self.last.index, revision: self.stamp.revision, time: self.stamp.latest_time }
    }

    /// Merges this mark with the `next` one into a single mark that covers the entries of both.
    fn merge(self, next: Self) -> Self {
        let stamp = Stamp {
            earliest_time: self.stamp.earliest_time.min(next.stamp.earliest_time),
            latest_time: self.stamp.latest_time.max(next.stamp.latest_time),
            waiting_since: if self.stamp.changed {
                self.stamp.waiting_since
            } else {
                next.stamp.waiting_since
            },
            changed: self.stamp.changed || next.stamp.changed,
            ..next.stamp
        };
        Self { stamp, bytes: self.bytes + next.bytes, ..next }
    }
}

/// The result of comparing an archived entry with this member's log, to determine which cluster's history the entry
/// belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provenance {
    /// The archived entry is in this member's log, and the member is not known to lack any entry after it.
    Own,
    /// The archived entry differs from this member's log, so it belongs to another cluster's history.
    Foreign,
    /// This member has not applied up to the archived entry's index yet.
    Ahead,
    /// This member's log does not reach back to the archived entry.
    Unknown,
}

/// What the backlog can tell about an archived entry's [`Provenance`] without I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProvenanceCheck {
    Known(Provenance),
    /// The entry has to be read from the WAL. The mark is that of the batch which contains it.
    NeedsWal(Mark),
}

/// A summary of the applied changes that have not been uploaded to the archive yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pending {
    /// When the oldest change that awaits its upload was applied.
    pub waiting_since: Instant,
    /// Whether enough bytes await their upload to fill a delta, which makes the upload due immediately.
    pub fills_delta: bool,
}

/// The applied entries that the archive may still need: a bounded cache of the newest entries, and marks with the
/// revisions and times of all of them.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The revision and times of each batch of applied entries, in log order. Never empty.
    marks: VecDeque<Mark>,
    /// Marks that were saved before the restart, for entries that have yet to be applied again.
    saved_marks_to_replay: VecDeque<Mark>,
    /// The index at which a full snapshot is being taken. The mark there is not merged into the next, so that a delta
    /// can end at this index.
    pinned_index: Index,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    bytes_max: usize,
    applied: Index,
    /// The lowest index from which this member can continue the archive, because earlier entries are gone from its WAL.
    first_resumable_index: Index,
    /// The index up to which the archive is known to have all entries.
    archived_through: Index,
    /// The archived entry that was most recently looked up and found in the WAL, cached to avoid reading it again.
    found_in_wal: Option<Link>,
    pending_since: Option<Instant>,
    pending_bytes: usize,
    /// The size, in bytes, of the entries that were applied since the last call of [`Self::take_for_saving`].
    unsaved_bytes: usize,
}

fn bytes_of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> usize {
    entries.into_iter().map(|entry| ENTRY_BYTES + entry.size()).sum()
}

impl Backlog {
    /// Creates the backlog of a member that has applied the entries up to `last`, any of which the archive may lack.
    /// `saved` are the marks from before the restart, and `bytes_max` limits the entry cache.
    pub fn new(last: LogId, stamp: Stamp, saved: Vec<Mark>, bytes_max: usize) -> Self {
        let (marks, saved_marks_to_replay) =
            saved.into_iter().partition(|mark| mark.last.index <= last.index);
        let pending_since = Some(stamp.waiting_since);
        let mut backlog = Self {
            marks,
            saved_marks_to_replay,
            bytes_max,
            applied: last.index,
            pending_since,
            ..Self::default()
        };
        backlog.add_new_mark(Mark { last, link: None, stamp, bytes: 0 });
        backlog
    }

    /// Resets the backlog after the member has installed a Raft snapshot, which replaces the entries up to `index`.
    pub fn install(&mut self, index: Index, now: Instant) {
        let stamp =
            Stamp { waiting_since: self.pending_since.unwrap_or(now), changed: true, ..Stamp::default() };
        let last = LogId { term: Term::default(), index };
        *self = Self::new(last, stamp, Vec::new(), self.bytes_max);
        self.first_resumable_index = index.next();
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns the index of the first entry that the WAL should keep for the archiver.
    pub fn first_needed_index(&self) -> Index {
        self.first_resumable_index.max(self.archived_through)
    }

    pub fn pending(&self) -> Option<Pending> {
        self.pending_since
            .map(|since| Pending { waiting_since: since, fills_delta: self.is_large(self.pending_bytes) })
    }

    fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.bytes_max / DELTA_SHARE
    }

    /// Appends the next applied entries, with their revision and times in `stamp`. Evicts the oldest entries from the
    /// cache if it is over its limit.
    pub fn push(&mut self, entries: &[Entry], stamp: Stamp) {
        let Some(first) = entries.first() else { return };
        let last = &entries[entries.len() - 1];
        assert!(first.index == self.applied.next(), "backlog expected entry {}", self.applied.next());
        self.applied = last.index;

        // Entries that are applied again after a restart get the marks that were saved for them.
        let mut unmarked = entries;
        while let Some(saved) = self.saved_marks_to_replay.pop_front_if(|mark| mark.last.index <= last.index)
        {
            let count = unmarked.partition_point(|entry| entry.index <= saved.last.index);
            let (batch, rest) = unmarked.split_at(count);
            let is_of_other_entries = saved.link.is_some() && batch.last().and_then(Link::of) != saved.link;
            if is_of_other_entries {
                self.saved_marks_to_replay.clear();
                break;
            }
            self.marks.push_back(saved);
            unmarked = rest;
        }

        // The new mark ends at the last request, because only a request has a link.
        for entry in unmarked.iter().rev() {
            if let Some(link) = Link::of(entry) {
                let last = LogId { term: entry.term, index: entry.index };
                self.add_new_mark(Mark { last, link: Some(link), stamp, bytes: bytes_of(unmarked) });
                break;
            }
        }

        let bytes = bytes_of(entries);
        self.pending_bytes += bytes;
        self.unsaved_bytes += bytes;
        let has_request = self.head().is_some_and(|head| head.index >= first.index);
        // Entries without an effect are uploaded, too, before they pile up.
        if (stamp.changed && has_request) || self.is_large(self.pending_bytes) {
            self.pending_since.get_or_insert(stamp.waiting_since);
        }

        self.cached_bytes += bytes;
        self.cache.extend(entries.iter().cloned());
        while self.cached_bytes > self.bytes_max {
            let evicted = self.cache.pop_front();
            self.cached_bytes -= bytes_of(&evicted);
        }
    }

    /// Adds a mark that was not saved before the restart, unless the last mark already covers its entries.
    fn add_new_mark(&mut self, mut mark: Mark) {
        if self.marks.back().is_some_and(|before| before.last.index >= mark.last.index) {
            return;
        }
        // If a saved mark is still ahead, the entries are part of its batch, and keep that batch's times.
        if let Some(saved) = self.saved_marks_to_replay.front() {
            mark.stamp.earliest_time = saved.stamp.earliest_time;
            mark.stamp.latest_time = saved.stamp.latest_time;
        }
        self.push_or_merge_mark(mark, 0);
        if self.marks.len() > MARKS_MAX {
            self.thin_out_marks();
        }
    }

    /// Reduces the marks to half of `MARKS_MAX`. It merges neighbours whose times are ever further apart, and forgets
    /// the oldest marks if that is not enough.
    fn thin_out_marks(&mut self) {
        let mut tolerance_ms = 1;
        while self.marks.len() > MARKS_MAX / 2 && tolerance_ms < u64::from(u32::MAX) {
            for mark in std::mem::take(&mut self.marks) {
                self.push_or_merge_mark(mark, tolerance_ms);
            }
            tolerance_ms *= 2;
        }
        self.forget_marks(self.marks.len().saturating_sub(MARKS_MAX / 2));
    }

    /// Appends `mark`, or merges it into the last mark if their times differ by at most `tolerance_ms` milliseconds.
    fn push_or_merge_mark(&mut self, mark: Mark, tolerance_ms: u64) {
        // Nothing is merged into the first mark, which covers all entries up to it.
        let count = self.marks.len();
        if count >= 2 && self.can_merge(self.marks[count - 1], mark, tolerance_ms) {
            self.marks[count - 1] = self.marks[count - 1].merge(mark);
        } else {
            self.marks.push_back(mark);
        }
    }

    /// Returns whether `next` may be merged into `previous`, if times may differ by `tolerance_ms` milliseconds.
    fn can_merge(&self, previous: Mark, next: Mark, tolerance_ms: u64) -> bool {
        let are_close = previous.stamp.latest_time.0.abs_diff(next.stamp.latest_time.0) <= tolerance_ms
            && previous.stamp.earliest_time.0.abs_diff(next.stamp.earliest_time.0) <= tolerance_ms;
        are_close
            && previous.last.index != self.pinned_index
            && next.link.is_some()
            && !self.is_large(previous.bytes)
    }

    /// Removes the oldest `count` marks. The next one then covers their entries too, so its earliest time is unknown.
    fn forget_marks(&mut self, count: usize) {
        self.marks.drain(..count);
        let first = &mut self.marks[0].stamp;
        first.earliest_time = UnixMillis(0);
        first.changed = true;
    }

    /// Returns the link (index and digest) of the last applied request. Returns `None` if no request was applied since
    /// the member started or installed a snapshot.
    pub fn head(&self) -> Option<Link> {
        self.marks.back()?.link
    }

    /// Returns the last applied request, like [`Self::head`], and the revision after it. Keeps its mark from being
    /// merged, so that a delta can end at that entry. Only one mark is pinned, so this unpins the previous one.
    pub fn pin_head(&mut self) -> Option<(Link, Revision)> {
        let mark = self.marks.back()?;
        let link = mark.link?;
        self.pinned_index = link.index;
        Some((link, mark.stamp.revision))
    }

    /// Returns the position in `marks` of the first mark whose last entry is after `index`.
    fn position_after(&self, index: Index) -> usize {
        self.marks.partition_point(|mark| mark.last.index <= index)
    }

    /// Determines from memory whether the archived entry `link` belongs to this member's history.
    pub fn provenance(&self, link: Link) -> ProvenanceCheck {
        if link.index > self.applied {
            return ProvenanceCheck::Known(Provenance::Ahead);
        }
        let Some(mark) = self.mark_covering(link.index) else {
            // Marks cover all applied requests, so this member's entry at that index is no request, unlike `link`.
            return ProvenanceCheck::Known(Provenance::Foreign);
        };

        let has_entry = self.has_entry(link, mark);
        if has_entry == Some(false) {
            ProvenanceCheck::Known(Provenance::Foreign)
        } else if link.index < self.first_resumable_index {
            // Even if the entry matches, the WAL lacks the entries to continue the archive from it.
            ProvenanceCheck::Known(Provenance::Unknown)
        } else if has_entry == Some(true) {
            ProvenanceCheck::Known(Provenance::Own)
        } else {
            ProvenanceCheck::NeedsWal(mark)
        }
    }

    /// Returns whether this member's log has the entry `link`, or `None` if only the WAL can tell. `mark` is that of
    /// the batch at that index.
    fn has_entry(&self, link: Link, mark: Mark) -> Option<bool> {
        for known in [mark.link, self.found_in_wal] {
            if let Some(own) = known
                && own.index == link.index
            {
                return Some(own == link);
            }
        }
        let entries = self.cached_entries(link.index, link.index)?;
        Some(Link::of(&entries[0]) == Some(link))
    }

    /// Returns the mark of the batch that contains the entry `index`, or `None` if the entry is after the last mark.
    pub fn mark_covering(&self, index: Index) -> Option<Mark> {
        self.marks.get(self.marks.partition_point(|mark| mark.last.index < index)).copied()
    }

    /// Returns whether the backlog's marks prove that this member's revision at `point.index` differed from
    /// `point.revision`.
    pub fn contradicts(&self, point: Point) -> bool {
        let before = self.marks.range(..self.position_after(point.index)).next_back();
        let after = self.mark_covering(point.index);
        let is_too_low =
            before.is_some_and(|mark| mark.link.is_some() && point.revision < mark.stamp.revision);
        let is_too_high =
            after.is_some_and(|mark| mark.link.is_some() && point.revision > mark.stamp.revision);
        is_too_low || is_too_high
    }

    /// Records that the archived entry `link` was found in the WAL, so that it need not be read again.
    pub fn record_found_in_wal(&mut self, link: Link) {
        self.found_in_wal = Some(link);
    }

    /// Records that the WAL lacks entries that are needed to continue the archive from `index`.
    pub fn record_lost(&mut self, index: Index) {
        self.first_resumable_index = self.first_resumable_index.max(index.next());
    }

    /// Returns the entries `first..=last`, or `None` if `first` is no longer in the cache.
    pub fn cached_entries(&self, first: Index, last: Index) -> Option<Vec<Entry>> {
        let oldest = self.cache.front()?.index;
        let start = first.0.checked_sub(oldest.0)? as usize;
        let end = last.0.checked_sub(oldest.0)? as usize;
        Some(self.cache.range(start..=end).cloned().collect())
    }

    /// Returns the marks of the entry batches for the next delta, which begins after `index` and ends at `until` at the
    /// latest. Returns `None` if those entries are gone from the WAL.
    pub fn delta(&self, index: Index, until: Index) -> Option<Vec<Mark>> {
        if index < self.first_resumable_index {
            return None;
        }
        let mut marks = Vec::new();
        let mut bytes = 0;
        for mark in self.marks.range(self.position_after(index)..) {
            // With a tiny cache even 0 bytes count as large, and the delta would stay empty.
            let is_full = bytes > 0 && self.is_large(bytes);
            if is_full || mark.last.index > until {
                break;
            }
            marks.push(*mark);
            bytes += mark.bytes;
        }
        Some(marks)
    }

    /// Records that the entries after `index`, up to the mark at `until`, contain no requests and so need no upload.
    pub fn skip_upload(&mut self, index: Index, until: Index) {
        let idle = self.position_after(index)..self.position_after(until);
        for mark in self.marks.range_mut(idle) {
            mark.stamp.changed = false;
            mark.bytes = 0;
        }
    }

    /// Records that the archive has the entries up to `index` and no later ones, and recomputes what awaits its upload.
    pub fn record_archived(&mut self, index: Index) {
        let mut missing = self.marks.range(self.position_after(index)..);
        let bytes = missing.clone().map(|mark| mark.bytes).sum();
        // Entries without an effect await their upload only once they fill a delta.
        let fills_delta = self.is_large(bytes);
        let oldest = missing.find(|mark| fills_delta || mark.stamp.changed);
        self.pending_since = oldest.map(|mark| mark.stamp.waiting_since);
        self.pending_bytes = bytes;
    }

    /// Drops the entries before `index`, which are safely archived, from the cache and lets the WAL remove them.
    /// Returns the evicted entries, so that the caller can free them after releasing its lock.
    #[must_use]
    pub fn release(&mut self, index: Index) -> Vec<Entry> {
        self.archived_through = index;
        // The last of the archived marks stays, as the first mark.
        let archived_marks = self.position_after(index);
        if archived_marks >= 2 {
            self.forget_marks(archived_marks - 1);
        }

        // The entry at `index` stays, so that `provenance` can compare it with the archive's without the WAL.
        let archived_entries = self.cache.partition_point(|entry| entry.index < index);
        let evicted: Vec<_> = self.cache.drain(..archived_entries).collect();
        self.cached_bytes -= bytes_of(&evicted);
        evicted
    }

    /// Returns the size, in bytes, of the entries that await their upload and whose marks (revisions and times) a crash
    /// would lose.
    pub fn unsaved_bytes(&self) -> usize {
        self.unsaved_bytes.min(self.pending_bytes)
    }

    pub fn take_for_saving(&mut self) -> Vec<Mark> {
        self.unsaved_bytes = 0;
        self.marks.iter().chain(&self.saved_marks_to_replay).copied().collect()
    }
}

#[cfg(test)]
mod tests;
