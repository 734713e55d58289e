//! Implements `Wal`, the writing side of the write-ahead log: it creates and opens the log, appends batches and
//! snapshot records, and starts new segments. The log worker owns it while the member runs.

mod reading;
pub(super) mod retention;

use std::path::{Path, PathBuf};

use prost::Message as _;

use super::{
    Identity, RECORD_MAX, RECORD_OVERHEAD, Recovered, StoredLog, WalOptions,
    extent::Extent,
    frame::{Author, Encoder, Kind},
    recover::{self, Findings},
    segment::{self, Name},
};
use crate::{
    error::Fault,
    knob::Knob,
    raft::{Entry, HardState, SnapshotMeta},
    storage::{Disk, DiskFile, OpenMode, marks},
    types::{Index, Term},
    wire::{raftpb, walpb},
};

/// The number of bytes to copy at a time when recovery rewrites part of a WAL segment, or keeps a copy of a torn one.
const COPY_BYTES: usize = 1 << 20;

/// The maximum number of bytes of zeros that one call of [`Wal::write_zeros_ahead`] writes after the WAL's end.
const ZEROS_BYTES: Knob<u64> = Knob::new("wal.zeros_bytes", 256 << 10, 8..=8_192);

/// One page of zeros, the unit in which zeros are written ahead in the WAL. For a larger write, Linux creates a large
/// folio, and accounts all of it to each later append.
const ZERO_PAGE: [u8; 4096] = [0; 4096];

/// On a small disk, a new WAL segment takes one in this many bytes of the free space, but at least
/// [`SMALL_SEGMENT_BYTES`].
const FREE_BYTES_PER_SEGMENT_BYTE: u64 = 16;
const SMALL_SEGMENT_BYTES: u64 = 512 << 10;

/// The write-ahead log, open for appending. It holds a file lock on every segment that has not been released for
/// purging.
#[derive(Debug)]
pub struct Wal<D: Disk> {
    disk: D,
    dir: PathBuf,
    options: WalOptions,
    /// The encoded metadata record (member and cluster id), which is repeated in the header of each segment.
    metadata: Vec<u8>,
    /// The open, locked WAL segments before the one being written, oldest first. Segments that were released for
    /// purging are not included.
    held: Vec<(Name, D::File)>,
    name: Name,
    tail: D::File,
    /// The size in bytes at which the current WAL segment is cut.
    tail_bytes_max: u64,
    /// The offset in the current WAL segment at which the next record is written.
    offset: u64,
    /// The number of bytes at the start of the current WAL segment that are synced.
    durable: u64,
    /// The offset in the current WAL segment up to which zeros have been written ahead, to make later syncs faster.
    zeroed_offset: u64,
    chain: u32,
    /// The number of bytes of records appended since the WAL was opened.
    written_bytes: u64,
    hard: HardState,
    /// The index of the last entry written to the WAL, or of a later snapshot record.
    last: Index,
    /// The index of the newest snapshot that has a record in the WAL.
    snapshot: Index,
    poison: Option<String>,
}

/// A WAL that has been locked and checked, but not modified yet. Call `repair` to open it for writing.
pub(crate) struct Locked<D: Disk> {
    wal: Wal<D>,
    found: Findings,
}

impl<D: Disk> Locked<D> {
    /// Finishes opening the WAL for writing (the second half of [`Wal::open`]): truncates a torn tail, and makes the
    /// remaining records durable.
    pub fn repair(self) -> Result<Wal<D>, Fault> {
        let Self { mut wal, found } = self;
        wal.repair_tail(&found)?;
        assert!(wal.is_synced(), "WAL is not synced after recovery");
        wal.check();
        Ok(wal)
    }
}

