//! Reads a range of committed entries from the open WAL, including entries before its last snapshot. The continuous
//! backup uses it to fetch entries that it has yet to archive.
//!
//! A later record may replace an entry. But once the WAL has an entry that is known to be committed, the entries before
//! it are committed too. So a lookup reads until it reaches the index and term of the last requested entry.

use super::{
    content::Content,
    frame::{Damage, Reader},
    scrub::{WalChunk, WalPosition},
};
use crate::{
    error::Fault,
    raft::{Entry, LogId},
    types::Index,
};

/// The range of committed entries that a `Lookup` is to read from the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub first: Index,
    /// The term and index of the last entry to read. That entry must be committed, and durable in this WAL.
    pub last: LogId,
    /// The limit on the total size of the entries to read, in bytes. The lookup fails if they exceed it.
    pub bytes_max: usize,
}

/// An incremental search for a range of entries in the open WAL, which is fed one chunk of bytes at a time. Successive
/// lookups of ascending ranges read each record only once.
#[derive(Debug, Default)]
pub(crate) struct Lookup {
    wanted: Wanted,
    /// The WAL position from which the next chunk must be read.
    pub next: WalPosition,
    /// The bytes already read from the WAL that do not yet form a complete record.
    partial: Vec<u8>,
    chain: Option<u32>,
    found: Vec<Entry>,
    bytes: usize,
}

impl Lookup {
    /// Starts a lookup of the entries `wanted`, after this lookup has succeeded. It continues from the current WAL
    /// position if `wanted` comes after the previous range, and starts over otherwise.
    pub fn then(self, wanted: Wanted) -> Self {
        if wanted.first > self.wanted.last.index {
            Self { wanted, bytes: 0, ..self }
        } else {
            Self { wanted, ..Self::default() }
        }
    }

    /// Decodes the next chunk of the WAL, as returned by [`Wal::read_for`](super::Wal::read_for). Returns the requested
    /// entries once all are found, or `None` if more chunks are needed.
    ///
    /// # Errors
    /// Fails if the WAL does not have the entries, is damaged, or if the entries exceed the size limit.
    pub fn take(&mut self, chunk: &WalChunk) -> Result<Option<Vec<Entry>>, Fault> {
        if chunk.at != self.next {
            // The reader skipped to the segment that holds the first entry.
            *self = Self { wanted: self.wanted, ..Self::default() };
        }
        let mut bytes = std::mem::take(&mut self.partial);
        let base = chunk.at.offset as usize - bytes.len();
        bytes.extend_from_slice(&chunk.bytes);
        let mut reader = Reader::new(&bytes, chunk.at.seq, self.chain).starting_at(base);

        let corrupt = |why: &str| Fault::corrupt(format!("{}: {why}", chunk.path.display()));
        let ends_segment = loop {
            let record = match reader.next() {
                Ok(Some((_, record))) => record,
                // If zeroed bytes hide records here, the next segment's CRC record will not match.
                Ok(None) => break chunk.ends_segment || reader.offset < bytes.len(),
                Err(Damage::Cut) if !chunk.ends_segment => break false,
                Err(damage) => return Err(corrupt(damage.text())),
            };
            let content = Content::decode(record).ok_or_else(|| corrupt("invalid record"))?;
            let is_complete = self.add(content).map_err(corrupt)?;
            if is_complete {
                self.chain = reader.chain;
                self.next = WalPosition { offset: (base + reader.offset) as u64, ..chunk.at };
                return Ok(Some(std::mem::take(&mut self.found)));
            }
        };

        self.chain = reader.chain;
        if !ends_segment {
            self.next = WalPosition { offset: (base + bytes.len()) as u64, ..chunk.at };
            bytes.drain(..reader.offset);
            self.partial = bytes;
        } else if chunk.at.seq < chunk.log_end.seq {
            self.next = WalPosition { seq: chunk.at.seq + 1, offset: 0 };
        } else {
            return Err(corrupt("the log ends before the entries"));
        }
        Ok(None)
    }

