//! Searches the WAL for the first command (an entry with a request) committed after the cluster's bootstrap. A member
//! that has no stored history id derives one from that command, to tell its cluster's history apart from others.

use std::path::Path;

use bytes::Bytes;

use super::{
    content::Content,
    segment::{self, Name},
    segment_reader::SegmentReader,
};
use crate::{
    raft::Payload,
    storage::Disk,
    types::{Index, Term},
};

/// What the WAL reveals about the first command after the cluster's bootstrap or restore, from which the cluster's
/// history id is derived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FirstCommand {
    /// The encoded first command of the cluster, which is committed and was applied to an empty store.
    Committed(Bytes),
    /// The member has not applied any command since the bootstrap or restore, so the next one that it applies is the
    /// first.
    Pending,
    /// The first command can't be used to derive the history id: the start of the WAL was purged, replaced by a
    /// snapshot, or damaged; or the store that a restore began with has changed since.
    Unknown,
}

/// Searches the WAL in `dir` for the cluster's first command. `applied` is the applied index of the member's backend.
/// Call this before the WAL is locked, because closing a segment releases this process's lock on it.
pub(crate) fn first_command(disk: &impl Disk, dir: &Path, applied: Index) -> FirstCommand {
    let names = segment::list(disk, dir).unwrap_or_default();
    search(disk, dir, &names, applied).unwrap_or(FirstCommand::Unknown)
}

/// Searches the segments `names` for [`first_command`]. Returns `None` if the command is unknown.
fn search(disk: &impl Disk, dir: &Path, names: &[Name], applied: Index) -> Option<FirstCommand> {
    // The term at each index, from 0 on.
    let mut terms = vec![Term(0)];
    // The first command in the log so far, with its index. Until it is committed, a later record may replace it.
    let mut candidate: Option<(Index, Bytes)> = None;
    let mut is_torn = false;
    let mut chain = Some(0);
    let mut is_restored = false;
    for (name, seq) in names.iter().zip(0..) {
        if name.seq != seq || is_torn {
            return None;
        }
        let mut reader = SegmentReader::open(disk, &name.path(dir), seq, chain).ok()?;
        while let Ok(Some(record)) = reader.next().ok()? {
            let commit = match Content::decode(record)? {
                Content::Entry(entry) => {
                    if entry.index.0 > terms.len() as u64 {
                        return None;
                    }
                    terms.truncate(entry.index.0 as usize);
                    terms.push(entry.term);
                    candidate.take_if(|(index, _)| *index >= entry.index);
                    if let Payload::Command(command) = entry.payload {
                        candidate.get_or_insert((entry.index, command));
                    }
                    continue;
                }
                Content::State(hard) => hard.commit,
                Content::Snapshot(last) => {
                    // A snapshot whose last entry is not in the log may cover commands that this WAL never had.
                    if terms.get(last.index.0 as usize) != Some(&last.term) {
                        return None;
                    }
                    // Only the snapshot of a restore has term 1.
                    if last.term == Term(1) {
                        is_restored = true;
                    }
                    last.index
                }
                Content::Head => continue,
            };
            if let Some((index, command)) = candidate.take_if(|(index, _)| *index <= commit) {
                if !is_restored {
                    return Some(FirstCommand::Committed(command));
                }
                return if index > applied { Some(FirstCommand::Pending) } else { None };
            }
        }
        is_torn = reader.offset < reader.used_len().ok()?;
        chain = reader.chain;
    }

    // No record shows that a command is committed. But one that the backend has applied must be.
    if let Some((index, command)) = candidate
        && index <= applied
    {
        // If the WAL is damaged, an unreadable later record may have replaced this entry.
        if is_torn || is_restored {
            return None;
        }
        return Some(FirstCommand::Committed(command));
    }
    let has_applied_entry = applied.0 < terms.len() as u64;
    if has_applied_entry { Some(FirstCommand::Pending) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        raft::{Entry, HardState, LogId, SnapshotMeta},
        storage::{
            MemDisk,
            wal::{Identity, Wal, WalOptions},
        },
        types::{ClusterId, NodeId},
    };

    #[test]
    fn first_command_after_a_restore_is_unknown_once_applied() {
        let disk = MemDisk::new();
        let dir = Path::new("/wal");
        let own = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let mut wal = Wal::create(disk.clone(), dir, own, WalOptions::default()).expect("no fault");
        let hard = |at| Some(HardState { term: Term(at), vote: None, commit: Index(at) });
        let entry = |at, payload| Entry { term: Term(at), index: Index(at), payload };
        wal.append(&[entry(1, Payload::Empty)], hard(1), true).expect("no fault");
        let meta = SnapshotMeta { last: LogId { term: Term(1), index: Index(1) }, ..Default::default() };
        wal.save_snapshot_record(&meta, hard(1)).expect("no fault");
        wal.append(&[entry(2, Payload::Command("first".into()))], hard(2), true).expect("no fault");
        assert_eq!(first_command(&disk, dir, Index(1)), FirstCommand::Pending);
        assert_eq!(first_command(&disk, dir, Index(2)), FirstCommand::Unknown);
    }

    #[test]
    fn first_command_is_reported_only_if_known_to_be_committed() {
        for gets_snapshot in [false, true] {
            let disk = MemDisk::new();
            let dir = Path::new("/wal");
            let own = Identity { node: NodeId(1), cluster: ClusterId(2) };
            let options = WalOptions { segment_bytes: 200, ..WalOptions::default() };
            let mut wal = Wal::create(disk.clone(), dir, own, options).expect("no fault");
            let hard = |term, commit| Some(HardState { term: Term(term), vote: None, commit: Index(commit) });
            for (term, text) in [(2, "replaced"), (3, "first")] {
                let entry =
                    Entry { term: Term(term), index: Index(1), payload: Payload::Command(text.into()) };
                wal.append(&[entry], hard(term, 0), true).expect("no fault");
                assert_eq!(first_command(&disk, dir, Index(0)), FirstCommand::Pending);
            }
            let first = FirstCommand::Committed("first".into());
            assert_eq!(first_command(&disk, dir, Index(1)), first);
            if gets_snapshot {
                let meta =
                    SnapshotMeta { last: LogId { term: Term(2), index: Index(9) }, ..Default::default() };
                wal.save_snapshot_record(&meta, hard(4, 9)).expect("no fault");
                assert_eq!(first_command(&disk, dir, Index(9)), FirstCommand::Unknown);
            } else {
                wal.append(&[], hard(3, 1), true).expect("no fault");
                assert_eq!(first_command(&disk, dir, Index(0)), first);
            }
        }
    }
}
