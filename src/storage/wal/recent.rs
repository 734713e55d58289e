//! Reads the newest entries of a log, also those before its last snapshot, for the continuous backup.

use std::{collections::VecDeque, path::Path};

use prost::Message as _;

use super::{
    frame::{Kind, Reader},
    segment,
};
use crate::{
    error::Fault,
    raft::Entry,
    storage::Disk,
    wire::{raft::decode_entry, walpb},
};

/// The end of a log as Raft had it, without a gap: about `bytes_max` bytes, or less after damage or a received snapshot.
/// The last entries may not be committed.
///
/// Call this before the log is opened: closing a segment releases this process's lock on it.
pub(crate) fn recent<D: Disk>(disk: &D, dir: &Path, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
    let (mut segments, mut read) = (Vec::new(), 0);
    for name in segment::newest_run(&segment::list(disk, dir)?).iter().rev() {
        if read >= bytes_max {
            break;
        }
        let bytes = segment::read(disk, &name.path(dir))?;
        read += segment::used(&bytes);
        segments.push((name.seq, bytes));
    }
    let (mut tail, mut chain) = (Tail { entries: VecDeque::new(), bytes: 0, bytes_max }, None);
    while let Some((seq, bytes)) = segments.pop() {
        let mut reader = Reader::new(&bytes, seq, chain);
        chain = tail.read(&mut reader).and(reader.chain);
        // What was lost may have replaced earlier entries. Damage at the very end is a torn write.
        if chain.is_none() && !segments.is_empty() {
            tail.truncate(0);
        }
    }
    Ok(tail.entries.into())
}

struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Tail {
    /// None at damage.
    fn read(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        while let Some((_, record)) = reader.next().ok()? {
            let data = record.data.unwrap_or_default();
            match record.kind {
                Kind::Entry => self.push(decode_entry(data).ok()?),
                Kind::Snapshot => {
                    let walpb::Snapshot { index, term, .. } = walpb::Snapshot::decode(data).ok()?;
                    // A snapshot whose last entry the log lacks has replaced the log.
                    let lacks = |at| self.entries.get(at).is_none_or(|entry| entry.term.0 != term);
                    if self.offset(index).is_some_and(lacks) {
                        self.truncate(0);
                    }
                }
                Kind::Metadata | Kind::State | Kind::Crc => {}
            }
        }
        Some(())
    }

    fn offset(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.entries.front()?.index.0)?).ok()
    }

    fn push(&mut self, entry: Entry) {
        self.truncate(self.offset(entry.index.0).filter(|at| *at <= self.entries.len()).unwrap_or(0));
        self.bytes += entry.size();
        self.entries.push_back(entry);
        while self.bytes > self.bytes_max
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.size();
        }
    }

    fn truncate(&mut self, length: usize) {
        self.bytes -= self.entries.drain(length..).map(|entry| entry.size()).sum::<usize>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        raft::{HardState, LogId, Payload, SnapshotMeta},
        storage::{
            MemDisk,
            wal::{Identity, Wal, WalOptions},
        },
        types::{ClusterId, Index, NodeId, Term},
    };

    #[test]
    fn it_has_what_a_checkpoint_covers_and_nothing_that_was_replaced() {
        let (disk, dir) = (MemDisk::new(), Path::new("/wal"));
        let identity = Identity { node: NodeId(1), cluster: ClusterId(1) };
        let options = WalOptions { segment_bytes: 256, ..WalOptions::default() };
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
        let read = |bytes_max| {
            let entries = recent(&disk, dir, bytes_max).unwrap();
            entries
                .iter()
                .map(|entry| format!("{}.{}", entry.term, entry.index))
                .collect::<Vec<_>>()
                .join(" ")
        };
        append(&mut wal, 1, 1..=2, 0);
        append(&mut wal, 1, 3..=4, 2);
        wal.save_snapshot_record(&at(1, 2), None).unwrap();
        append(&mut wal, 2, 4..=6, 2);
        assert_eq!(read(1 << 20), "1.1 1.2 1.3 2.4 2.5 2.6");
        assert_eq!(read(50), "2.5 2.6");
        wal.save_snapshot_record(&at(3, 6), hard(3, 6)).unwrap();
        append(&mut wal, 3, 7..=7, 6);
        assert_eq!(read(1 << 20), "3.7");
    }
}
