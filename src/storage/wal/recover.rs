//! WAL recovery: reads the log back, finds where it ends, and decides whether damage is a torn tail or corruption.
//! Startup and the offline tools use it.
//!
//! There are two passes over the segments, which skip the segments before a known snapshot. The first pass ([`survey`])
//! checks every record, and finds the last hard state, the snapshot records and the end. The second pass locates the
//! entries after the chosen snapshot. Neither modifies any file; only [`super::Wal::open`] does.

use std::path::Path;

use super::{
    Identity,
    frame::{Author, Damage, Kind, Record},
    segment::{self, Name},
    segment_reader::SegmentReader,
    stored::{Location, StoredLog},
};
use crate::{
    error::Fault,
    raft::{Entry, HardState, LogId, SnapshotMeta},
    storage::{Disk, DiskFile},
    types::{ClusterId, Index, NodeId, Term},
    wire::{raft::decode_entry, raftpb, walpb},
};
use prost::Message as _;

/// The Raft state recovered from a WAL: the hard state, the snapshot records, and the entries after the chosen
/// snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The ids of the member and cluster that the WAL belongs to.
    pub identity: Identity,
    /// The last hard state in the WAL. If its term is older than that of the last entry, it is replaced by that entry's
    /// term, without a vote (see the module `wal`).
    pub hard_state: HardState,
    /// The WAL's snapshot records at or below the commit index, in the order they were written.
    pub snapshot_records: Vec<SnapshotMeta>,
    /// The snapshot from which recovery started. The recovered entries directly follow it.
    pub start: SnapshotMeta,
    /// The consecutive WAL entries after the snapshot `start`, including those beyond the commit index.
    pub entries: Vec<Entry>,
    /// A description of the torn tail that recovery discards from the WAL, if there is one. The member logs it.
    pub repaired: Option<String>,
}

/// A summary of a WAL without its entries, obtained without modifying any file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The ids of the member and cluster that the WAL belongs to.
    pub identity: Identity,
    /// The last Raft hard state (term, vote and commit index) in the WAL.
    pub hard_state: HardState,
    /// The WAL's snapshot records at or below the commit index, in the order they were written.
    pub snapshot_records: Vec<SnapshotMeta>,
    /// A description of the torn tail that [`super::Wal::open`] would truncate, or `None` if the WAL ends cleanly.
    pub torn: Option<String>,
}

/// Checks the WAL in `dir` without modifying it, and returns its hard state and snapshot records, so that the caller
/// can choose a snapshot to recover from. Fails on corruption, as [`super::Wal::open`] does.
pub fn survey<D: Disk>(disk: &D, dir: &Path) -> Result<Survey, Fault> {
    let findings = Findings::gather(disk, dir, Index(0))?;
    let identity = findings.identity()?;
    let snapshot_records = findings.committed_snapshots();
    Ok(Survey {
        identity,
        hard_state: findings.hard,
        snapshot_records,
        torn: findings.torn.map(|torn| torn.what),
    })
}

/// Reads the WAL in `dir` without modifying it, and loads the entries after the snapshot `start` (the newest, if
/// `None`). Fails on corruption, as [`super::Wal::open`] does.
pub fn read<D: Disk>(disk: &D, dir: &Path, start: Option<LogId>) -> Result<Recovered, Fault> {
    locate(disk, dir, start)?.load(disk)
}

/// Checks the WAL in `dir` like [`read`], but records only where each entry is on disk instead of loading it into
/// memory.
pub(crate) fn locate<D: Disk>(disk: &D, dir: &Path, start: Option<LogId>) -> Result<StoredLog, Fault> {
    finish_recovery(disk, dir, &Findings::gather(disk, dir, Index(0))?, start)
}

#[derive(Clone, Debug)]
pub(super) struct Torn {
    /// A description of the damage at the WAL's torn tail, with its file and offset.
    pub what: String,
}

