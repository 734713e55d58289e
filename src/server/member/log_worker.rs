//! The log worker: writes Raft entries to the WAL, syncs them, and reports to the driver when they are durable. Jobs
//! that arrive during one fsync form the next batch.
//!
//! All writes wait for this thread, so it leaves the file work of a checkpoint to the maintenance worker.

use std::{path::PathBuf, sync::Arc};

use tokio::sync::{mpsc, oneshot};

use super::{
    disk::DiskGuard,
    driver::{ReportRoute, Reports},
    hooks::BackupHooks,
    jobs::{LogJob, MaintenanceJob},
    stats::Stats,
    stop_reason::Exits,
};
use crate::{
    error::Fault,
    knob::Knob,
    node::{Event, Persist, Report},
    raft::{PersistId, Snapshot, SnapshotMeta},
    runtime::{Clock, Runtime},
    storage::{
        Disk, snapshot_file,
        wal::{EndMark, Wal},
    },
    types::Index,
};

/// The number of consecutive small WAL batches after which the log worker prefills the segment with zeros ahead of its
/// writes. That speeds up their fsyncs, but doubles the bytes written. Large batches don't get this, since they
/// amortize the fsync and need the disk's bandwidth.
const SMALL_BATCHES_MIN: Knob<u32> = Knob::new("log_worker.small_batches_min", 16, 1..=4);
const SMALL_BATCH_ENTRIES_MAX: usize = 4;
const SMALL_BATCH_BYTES_MAX: u64 = 64 << 10;

/// The state of the log worker, which writes the WAL and the `.snap` files of received snapshots.
pub(crate) struct LogWorker<R: Runtime> {
    pub wal: Wal<R::Disk>,
    pub end: EndMark<<R::Disk as Disk>::File>,
    pub files: SnapshotFiles<R::Disk>,
    pub driver: Reports<R>,
    pub maintenance: mpsc::UnboundedSender<MaintenanceJob>,
    pub exits: Exits,
    pub clock: R::Clock,
    pub stats: Arc<Stats>,
    pub backup: Option<Arc<dyn BackupHooks<R::Clock>>>,
    pub guard: DiskGuard<R>,
    /// A pending [`LogJob::SetAside`] for damaged WAL segments: the log index that a checkpoint must reach, and the
    /// reply channel.
    pub set_aside: Option<(Index, oneshot::Sender<()>)>,
    /// The number of small WAL batches that were synced since the last large one.
    pub small_batches: u32,
    /// Whether the log worker has hit a fatal error. It then writes nothing more, because it no longer knows what is
    /// durable.
    pub failed: bool,
}

/// The directory of `.snap` files, which hold the metadata of the snapshots that the WAL refers to.
#[derive(Clone)]
pub(crate) struct SnapshotFiles<D> {
    pub disk: D,
    pub dir: PathBuf,
    /// The number of `.snap` files to keep. 0 keeps all.
    pub max: usize,
}

impl<D: Disk> SnapshotFiles<D> {
    pub fn write(&self, snapshot: &Snapshot, stats: &Stats, clock: &impl Clock) -> Result<(), Fault> {
        stats.snap_save_time.time(clock, || {
            let file = stats.snap_encode_time.time(clock, || snapshot_file::encode_snapshot(snapshot));
            snapshot_file::write_encoded(&self.disk, &self.dir, snapshot.meta.last, &file).map(drop)
        })
    }

    /// Deletes the oldest `.snap` files beyond the retention limit. Called once the WAL has recorded the snapshot at
    /// `index`.
    pub fn purge(&self, index: Index) -> Result<(), Fault> {
        snapshot_file::purge_up_to(&self.disk, &self.dir, self.max, index)
    }
}

impl<R: Runtime> LogWorker<R> {
    /// Runs a batch of WAL jobs with a single fsync, then reports to the driver.
    pub fn work(&mut self, jobs: Vec<LogJob>) {
        if self.failed {
            return;
        }
        self.stats.log_busy_since.set(self.clock.now().0);
        if let Err(fault) = self.try_work(jobs) {
            self.failed = true;
            self.exits.report(fault);
        }
        self.stats.log_busy_since.set(0);
    }

