//! Reads as much as possible of a damaged WAL, for `utl salvage` and other code that can't rely on normal recovery.
//! After damage, it resumes at the next record that can be parsed.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use prost::Message as _;

use super::{
    Identity,
    extent::missing_end,
    frame::{Kind, Reader, Record},
    segment::{self, Name},
    segment_reader::SegmentReader,
};
use crate::{
    error::Fault,
    raft::{Entry, LogId, Payload},
    state::Command,
    storage::{Disk, DiskFile as _, OpenMode, Paths},
    types::{ClusterId, Index, NodeId, Term},
    wire::{command, raft::decode_entry, raftpb, walpb},
};

/// The readable contents of a possibly damaged WAL, and descriptions of the damage.
#[derive(Debug, Default)]
pub(crate) struct SalvagedLog {
    /// The readable WAL entries that no later record replaced, by index. There may be gaps.
    pub entries: BTreeMap<Index, Entry>,
    /// The highest commit index in any readable hard state of the WAL.
    pub commit: Index,
    /// The term and index of each readable snapshot record in the WAL.
    pub snapshots: Vec<LogId>,
    /// A description of each damaged part of the WAL, with its location.
    pub damage: Vec<String>,
    /// Whether a damaged part of the WAL after the last readable entry may have held more entries.
    pub open_end: bool,
    /// The commit index that had been read when the latest unreadable stretch of the WAL began.
    commit_before_gap: Index,
    /// If set, only membership information in the entries after this applied index is kept, to save memory; see
    /// [`salvage_members`].
    members_after: Option<Index>,
}

/// Reads all readable records of a member's WAL, skipping damaged ones. Fails only if the segments can't be listed.
pub(crate) fn salvage(disk: &impl Disk, paths: &Paths) -> Result<SalvagedLog, Fault> {
    read_into(SalvagedLog::default(), disk, paths)
}

/// Reads a damaged WAL like [`salvage`], but saves memory by keeping only what determines the membership after the
/// index `applied`. Entries before `applied` are dropped, and all commands except updates of member attributes become
/// empty entries.
pub(crate) fn salvage_members(disk: &impl Disk, paths: &Paths, applied: Index) -> Result<SalvagedLog, Fault> {
    read_into(SalvagedLog { members_after: Some(applied), ..SalvagedLog::default() }, disk, paths)
}

fn read_into(mut log: SalvagedLog, disk: &impl Disk, paths: &Paths) -> Result<SalvagedLog, Fault> {
    if !super::exists(disk, &paths.wal)? {
        log.add_gap(format!("no WAL found in {}; use --wal-dir if it is elsewhere", paths.wal.display()));
        return Ok(log);
    }

    let mut expected_seq = None;
    for name in segment::list(disk, &paths.wal)? {
        let path = name.path(&paths.wal);
        if expected_seq.is_some_and(|expected| expected != name.seq) {
            log.add_gap(format!("the segment before {} is missing", path.display()));
        }
        expected_seq = Some(name.seq + 1);
        if let Err(fault) = log.read_segment(disk, &path, name.seq) {
            log.add_gap(fault.to_string());
        }
    }

    match missing_end(disk, paths) {
        Ok(None) => {}
        Ok(Some(what)) => log.add_gap(what),
        Err(fault) => log.add_gap(fault.to_string()),
    }
    Ok(log)
}

/// Returns the member and cluster ids of the WAL in `dir`, from the newest segment whose metadata record is readable.
/// Returns `None` if there is no such segment.
pub(crate) fn identity(disk: &impl Disk, dir: &Path) -> Option<Identity> {
    let names = segment::list(disk, dir).ok()?;
    names.into_iter().rev().find_map(|name| segment_identity(disk, dir, name))
}

/// Returns the ids in the metadata record at the head of the segment `name`, or `None` if that is unreadable.
fn segment_identity(disk: &impl Disk, dir: &Path, name: Name) -> Option<Identity> {
    let file = disk.open(&name.path(dir), OpenMode::Read).ok()?;
    let mut head = [0; 512];
    let read = file.read_at(0, &mut head).ok()?;
    let mut reader = Reader::new(&head[..read], name.seq, None);
    while let Ok(Some((_, record))) = reader.next() {
        if record.kind == Kind::Metadata {
            let wire = walpb::Metadata::decode(record.data?).ok()?;
            return Some(Identity { node: NodeId(wire.node_id), cluster: ClusterId(wire.cluster_id) });
        }
    }
    None
}

fn undecodable_message(error: impl std::fmt::Display) -> String {
    format!("failed to decode a record ({error})")
}

/// Returns whether the payload `bytes` is a valid request that sets a member's name and client URLs.
fn sets_member_attributes(bytes: &Bytes) -> bool {
    command::decode(bytes).is_ok_and(|request| matches!(request.command, Command::SetMemberAttributes { .. }))
}