/// The results of the first pass of WAL recovery, which checks all records and finds the end of the log.
#[derive(Debug)]
pub(super) struct Findings {
    pub names: Vec<Name>,
    pub metadata: Option<Vec<u8>>,
    pub hard: HardState,
    pub snapshot_records: Vec<SnapshotMeta>,
    /// The offset in the last WAL segment at which its valid records end.
    pub end: u64,
    /// The WAL's running CRC after the last valid record.
    pub chain: u32,
    /// The highest durable offset recorded in the last WAL segment: the number of its bytes that are known to have been
    /// synced.
    pub durable: u64,
    /// Who wrote the last valid record of the WAL.
    pub last_author: Author,
    pub torn: Option<Torn>,
    /// The index of the most recently written entry in the WAL, or of a later snapshot record if that is higher. It is
    /// used to locate damage in error messages.
    pub last: Index,
}

/// Builds the error for WAL corruption `what` at `offset` in the segment `name`. `last` is the index of the last entry
/// read before the damage.
fn corrupt(dir: &Path, name: Name, offset: u64, last: Index, what: &str) -> Fault {
    Fault::corrupt(format!(
        "the WAL is corrupt: {what} in {} at offset {offset}, after index {last}",
        name.path(dir).display()
    ))
}

fn undecodable_message(what: &str, error: impl std::fmt::Display) -> String {
    format!("failed to decode {what} ({error})")
}

fn decode_hard_state(data: &[u8]) -> Result<HardState, String> {
    let wire = raftpb::HardState::decode(data).map_err(|error| error.to_string())?;
    HardState::try_from(wire).map_err(|error| error.to_string())
}

fn decode_snapshot_record(data: &[u8]) -> Result<SnapshotMeta, String> {
    let wire = walpb::Snapshot::decode(data).map_err(|error| error.to_string())?;
    SnapshotMeta::try_from(wire).map_err(|error| error.to_string())
}

impl Findings {
    /// Runs the first pass of WAL recovery. It starts at the segment that should hold the record of the snapshot at
    /// index `from`, and rereads all segments if it finds no committed snapshot at or after `from`.
    pub fn gather<D: Disk>(disk: &D, dir: &Path, from: Index) -> Result<Self, Fault> {
        let names = segment::newest_run(&segment::list(disk, dir)?).to_vec();
        let first = names.iter().rposition(|name| name.index <= from).unwrap_or(0);
        let found = Self::read(disk, dir, &names, first)?;
        if first == 0 || found.committed_snapshots().iter().any(|snapshot| snapshot.last.index >= from) {
            return Ok(found);
        }
        Self::read(disk, dir, &names, 0)
    }

    /// Checks the records of the segments `names`, from the one at position `first` on.
    fn read<D: Disk>(disk: &D, dir: &Path, names: &[Name], first: usize) -> Result<Self, Fault> {
        let Some(tail) = names.last().copied() else {
            return Err(Fault::Refused(format!("no WAL found in {}", dir.display())));
        };
        let mut found = Self {
            names: names.to_vec(),
            metadata: None,
            hard: HardState::default(),
            snapshot_records: Vec::new(),
            end: 0,
            chain: 0,
            durable: 0,
            last_author: Author::Etcd,
            torn: None,
            last: Index(0),
        };

        // The running CRC starts at 0. For any later segment, it is known only from that segment's first record.
        let mut chain = if names[first].seq == 0 { Some(0) } else { None };
        for name in names[first..].iter().copied() {
            let reader = SegmentReader::open(disk, &name.path(dir), name.seq, chain)?;
            let mut scan = SegmentScan { dir, name, found: &mut found, durable: 0, has_metadata: false };
            let end_chain = scan.run(reader, name == tail)?;
            chain = Some(end_chain);
            found.durable = scan.durable;
        }
        assert!(found.durable <= found.end, "torn write starts within synced WAL data");
        assert!(found.metadata.is_some(), "WAL has no metadata");
        Ok(found)
    }

    pub fn identity(&self) -> Result<Identity, Fault> {
        let bytes = self.metadata.as_deref().unwrap_or_default();
        let wire = walpb::Metadata::decode(bytes)
            .map_err(|error| Fault::corrupt(undecodable_message("the WAL metadata", error)))?;
        Ok(Identity { node: NodeId(wire.node_id), cluster: ClusterId(wire.cluster_id) })
    }