    fn try_work(&mut self, jobs: Vec<LogJob>) -> Result<(), Fault> {
        let jobs = self.guard.admit(jobs, &self.wal)?;
        if jobs.iter().all(|job| matches!(job, LogJob::CheckpointPostponed | LogJob::MeasureSpace)) {
            return Ok(());
        }

        let extent_before = self.wal.extent();
        let written_before = self.wal.written();
        let mut checkpoint = None;
        let mut rereads = Vec::new();
        let mut last_persist_id: Option<PersistId> = None;
        let mut entries = 0;
        for job in jobs {
            match job {
                LogJob::Append(persist) => {
                    last_persist_id = persist.id.or(last_persist_id);
                    entries += persist.entries.len();
                    self.append(persist)?;
                }
                LogJob::Checkpoint(snapshot) => checkpoint = Some(snapshot),
                LogJob::CheckpointPostponed | LogJob::MeasureSpace => {}
                LogJob::Reread(from, bytes_max, reply) => rereads.push((from, bytes_max, reply)),
                LogJob::ReadFor(first, from, bytes_max, reply) => {
                    _ = reply.send(self.wal.read_for(first, from, bytes_max));
                }
                LogJob::Cut(reply) => _ = reply.send(self.wal.begin_segment()?),
                LogJob::SetAside(index, reply) => self.set_aside = Some((index, reply)),
            }
        }

        if last_persist_id.is_some() {
            self.stats.wal_fsync_time.time(&self.clock, || self.wal.sync())?;
        }
        self.stats.wal_bytes.set(self.wal.written());
        if let Some(id) = last_persist_id {
            self.driver.send(Event::Persisted(id), ReportRoute::of(entries));
        }

        if let Some(snapshot) = checkpoint {
            self.checkpoint(&snapshot)?;
        }
        for (from, bytes_max, reply) in rereads {
            // Sending fails if a newer consistency check has superseded the one that asked.
            let _ = reply.send(self.wal.reread(from, bytes_max));
        }
        self.end.set(extent_before, self.wal.extent())?;
        if entries > 0 {
            self.prepare_next_batch(entries, self.wal.written() - written_before)?;
        }
        Ok(())
    }

    /// Prefills the WAL with zeros for the next batch, if the recent batches were all small. `entries` and `bytes` give
    /// the size of the batch that was just written.
    fn prepare_next_batch(&mut self, entries: usize, bytes: u64) -> Result<(), Fault> {
        let is_small = entries <= SMALL_BATCH_ENTRIES_MAX && bytes <= SMALL_BATCH_BYTES_MAX;
        self.small_batches = if is_small { self.small_batches.saturating_add(1) } else { 0 };
        if self.small_batches >= SMALL_BATCHES_MIN.get() {
            self.wal.write_zeros_ahead(bytes)?;
        }
        Ok(())
    }

    fn append(&mut self, persist: Persist) -> Result<(), Fault> {
        let Persist { id: _, snapshot, entries, mut hard } = persist;
        // A checkpoint may have raised the commit index while this append waited for disk space.
        if let Some(hard) = &mut hard {
            hard.commit = hard.commit.max(self.wal.hard_state().commit);
        }
        if let Some(snapshot) = snapshot {
            // This snapshot came from a peer, and its data is already durable. Write its `.snap` file before the WAL
            // record, so that the WAL never refers to a missing file.
            self.files.write(&snapshot, &self.stats, &self.clock)?;
            self.wal.save_snapshot_record(&snapshot.meta, hard)?;
        }
        self.stats.wal_write_time.time(&self.clock, || self.wal.append(&entries, hard, false))
    }

    fn checkpoint(&mut self, snapshot: &SnapshotMeta) -> Result<(), Fault> {
        let index = snapshot.last.index;
        self.wal.save_snapshot_record(snapshot, None)?;
        if let Some((_, reply)) = self.set_aside.take_if(|(from, _)| *from <= index) {
            self.wal.set_aside_before(index)?;
            let _ = reply.send(());
        }
        self.wal.release_to(index);
        let (first, bytes_max) = self.backup.as_ref().map(|backup| backup.needs_log()).unwrap_or_default();
        let surplus = if self.guard.is_wal_scarce() {
            self.wal.released()?
        } else {
            self.wal.surplus(first, bytes_max)?
        };
        let _ = self.maintenance.send(MaintenanceJob::Purge(surplus, index));
        tracing::info!(snapshot_index = index.0, "saved snapshot");
        let report = Report { flushed: Some(index), ..Report::default() };
        self.driver.send(Event::Applied(report), ReportRoute::Task);
        Ok(())
    }
}
