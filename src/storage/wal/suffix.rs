//! Repairs a damaged WAL locally, by rewriting it to start at a checkpoint. That is possible only if nothing that
//! startup needs lies in or before the damage.
//!
//! A hard state replaces all earlier ones, and an entry replaces all entries from its index on. So the records after
//! the last damage are the complete log after the backend's applied entry, provided that they include a hard state and
//! the entries from that index on. The applied entry itself may be the damaged record.

use std::{io, path::Path};

use prost::Message as _;

use super::{
    Identity,
    content::Content,
    extent::missing_end,
    frame::{Author, Encoder, Kind},
    salvage::identity,
    segment::{self, Name},
    segment_reader::SegmentReader,
};
use crate::{
    error::Fault,
    raft::{Entry, HardState, LogId, SnapshotMeta},
    storage::{Disk, DiskFile as _, OpenMode, Paths},
    wire::{raft::encode_entry, raftpb, walpb},
};

/// The intact end of a damaged WAL: its latest hard state and all entries after the backend's applied entry, which
/// suffice to write a replacement WAL.
pub(crate) struct Suffix {
    identity: Identity,
    hard: HardState,
    entries: Vec<Entry>,
    /// The sequence number of the damaged WAL's last segment.
    seq: u64,
}

/// The Raft state collected from the consecutive intact WAL records since the most recent damage.
#[derive(Default)]
struct IntactRecords {
    hard: Option<HardState>,
    /// The entries after the backend's applied entry, or `None` if some of them may be missing.
    entries: Option<Vec<Entry>>,
    /// Whether the last entry read directly precedes the backend's applied entry, so that the next entry record is
    /// expected to be the applied one.
    awaits_applied: bool,
}

impl IntactRecords {
    /// Adds the `content` of the next intact record. `applied` is the backend's last applied entry.
    fn add(&mut self, content: Content, applied: LogId) {
        self.awaits_applied = match &content {
            Content::Entry(entry) => entry.index.next() == applied.index,
            Content::Snapshot(last) => self.awaits_applied && last.index < applied.index,
            Content::State(_) | Content::Head => self.awaits_applied,
        };
        match content {
            Content::State(hard) => self.hard = Some(hard),
            Content::Entry(entry) if entry.index <= applied.index => {
                // This entry replaces all later ones, so the log is complete only if it is the applied entry itself.
                let is_applied_entry = LogId { term: entry.term, index: entry.index } == applied;
                self.entries = if is_applied_entry { Some(Vec::new()) } else { None };
            }
            Content::Entry(entry) => {
                let mut entries = self.entries.take().unwrap_or_default();
                let position = entry.index.0 - applied.index.0 - 1;
                // After a gap, `self.entries` stays `None`.
                if position <= entries.len() as u64 {
                    entries.truncate(position as usize);
                    entries.push(entry);
                    self.entries = Some(entries);
                }
            }
            // A snapshot from a peer has replaced the log.
            Content::Snapshot(last) if last.index > applied.index => self.entries = None,
            Content::Snapshot(_) | Content::Head => {}
        }
    }
}

impl Suffix {
    /// Reads the part of a damaged WAL after `applied`, the backend's last applied entry. Returns `None` if the WAL is
    /// not damaged, or if the damage may have destroyed anything other than applied entries.
    pub fn read(disk: &impl Disk, paths: &Paths, applied: LogId) -> Option<Self> {
        if missing_end(disk, paths).ok()?.is_some() {
            return None;
        }
        let names = segment::list(disk, &paths.wal).ok()?;

        let mut intact = IntactRecords::default();
        let mut is_damaged = false;
        let mut chain = None;
        for name in segment::newest_run(&names) {
            let mut reader = SegmentReader::open(disk, &name.path(&paths.wal), name.seq, chain).ok()?;
            let used = reader.used_len().ok()?;
            if used == 0 {
                return None;
            }
            while reader.offset < used {
                match reader.next().ok()? {
                    Ok(Some(record)) if record.author == Author::Kontiki => {
                        intact.add(Content::decode(record)?, applied);
                    }
                    // Only Kontiki's per-record checksum proves that a record is at its original position.
                    Ok(Some(_)) => intact = IntactRecords::default(),
                    Ok(None) | Err(_) => {
                        is_damaged = true;
                        let may_be_applied_entry = intact.awaits_applied;
                        intact = IntactRecords::default();
                        // A single damaged record can be the applied entry, but can't also hide a later one.
                        if may_be_applied_entry && let Some(record) = reader.skip_damaged_record().ok()? {
                            intact.entries = Some(Vec::new());
                            intact.add(Content::decode(record)?, applied);
                        } else {
                            reader.skip_damage(used).ok()?;
                        }
                    }
                }
            }
            chain = reader.chain;
        }
        if !is_damaged {
            return None;
        }

        let mut hard = intact.hard?;
        // An applied entry is committed, even if no hard state in the WAL says so.
        hard.commit = hard.commit.max(applied.index);
        let entries = intact.entries?;
        let identity = identity(disk, &paths.wal)?;
        let seq = names.last()?.seq;

        let last_index = entries.last().map_or(applied.index, |entry| entry.index);
        let follows_applied = entries.first().is_none_or(|entry| entry.term >= applied.term);
        if !follows_applied || hard.commit > last_index {
            return None;
        }
        Some(Self { identity, hard, entries, seq })
    }