    /// Returns the WAL's snapshot records at or below the commit index. Later records may have been written just before
    /// a crash, and are not known to be committed.
    pub fn committed_snapshots(&self) -> Vec<SnapshotMeta> {
        self.snapshot_records
            .iter()
            .filter(|snapshot| snapshot.last.index <= self.hard.commit)
            .cloned()
            .collect()
    }
}

/// The state of the first pass of WAL recovery while it scans one segment.
struct SegmentScan<'a> {
    dir: &'a Path,
    name: Name,
    found: &'a mut Findings,
    /// The highest durable offset seen so far in this segment's records.
    durable: u64,
    /// Whether the segment's metadata record has been read. A segment gets its name only after its header is synced, so
    /// missing metadata means corruption.
    has_metadata: bool,
}

impl SegmentScan<'_> {
    fn corrupt(&self, offset: usize, what: &str) -> Fault {
        corrupt(self.dir, self.name, offset as u64, self.found.last, what)
    }

    /// Checks all records of the segment, and returns the running CRC at its end. `is_tail` says whether it is the
    /// last segment, the only one that may have a torn write.
    fn run(&mut self, mut reader: SegmentReader<impl DiskFile>, is_tail: bool) -> Result<u32, Fault> {
        assert!(self.found.torn.is_none(), "WAL segment follows a torn write");
        // Get the length before reading the records, because a running member may append meanwhile.
        let used = reader.used_len()?;
        let mut damage = loop {
            let offset = reader.offset;
            match reader.next()? {
                Ok(Some(record)) => self.add_record(offset, record)?,
                Ok(None) => break None,
                Err(damage) => break Some(damage),
            }
        };

        let end = reader.offset;
        assert!(end <= reader.file_bytes(), "WAL end is beyond its segment");
        let chain = reader.chain.unwrap_or(0);
        // If nothing was written from here on, only zeros may follow.
        if damage.is_none() && used > end {
            damage = Some(Damage::Hole);
        }
        if let Some(damage) = damage {
            let later_durable = reader.furthest_durable(used)?;
            self.classify_damage(end, damage, is_tail, later_durable)?;
        } else if !self.has_metadata {
            return Err(self.corrupt(end, "metadata record is missing"));
        }
        self.found.end = end as u64;
        self.found.chain = chain;
        Ok(chain)
    }

    /// Classifies the `damage` at offset `end` of a WAL segment: records it if it is a torn tail, and returns an error
    /// if it is corruption. `is_tail` says whether this is the last segment. `later_durable` is the highest durable
    /// offset in the records after the damage.
    fn classify_damage(
        &mut self,
        end: usize,
        damage: Damage,
        is_tail: bool,
        later_durable: u64,
    ) -> Result<(), Fault> {
        let what = damage.text();
        // Earlier segments and the header of this one were synced, so no crash can have torn them.
        if !is_tail || !self.has_metadata {
            return Err(self.corrupt(end, what));
        }
        let durable = later_durable.max(self.durable);
        if durable > end as u64 {
            return Err(self.corrupt(end, &format!("{what} (the first {durable} bytes were synced)")));
        }
        // etcd writes no durable offsets, so its own rule applies: only a cut or a zeroed sector is a torn write.
        let is_torn = self.found.last_author != Author::Etcd || matches!(damage, Damage::Cut | Damage::Hole);
        if !is_torn {
            return Err(self.corrupt(end, what));
        }

        self.found.torn = Some(Torn {
            what: format!(
                "{what} in {} at offset {end}, after index {}: a crash interrupted this write, or the disk damaged it later",
                self.name.path(self.dir).display(),
                self.found.last
            ),
        });
        Ok(())
    }

    /// Checks the `record` at `offset`, and adds it to the findings.
    fn add_record(&mut self, offset: usize, record: Record<'_>) -> Result<(), Fault> {
        let data = record.data.unwrap_or_default();
        match record.kind {
            Kind::Crc => {}
            Kind::Metadata => {
                let first_metadata = self.found.metadata.get_or_insert_with(|| data.to_vec());
                if first_metadata != data {
                    return Err(self.corrupt(offset, "metadata differs from that of earlier segments"));
                }
                self.has_metadata = true;
            }
            Kind::Entry => {
                // The second pass decodes the payload and refuses what raft can't work with.
                let wire = raftpb::Entry::decode(data)
                    .map_err(|error| self.corrupt(offset, &undecodable_message("an entry", error)))?;
                self.found.last = Index(wire.index);
            }
            Kind::State => {
                self.found.hard = decode_hard_state(data)
                    .map_err(|error| self.corrupt(offset, &undecodable_message("a hard state", error)))?;
            }
            Kind::Snapshot => {
                let snapshot = decode_snapshot_record(data).map_err(|error| {
                    self.corrupt(offset, &undecodable_message("a snapshot record", error))
                })?;
                self.found.last = self.found.last.max(snapshot.last.index);
                self.found.snapshot_records.push(snapshot);
            }
        }

        self.found.last_author = record.author;
        if let Some(durable) = record.durable {
            if durable > offset as u64 {
                return Err(self.corrupt(offset, "synced offset is beyond its own record"));
            }
            self.durable = self.durable.max(durable);
        }
        Ok(())
    }
}

