//! Verifies the durable records of the open WAL one chunk at a time, for the background scrubber. These records were
//! synced, so any damage in them is corruption.

use std::path::PathBuf;

use super::frame::{Damage, Reader};
use crate::error::Fault;

/// A byte position in the WAL: a segment and an offset in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WalPosition {
    /// The sequence number of the WAL segment that contains the position.
    pub seq: u64,
    pub offset: u64,
}

/// A chunk of durable bytes that was read from one segment of the open WAL.
#[derive(Debug)]
pub(crate) struct WalChunk {
    pub path: PathBuf,
    pub at: WalPosition,
    pub bytes: Vec<u8>,
    /// Whether the chunk reaches the end of its segment's durable bytes.
    pub ends_segment: bool,
    /// The position up to which the whole WAL was durable when this chunk was read.
    pub log_end: WalPosition,
}

/// The state of one scrubber pass over the WAL, which verifies all durable records chunk by chunk.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    /// The WAL position from which the next chunk must be read.
    pub next: WalPosition,
    /// The bytes already read from the WAL that do not yet form a complete record.
    partial: Vec<u8>,
    chain: Option<u32>,
    /// The WAL's durable end when the scrubber pass began. The pass stops there, because the WAL may grow faster than
    /// it is checked.
    until: Option<WalPosition>,
}

impl Scrub {
    /// Verifies the records in the next chunk of the WAL, as returned by [`Wal::reread`](super::Wal::reread). Returns
    /// `true` once the scrubber pass is complete.
    pub fn take(&mut self, chunk: &WalChunk) -> Result<bool, Fault> {
        let until = *self.until.get_or_insert(chunk.log_end);
        if chunk.at != self.next {
            // The reader skipped segments that are no longer needed.
            self.partial = Vec::new();
            self.chain = None;
        }

        let base = chunk.at.offset as usize - self.partial.len();
        self.partial.extend_from_slice(&chunk.bytes);
        let mut reader = Reader::new(&self.partial, chunk.at.seq, self.chain).starting_at(base);
        let is_tail = chunk.at.seq == chunk.log_end.seq;
        let damage = loop {
            match reader.next() {
                Ok(Some(_)) => {}
                Ok(None) if reader.offset == self.partial.len() => break None,
                // A finished segment may end in zeros. If they hide records, the next segment's CRC record will not
                // match.
                Ok(None) if !is_tail && self.partial[reader.offset..].iter().all(|b| *b == 0) => {
                    break None;
                }
                Ok(None) => break Some(Damage::Hole),
                Err(Damage::Cut) if !chunk.ends_segment => break None,
                Err(damage) => break Some(damage),
            }
        };
        let checked = reader.offset;
        let chain = reader.chain;
        if let Some(damage) = damage {
            return Err(Fault::corrupt(format!(
                "the WAL is corrupt: {} in {} at offset {}",
                damage.text(),
                chunk.path.display(),
                base + checked
            )));
        }

        self.chain = chain;
        if chunk.ends_segment {
            self.partial.clear();
            self.next = WalPosition { seq: chunk.at.seq + 1, offset: 0 };
        } else {
            self.partial.drain(..checked);
            self.next = WalPosition { offset: chunk.at.offset + chunk.bytes.len() as u64, ..chunk.at };
        }
        Ok(self.next >= until)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        raft::{Entry, HardState, Payload},
        storage::{
            Disk as _, MemDisk,
            wal::{Identity, Wal, WalOptions, identity},
        },
        types::{ClusterId, Index, NodeId, Term},
    };

    fn scrub(wal: &Wal<MemDisk>, bytes_max: usize) -> Result<(), Fault> {
        let mut scrub = Scrub::default();
        while !scrub.take(&wal.reread(scrub.next, bytes_max)?)? {}
        Ok(())
    }

    /// Returns the type and data of each WAL record in the segment `bytes`, up to the first damaged one.
    fn records(bytes: &[u8], seq: u64) -> Vec<(u8, Option<Vec<u8>>)> {
        let mut reader = Reader::new(bytes, seq, None);
        let read = std::iter::from_fn(|| reader.next().ok().flatten());
        read.map(|(_, record)| (record.kind as u8, record.data.map(<[u8]>::to_vec))).collect()
    }

    #[test]
    fn scrub_detects_each_flipped_record_byte_at_any_chunk_size() {
        let disk = MemDisk::new();
        let dir = Path::new("/wal");
        let own = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let options = WalOptions { segment_bytes: 400, ..WalOptions::default() };
        let mut wal = Wal::create(disk.clone(), dir, own, options).expect("no fault");
        for index in (1..=9).map(Index) {
            let entry = Entry { term: Term(1), index, payload: Payload::Command(vec![7; 50].into()) };
            wal.append(&[entry], Some(HardState { term: Term(1), vote: None, commit: index }), true)
                .expect("no fault");
        }
        assert_eq!(identity(&disk, dir), Some(own));
        let mut names = disk.list(dir).expect("no fault");
        names.sort();
        assert!(names.len() > 2, "{names:?}");
        for (seq, path, bytes_max) in
            (0..).zip(&names).flat_map(|(seq, name)| [7, 100, 1 << 20].map(|max| (seq, dir.join(name), max)))
        {
            scrub(&wal, bytes_max).expect("it is whole");
            let bytes = disk.contents(&path).expect("no fault");
            for at in 0..bytes.len() as u64 {
                disk.rot(&path, at, 1).expect("it is so long");
                // Nothing depends on padding, nor on a field that a flipped tag has made an unknown one.
                let is_harmless =
                    records(&disk.contents(&path).expect("no fault"), seq) == records(&bytes, seq);
                let is_found = matches!(scrub(&wal, bytes_max), Err(Fault::Corrupt(_)));
                assert!(is_found || is_harmless, "{} at {at}", path.display());
                disk.rot(&path, at, 1).expect("it is so long");
            }
        }
    }
}
