//! Tracks the applied entries that the archive may still need. The apply worker adds entries through the `Feed`, and
//! the archiver builds deltas from them. This module does no I/O.
//!
//! The WAL stores the entries, and the newest are also cached here. The WAL lacks their revisions and times, so those
//! are kept in *marks*, one for each run of entries (an apply batch, or several merged). The first mark covers all
//! entries up to it.

use std::collections::VecDeque;

use crate::{
    archive::{Link, Point, SKEW_MS, UnixMillis},
    raft::{Entry, LogId},
    types::{Index, Instant, Revision},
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
    /// The earliest wall-clock time at which the entries may have been committed. `time` is the latest.
    pub earliest: UnixMillis,
    pub time: UnixMillis,
    /// The monotonic time since which the entries have been waiting for their upload.
    pub since: Instant,
    /// Whether the entries changed any state that is worth an upload, such as keys, leases or users.
    pub changed: bool,
}

impl Stamp {
    /// Returns how many milliseconds this stamp is ahead of `other`, the time that another member's clock gave to the
    /// same entries, or 0 if the clocks agree. Returns `None` if the stamp is too imprecise, or the difference is so
    /// near `SKEW_MS` that the result would flap.
    pub fn ahead_of(self, other: UnixMillis) -> Option<i64> {
        // The mark of an installed snapshot has no time.
        if self.time.0 == 0 || self.time.0 > self.earliest.0 + SKEW_MS {
            return None;
        }

        let before_earliest = self.earliest.0.saturating_sub(other.0);
        let after_latest = other.0.saturating_sub(self.time.0);
        let distance = before_earliest.max(after_latest);
        if distance <= SKEW_MS / 2 {
            Some(0)
        } else if distance <= SKEW_MS {
            None
        } else {
            Some(self.time.0 as i64 - other.0 as i64)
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
        Point { index: self.last.index, revision: self.stamp.revision, time: self.stamp.time }
    }

    /// Merges this mark with the `next` one into a single mark that covers the entries of both.
    fn join(self, next: Self) -> Self {
        let stamp = Stamp {
            earliest: self.stamp.earliest.min(next.stamp.earliest),
            time: self.stamp.time.max(next.stamp.time),
            since: if self.stamp.changed { self.stamp.since } else { next.stamp.since },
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

/// A summary of the applied changes that have not been uploaded to the archive yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pending {
    /// When the oldest change that awaits its upload was applied.
    pub since: Instant,
    /// Whether enough bytes await their upload to fill a delta, which makes the upload due immediately.
    pub large: bool,
}

/// The applied entries that the archive may still need: a bounded cache of the newest entries, and marks with the
/// revisions and times of all of them.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The revision and times of each batch of applied entries, in log order. Never empty.
    marks: VecDeque<Mark>,
    /// Marks that were saved before the restart, for entries that have yet to be applied again.
    ahead: VecDeque<Mark>,
    /// The index at which a full snapshot is being taken. The mark there is not merged into the next, so that a delta
    /// can end at this index.
    pinned: Index,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    bytes_max: usize,
    applied: Index,
    /// The lowest index from which this member can continue the archive, because earlier entries are gone from its WAL.
    lost: Index,
    /// The index up to which the archive is known to have all entries.
    released: Index,
    /// The archived entry that was most recently looked up and found in the WAL, cached to avoid reading it again.
    looked_up: Option<Link>,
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
        let (marks, ahead) = saved.into_iter().partition(|mark| mark.last.index <= last.index);
        let pending_since = Some(stamp.since);
        let mut backlog =
            Self { marks, ahead, bytes_max, applied: last.index, pending_since, ..Self::default() };
        backlog.add(Mark { last, link: None, stamp, bytes: 0 });
        backlog
    }

    /// Resets the backlog after the member has installed a Raft snapshot, which replaces the entries up to `index`.
    pub fn install(&mut self, index: Index, now: Instant) {
        let stamp = Stamp { since: self.pending_since.unwrap_or(now), changed: true, ..Stamp::default() };
        let new = Self::new(LogId { index, ..LogId::default() }, stamp, Vec::new(), self.bytes_max);
        *self = Self { lost: index.next(), ..new };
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
    pub fn needed(&self) -> Index {
        self.lost.max(self.released)
    }

    pub fn pending(&self) -> Option<Pending> {
        self.pending_since.map(|since| Pending { since, large: self.is_large(self.pending_bytes) })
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
        while let Some(saved) = self.ahead.pop_front_if(|mark| mark.last.index <= last.index) {
            let count = unmarked.partition_point(|entry| entry.index <= saved.last.index);
            let (run, rest) = unmarked.split_at(count);
            let is_of_other_entries = saved.link.is_some() && run.last().and_then(Link::of) != saved.link;
            if is_of_other_entries {
                self.ahead.clear();
                break;
            }
            self.marks.push_back(saved);
            unmarked = rest;
        }

        // The new mark ends at the last request, because only a request has a link.
        for entry in unmarked.iter().rev() {
            if let Some(link) = Link::of(entry) {
                let last = LogId { term: entry.term, index: entry.index };
                self.add(Mark { last, link: Some(link), stamp, bytes: bytes_of(unmarked) });
                break;
            }
        }

        let bytes = bytes_of(entries);
        self.pending_bytes += bytes;
        self.unsaved_bytes += bytes;
        let has_request = self.head().is_some_and(|head| head.index >= first.index);
        // Entries without an effect are uploaded, too, before they pile up.
        if (stamp.changed && has_request) || self.is_large(self.pending_bytes) {
            self.pending_since.get_or_insert(stamp.since);
        }

        self.cached_bytes += bytes;
        self.cache.extend(entries.iter().cloned());
        while self.cached_bytes > self.bytes_max {
            let evicted = self.cache.pop_front();
            self.cached_bytes -= bytes_of(&evicted);
        }
    }

    fn add(&mut self, mut mark: Mark) {
        if self.marks.back().is_some_and(|before| before.last.index >= mark.last.index) {
            return;
        }
        // These entries belong to a batch that was timestamped before the restart.
        if let Some(saved) = self.ahead.front() {
            mark.stamp.earliest = saved.stamp.earliest;
            mark.stamp.time = saved.stamp.time;
        }
        self.append(mark, 0);
        if self.marks.len() > MARKS_MAX {
            self.thin_out_marks();
        }
    }

    /// Reduces the marks to half of `MARKS_MAX`. It merges neighbours whose times are ever further apart, and forgets
    /// the oldest marks if that is not enough.
    fn thin_out_marks(&mut self) {
        let mut grain = 1;
        while self.marks.len() > MARKS_MAX / 2 && grain < u64::from(u32::MAX) {
            for mark in std::mem::take(&mut self.marks) {
                self.append(mark, grain);
            }
            grain *= 2;
        }
        self.forget_marks(self.marks.len().saturating_sub(MARKS_MAX / 2));
    }

    /// Appends `mark`, or merges it into the last mark if their times differ by at most `grain` milliseconds.
    fn append(&mut self, mark: Mark, grain: u64) {
        // Nothing is merged into the first mark, which covers all entries up to it.
        let count = self.marks.len();
        if count >= 2 && self.can_merge(self.marks[count - 1], mark, grain) {
            self.marks[count - 1] = self.marks[count - 1].join(mark);
        } else {
            self.marks.push_back(mark);
        }
    }

    /// Returns whether `next` may be merged into `previous`, if times may differ by `grain` milliseconds.
    fn can_merge(&self, previous: Mark, next: Mark, grain: u64) -> bool {
        let are_close = previous.stamp.time.0.abs_diff(next.stamp.time.0) <= grain
            && previous.stamp.earliest.0.abs_diff(next.stamp.earliest.0) <= grain;
        are_close
            && previous.last.index != self.pinned
            && next.link.is_some()
            && !self.is_large(previous.bytes)
    }

    /// Removes the oldest `count` marks. The next one then covers their entries too, so its earliest time is unknown.
    fn forget_marks(&mut self, count: usize) {
        self.marks.drain(..count);
        let first = &mut self.marks[0].stamp;
        first.earliest = UnixMillis(0);
        first.changed = true;
    }

    /// Returns the link (index and digest) of the last applied request. Returns `None` if no request was applied since
    /// the member started or installed a snapshot.
    pub fn head(&self) -> Option<Link> {
        self.marks.back()?.link
    }

    /// Returns the last applied request, like [`Self::head`], and the revision after it. Keeps its mark from being
    /// merged, so that a delta can end at that entry until the next call.
    pub fn pin_head(&mut self) -> Option<(Link, Revision)> {
        let mark = self.marks.back()?;
        let link = mark.link?;
        self.pinned = link.index;
        Some((link, mark.stamp.revision))
    }

    /// Returns the position in `marks` of the first mark whose last entry is after `index`.
    fn first_after(&self, index: Index) -> usize {
        self.marks.partition_point(|mark| mark.last.index <= index)
    }

    /// Determines from memory whether the archived entry `link` belongs to this member's history.
    ///
    /// # Errors
    /// If the entry has to be read from the WAL to decide, returns the mark of the batch that contains it.
    pub fn provenance(&self, link: Link) -> Result<Provenance, Mark> {
        if link.index > self.applied {
            return Ok(Provenance::Ahead);
        }
        let Some(run) = self.run_of(link.index) else { return Ok(Provenance::Foreign) };
        match self.has_entry(link, run) {
            Some(false) => Ok(Provenance::Foreign),
            _ if link.index < self.lost => Ok(Provenance::Unknown),
            Some(true) => Ok(Provenance::Own),
            None => Err(run),
        }
    }

    /// Returns whether this member's log has the entry `link`, or `None` if only the WAL can tell. `run` is the mark of
    /// the batch at that index.
    fn has_entry(&self, link: Link, run: Mark) -> Option<bool> {
        for known in [run.link, self.looked_up] {
            if let Some(own) = known
                && own.index == link.index
            {
                return Some(own == link);
            }
        }
        let entries = self.cached(link.index, link.index)?;
        Some(Link::of(&entries[0]) == Some(link))
    }

    /// Returns the mark of the batch that contains the entry `index`, or `None` if the entry is after the last mark.
    pub fn run_of(&self, index: Index) -> Option<Mark> {
        self.marks.get(self.marks.partition_point(|mark| mark.last.index < index)).copied()
    }

    /// Returns whether the backlog's marks prove that this member's revision at `point.index` differed from
    /// `point.revision`.
    pub fn contradicts(&self, point: Point) -> bool {
        let before = self.marks.range(..self.first_after(point.index)).next_back();
        let after = self.run_of(point.index);
        let is_too_low =
            before.is_some_and(|mark| mark.link.is_some() && point.revision < mark.stamp.revision);
        let is_too_high =
            after.is_some_and(|mark| mark.link.is_some() && point.revision > mark.stamp.revision);
        is_too_low || is_too_high
    }

    /// Records that the archived entry `link` was found in the WAL, so that it need not be read again.
    pub fn found(&mut self, link: Link) {
        self.looked_up = Some(link);
    }

    /// Records that the WAL lacks entries that are needed to continue the archive from `index`.
    pub fn mark_lost(&mut self, index: Index) {
        self.lost = self.lost.max(index.next());
    }

    /// Returns the entries `first..=last`, or `None` if `first` is no longer in the cache.
    pub fn cached(&self, first: Index, last: Index) -> Option<Vec<Entry>> {
        let oldest = self.cache.front()?.index;
        let start = first.0.checked_sub(oldest.0)? as usize;
        let end = last.0.checked_sub(oldest.0)? as usize;
        Some(self.cache.range(start..=end).cloned().collect())
    }

    /// Returns the marks of the entry batches for the next delta, which begins after `index` and ends at `until` at the
    /// latest. Returns `None` if those entries are gone from the WAL.
    pub fn delta(&self, index: Index, until: Index) -> Option<Vec<Mark>> {
        if index < self.lost {
            return None;
        }
        let mut runs = Vec::new();
        let mut bytes = 0;
        for mark in self.marks.range(self.first_after(index)..) {
            let is_full = bytes > 0 && self.is_large(bytes);
            if is_full || mark.last.index > until {
                break;
            }
            runs.push(*mark);
            bytes += mark.bytes;
        }
        Some(runs)
    }

    /// Records that the entries after `index`, up to the mark at `until`, contain no requests and so need no upload.
    pub fn skip_upload(&mut self, index: Index, until: Index) {
        let idle = self.first_after(index)..self.first_after(until);
        for mark in self.marks.range_mut(idle) {
            mark.stamp.changed = false;
            mark.bytes = 0;
        }
    }

    /// Records that the archive has the entries up to `index` and no later ones, and recomputes what awaits its upload.
    pub fn archived(&mut self, index: Index) {
        let mut missing = self.marks.range(self.first_after(index)..);
        let bytes = missing.clone().map(|mark| mark.bytes).sum();
        let oldest = missing.find(|mark| mark.stamp.changed || self.is_large(bytes));
        self.pending_since = oldest.map(|mark| mark.stamp.since);
        self.pending_bytes = bytes;
    }

    /// Drops the entries before `index`, which are safely archived, from the cache and lets the WAL remove them.
    /// Returns the evicted entries, so that the caller can free them after releasing its lock.
    #[must_use]
    pub fn release(&mut self, index: Index) -> Vec<Entry> {
        self.released = index;
        // The last of the archived marks stays, as the first mark.
        let archived_marks = self.first_after(index);
        if archived_marks >= 2 {
            self.forget_marks(archived_marks - 1);
        }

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
        self.marks.iter().chain(&self.ahead).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        raft::Payload,
        state::{Command, Request},
        types::Term,
        wire::command,
    };

    fn request(index: u64, id: u64) -> Entry {
        let request = Request { id, user: String::new(), auth_revision: 0, command: Command::Nothing };
        Entry { term: Term(2), index: Index(index), payload: Payload::Command(command::encode(&request)) }
    }

    fn link(index: u64) -> Link {
        Link::of(&request(index, index)).unwrap()
    }

    fn start(applied: u64, saved: Vec<Mark>, bytes_max: usize) -> Backlog {
        Backlog::new(LogId { term: Term(2), index: Index(applied) }, Stamp::default(), saved, bytes_max)
    }

    /// Appends the entries up to index `last` to `backlog` as one batch, whose revision and time also equal `last`.
    fn push(backlog: &mut Backlog, last: u64, changed: bool) {
        let entries: Vec<_> = (backlog.applied().0 + 1..=last).map(|index| request(index, index)).collect();
        let revision = Revision(last as i64);
        let time = UnixMillis(last);
        backlog.push(&entries, Stamp { revision, earliest: time, time, since: Instant(last), changed });
    }

    /// Returns the last index and the time of each batch in the next delta after the entry `after`.
    fn delta(backlog: &Backlog, after: u64) -> Option<Vec<(u64, u64)>> {
        let runs = backlog.delta(Index(after), Index(u64::MAX))?;
        Some(runs.iter().map(|mark| (mark.last.index.0, mark.stamp.time.0)).collect())
    }

    #[test]
    fn installed_snapshot_yields_no_clock_skew() {
        let mut backlog = start(3, Vec::new(), 1 << 20);
        backlog.install(Index(9), Instant(0));
        push(&mut backlog, 10, true);
        let ahead = |index| backlog.run_of(Index(index)).unwrap().stamp.ahead_of(UnixMillis(60_010));
        assert_eq!([5, 9, 10].map(ahead), [None, None, Some(-60_000)]);
    }

    #[test]
    fn archived_entry_is_own_only_if_its_request_id_matches() {
        let mut backlog = start(3, Vec::new(), 1 << 20);
        push(&mut backlog, 6, true);
        let restored = Link::of(&request(5, 99)).unwrap();
        let provenance = [link(3), link(5), restored, link(7)].map(|link| backlog.provenance(link).ok());
        assert_eq!(
            provenance,
            [None, Some(Provenance::Own), Some(Provenance::Foreign), Some(Provenance::Ahead)]
        );
        backlog.mark_lost(Index(3));
        assert_eq!((backlog.provenance(link(3)), delta(&backlog, 3)), (Ok(Provenance::Unknown), None));
        drop(backlog.release(Index(6)));
        assert_eq!((backlog.pin_head(), delta(&backlog, 6)), (Some((link(6), Revision(6))), Some(vec![])));
    }

    #[test]
    fn a_revision_must_lie_between_those_of_the_marks_around_it() {
        let mut backlog = start(0, Vec::new(), 1 << 20);
        [3, 6].into_iter().for_each(|last| push(&mut backlog, last, true));
        let possible = |index| {
            let at =
                |revision| Point { index: Index(index), revision: Revision(revision), ..Point::default() };
            (1..9).filter(|revision| !backlog.contradicts(at(*revision))).collect::<Vec<_>>()
        };
        assert_eq!([2, 4, 6].map(possible), [vec![1, 2, 3], vec![3, 4, 5, 6], vec![6]]);
    }

    #[test]
    fn entries_without_an_effect_are_uploaded_only_once_they_pile_up() {
        let mut backlog = start(0, Vec::new(), 16_000);
        backlog.archived(Index(0));
        push(&mut backlog, 2, false);
        assert_eq!(backlog.pending(), None);
        push(&mut backlog, 3, true);
        push(&mut backlog, 4, false);
        assert_eq!(backlog.pending(), Some(Pending { since: Instant(3), large: false }));
        backlog.archived(Index(3));
        assert_eq!(backlog.pending(), None);
        push(&mut backlog, 30, false);
        assert_eq!(backlog.pending(), Some(Pending { since: Instant(30), large: true }));
    }

    #[test]
    fn a_long_outage_takes_bounded_memory_and_keeps_each_time_within_its_run() {
        let mut backlog = start(0, Vec::new(), 1 << 20);
        (1..=3 * MARKS_MAX as u64).for_each(|last| push(&mut backlog, last, true));
        backlog.archived(Index(0));
        assert!(backlog.cached_bytes() <= 1 << 20 && backlog.marks.len() <= MARKS_MAX);
        assert_eq!(backlog.pending().map(|pending| pending.since), Some(Instant(1)));
        for pair in backlog.take_for_saving().windows(2) {
            let Stamp { earliest, time, .. } = pair[1].stamp;
            assert_eq!((earliest.0, time.0), (pair[0].last.index.0 + 1, pair[1].last.index.0));
        }
    }

    #[test]
    fn entries_reapplied_after_a_restart_keep_their_times() {
        let mut backlog = start(0, Vec::new(), 1 << 20);
        [2, 4, 6].into_iter().for_each(|last| push(&mut backlog, last, true));
        let mut backlog = start(3, backlog.take_for_saving(), 1 << 20);
        push(&mut backlog, 9, true);
        assert_eq!(delta(&backlog, 1), Some(vec![(2, 2), (3, 4), (4, 4), (6, 6), (9, 9)]));
    }
}