    /// Processes one decoded WAL record, and collects it if it is a requested entry. Returns `true` once the last
    /// requested entry has been found.
    fn add(&mut self, content: Content) -> Result<bool, &'static str> {
        match content {
            Content::Entry(entry) if entry.index <= self.wanted.last.index => {
                let is_last = LogId { term: entry.term, index: entry.index } == self.wanted.last;
                self.add_entry(entry)?;
                Ok(is_last)
            }
            Content::Snapshot(last) => {
                let Some(position) = self.position_of(last.index) else { return Ok(false) };
                let has_last_entry = self.found.get(position).is_some_and(|entry| entry.term == last.term);
                if !has_last_entry {
                    return Err("a snapshot has replaced the entries");
                }
                Ok(false)
            }
            Content::Entry(_) | Content::State(_) | Content::Head => Ok(false),
        }
    }

    /// Drops the collected entries that `entry` replaces, and collects it unless it precedes the requested range.
    fn add_entry(&mut self, entry: Entry) -> Result<(), &'static str> {
        let Some(position) = self.position_of(entry.index) else {
            self.truncate(0);
            return Ok(());
        };
        if position > self.found.len() {
            return Err("the log has a gap");
        }

        self.truncate(position);
        self.bytes += entry.size();
        self.found.push(entry);
        if self.bytes > self.wanted.bytes_max {
            return Err("too many entries have no recorded revision");
        }
        Ok(())
    }

    /// Returns the position in `found` for the entry at `index`, or `None` if that precedes the requested range.
    fn position_of(&self, index: Index) -> Option<usize> {
        let position = index.0.checked_sub(self.wanted.first.0)?;
        Some(position as usize)
    }

    /// Drops all but the first `len` collected entries.
    fn truncate(&mut self, len: usize) {
        for entry in self.found.drain(len..) {
            self.bytes -= entry.size();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        raft::{HardState, Payload, SnapshotMeta},
        storage::{
            MemDisk,
            wal::{Identity, Wal, WalOptions},
        },
        types::{ClusterId, NodeId, Term},
    };

    #[test]
    fn lookup_finds_checkpointed_entries_but_never_replaced_ones() {
        let disk = MemDisk::new();
        let dir = Path::new("/wal");
        let identity = Identity { node: NodeId(1), cluster: ClusterId(1) };
        let options = WalOptions { segment_bytes: 256, wals_max: 1, ..WalOptions::default() };
        let mut wal = Wal::create(disk.clone(), dir, identity, options).unwrap();
        let hard = |term, commit| Some(HardState { term: Term(term), vote: None, commit: Index(commit) });
        let append = |wal: &mut Wal<MemDisk>, term, indexes: std::ops::RangeInclusive<u64>, commit| {
            for index in indexes {
                let entry = Entry { term: Term(term), index: Index(index), payload: Payload::Empty };
                wal.append(&[entry], hard(term, commit), true).unwrap();
            }
        };
        let at = |term, index| SnapshotMeta {
            last: LogId { term: Term(term), index: Index(index) },
            ..SnapshotMeta::default()
        };
        let mut reused = Lookup::default();
        let mut read = |wal: &Wal<MemDisk>, first, (term, index), chunk_bytes| {
            let wanted = Wanted { first: Index(first), last: at(term, index).last, bytes_max: 1 << 20 };
            let mut lookup = std::mem::take(&mut reused).then(wanted);
            loop {
                let chunk = wal.read_for(wanted.first, lookup.next, chunk_bytes).ok()?;
                if let Some(entries) = lookup.take(&chunk).ok()? {
                    reused = lookup;
                    return Some(entries.iter().map(|entry| entry.term.0).collect::<Vec<_>>());
                }
            }
        };
        append(&mut wal, 1, 1..=2, 0);
        append(&mut wal, 1, 3..=4, 2);
        wal.save_snapshot_record(&at(1, 2), None).unwrap();
        append(&mut wal, 2, 4..=6, 2);
        for chunk_bytes in [7, 100, 1 << 20] {
            assert_eq!(read(&wal, 1, (1, 2), chunk_bytes), Some(vec![1, 1]));
            assert_eq!(read(&wal, 3, (2, 5), chunk_bytes), Some(vec![1, 2, 2]));
            assert_eq!(read(&wal, 4, (2, 4), chunk_bytes), Some(vec![2]));
        }
        wal.save_snapshot_record(&at(3, 6), hard(3, 6)).unwrap();
        append(&mut wal, 3, 7..=7, 6);
        assert_eq!(read(&wal, 6, (3, 7), 100), None);
        assert_eq!(read(&wal, 7, (3, 7), 100), Some(vec![3]));
        wal.release_to(Index(6));
        for (bytes_max, expected) in [(1 << 20, Some(vec![1, 1])), (0, None)] {
            wal.surplus(Index(1), bytes_max).unwrap().remove(&disk).unwrap();
            assert_eq!(read(&wal, 1, (1, 2), 100), expected);
        }
    }
}
