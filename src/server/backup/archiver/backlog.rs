//! The applied entries that the archive may still need, within a limit of bytes. Pure.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    archive::{Link, Point, Run, UnixMillis},
    raft::{Entry, Payload},
    types::{Index, Instant, Revision},
};

/// About how much memory an entry and a run take besides their bytes.
const ENTRY_BYTES: usize = 80;
const RUN_BYTES: usize = 96;

/// A delta is due at once when this share of the limit waits, and is no larger than it must be then.
const DELTA_SHARE: usize = 8;

/// What the applier knows of entries that it has applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    /// The revision after them.
    pub revision: Revision,
    pub time: UnixMillis,
    pub now: Instant,
    /// Whether they changed anything that is worth an upload.
    pub changed: bool,
}

/// Entries of which the last is a request: only there can a delta end.
#[derive(Debug)]
pub(super) struct Held {
    entries: Vec<Entry>,
    stamp: Stamp,
    bytes: usize,
}

impl Held {
    fn new(entries: Vec<Entry>, stamp: Stamp) -> Arc<Self> {
        let bytes = RUN_BYTES + entries.iter().map(|entry| ENTRY_BYTES + entry.size()).sum::<usize>();
        Arc::new(Self { entries, stamp, bytes })
    }

    fn last(&self) -> &Entry {
        self.entries.last().expect("a run has no entries")
    }

    fn after(&self, index: Index) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }

    /// Its entries after `index`.
    pub fn run_after(&self, index: Index) -> Run<'_> {
        Run { entries: self.after(index), revision: self.stamp.revision, time: self.stamp.time }
    }

    /// Where it ends.
    pub fn end(&self) -> (Link, Point) {
        let link = Link::of(self.last()).expect("a run does not end with a request");
        (link, Point { index: link.index, revision: self.stamp.revision, time: self.stamp.time })
    }
}

/// Whose history an entry of the archive belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whose {
    /// This member's, which has all entries after it.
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
#[derive(Debug)]
pub(super) struct Backlog {
    /// The entries up to here are gone.
    floor: Index,
    /// The link of that entry, if it is known.
    floor_link: Option<Link>,
    runs: VecDeque<Arc<Held>>,
    /// The entries after the last request.
    loose: Vec<Entry>,
    bytes: usize,
    bytes_max: usize,
    pending_since: Option<Instant>,
    pending_bytes: usize,
}

impl Backlog {
    /// The backlog of a member that has applied the entries up to `applied`. The archive may lack any of them.
    pub fn new(applied: Index, now: Instant, bytes_max: usize) -> Self {
        Self {
            floor: applied,
            floor_link: None,
            runs: VecDeque::new(),
            loose: Vec::new(),
            bytes: 0,
            bytes_max,
            pending_since: Some(now),
            pending_bytes: 0,
        }
    }

    pub fn applied(&self) -> Index {
        self.loose.last().or(self.runs.back().map(|run| run.last())).map_or(self.floor, |last| last.index)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn pending(&self) -> Option<Pending> {
        self.pending_since.map(|since| Pending { since, large: self.is_large(self.pending_bytes) })
    }

    fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.bytes_max / DELTA_SHARE
    }

    /// Takes the next applied entries. The oldest ones go if there is no room.
    pub fn push(&mut self, entries: &[Entry], stamp: Stamp) {
        let due = self.applied().next();
        assert!(entries.first().is_none_or(|first| first.index == due), "backlog expected entry {due}");
        let requests = entries.iter().rposition(|entry| matches!(entry.payload, Payload::Command(_)));
        let (ending, rest) = entries.split_at(requests.map_or(0, |last| last + 1));
        if !ending.is_empty() {
            let mut entries = std::mem::take(&mut self.loose);
            entries.reserve_exact(ending.len());
            entries.extend_from_slice(ending);
            let run = Held::new(entries, stamp);
            self.bytes += run.bytes;
            self.pending_bytes += run.bytes;
            self.runs.push_back(run);
            // Entries without an effect are uploaded, too, before they fill the backlog.
            if stamp.changed || self.is_large(self.pending_bytes) {
                self.pending_since.get_or_insert(stamp.now);
            }
        }
        self.loose.extend_from_slice(rest);
        while self.bytes > self.bytes_max
            && self.runs.len() > 1
            && let Some(oldest) = self.runs.pop_front()
        {
            self.bytes -= oldest.bytes;
            (self.floor, self.floor_link) = (oldest.last().index, Some(oldest.end().0));
        }
    }

    /// Where the last request is.
    pub fn head(&self) -> Option<(Link, Revision)> {
        self.head_at(self.applied())
    }

    /// Where it was when the entries up to `applied` were applied.
    pub fn head_at(&self, applied: Index) -> Option<(Link, Revision)> {
        let run = &self.runs[self.first_after(applied).checked_sub(1)?];
        Some((run.end().0, run.stamp.revision))
    }

    /// The position of the first run that ends after `index`.
    fn first_after(&self, index: Index) -> usize {
        self.runs.partition_point(|run| run.last().index <= index)
    }

