//! The thread that rewrites the SST files of the revision table, one small step at a time. It frees the space of
//! compacted revisions as `rewrite_rule` decides, and carries out defragmentations.
//!
//! RocksDB's own compactions are turned off for this table, because they know neither the free space nor what a merge
//! gains. Each step is a manual compaction of a span of keys. So an open view keeps its rows, and a deletion is applied
//! only together with the row that it deletes.

use std::{
    os::unix::fs::MetadataExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;
use rocksdb::{ReadOptions, properties};

use super::{
    database::{Database, SettledFiles},
    layout::{CHUNK_BYTES_MIN, Extent, Layout, Span, key_after},
    options::{self, RocksOptions},
    rewrite_rule::{Situation, Step},
    usage::Usage,
};
use crate::{
    error::Fault,
    storage::{
        Done, OsDisk,
        marks::{self, FULL_BYTES},
        row_bytes,
    },
    sync::{Mutex, lock},
    table::{Scan, Table},
};

/// How often the thread looks for work when nothing wakes it. Other programs change the free space, and views close.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The backend's handle to the thread. Dropping it waits for the current step to end.
pub(super) struct Rewriter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// The state that the thread shares with the backend.
struct Shared {
    is_stopping: AtomicBool,
    /// The callbacks of the defragmentations that have not begun, or `None` once the thread has ended.
    defragmentations: Mutex<Option<Vec<Done>>>,
    /// The latest value of [`Situation::step_bytes`].
    step_bytes: AtomicU64,
    /// The value of [`options::memtable_bytes`] for the current size of a chunk.
    memtable_bytes_max: AtomicU64,
    /// The error that has ended the thread, until [`Rewriter::check`] has reported it.
    failure: Mutex<Option<Fault>>,
}

impl Rewriter {
    pub fn start(database: Arc<Database>, usage: Arc<Usage>, options: RocksOptions) -> Result<Self, Fault> {
        let shared = Arc::new(Shared {
            is_stopping: AtomicBool::new(false),
            defragmentations: Mutex::new(Some(Vec::new())),
            step_bytes: AtomicU64::new(2 * CHUNK_BYTES_MIN),
            memtable_bytes_max: AtomicU64::new(options::memtable_bytes(CHUNK_BYTES_MIN, &options)),
            failure: Mutex::new(None),
        });
        let worker = Worker::new(database, usage, options, shared.clone());
        let thread = thread::Builder::new()
            .name("rewriter".into())
            .spawn(move || worker.run())
            .map_err(|error| Fault::io("start the thread that rewrites SST files", error))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    pub fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Returns the size in bytes at which a memtable of the revision table is flushed.
    pub fn memtable_bytes_max(&self) -> u64 {
        self.shared.memtable_bytes_max.load(Relaxed)
    }

    /// Returns the free space in bytes that a step may need.
    pub fn step_bytes(&self) -> u64 {
        self.shared.step_bytes.load(Relaxed)
    }

    /// Requests a rewrite of all files, and calls `done` after it. Fails if the disk of `database` has no space for a
    /// step.
    pub fn defragment(&self, database: &Database, done: Done) -> Result<(), Fault> {
        let free_bytes = free_bytes(database);
        let flush_bytes = database.unflushed()?;
        let step_bytes = self.step_bytes().min(database.sst_bytes()?);
        let needed = FULL_BYTES + flush_bytes + step_bytes;
        if free_bytes < needed {
            return Err(Fault::Refused(format!(
                "defragmenting {} needs up to {needed} bytes, but its disk has only {free_bytes} free: free up disk \
                 space",
                database.path.display()
            )));
        }

        match &mut *lock(&self.shared.defragmentations) {
            Some(waiting) => waiting.push(done),
            // The caller's next check reports why the thread has ended.
            None => done(),
        }
        self.wake();
        Ok(())
    }

    /// Returns the error that has ended the thread, if any.
    pub fn check(&self) -> Result<(), Fault> {
        match lock(&self.shared.failure).take() {
            Some(fault) => Err(fault),
            None => Ok(()),
        }
    }
}

impl Drop for Rewriter {
    fn drop(&mut self) {
        self.shared.is_stopping.store(true, Relaxed);
        self.wake();
        if let Some(thread) = self.thread.take() {
            // A panic has been reported when it happened.
            let _ = thread.join();
        }
    }
}

/// Returns the free space in bytes on the database's disk, or `u64::MAX` if that is unknown.
pub(super) fn free_bytes(database: &Database) -> u64 {
    marks::free_bytes(&OsDisk, &database.path)
}

/// A defragmentation that has begun.
struct Defragmentation {
    callers: Vec<Done>,
    /// The keys of the revision table whose files are still to be rewritten.
    remaining: Span,
}

/// The state of the thread.
struct Worker {
    database: Arc<Database>,
    usage: Arc<Usage>,
    options: RocksOptions,
    shared: Arc<Shared>,
    layout: Layout,
    /// RocksDB's number for the set of files that `layout` describes.
    version: Option<u64>,
    /// The size of a chunk for which RocksDB's options are set, and those options.
    chunk_bytes: u64,
    chunk_options: options::ChunkOptions,
    /// RocksDB's sequence number at the last [`Step::MergeDeletions`].
    merged_sequence: u64,
    /// The value of [`Usage::deleted_bytes`] at that step.
    merged_bytes: u64,
    /// The key from which large files may still be split. One with a single huge row would be split for ever.
    unsplit_from: Bytes,
    defragmentation: Option<Defragmentation>,
}

impl Worker {
    fn new(database: Arc<Database>, usage: Arc<Usage>, options: RocksOptions, shared: Arc<Shared>) -> Self {
        Self {
            database,
            usage,
            options,
            shared,
            layout: Layout::default(),
            version: None,
            chunk_bytes: CHUNK_BYTES_MIN,
            chunk_options: options::for_chunks(CHUNK_BYTES_MIN, u64::MAX, &options),
            merged_sequence: 0,
            merged_bytes: 0,
            unsplit_from: Bytes::new(),
            defragmentation: None,
        }
    }

    fn run(mut self) {
        while !self.shared.is_stopping.load(Relaxed) {
            match self.step(free_bytes(&self.database)) {
                Ok(true) => {}
                Ok(false) => thread::park_timeout(POLL_INTERVAL),
                Err(fault) => {
                    self.fail(fault);
                    return;
                }
            }
        }
    }

    /// Stores `fault` for [`Rewriter::check`], and ends all defragmentations, whose callers then check.
    fn fail(self, fault: Fault) {
        *lock(&self.shared.failure) = Some(fault);
        let mut callers = lock(&self.shared.defragmentations).take().unwrap_or_default();
        if let Some(running) = self.defragmentation {
            callers.extend(running.callers);
        }
        for done in callers {
            done();
        }
    }

    /// Takes the next step on a disk with `free_bytes` free. Returns whether there may be another one at once.
    fn step(&mut self, free_bytes: u64) -> Result<bool, Fault> {
        self.list_files()?;
        let situation = self.situation(free_bytes)?;
        self.shared.step_bytes.store(situation.step_bytes(), Relaxed);

        let chunk_bytes = situation.chunk_bytes();
        let chunk_options = options::for_chunks(chunk_bytes, free_bytes, &self.options);
        // RocksDB stores the options in a file, so changing them needs free space.
        if chunk_options != self.chunk_options && situation.usable_bytes() > 0 {
            self.database.set_revision_options(&chunk_options)?;
            self.chunk_bytes = chunk_bytes;
            self.chunk_options = chunk_options;
            self.unsplit_from = Bytes::new();
            let memtable_bytes = options::memtable_bytes(chunk_bytes, &self.options);
            self.shared.memtable_bytes_max.store(memtable_bytes, Relaxed);
            return Ok(true);
        }

        // A rewrite frees a row only if its deletion has been merged, and no open view can still read it.
        let sequence = self.merged_sequence.min(self.database.oldest_view());
        let next_step = situation
            .next_step(|span| self.usage.dead_bytes_in(span, sequence), |chunk| self.fits(chunk, &situation));
        if let Some(step) = next_step {
            return self.execute(step, free_bytes);
        }

        if let Some(file) = situation.file_to_split(&self.unsplit_from)
            && situation.has_space_to_begin()
        {
            let span = file.span.clone();
            self.unsplit_from = key_after(span.end());
            return self.execute(Step::Rewrite(span), free_bytes);
        }
        self.defragment(free_bytes)
    }

    /// Updates `layout` if RocksDB's set of files has changed.
    fn list_files(&mut self) -> Result<(), Fault> {
        let version = self.database.revision_property(properties::CURRENT_SUPER_VERSION_NUMBER)?;
        if self.version != Some(version) {
            self.version = Some(version);
            self.layout = self.database.layout()?;
        }
        Ok(())
    }

    fn situation(&self, free_bytes: u64) -> Result<Situation<'_>, Fault> {
        Ok(Situation {
            layout: &self.layout,
            live: self.usage.bytes(),
            dead: self.usage.dead_bytes(),
            unmerged_bytes: self.usage.deleted_bytes() - self.merged_bytes,
            unflushed_bytes: self.database.unflushed()?,
            free_bytes,
            open_files_max: u64::try_from(self.options.open_files_max).unwrap_or(u64::from(u32::MAX)),
        })
    }

    /// Returns whether the disk has space for the result of rewriting `chunk`.
    fn fits(&self, chunk: &Extent, situation: &Situation<'_>) -> bool {
        // The old files would stay, so a low member would only lose more space.
        if situation.spare_bytes() == 0 && self.has_linked_file(&chunk.span) {
            return false;
        }
        let usable_bytes = situation.usable_bytes();
        if chunk.bytes <= usable_bytes {
            return true;
        }

        // Another program has taken the space for a step. The chunk may still have few enough live rows.
        let mut live_bytes = 0;
        let start = chunk.span.start();
        let end = key_after(chunk.span.end());
        let scanned =
            self.database.scan(Table::Rev, start, Some(&end), ReadOptions::default(), &mut |key, value| {
                live_bytes += row_bytes(key, value);
                Ok(if live_bytes < usable_bytes { Scan::Continue } else { Scan::Stop })
            });
        scanned.is_ok() && live_bytes < usable_bytes
    }

    /// Returns whether a file within `span` has a second name, as it does while it is being sent in a snapshot.
    fn has_linked_file(&self, span: &Span) -> bool {
        let Ok(mut files) = self.database.files_of(Table::Rev) else { return false };
        files.any(|file| {
            let is_within = file.end_key.is_some_and(|last| span.contains(&Bytes::from(last)));
            let path = self.database.path.join(file.name.trim_start_matches('/'));
            is_within && path.metadata().is_ok_and(|metadata| metadata.nlink() > 1)
        })
    }

    /// Carries out `step`, and returns whether it has changed anything.
    fn execute(&mut self, step: Step, free_bytes: u64) -> Result<bool, Fault> {
        let (span, settled) = match step {
            Step::MergeDeletions => {
                self.merge_deletions(free_bytes)?;
                return Ok(true);
            }
            Step::MoveDown(span) => (span, SettledFiles::Overlapped),
            Step::Rewrite(span) => (span, SettledFiles::All),
        };

        // RocksDB first flushes the deletions in the span. Views that open from now on don't keep their rows.
        let sequence = self.database.db.latest_sequence_number().min(self.database.oldest_view());
        let version = self.version;
        let dead_bytes = self.usage.dead_bytes_in(&span, sequence);
        self.database.compact(Table::Rev, Some(span.start()), Some(span.end()), settled);
        self.database.check()?;

        // A file that was only moved still has its dead rows.
        let was_rewritten = settled == SettledFiles::All || !self.layout.settled_in(&span).is_empty();
        let has_freed = was_rewritten && dead_bytes > 0;
        if has_freed {
            self.usage.forget_dead(&self.database, |key, deleted_at| {
                span.contains(key) && deleted_at <= sequence
            })?;
        }
        self.list_files()?;
        Ok(has_freed || self.version != version)
    }

    fn merge_deletions(&mut self, free_bytes: u64) -> Result<(), Fault> {
        self.merged_bytes = self.usage.deleted_bytes();
        self.merged_sequence = self.database.db.latest_sequence_number();
        self.database.flush()?;
        self.list_files()?;
        // Each step moves at least one file. The count keeps new flushes from prolonging this.
        for _ in 0..self.layout.flushed.len() {
            let situation = self.situation(free_bytes)?;
            let Some(step) = situation.move_flushed_file(|chunk| self.fits(chunk, &situation)) else { break };
            self.execute(step, free_bytes)?;
        }
        // Rows that were deleted while they were new have been dropped by the flush or by the merge.
        self.usage.forget_dead(&self.database, |key, deleted_at| {
            deleted_at <= self.merged_sequence && !self.layout.covers(key)
        })
    }

    /// Takes the next step of a defragmentation, and returns whether there was one. It does not wait for open views:
    /// the rows that they keep are still counted as dead afterwards.
    fn defragment(&mut self, free_bytes: u64) -> Result<bool, Fault> {
        let Some(running) = &self.defragmentation else { return self.begin_defragmentation(free_bytes) };
        let (next_key, last_key) = running.remaining.clone().into_inner();
        let first = self.layout.settled.partition_point(|file| *file.span.end() < next_key);
        let is_finished = self.layout.settled.get(first).is_none_or(|file| *file.span.start() > last_key);
        if is_finished {
            self.end_defragmentation()?;
            return Ok(true);
        }

        let files = self.layout.settled_from(first, self.chunk_bytes / 2);
        let extent = Extent::spanning(files).expect("a run of files is empty");
        if !self.fits(&extent, &self.situation(free_bytes)?) {
            return Ok(false);
        }
        let remaining = key_after(extent.span.end())..=last_key;
        self.execute(Step::Rewrite(extent.span), free_bytes)?;
        if let Some(running) = &mut self.defragmentation {
            running.remaining = remaining;
        }
        Ok(true)
    }

    fn begin_defragmentation(&mut self, free_bytes: u64) -> Result<bool, Fault> {
        let callers = match &mut *lock(&self.shared.defragmentations) {
            Some(waiting) => std::mem::take(waiting),
            None => Vec::new(),
        };
        if callers.is_empty() {
            return Ok(false);
        }

        // Files that are flushed later have no dead rows of the time before the request.
        let last_key = self.database.last_key(Table::Rev).unwrap_or(None);
        let last_in_files = self.layout.files().map(|file| file.span.end().clone()).max();
        let remaining = Bytes::new()..=last_key.max(last_in_files).unwrap_or_default();
        self.defragmentation = Some(Defragmentation { callers, remaining });
        self.merge_deletions(free_bytes)?;
        Ok(true)
    }

    fn end_defragmentation(&mut self) -> Result<(), Fault> {
        for table in Table::ALL.into_iter().filter(|table| *table != Table::Rev) {
            self.database.compact(table, None, None, SettledFiles::All);
        }
        self.database.check()?;
        if let Some(ended) = self.defragmentation.take() {
            for done in ended.callers {
                done();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "rewriter_tests.rs"]
mod tests;
