//! Summarizes how a WAL begins: with a bootstrap or a restore, and with which command. `storage::pairing` compares that
//! with a data directory.

use std::path::Path;

use bytes::Bytes;

use super::{content::Content, segment, segment_reader::SegmentReader};
use crate::{
    raft::Payload,
    storage::Disk,
    types::{Index, Term},
};

/// What a WAL holds up to its first committed command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Opening {
    /// The index of the snapshot with which a restore began the log. Only such a snapshot has term 1.
    pub restored_at: Option<Index>,
    /// The term of the last hard state that was read.
    pub term: Term,
    /// The commit index of the last hard state that was read.
    pub commit: Index,
    /// The first committed command, unless a snapshot precedes it. Its request id makes it unique.
    pub first_command: Option<Bytes>,
    /// Whether the WAL's first segment is gone, so that nothing was read.
    pub is_purged: bool,
    /// Whether reading stopped at a torn or damaged record.
    pub is_damaged: bool,
}

impl Opening {
    /// Reads the WAL in `dir` up to its first committed command. Call this before the WAL is locked, because closing a
    /// segment releases this process's lock on it.
    pub fn read(disk: &impl Disk, dir: &Path) -> Self {
        let mut opening = Self::default();
        opening.is_damaged = opening.scan(disk, dir).is_none();
        opening
    }

    /// Fills in the fields. Returns `None` at the first record that can't be read.
    fn scan(&mut self, disk: &impl Disk, dir: &Path) -> Option<()> {
        let all_names = segment::list(disk, dir).ok()?;
        let names = segment::newest_run(&all_names);
        if names.first()?.seq > 0 {
            self.is_purged = true;
            return Some(());
        }

        // The first command in the log so far, with its index. Until it is committed, a later record may replace it.
        let mut candidate: Option<(Index, Bytes)> = None;
        let mut chain = Some(0);
        for name in names {
            let mut reader = SegmentReader::open(disk, &name.path(dir), name.seq, chain).ok()?;
            loop {
                let next = reader.next().ok()?;
                let Some(record) = next.ok()? else { break };
                match Content::decode(record)? {
                    Content::Entry(entry) => {
                        // An entry replaces those from its index on.
                        candidate.take_if(|(index, _)| *index >= entry.index);
                        if let Payload::Command(command) = entry.payload {
                            candidate.get_or_insert((entry.index, command));
                        }
                    }
                    Content::State(hard) => {
                        self.term = hard.term;
                        self.commit = hard.commit;
                    }
                    Content::Snapshot(last) if last.term == Term(1) => {
                        self.restored_at.get_or_insert(last.index);
                    }
                    // The snapshot may cover commands that this WAL never had.
                    Content::Snapshot(last) if last.index > Index(0) => return Some(()),
                    Content::Snapshot(_) | Content::Head => {}
                }
                if let Some((_, command)) = candidate.take_if(|(index, _)| *index <= self.commit) {
                    self.first_command = Some(command);
                    return Some(());
                }
            }
            // Only zeros may follow the last record.
            if reader.offset < reader.used_len().ok()? {
                return None;
            }
            chain = reader.chain;
        }
        Some(())
    }
}