    pub fn whose(&self, link: Link) -> Whose {
        let own = if link.index > self.applied() {
            return Whose::Ahead;
        } else if link.index > self.floor {
            let run = self.runs.get(self.first_after(link.index.prev()));
            run.and_then(|run| run.after(link.index.prev()).first()).and_then(Link::of)
        } else if link.index == self.floor && self.floor_link.is_some() {
            self.floor_link
        } else {
            return Whose::Unknown;
        };
        if own == Some(link) { Whose::Own } else { Whose::Foreign }
    }

    /// The runs of the next delta after `index`, up to the run that ends at `until` at most. None if they are gone.
    pub fn delta(&self, index: Index, until: Index) -> Option<Vec<Arc<Held>>> {
        let mut bytes = 0;
        let runs = self.runs.range(self.first_after(index)..).take_while(|run| {
            let fits = !self.is_large(bytes) && run.last().index <= until;
            bytes += run.bytes;
            fits
        });
        (index >= self.floor).then(|| runs.cloned().collect())
    }

    /// The archive has the entries up to `index`, and no later ones.
    pub fn archived(&mut self, index: Index) {
        if index < self.floor {
            return;
        }
        let missing = || self.runs.range(self.first_after(index)..);
        let bytes = missing().map(|run| run.bytes).sum();
        let oldest = missing().find(|run| run.stamp.changed || self.is_large(bytes));
        (self.pending_since, self.pending_bytes) = (oldest.map(|run| run.stamp.now), bytes);
    }

    /// Gives up the entries up to one of this member's own. The caller frees them, after it has released its lock.
    #[must_use]
    pub fn release(&mut self, link: Link) -> Vec<Arc<Held>> {
        if link.index <= self.floor || self.whose(link) != Whose::Own {
            return Vec::new();
        }
        // The last run stays for `head`.
        let mut gone: Vec<_> =
            self.runs.drain(..self.first_after(link.index).min(self.runs.len() - 1)).collect();
        if let Some(first) = self.runs.front_mut()
            && first.entries[0].index <= link.index
        {
            let rest =
                Held::new(first.after(link.index.min(first.last().index.prev())).to_vec(), first.stamp);
            self.bytes += rest.bytes;
            gone.push(std::mem::replace(first, rest));
        }
        self.bytes -= gone.iter().map(|run| run.bytes).sum::<usize>();
        (self.floor, self.floor_link) = (link.index, Some(link));
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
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

    /// Applies entries at the time of the last one's index.
    fn push(backlog: &mut Backlog, last: u64, changed: bool) {
        let entries: Vec<_> = (backlog.applied().0 + 1..=last).map(|index| request(index, index)).collect();
        backlog.push(
            &entries,
            Stamp { revision: Revision(1), time: UnixMillis(last), now: Instant(last), changed },
        );
    }

    fn delta(backlog: &Backlog, after: u64) -> Option<Vec<u64>> {
        let runs = backlog.delta(Index(after), Index(u64::MAX))?;
        Some(
            runs.iter()
                .flat_map(|run| run.run_after(Index(after)).entries)
                .map(|entry| entry.index.0)
                .collect(),
        )
    }

    #[test]
    fn an_entry_is_own_only_with_its_request_id() {
        let mut backlog = Backlog::new(Index(3), Instant(0), 1 << 20);
        push(&mut backlog, 6, true);
        let restored = Link::of(&request(5, 99)).unwrap();
        let whose = [link(3), link(5), restored, link(7)].map(|link| backlog.whose(link));
        assert_eq!(whose, [Whose::Unknown, Whose::Own, Whose::Foreign, Whose::Ahead]);
        assert!(backlog.release(restored).is_empty());
        drop(backlog.release(link(5)));
        assert_eq!(
            [link(4), link(5), restored].map(|link| backlog.whose(link)),
            [Whose::Unknown, Whose::Own, Whose::Foreign]
        );
        assert_eq!((delta(&backlog, 4), delta(&backlog, 5)), (None, Some(vec![6])));
        drop(backlog.release(link(6)));
        assert_eq!((backlog.head(), delta(&backlog, 6)), (Some((link(6), Revision(1))), Some(vec![])));
    }

    #[test]
    fn entries_without_an_effect_wait_until_they_are_many() {
        let mut backlog = Backlog::new(Index(0), Instant(0), 16_000);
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
    fn a_full_backlog_forgets_the_oldest_entries_but_not_since_when_they_are_missing() {
        let mut backlog = Backlog::new(Index(0), Instant(0), 2_000);
        backlog.archived(Index(0));
        (1..=100).for_each(|last| push(&mut backlog, last, true));
        backlog.archived(Index(1));
        assert!(backlog.bytes() <= 2_000);
        assert_eq!((backlog.whose(link(1)), delta(&backlog, 1)), (Whose::Unknown, None));
        assert_eq!(backlog.pending().map(|pending| pending.since), Some(Instant(1)));
        assert_eq!(delta(&backlog, 95), Some(vec![96, 97]));
    }
}