impl<D: Disk> Wal<D> {
    /// Durably creates a new WAL in `dir`, and creates `dir` if it is missing. Replaces a partly created WAL, but fails
    /// if a complete one exists. Leaves other files in `dir` alone.
    pub fn create(disk: D, dir: &Path, identity: Identity, options: WalOptions) -> Result<Self, Fault> {
        check_missing(&disk, dir)?;
        let create_error = |error| Fault::io(format!("creating the WAL in {}", dir.display()), error);
        disk.create_dir_all(dir).map_err(create_error)?;
        let name = Name { seq: 0, index: Index(0) };
        let staging = name.staging(dir);
        // Another process may be writing this file, so it is truncated only under the lock.
        let mut tail = disk.open(&staging, OpenMode::Create).map_err(create_error)?;
        segment::lock(&mut tail, &staging)?;
        // Another process may have made a log before this one got the lock.
        check_missing(&disk, dir)?;
        if !tail.is_empty().map_err(create_error)? {
            tail.set_len(0).map_err(create_error)?;
        }

        let metadata =
            walpb::Metadata { node_id: identity.node.0, cluster_id: identity.cluster.0 }.encode_to_vec();
        let mut head = Encoder::new(0, 0, 0);
        head.push(Kind::Crc, None, Some(0));
        head.push(Kind::Metadata, Some(&metadata), None);
        head.push(Kind::Snapshot, Some(&encode_snapshot(&SnapshotMeta::default())), None);

        let tail_bytes_max = segment_bytes(&disk, dir, &options);
        tail.allocate(tail_bytes_max).map_err(create_error)?;
        tail.write_at(0, &head.out).map_err(create_error)?;
        tail.sync().map_err(create_error)?;
        disk.rename(&staging, &name.path(dir)).map_err(create_error)?;
        disk.sync_dir(dir).map_err(create_error)?;
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            options,
            metadata,
            held: Vec::new(),
            name,
            tail,
            tail_bytes_max,
            offset: head.end(),
            durable: head.end(),
            zeroed_offset: 0,
            chain: head.chain,
            hard: HardState::default(),
            last: Index(0),
            snapshot: Index(0),
            written_bytes: 0,
            poison: None,
        })
    }

    /// Opens the WAL in `dir` for writing, truncates a torn tail, and returns the WAL with its recovered contents. All
    /// recovered records are durable on return.
    ///
    /// # Errors
    /// [`Fault::Corrupt`] for damage that a crash does not explain, a gap between entries, or a commit index beyond the
    /// last entry; no file is changed in that case. [`Fault::Refused`] if another process has the WAL open, or if there
    /// is no WAL.
    pub fn open(disk: D, dir: &Path, options: WalOptions) -> Result<(Self, Recovered), Fault> {
        let (mut locked, log) = Self::lock(disk.clone(), dir, options)?;
        let recovered = log.load(&disk)?;
        locked.wal.lock_again()?;
        Ok((locked.repair()?, recovered))
    }

    /// Locks and checks the WAL in `dir` without modifying it (the first half of [`Wal::open`]). Returns the locked
    /// WAL, and its recovered state with the locations of its entries.
    pub(crate) fn lock(disk: D, dir: &Path, options: WalOptions) -> Result<(Locked<D>, StoredLog), Fault> {
        let open_error = |error| Fault::io(format!("opening the WAL in {}", dir.display()), error);
        let mut held = Vec::new();
        for name in segment::newest_run(&segment::list(&disk, dir)?) {
            let path = name.path(dir);
            let mut file = disk.open(&path, OpenMode::Write).map_err(open_error)?;
            segment::lock(&mut file, &path)?;
            held.push((*name, file));
        }

        let found = Findings::gather(&disk, dir, options.from)?;
        let log = recover::finish_recovery(&disk, dir, &found, options.start)?;
        let Some((name, tail)) = held.pop() else {
            return Err(Fault::Refused(format!("no WAL found in {}", dir.display())));
        };

        let allocated = tail.len().map_err(open_error)?.min(options.segment_bytes);
        let tail_bytes_max = allocated.max(segment_bytes(&disk, dir, &options));
        let newest_snapshot = log.summary.snapshot_records.iter().map(|record| record.last.index).max();
        let mut wal = Self {
            tail_bytes_max,
            disk,
            dir: dir.to_owned(),
            options,
            metadata: found.metadata.clone().unwrap_or_default(),
            held,
            name,
            tail,
            offset: found.end,
            durable: found.end,
            zeroed_offset: 0,
            chain: found.chain,
            hard: log.summary.hard_state,
            last: log.last(),
            snapshot: newest_snapshot.unwrap_or_default(),
            written_bytes: 0,
            poison: None,
        };
        // Recovery has read the segments through handles of its own, and closing those has released the locks.
        wal.lock_again()?;
        Ok((Locked { wal, found }, log))
    }

    /// Reacquires the locks on all of the WAL's open segments. Call this after reading the segments through other file
    /// handles, because closing those releases the process's locks.
    pub(crate) fn lock_again(&mut self) -> Result<(), Fault> {
        for (name, file) in &mut self.held {
            segment::lock(file, &name.path(&self.dir))?;
        }
        segment::lock(&mut self.tail, &self.name.path(&self.dir))
    }

    /// Prepares the last segment for appending: truncates a torn tail so that only zeros follow the records, and makes
    /// the recovered records durable. They may be only in the page cache so far, but later records will claim that they
    /// are on disk.
    fn repair_tail(&mut self, found: &Findings) -> Result<(), Fault> {
        let path = self.name.path(&self.dir);
        let repair_error = |error| Fault::io(format!("repairing {}", path.display()), error);
        let len = self.tail.len().map_err(repair_error)?;
        if found.torn.is_some() {
            // The copy is only for the curious, and must not fill the disk.
            if marks::free_bytes(&self.disk, &self.dir) > 2 * len {
                self.keep_copy(&path).map_err(repair_error)?;
            }
            self.tail.set_len(found.end).map_err(repair_error)?;
        }
        if len < self.tail_bytes_max || found.torn.is_some() {
            self.tail.allocate(len.max(self.tail_bytes_max)).map_err(repair_error)?;
        }

        // Write these bytes again. If a sync of an earlier process failed, they read as if they were on the disk, but
        // another sync alone would not write them.
        for at in (found.durable..found.end).step_by(COPY_BYTES) {
            let chunk = self.read_chunk(at, found.end).map_err(repair_error)?;
            self.tail.write_at(at, &chunk).map_err(repair_error)?;
        }
        self.tail.sync().map_err(repair_error)?;
        self.disk.sync_dir(&self.dir).map_err(repair_error)?;

        if found.last_author != Author::Kontiki {
            // Kontiki's rule for a torn tail applies from here on, and the last record does not show that. So first
            // durably mark where the rule begins.
            let mut batch = self.encoder();
            batch.push(Kind::Crc, None, Some(self.durable));
            self.write(batch)?;
            self.sync()?;
        }
        Ok(())
    }

    /// Reads up to [`COPY_BYTES`] of the current WAL segment, starting at the offset `at` and stopping before `end`.
    fn read_chunk(&self, at: u64, end: u64) -> std::io::Result<Vec<u8>> {
        let mut chunk = vec![0; COPY_BYTES.min((end - at) as usize)];
        let read = self.tail.read_at(at, &mut chunk)?;
        chunk.truncate(read);
        Ok(chunk)
    }

    /// Saves a copy of the current WAL segment as `NAME.wal.broken` before its torn tail is truncated, as etcd does.
    /// Omits the trailing zeros.
    fn keep_copy(&self, path: &Path) -> std::io::Result<()> {
        let mut copy_path = path.as_os_str().to_owned();
        copy_path.push(".broken");
        let mut copy = self.disk.open(Path::new(&copy_path), OpenMode::Truncate)?;
        let end = self.tail.used_len()?;
        for at in (0..end).step_by(COPY_BYTES) {
            copy.write_at(at, &self.read_chunk(at, end)?)?;
        }
        copy.sync()
    }

    /// Appends one batch to the WAL: `entries`, followed by the hard state `hard` if it is given. If `sync` is set, the
    /// batch is made durable with one `fdatasync`. A hard state in which only the commit index has changed needs no
    /// sync.
    ///
    /// # Errors
    /// After any I/O error, all later writes to the WAL fail too. An entry that does not fit into a record of
    /// [`RECORD_MAX`] bytes is rejected.
    ///
    /// # Panics
    /// If the entries are not consecutive, leave a gap after the last one written, or replace a committed one.
    pub fn append(&mut self, entries: &[Entry], hard: Option<HardState>, sync: bool) -> Result<(), Fault> {
        self.check_not_poisoned()?;
        let mut batch = self.encoder();
        let bytes: usize = entries.iter().map(|entry| entry.payload.size() + RECORD_OVERHEAD).sum();
        batch.out.reserve(bytes + RECORD_OVERHEAD);
        // Only the first record of a batch carries the durable offset.
        let mut durable = Some(self.durable);
        let mut last = self.last;
        if let Some(first) = entries.first() {
            let commit = self.hard.commit;
            assert!(
                first.index > commit,
                "overwriting entry {} at or below commit index {commit}",
                first.index
            );
        }

        // A record's checksum precedes its data, so each entry is encoded here first.
        let mut encoded = Vec::new();
        for (position, entry) in entries.iter().enumerate() {
            // The first entry may replace uncommitted ones.
            let follows = if position == 0 { entry.index <= last.next() } else { entry.index == last.next() };
            assert!(follows, "gap in the WAL: entry {} follows {last}", entry.index);
            let size = entry.payload.size() as u64;
            if size + RECORD_OVERHEAD as u64 > RECORD_MAX {
                return Err(Fault::Refused(format!(
                    "entry {} has {size} bytes; a WAL record must be smaller than {RECORD_MAX}",
                    entry.index
                )));
            }
            encoded.clear();
            encoded.reserve(size as usize + RECORD_OVERHEAD);
            raftpb::Entry::from(entry).encode_raw(&mut encoded);
            batch.push(Kind::Entry, Some(&encoded), durable.take());
            last = entry.index;
        }

        if let Some(hard) = hard
            && hard != HardState::default()
        {
            batch.push(Kind::State, Some(&encode_hard_state(&hard)), durable.take());
            self.set_hard_state(hard);
        }
        // Recovery treats an entry's term that has no hard state as a term in which this member has not voted.
        let term = entries.last().map_or(Term(0), |entry| entry.term);
        assert!(term <= self.hard.term, "entry of term {term} is written in earlier term {}", self.hard.term);
        assert!(entries.is_sorted_by_key(|entry| entry.term), "entry terms decrease");

        self.last = last;
        self.write(batch)?;
        if sync {
            self.sync()?;
        }
        self.cut_if_full()?;
        self.check();
        Ok(())
    }

    /// Asserts the invariants that must hold after each write to the WAL, and that recovery relies on.
    fn check(&self) {
        let commit = self.hard.commit;
        let last = self.last;
        assert!(commit <= last, "commit index {commit} is beyond last WAL index {last}");
        assert!(self.durable <= self.offset, "synced offset is beyond the write offset");
        assert!(self.snapshot <= commit, "WAL snapshot is beyond the commit index");
        assert!(self.offset > 0, "WAL segment has no header");
        let follows = self.held.last().is_none_or(|(name, _)| name.seq + 1 == self.name.seq);
        assert!(follows, "gap in WAL segment sequence");
    }

    /// Durably appends a snapshot record, which states that the snapshot `meta` is complete on disk. A snapshot holds
    /// only committed entries, so the same write stores the hard state (`hard`, or else the last one) with its commit
    /// index raised to at least the snapshot's index.
    pub fn save_snapshot_record(
        &mut self,
        meta: &SnapshotMeta,
        hard: Option<HardState>,
    ) -> Result<(), Fault> {
        self.check_not_poisoned()?;
        let mut hard = hard.unwrap_or(self.hard);
        hard.commit = hard.commit.max(meta.last.index);
        let mut batch = self.encoder();
        batch.push(Kind::Snapshot, Some(&encode_snapshot(meta)), Some(self.durable));
        if hard != self.hard {
            batch.push(Kind::State, Some(&encode_hard_state(&hard)), None);
            self.set_hard_state(hard);
        }

        self.last = self.last.max(meta.last.index);
        self.snapshot = self.snapshot.max(meta.last.index);
        self.write(batch)?;
        self.sync()?;
        assert!(self.is_synced(), "WAL snapshot record is not synced");
        self.cut_if_full()?;
        self.check();
        Ok(())
    }

    /// Records `hard` as the WAL's latest hard state. Panics if that would lower the term or the commit index, or
    /// change a vote within a term.
    fn set_hard_state(&mut self, hard: HardState) {
        let before = std::mem::replace(&mut self.hard, hard);
        assert!(hard.term >= before.term, "term regressed to {} from {}", hard.term, before.term);
        assert!(
            hard.term > before.term || before.vote.is_none() || hard.vote == before.vote,
            "a second vote in term {}: {:?} after {:?}",
            hard.term,
            hard.vote,
            before.vote
        );
        assert!(
            hard.commit >= before.commit,
            "commit index regressed to {} from {}",
            hard.commit,
            before.commit
        );
    }

    /// Syncs the WAL, which makes all appended records durable.
    pub fn sync(&mut self) -> Result<(), Fault> {
        self.check_not_poisoned()?;
        let synced = self.tail.sync();
        self.poison_on_error("syncing", synced)?;
        assert!(self.durable <= self.offset, "WAL truncated below its synced offset");
        self.durable = self.offset;
        Ok(())
    }

    /// Writes and syncs zeros after the WAL's end, unless the next `bytes` bytes have already been zeroed this way.
    /// This makes later appends faster to sync.
    ///
    /// Preallocated blocks also read as zeros. But the first write to one changes the file's metadata, so its sync has
    /// to wait for the file system's journal.
    pub(crate) fn write_zeros_ahead(&mut self, bytes: u64) -> Result<(), Fault> {
        self.check_not_poisoned()?;
        let start = self.zeroed_offset.max(self.offset);
        let end = (start + ZEROS_BYTES.get()).min(self.tail_bytes_max);
        let needed_end = end.min(self.offset + bytes);
        if start >= needed_end {
            return Ok(());
        }

        for at in (start..end).step_by(ZERO_PAGE.len()) {
            let len = ZERO_PAGE.len().min((end - at) as usize);
            let written = self.tail.write_at(at, &ZERO_PAGE[..len]);
            self.poison_on_error("writing", written)?;
        }
        self.zeroed_offset = end;
        self.sync()
    }

    /// Returns whether all records appended to the WAL are durable.
    pub fn is_synced(&self) -> bool {
        self.durable == self.offset
    }

    /// Returns the number of bytes of records appended since the WAL was opened.
    pub fn written(&self) -> u64 {
        self.written_bytes
    }

    /// Starts a new WAL segment, and returns its first index. After a checkpoint at or beyond that index, the earlier
    /// segments are no longer needed.
    pub(crate) fn begin_segment(&mut self) -> Result<Index, Fault> {
        self.check_not_poisoned()?;
        let cut = self.cut();
        self.poison_on_error("cutting", cut)?;
        Ok(self.name.index)
    }

    /// Returns the position (segment and offset) up to which the WAL is durable.
    pub(crate) fn extent(&self) -> Extent {
        Extent { seq: self.name.seq, durable: self.durable }
    }

    /// Returns the last Raft hard state that was written to the WAL.
    pub fn hard_state(&self) -> HardState {
        self.hard
    }

    /// Returns the index of the last entry in the WAL, or of the newest snapshot record if that is higher.
    pub fn last_index(&self) -> Index {
        self.last
    }

    /// Fails if an earlier write has poisoned the WAL.
    fn check_not_poisoned(&self) -> Result<(), Fault> {
        match &self.poison {
            None => Ok(()),
            Some(why) => Err(Fault::io(
                "the WAL is closed",
                std::io::Error::other(format!("an earlier write failed: {why}")),
            )),
        }
    }

    /// Converts the `result` of the file operation `what` to a `Fault`. On error, it also poisons the WAL so that all
    /// later writes fail, because the contents on disk are then unknown.
    fn poison_on_error<T>(&mut self, what: &str, result: std::io::Result<T>) -> Result<T, Fault> {
        result.map_err(|error| {
            let path = self.name.path(&self.dir);
            self.poison = Some(error.to_string());
            Fault::io(format!("{what} {}", path.display()), error)
        })
    }

    fn encoder(&self) -> Encoder {
        Encoder::new(self.name.seq, self.offset, self.chain)
    }

    fn write(&mut self, batch: Encoder) -> Result<(), Fault> {
        if batch.out.is_empty() {
            return Ok(());
        }
        assert_eq!(batch.start, self.offset, "WAL batch does not start at the write offset");
        assert_eq!(batch.seq, self.name.seq, "WAL batch was encoded for another segment");
        assert!(self.poison.is_none(), "WAL write after a failed write");
        let written = self.tail.write_at(self.offset, &batch.out);
        self.poison_on_error("writing", written)?;
        self.written_bytes += batch.out.len() as u64;
        self.offset = batch.end();
        self.chain = batch.chain;
        Ok(())
    }

    fn cut_if_full(&mut self) -> Result<(), Fault> {
        if self.offset < self.tail_bytes_max {
            return Ok(());
        }
        let cut = self.cut();
        self.poison_on_error("cutting", cut)
    }

    /// Finishes the current WAL segment and starts the next one, which gets its final name only after its header is
    /// durable.
    fn cut(&mut self) -> std::io::Result<()> {
        self.tail.set_len(self.offset)?;
        self.tail.sync()?;
        assert!(self.offset.is_multiple_of(8), "WAL segment ends inside a frame");

        let name = Name { seq: self.name.seq + 1, index: self.last.next() };
        assert!(name.index > self.snapshot, "new WAL segment starts at or before the snapshot");
        let staging = name.staging(&self.dir);
        let mut tail = self.disk.open(&staging, OpenMode::Truncate)?;
        let mut head = Encoder::new(name.seq, 0, self.chain);
        head.push(Kind::Crc, None, Some(0));
        head.push(Kind::Metadata, Some(&self.metadata), None);
        if self.hard != HardState::default() {
            head.push(Kind::State, Some(&encode_hard_state(&self.hard)), None);
        }

        if !tail.try_lock()? {
            return Err(std::io::Error::other("the new segment is locked by another process"));
        }
        self.tail_bytes_max = segment_bytes(&self.disk, &self.dir, &self.options);
        tail.allocate(self.tail_bytes_max)?;
        tail.write_at(0, &head.out)?;
        tail.sync()?;
        self.disk.rename(&staging, &name.path(&self.dir))?;
        self.disk.sync_dir(&self.dir)?;

        let old = std::mem::replace(&mut self.tail, tail);
        self.held.push((self.name, old));
        self.name = name;
        self.offset = head.end();
        self.durable = head.end();
        self.zeroed_offset = 0;
        self.chain = head.chain;
        Ok(())
    }
}

/// Returns the size in bytes for a new WAL segment in `dir`: the usual one, or less on a small disk.
fn segment_bytes(disk: &impl Disk, dir: &Path, options: &WalOptions) -> u64 {
    let share = marks::free_bytes(disk, dir) / FREE_BYTES_PER_SEGMENT_BYTE;
    options.segment_bytes.min(share.max(SMALL_SEGMENT_BYTES))
}

/// Fails if `dir` already holds a WAL.
fn check_missing(disk: &impl Disk, dir: &Path) -> Result<(), Fault> {
    if super::exists(disk, dir)? {
        return Err(Fault::Refused(format!("a WAL already exists in {}", dir.display())));
    }
    Ok(())
}

fn encode_snapshot(meta: &SnapshotMeta) -> Vec<u8> {
    walpb::Snapshot::from(meta).encode_to_vec()
}

fn encode_hard_state(hard: &HardState) -> Vec<u8> {
    raftpb::HardState::from(hard).encode_to_vec()
}