/// The state of the second pass of WAL recovery, which reconstructs the Raft log after the snapshot `start`.
struct Replay {
    start: LogId,
    /// The term of the entry at the snapshot's index, or `None` if the log replayed so far has no such entry.
    start_term: Option<Term>,
    entries: Vec<Location>,
}

impl Replay {
    /// Replays an entry record that is stored at `location`. As in Raft, it replaces any entry at its index, and all
    /// later ones. Fails if it leaves a gap.
    fn replay_entry(&mut self, entry: &Entry, location: Location) -> Result<(), String> {
        if entry.index <= self.start.index {
            self.entries.clear();
            self.start_term = if entry.index == self.start.index { Some(entry.term) } else { None };
            return Ok(());
        }
        let position = entry.index.0 - self.start.index.0 - 1;
        if position > self.entries.len() as u64 {
            let expected = self.start.index.0 + self.entries.len() as u64 + 1;
            return Err(format!("found entry {}, expected {expected}", entry.index));
        }
        self.entries.truncate(position as usize);
        self.entries.push(location);
        Ok(())
    }

    /// Replays the record of a snapshot that ends at `last`, if it is the one that recovery starts from. If the log did
    /// not contain the snapshot's last entry, the snapshot replaced the whole log, so the entries collected so far are
    /// dropped.
    fn replay_snapshot(&mut self, last: LogId) -> Result<(), String> {
        if last.index != self.start.index {
            return Ok(());
        }
        if last.term != self.start.term {
            return Err(format!(
                "snapshot at index {} has term {}, expected {}",
                last.index, last.term, self.start.term
            ));
        }
        if self.start_term != Some(last.term) {
            self.entries.clear();
            self.start_term = Some(last.term);
        }
        Ok(())
    }
}

fn first_segments_missing(dir: &Path, found: &Findings, symptom: &str) -> Fault {
    let first = found.names.first().map(|name| name.text()).unwrap_or_default();
    Fault::corrupt(format!(
        "the WAL in {} {symptom}: if segments before {first} are missing, put them back",
        dir.display()
    ))
}