impl SalvagedLog {
    /// Returns the highest index that the WAL is known to have reached, from its readable entries, snapshot records and
    /// commit index.
    pub fn last_index(&self) -> Index {
        let last_snapshot = self.snapshots.iter().map(|snapshot| snapshot.index).max().unwrap_or_default();
        let last_entry = self.entries.keys().next_back().copied().unwrap_or_default();
        self.commit.max(last_snapshot).max(last_entry)
    }

    /// Returns the term and index of the newest readable entry, or of the newest snapshot record if that is later.
    pub fn last(&self) -> LogId {
        let entry =
            self.entries.values().next_back().map(|entry| LogId { term: entry.term, index: entry.index });
        self.snapshots.iter().copied().chain(entry).max().unwrap_or_default()
    }

    /// Records the damage described by `what` as a gap in the WAL, in which entries may have been lost.
    fn add_gap(&mut self, what: String) {
        self.damage.push(what);
        if !self.open_end {
            self.open_end = true;
            self.commit_before_gap = self.commit;
        }
    }

    fn read_segment(&mut self, disk: &impl Disk, path: &Path, seq: u64) -> Result<(), Fault> {
        let mut reader = SegmentReader::open(disk, path, seq, None)?;
        let used = reader.used_len()?;
        let path = path.display();
        if used == 0 {
            self.add_gap(format!("{path} is empty"));
        }
        while reader.offset < used {
            let offset = reader.offset;
            let (what, kind) = match reader.next()? {
                Ok(Some(record)) => match self.add_record(record) {
                    Ok(()) => continue,
                    Err(what) => (what, Some(record.kind)),
                },
                Ok(None) => ("a record has a zeroed sector".to_owned(), reader.skip_damage(used)?),
                Err(damage) => (damage.text().to_owned(), reader.skip_damage(used)?),
            };
            let what = format!("{what} in {path} at offset {offset}");
            match kind {
                Some(Kind::State | Kind::Crc | Kind::Metadata) => self.damage.push(what),
                Some(Kind::Entry | Kind::Snapshot) | None => self.add_gap(what),
            }
        }
        Ok(())
    }

    fn add_record(&mut self, record: Record<'_>) -> Result<(), String> {
        let data = record.data.unwrap_or_default();
        match record.kind {
            Kind::Crc | Kind::Metadata => {}
            Kind::Entry => self.add_entry(decode_entry(data).map_err(undecodable_message)?),
            Kind::State => {
                let state = raftpb::HardState::decode(data).map_err(undecodable_message)?;
                self.commit = self.commit.max(Index(state.commit));
            }
            Kind::Snapshot => {
                let snapshot = walpb::Snapshot::decode(data).map_err(undecodable_message)?;
                let last = LogId { term: Term(snapshot.term), index: Index(snapshot.index) };
                // A received snapshot has replaced the log.
                if self.entries.get(&last.index).is_none_or(|entry| entry.term != last.term) {
                    self.drop_older(self.commit, last.term);
                }
                self.snapshots.push(last);
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, mut entry: Entry) {
        // Entries in the gap may have replaced uncommitted ones of earlier terms.
        if self.open_end {
            self.open_end = false;
            self.drop_older(self.commit_before_gap, entry.term);
        }
        // An entry replaces those from its index on.
        drop(self.entries.split_off(&entry.index));

        if let Some(applied) = self.members_after {
            if entry.index <= applied {
                self.entries.clear();
                entry.payload = Payload::Empty;
            }
            if let Payload::Command(bytes) = &entry.payload
                && !sets_member_attributes(bytes)
            {
                entry.payload = Payload::Empty;
            }
        }
        self.entries.insert(entry.index, entry);
    }

    /// Drops the entries after the index `commit` if the newest entry has a term below `term`, because the leader of
    /// `term` may have overwritten them.
    fn drop_older(&mut self, commit: Index, term: Term) {
        if self.entries.values().next_back().is_some_and(|last| last.term < term) {
            drop(self.entries.split_off(&commit.next()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::frame::Encoder, *};

    #[test]
    fn short_run_of_trailing_zeros_is_not_reported_as_damage() {
        let mut records = Encoder::new(0, 0, 0);
        records.push(Kind::Crc, None, Some(0));
        for zeros in 0..=8 {
            let mut remains = SalvagedLog::default();
            let bytes = [&records.out[..], &vec![0; zeros]].concat();
            let disk = crate::storage::MemDisk::new();
            let path = Path::new("/segment");
            disk.put(path, &bytes).expect("no fault");
            remains.read_segment(&disk, path, 0).expect("no fault");
            assert_eq!(remains.damage, Vec::<String>::new(), "{zeros} zeros");
        }
    }
}
