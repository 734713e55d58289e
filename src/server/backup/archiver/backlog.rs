//! The applied entries that the archive may still need. Pure.
//!
//! The WAL has the entries, and the newest are cached here. What it lacks are their revisions and times: those are in
//! *marks*, one for each run of entries. The first mark stands for all entries up to it.

use std::collections::VecDeque;

use crate::{
    archive::{Link, Point, SKEW_MS, UnixMillis},
    raft::{Entry, LogId},
    types::{Index, Instant, Revision},
};

/// About how much memory an entry takes besides its bytes.
const ENTRY_BYTES: usize = 80;

/// A delta is due at once when this share of the cache waits, and is no larger than it must be then.
const DELTA_SHARE: usize = 8;

/// Beyond so many marks, neighbours are merged.
const MARKS_MAX: usize = 16_384;

/// What the applier knows of entries that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The revision after them.
    pub revision: Revision,
    /// They were committed between these times.
    pub earliest: UnixMillis,
    pub time: UnixMillis,
    /// Since when they wait for their upload.
    pub since: Instant,
    /// Whether they changed anything that is worth an upload.
    pub changed: bool,
}

impl Stamp {
    /// By how many milliseconds this member's clock is ahead of another that has dated the same entries; 0 if the two
    /// agree. None if the stamp is too vague, or the difference so near the limit that the result would flap.
    pub fn ahead_of(self, other: UnixMillis) -> Option<i64> {
        let distance = self.earliest.0.saturating_sub(other.0).max(other.0.saturating_sub(self.time.0));
        match distance {
            // The mark of an installed snapshot has no time.
            _ if self.time.0 == 0 || self.time.0 > self.earliest.0 + SKEW_MS => None,
            ..=SKEW_MS => (distance <= SKEW_MS / 2).then_some(0),
            _ => Some(self.time.0 as i64 - other.0 as i64),
        }
    }
}

/// The end of a run of entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub last: LogId,
    /// None where the member has started or installed a snapshot. All other runs end with a request.
    pub link: Option<Link>,
    pub stamp: Stamp,
    pub bytes: usize,
}

impl Mark {
    pub fn point(&self) -> Point {
        Point { index: self.last.index, revision: self.stamp.revision, time: self.stamp.time }
    }

    /// The mark of this run and the next together.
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

/// Whose history an entry of the archive belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whose {
    /// This member's, which is not known to lack any entry after it.
    Own,
    /// Another cluster's.
    Foreign,
    /// This member has not come so far.
    Ahead,
    /// This member has no entries so far back.
    Unknown,
}

/// What the archive lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pending {
    /// When the oldest change was applied.
    pub since: Instant,
    /// Whether it is enough for a delta.
    pub large: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Never empty.
    marks: VecDeque<Mark>,
    /// Marks from before the start, of entries that are yet to be applied again.
    ahead: VecDeque<Mark>,
    /// A snapshot is taken here, so this mark is not merged into the next.
    pinned: Index,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    bytes_max: usize,
    applied: Index,
    /// The archive can't be continued from before this index.
    lost: Index,
    /// The archive is known to have the entries up to this index.
    released: Index,
    /// The last link that was found in the WAL.
    looked_up: Option<Link>,
    pending_since: Option<Instant>,
    pending_bytes: usize,
    /// Of the entries since [`Self::take_for_saving`].
    unsaved_bytes: usize,
}

fn bytes_of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> usize {
    entries.into_iter().map(|entry| ENTRY_BYTES + entry.size()).sum()
}

impl Backlog {
    /// The backlog of a member that has applied the entries up to `last`. The archive may lack any of them.
    pub fn new(last: LogId, stamp: Stamp, saved: Vec<Mark>, bytes_max: usize) -> Self {
        let (marks, ahead) = saved.into_iter().partition(|mark| mark.last.index <= last.index);
        let pending_since = Some(stamp.since);
        let mut backlog =
            Self { marks, ahead, bytes_max, applied: last.index, pending_since, ..Self::default() };
        backlog.add(Mark { last, link: None, stamp, bytes: 0 });
        backlog
    }

    /// A snapshot has replaced the entries up to `index`.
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

    /// The first entry that the WAL should keep.
    pub fn needed(&self) -> Index {
        self.lost.max(self.released)
    }

    pub fn pending(&self) -> Option<Pending> {
        self.pending_since.map(|since| Pending { since, large: self.is_large(self.pending_bytes) })
    }

    fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.bytes_max / DELTA_SHARE
    }

    /// Takes the next applied entries. The oldest ones leave the cache if there is no room.
    pub fn push(&mut self, entries: &[Entry], stamp: Stamp) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        assert!(first.index == self.applied.next(), "backlog expected entry {}", self.applied.next());
        self.applied = last.index;
        let mut unmarked = entries;
        while let Some(saved) = self.ahead.pop_front_if(|mark| mark.last.index <= last.index) {
            let (run, rest) =
                unmarked.split_at(unmarked.partition_point(|entry| entry.index <= saved.last.index));
            if saved.link.is_some() && run.last().and_then(Link::of) != saved.link {
                self.ahead.clear();
                break;
            }
            self.marks.push_back(saved);
            unmarked = rest;
        }
        if let Some((request, link)) = unmarked.iter().rev().find_map(|entry| Some((entry, Link::of(entry)?)))
        {
            let last = LogId { term: request.term, index: request.index };
            self.add(Mark { last, link: Some(link), stamp, bytes: bytes_of(unmarked) });
        }
        let bytes = bytes_of(entries);
        self.pending_bytes += bytes;
        self.unsaved_bytes += bytes;
        // Entries without an effect are uploaded, too, before they pile up.
        if stamp.changed && self.head().is_some_and(|(link, _)| link.index >= first.index)
            || self.is_large(self.pending_bytes)
        {
            self.pending_since.get_or_insert(stamp.since);
        }
        self.cached_bytes += bytes;
        self.cache.extend(entries.iter().cloned());
        while self.cached_bytes > self.bytes_max {
            self.cached_bytes -= bytes_of(&self.cache.pop_front());
        }
    }

    fn add(&mut self, mut mark: Mark) {
        if self.marks.back().is_some_and(|before| before.last.index >= mark.last.index) {
            return;
        }
        // The entries are a part of a run that was dated before the start.
        if let Some(saved) = self.ahead.front() {
            (mark.stamp.earliest, mark.stamp.time) = (saved.stamp.earliest, saved.stamp.time);
        }
        self.append(mark, 0);
        let mut grain = 1;
        if self.marks.len() > MARKS_MAX {
            while self.marks.len() > MARKS_MAX / 2 && grain < u64::from(u32::MAX) {
                std::mem::take(&mut self.marks).into_iter().for_each(|mark| self.append(mark, grain));
                grain *= 2;
            }
            self.forget_marks(self.marks.len().saturating_sub(MARKS_MAX / 2));
        }
    }

    /// Adds a mark, or merges it with the last one if that blurs their times by no more than `grain` milliseconds.
    fn append(&mut self, mark: Mark, grain: u64) {
        let merged = self.marks.back().filter(|before| {
            let (one, other) = (before.stamp, mark.stamp);
            let blur = one.time.0.abs_diff(other.time.0).max(one.earliest.0.abs_diff(other.earliest.0));
            blur <= grain
                && before.last.index != self.pinned
                && mark.link.is_some()
                && !self.is_large(before.bytes)
        });
        match (merged.map(|before| before.join(mark)), self.marks.len()) {
            (Some(merged), count @ 2..) => self.marks[count - 1] = merged,
            _ => self.marks.push_back(mark),
        }
    }

    fn forget_marks(&mut self, count: usize) {
        self.marks.drain(..count);
        let first = &mut self.marks[0].stamp;
        (first.earliest, first.changed) = (UnixMillis(0), true);
    }

    /// Where the last request is.
    pub fn head(&self) -> Option<(Link, Revision)> {
        let mark = self.marks.back()?;
        Some((mark.link?, mark.stamp.revision))
    }

    /// As [`Self::head`]. A delta can end there until the next call.
    pub fn pin_head(&mut self) -> Option<(Link, Revision)> {
        self.head().inspect(|(link, _)| self.pinned = link.index)
    }

    /// The position of the first mark after `index`.
    fn first_after(&self, index: Index) -> usize {
        self.marks.partition_point(|mark| mark.last.index <= index)
    }

    /// # Errors
    /// If the entry has to be read from the WAL. The error is the mark of its run.
    pub fn whose(&self, link: Link) -> Result<Whose, Mark> {
        if link.index > self.applied {
            return Ok(Whose::Ahead);
        }
        let Some(run) = self.run_of(link.index) else { return Ok(Whose::Foreign) };
        let known = run.link.into_iter().chain(self.looked_up).find(|own| own.index == link.index).map(Some);
        match known.or_else(|| self.cached(link.index, link.index).map(|entries| Link::of(&entries[0]))) {
            Some(own) if own != Some(link) => Ok(Whose::Foreign),
            _ if link.index < self.lost => Ok(Whose::Unknown),
            Some(_) => Ok(Whose::Own),
            None => Err(run),
        }
    }

    /// The mark of the run with this entry.
    pub fn run_of(&self, index: Index) -> Option<Mark> {
        self.marks.get(self.marks.partition_point(|mark| mark.last.index < index)).copied()
    }

    /// Whether this member is known to have had another revision after that entry.
    pub fn contradicts(&self, point: Point) -> bool {
        let before = self.marks.range(..self.first_after(point.index)).next_back().copied();
        let revision =
            |mark: Option<Mark>| mark.filter(|mark| mark.link.is_some()).map(|mark| mark.stamp.revision);
        revision(before).is_some_and(|least| point.revision < least)
            || revision(self.run_of(point.index)).is_some_and(|most| point.revision > most)
    }

    /// The WAL has this entry.
    pub fn found(&mut self, link: Link) {
        self.looked_up = Some(link);
    }

    /// The WAL lacks entries that are needed to go on from `index`.
    pub fn lose(&mut self, index: Index) {
        self.lost = self.lost.max(index.next());
    }

    /// The entries `first..=last`, if they are in the cache.
    pub fn cached(&self, first: Index, last: Index) -> Option<Vec<Entry>> {
        let offset = |index: Index| Some(index.0.checked_sub(self.cache.front()?.index.0)? as usize);
        Some(self.cache.range(offset(first)?..=offset(last)?).cloned().collect())
    }

    /// The runs of the next delta after `index`, up to `until` at most. None if their entries are gone.
    pub fn delta(&self, index: Index, until: Index) -> Option<Vec<Mark>> {
        let mut bytes = 0;
        let runs = self.marks.range(self.first_after(index)..).take_while(|mark| {
            let fits = (bytes == 0 || !self.is_large(bytes)) && mark.last.index <= until;
            bytes += mark.bytes;
            fits
        });
        (index >= self.lost).then(|| runs.copied().collect())
    }

    /// The entries after `index`, up to the mark at `until`, are no requests: they need no upload.
    pub fn dismiss(&mut self, index: Index, until: Index) {
        let idle = self.first_after(index)..self.first_after(until);
        self.marks.range_mut(idle).for_each(|mark| (mark.stamp.changed, mark.bytes) = (false, 0));
    }

    /// The archive has the entries up to `index`, and no later ones.
    pub fn archived(&mut self, index: Index) {
        let missing = || self.marks.range(self.first_after(index)..);
        let bytes = missing().map(|mark| mark.bytes).sum();
        let oldest = missing().find(|mark| mark.stamp.changed || self.is_large(bytes));
        (self.pending_since, self.pending_bytes) = (oldest.map(|mark| mark.stamp.since), bytes);
    }

    /// Gives up the entries before `index`. The caller frees them, after it has released its lock.
    #[must_use]
    pub fn release(&mut self, index: Index) -> Vec<Entry> {
        self.released = index;
        if let count @ 2.. = self.first_after(index) {
            self.forget_marks(count - 1);
        }
        let gone: Vec<_> =
            self.cache.drain(..self.cache.partition_point(|entry| entry.index < index)).collect();
        self.cached_bytes -= bytes_of(&gone);
        gone
    }

    /// Bytes of entries that wait for their upload, and whose marks a crash would lose.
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

    /// Applies entries at the time of the last one's index.
    fn push(backlog: &mut Backlog, last: u64, changed: bool) {
        let entries: Vec<_> = (backlog.applied().0 + 1..=last).map(|index| request(index, index)).collect();
        let (revision, time) = (Revision(last as i64), UnixMillis(last));
        backlog.push(&entries, Stamp { revision, earliest: time, time, since: Instant(last), changed });
    }

    /// The index and the time of each run.
    fn delta(backlog: &Backlog, after: u64) -> Option<Vec<(u64, u64)>> {
        let runs = backlog.delta(Index(after), Index(u64::MAX))?;
        Some(runs.iter().map(|mark| (mark.last.index.0, mark.stamp.time.0)).collect())
    }

    #[test]
    fn an_installed_snapshot_says_nothing_about_clocks() {
        let mut backlog = start(3, Vec::new(), 1 << 20);
        backlog.install(Index(9), Instant(0));
        push(&mut backlog, 10, true);
        let ahead = |index| backlog.run_of(Index(index)).unwrap().stamp.ahead_of(UnixMillis(60_010));
        assert_eq!([5, 9, 10].map(ahead), [None, None, Some(-60_000)]);
    }

    #[test]
    fn an_entry_is_own_only_with_its_request_id() {
        let mut backlog = start(3, Vec::new(), 1 << 20);
        push(&mut backlog, 6, true);
        let restored = Link::of(&request(5, 99)).unwrap();
        let whose = [link(3), link(5), restored, link(7)].map(|link| backlog.whose(link).ok());
        assert_eq!(whose, [None, Some(Whose::Own), Some(Whose::Foreign), Some(Whose::Ahead)]);
        backlog.lose(Index(3));
        assert_eq!((backlog.whose(link(3)), delta(&backlog, 3)), (Ok(Whose::Unknown), None));
        drop(backlog.release(Index(6)));
        assert_eq!((backlog.head(), delta(&backlog, 6)), (Some((link(6), Revision(6))), Some(vec![])));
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
    fn entries_without_an_effect_wait_until_they_are_many() {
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
    fn entries_that_a_start_applies_again_keep_their_times() {
        let mut backlog = start(0, Vec::new(), 1 << 20);
        [2, 4, 6].into_iter().for_each(|last| push(&mut backlog, last, true));
        let mut backlog = start(3, backlog.take_for_saving(), 1 << 20);
        push(&mut backlog, 9, true);
        assert_eq!(delta(&backlog, 1), Some(vec![(2, 2), (3, 4), (4, 4), (6, 6), (9, 9)]));
    }
}
