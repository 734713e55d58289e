//! Represents a WAL that recovery has checked, as the on-disk locations of its entries. Startup reads the entries on
//! demand, so a long log need not fit into memory.

use std::path::PathBuf;

use super::{Recovered, content::Content, segment::Name, segment_reader::SegmentReader};
use crate::{
    error::Fault,
    raft::{Entry, LogId},
    storage::Disk,
    types::{Index, Term},
};

/// The term of a log entry, and the position of its record in the WAL.
#[derive(Clone, Copy)]
pub(super) struct Location {
    pub term: Term,
    /// The segment that holds the record, as an index into [`StoredLog::segments`].
    pub segment: u32,
    pub offset: usize,
    /// The size in bytes of the record's frame.
    pub bytes: u32,
    /// The WAL's running CRC just before this record, which is needed to verify the record when it is read again.
    pub chain: Option<u32>,
}

pub(crate) struct StoredLog {
    /// The recovered hard state, identity and snapshot records. Its `entries` are empty, because the entries stay on
    /// disk.
    pub summary: Recovered,
    pub(super) dir: PathBuf,
    pub(super) segments: Vec<Name>,
    /// The on-disk locations of the consecutive entries after the snapshot from which recovery started.
    pub(super) locations: Vec<Location>,
}

impl StoredLog {
    /// Returns the index of the snapshot from which recovery started. The log's entries directly follow it.
    pub fn base(&self) -> Index {
        self.summary.start.last.index
    }

    pub fn last(&self) -> Index {
        Index(self.base().0 + self.locations.len() as u64)
    }

    /// Returns the term and index of the entry at `index`, which must be between [`Self::base`] and [`Self::last`],
    /// inclusive.
    pub fn id_at(&self, index: Index) -> LogId {
        let before = &self.locations[..(index.0 - self.base().0) as usize];
        match before.last() {
            Some(location) => LogId { term: location.term, index },
            None => self.summary.start.last,
        }
    }

    /// Returns the lowest index such that the WAL records of all entries after it total at most `bytes_max` bytes.
    pub fn start_of_tail(&self, bytes_max: u64) -> Index {
        let mut bytes = 0;
        let mut start = self.last();
        for location in self.locations.iter().rev() {
            bytes += u64::from(location.bytes);
            if bytes > bytes_max {
                break;
            }
            start.0 -= 1;
        }
        start
    }

    /// Returns an iterator that reads the entries after `index` from disk, one at a time. Reading releases this
    /// process's locks on their WAL segments.
    pub fn entries_after<D: Disk>(
        &self,
        disk: &D,
        index: Index,
    ) -> impl Iterator<Item = Result<Entry, Fault>> {
        let first_index = self.base().0 + 1;
        let skipped = index.0.saturating_sub(self.base().0) as usize;
        let mut open_segment = None;
        (first_index..)
            .zip(&self.locations)
            .skip(skipped)
            .map(move |(index, location)| self.read_entry(disk, &mut open_segment, Index(index), location))
    }

    /// Reads the entry at `index` from its `location`. `open_segment` holds the reader of the previous call, with the
    /// number of its segment, so that each segment is opened only once.
    fn read_entry<D: Disk>(
        &self,
        disk: &D,
        open_segment: &mut Option<(u32, SegmentReader<D::File>)>,
        index: Index,
        location: &Location,
    ) -> Result<Entry, Fault> {
        let name = self.segments[location.segment as usize];
        let reader = match open_segment.take() {
            Some((segment, reader)) if segment == location.segment => reader,
            _ => SegmentReader::open(disk, &name.path(&self.dir), name.seq, None)?,
        };
        let (_, reader) = open_segment.insert((location.segment, reader));

        reader.offset = location.offset;
        reader.chain = location.chain;
        if let Ok(Some(record)) = reader.next()?
            && let Some(Content::Entry(entry)) = Content::decode(record)
            && entry.index == index
            && entry.term == location.term
        {
            return Ok(entry);
        }
        Err(Fault::corrupt(format!(
            "the WAL is corrupt: an entry has changed since it was checked in {} at offset {}",
            name.path(&self.dir).display(),
            location.offset
        )))
    }

    /// Reads all entries from disk, and returns the complete recovered state.
    pub fn load(self, disk: &impl Disk) -> Result<Recovered, Fault> {
        let entries = self.entries_after(disk, self.base()).collect::<Result<_, _>>()?;
        Ok(Recovered { entries, ..self.summary })
    }
}