    /// Durably replaces the damaged WAL in `dir` with a new segment that holds the snapshot record `checkpoint` (at the
    /// applied entry), followed by this suffix. Renames the old segments to `*.wal.broken`.
    pub fn write(&self, disk: &impl Disk, dir: &Path, checkpoint: &SnapshotMeta) -> Result<(), Fault> {
        // Startup ignores all segments before a gap in the sequence numbers, so skipping a number lets one rename
        // replace the whole log.
        let name = Name { seq: self.seq + 2, index: checkpoint.last.index };
        let metadata = walpb::Metadata { node_id: self.identity.node.0, cluster_id: self.identity.cluster.0 };
        let mut records = Encoder::new(name.seq, 0, 0);
        records.push(Kind::Crc, None, Some(0));
        records.push(Kind::Metadata, Some(&metadata.encode_to_vec()), None);
        records.push(Kind::Snapshot, Some(&walpb::Snapshot::from(checkpoint).encode_to_vec()), None);
        // As in any log, the hard state that commits a snapshot follows its record.
        let committed = HardState { commit: checkpoint.last.index, ..self.hard };
        records.push(Kind::State, Some(&raftpb::HardState::from(&committed).encode_to_vec()), None);
        for entry in &self.entries {
            records.push(Kind::Entry, Some(&encode_entry(entry)), None);
        }
        records.push(Kind::State, Some(&raftpb::HardState::from(&self.hard).encode_to_vec()), None);
        // The segment is synced before it gets its name, so this record can state that all before it is durable.
        records.push(Kind::Crc, None, Some(records.end()));

        write_segment(disk, dir, name, &records.out)
            .map_err(|error| Fault::io(format!("writing {}", name.path(dir).display()), error))?;
        segment::set_aside_before(disk, dir, name.seq)
    }
}

/// Atomically and durably creates the segment `name` in `dir`, with the contents `bytes`.
fn write_segment(disk: &impl Disk, dir: &Path, name: Name, bytes: &[u8]) -> io::Result<()> {
    let staging = name.staging(dir);
    let mut file = disk.open(&staging, OpenMode::Truncate)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    disk.rename(&staging, &name.path(dir))?;
    disk.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        raft::Payload,
        storage::{
            MemDisk,
            wal::{self, Wal, WalOptions},
        },
        types::{ClusterId, Index, NodeId, Term},
    };

    #[test]
    fn suffix_keeps_the_vote_and_unapplied_entries_after_any_bit_flip() {
        let sound = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        let own = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let options = WalOptions { segment_bytes: 500, ..WalOptions::default() };
        let mut log = Wal::create(sound.clone(), &paths.wal, own, options).expect("no fault");
        for (term, index) in [(2, 1), (2, 2), (2, 3), (2, 4), (2, 5), (2, 6), (2, 7), (3, 6), (4, 7)] {
            let hard = HardState { term: Term(term), vote: Some(NodeId(term)), commit: Index(index.min(3)) };
            let entry =
                Entry { term: hard.term, index: Index(index), payload: Payload::Command("put".into()) };
            log.append(&[entry], Some(hard), true).expect("no fault");
        }
        let whole = wal::read(&sound, &paths.wal, None).expect("no fault");
        let applied = SnapshotMeta { last: LogId { term: Term(2), index: Index(4) }, ..Default::default() };
        assert!(Suffix::read(&sound, &paths, applied.last).is_none());
        let mut continued = 0;
        let mut refused = 0;
        for path in sound.list(&paths.wal).expect("no fault").iter().map(|name| paths.wal.join(name)) {
            let length = sound.contents(&path).expect("no fault").len() as u64;
            for (at, bit) in (0..length).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let disk = sound.fork();
                disk.rot(&path, at, 1 << bit).expect("it is so long");
                let Some(suffix) = Suffix::read(&disk, &paths, applied.last) else {
                    refused += 1;
                    continue;
                };
                continued += 1;
                suffix.write(&disk, &paths.wal, &applied).expect("no fault");
                disk.crash(|_| 0);
                let found = wal::read(&disk, &paths.wal, None).expect("the new log is sound");
                assert_eq!(found.hard_state, HardState { commit: Index(4), ..whole.hard_state }, "at {at}");
                assert_eq!((found.identity, &found.entries[..]), (own, &whole.entries[4..]), "at {at}");
            }
        }
        assert!(continued > 1600 && refused > 1600, "{continued} and {refused}");
    }

    #[test]
    fn the_damaged_record_may_be_the_applied_entry_but_not_the_next() {
        let sound = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        let own = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let mut log = Wal::create(sound.clone(), &paths.wal, own, WalOptions::default()).expect("no fault");
        let hard = |commit| HardState { term: Term(2), vote: Some(NodeId(1)), commit: Index(commit) };
        for (index, text) in [(1, "first"), (2, "last")] {
            let entry = Entry { term: Term(2), index: Index(index), payload: Payload::Command(text.into()) };
            log.append(&[entry], Some(hard(index)), true).expect("no fault");
        }
        let path = paths.wal.join(&sound.list(&paths.wal).expect("no fault")[0]);
        let at = sound.contents(&path).expect("no fault").windows(4).position(|part| part == b"last");
        sound.rot(&path, at.expect("it is in the log") as u64, 1).expect("it is so long");
        let read = |applied| Suffix::read(&sound, &paths, LogId { term: Term(2), index: Index(applied) });
        assert!(read(2).is_some_and(|suffix| suffix.hard == hard(2) && suffix.entries.is_empty()));
        assert!(read(1).is_none());
    }
}
