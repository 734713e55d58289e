//! Checks the durable records of a log that is open, piece by piece. Any flaw in them is corruption.

use std::path::PathBuf;

use super::frame::{Damage, Reader};
use crate::error::Fault;

/// A byte of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// The number of its segment.
    pub seq: u64,
    pub offset: u64,
}

/// Durable bytes of one segment.
#[derive(Debug)]
pub(crate) struct Piece {
    pub path: PathBuf,
    pub at: Place,
    pub bytes: Vec<u8>,
    /// Whether they are the last durable ones of their segment.
    pub ends_segment: bool,
    /// How far the whole log is durable.
    pub log_end: Place,
}

/// One pass through the log.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    /// What is to be read next.
    pub next: Place,
    /// The bytes before that which are not a whole record yet.
    partial: Vec<u8>,
    chain: Option<u32>,
    /// Where the log ended when the pass began. It may grow faster than it is checked.
    until: Option<Place>,
}

impl Scrub {
    /// Checks what [`Wal::reread`](super::Wal::reread) has returned. True if the pass is complete.
    pub fn take(&mut self, piece: &Piece) -> Result<bool, Fault> {
        let until = *self.until.get_or_insert(piece.log_end);
        if piece.at != self.next {
            // The segments in between are not needed any more.
            (self.partial, self.chain) = (Vec::new(), None);
        }
        let base = piece.at.offset as usize - self.partial.len();
        self.partial.extend_from_slice(&piece.bytes);
        let mut reader = Reader::new(&self.partial, piece.at.seq, self.chain).starting_at(base);
        let is_tail = piece.at.seq == piece.log_end.seq;
        let damage = loop {
            match reader.next() {
                Ok(Some(_)) => {}
                Ok(None) if reader.offset == self.partial.len() => break None,
                // A finished segment may end in zeros. If they hide records, the next segment's checksum shows it.
                Ok(None) if !is_tail && self.partial[reader.offset..].iter().all(|b| *b == 0) => {
                    break None;
                }
                Ok(None) => break Some(Damage::Hole),
                Err(Damage::Cut) if !piece.ends_segment => break None,
                Err(damage) => break Some(damage),
            }
        };
        let (checked, chain) = (reader.offset, reader.chain);
        if let Some(damage) = damage {
            return Err(Fault::corrupt(format!(
                "the WAL is corrupt: {} in {} at offset {}",
                damage.text(),
                piece.path.display(),
                base + checked
            )));
        }
        self.chain = chain;
        if piece.ends_segment {
            self.partial.clear();
            self.next = Place { seq: piece.at.seq + 1, offset: 0 };
        } else {
            self.partial.drain(..checked);
            self.next = Place { offset: piece.at.offset + piece.bytes.len() as u64, ..piece.at };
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

    /// The kind and the data of each record that can be read.
    fn records(bytes: &[u8], seq: u64) -> Vec<(u8, Option<Vec<u8>>)> {
        let mut reader = Reader::new(bytes, seq, None);
        let read = std::iter::from_fn(|| reader.next().ok().flatten());
        read.map(|(_, record)| (record.kind as u8, record.data.map(<[u8]>::to_vec))).collect()
    }

    #[test]
    fn each_flipped_byte_of_a_record_is_found_in_pieces_of_any_size() {
        let (disk, dir, own) =
            (MemDisk::new(), Path::new("/wal"), Identity { node: NodeId(1), cluster: ClusterId(2) });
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