/// Runs the second pass of WAL recovery, and returns the on-disk locations of the entries after the snapshot `start`.
fn replay<D: Disk>(disk: &D, dir: &Path, found: &Findings, start: LogId) -> Result<Vec<Location>, Fault> {
    let Some(first) = found.names.iter().rposition(|name| name.index <= start.index) else {
        let symptom = format!("starts after index {}, where the snapshot ends", start.index);
        return Err(first_segments_missing(dir, found, &symptom));
    };
    let mut replay = Replay { start, start_term: None, entries: Vec::new() };
    let tail = found.names.last().copied();
    for (name, segment) in found.names.iter().zip(0..).skip(first) {
        let mut reader = SegmentReader::open(disk, &name.path(dir), name.seq, None)?;
        // The last segment may have a torn write after `found.end`.
        let is_tail = Some(*name) == tail;
        while !is_tail || (reader.offset as u64) < found.end {
            let offset = reader.offset;
            let chain = reader.chain;
            let last = Index(start.index.0 + replay.entries.len() as u64);
            let corrupt_here = |what: &str| corrupt(dir, *name, offset as u64, last, what);
            // The first pass accepted these bytes. If they differ now, the disk has changed them.
            let Some(record) = reader.next()?.map_err(|damage| corrupt_here(damage.text()))? else {
                break;
            };

            let data = record.data.unwrap_or_default();
            match record.kind {
                Kind::Entry => {
                    let entry = decode_entry(data)
                        .map_err(|error| corrupt_here(&undecodable_message("an entry", error)))?;
                    let bytes = (reader.offset - offset) as u32;
                    let location = Location { term: entry.term, segment, offset, bytes, chain };
                    replay.replay_entry(&entry, location).map_err(|what| corrupt_here(&what))?;
                }
                Kind::Snapshot => {
                    let wire = walpb::Snapshot::decode(data)
                        .map_err(|error| corrupt_here(&undecodable_message("a snapshot record", error)))?;
                    let snapshot = LogId { term: Term(wire.term), index: Index(wire.index) };
                    replay.replay_snapshot(snapshot).map_err(|what| corrupt_here(&what))?;
                }
                Kind::Metadata | Kind::State | Kind::Crc => {}
            }
        }
    }
    Ok(replay.entries)
}

/// Completes WAL recovery from the first pass's results, `found`. Locates the entries after the snapshot `start` (the
/// newest, if `None`), and checks that entries, snapshots and hard state are consistent.
pub(super) fn finish_recovery<D: Disk>(
    disk: &D,
    dir: &Path,
    found: &Findings,
    start: Option<LogId>,
) -> Result<StoredLog, Fault> {
    let snapshot_records = found.committed_snapshots();
    let identity = found.identity()?;
    let chosen = match start {
        Some(start) => snapshot_records.iter().find(|snapshot| snapshot.last == start),
        None => snapshot_records.iter().max_by_key(|snapshot| snapshot.last.index),
    };
    let Some(start) = chosen.cloned() else {
        let wanted = match start {
            Some(id) => format!("the snapshot at index {}", id.index),
            None => "any snapshot".to_owned(),
        };
        return Err(first_segments_missing(dir, found, &format!("has no record of {wanted}")));
    };

    let entries = replay(disk, dir, found, start.last)?;
    let last = match entries.last() {
        Some(entry) => LogId { term: entry.term, index: Index(start.last.index.0 + entries.len() as u64) },
        None => start.last,
    };
    let mut hard_state = found.hard;
    if hard_state.commit > last.index {
        return Err(Fault::corrupt(format!(
            "the WAL in {} ends at index {}, but {} was committed: entries are missing",
            dir.display(),
            last.index,
            hard_state.commit
        )));
    }

    // A received snapshot replaced a log that lacked its last entry. Some of what is left of that log may never have
    // been committed.
    for snapshot in &snapshot_records {
        let LogId { term, index } = snapshot.last;
        if index <= start.last.index {
            continue;
        }
        let position = (index.0 - start.last.index.0 - 1) as usize;
        let has_last_entry = entries.get(position).is_some_and(|entry| entry.term == term);
        if !has_last_entry {
            return Err(Fault::corrupt(format!(
                "the WAL in {} has no entries before index {index}: it continues there from a snapshot \
                 received from another member",
                dir.display()
            )));
        }
    }

    // A crash may have kept a batch's entries without its hard state. A vote in their term would have been synced
    // earlier, so there is none.
    if hard_state.term < last.term {
        hard_state = HardState { term: last.term, vote: None, commit: hard_state.commit };
    }
    assert!(start.last.index <= hard_state.commit, "WAL starts at an uncommitted snapshot");
    assert!(
        hard_state == found.hard || hard_state.term > found.hard.term,
        "WAL recovery changed the hard state without a new term"
    );

    let repaired = found.torn.clone().map(|torn| torn.what);
    let summary = Recovered { identity, hard_state, snapshot_records, start, entries: Vec::new(), repaired };
    Ok(StoredLog { summary, dir: dir.to_owned(), segments: found.names.clone(), locations: entries })
}
