//! The part of the log worker that watches the free space. It holds back appends that the disk can't take, reports the
//! member's headroom to its peers, and requests checkpoints early so that WAL segments can be removed.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use super::{
    FreeSpace,
    status::{Measured, SMALL_DELETIONS_BYTES},
};
use crate::{
    error::Fault,
    knob::Knob,
    node::Persist,
    runtime::{Headroom, PeerNet as _, Runtime},
    server::member::{
        context::Shared,
        jobs::{LogJob, MaintenanceJob},
    },
    storage::{reserve, wal::Wal},
    sync::lock,
    types::Revision,
};

/// The free space is measured again after this many bytes of entries.
const MEASURE_AFTER_BYTES: Knob<u64> = Knob::new("disk.measure_after_bytes", 256 << 10, 0..=4_096);

/// The bytes that an entry takes on disk besides its payload, by estimate.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// A low member flushes its backend if that holds more than this many bytes, so that a start needs little space.
const UNFLUSHED_BYTES_MAX: u64 = 1 << 20;

/// The state of the checkpoint that the guard has requested, or that lacks space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checkpoint {
    None,
    Requested,
    Postponed,
}

/// The free space that deletions must leave.
#[derive(Debug, Default)]
struct DeletionFloor {
    bytes: u64,
    /// The compact revision at which a low member has set it, or `None` if the member was not low.
    compacted: Option<Revision>,
}

pub(in crate::server::member) struct DiskGuard<R: Runtime> {
    shared: Arc<Shared<R>>,
    /// The appends that wait for free space, oldest first. Raft limits them as it does for a disk that stalls.
    held: VecDeque<Persist>,
    /// The bytes of entries that have arrived since the last measurement, or `None` before the first.
    unmeasured: Option<u64>,
    is_wal_scarce: bool,
    checkpoint: Checkpoint,
    /// The size that the guard has given to the reserve file.
    reserved: u64,
    deletion_floor: DeletionFloor,
}

impl<R: Runtime> DiskGuard<R> {
    pub fn new(shared: Arc<Shared<R>>) -> Self {
        Self {
            shared,
            held: VecDeque::new(),
            unmeasured: None,
            is_wal_scarce: false,
            checkpoint: Checkpoint::None,
            reserved: 0,
            deletion_floor: DeletionFloor::default(),
        }
    }

    /// Returns whether the WAL should keep no more segments than it must.
    pub fn is_wal_scarce(&self) -> bool {
        self.is_wal_scarce
    }

    /// Returns the jobs that the log worker may run now: `jobs` without the appends that the disk can't take, and with
    /// earlier ones that it now can. The other jobs write little or free space, and don't depend on the appends.
    pub fn admit(&mut self, jobs: Vec<LogJob>, wal: &Wal<R::Disk>) -> Result<Vec<LogJob>, Fault> {
        let mut must_measure = false;
        let mut arrived = 0;
        for job in &jobs {
            match job {
                LogJob::Append(persist) => arrived += stored_bytes(persist),
                LogJob::MeasureSpace => must_measure = true,
                LogJob::Checkpoint(_) => self.checkpoint = Checkpoint::None,
                LogJob::CheckpointPostponed => self.checkpoint = Checkpoint::Postponed,
                LogJob::Reread(..) | LogJob::ReadFor(..) | LogJob::Cut(_) | LogJob::SetAside(..) => {}
            }
        }
        self.unmeasured = self.unmeasured.map(|bytes| bytes + arrived);
        must_measure |= self.unmeasured.is_none_or(|bytes| bytes >= MEASURE_AFTER_BYTES.get());
        if !must_measure && !self.shared.disk.is_full() {
            return Ok(jobs);
        }

        let mut others = Vec::new();
        for job in jobs {
            match job {
                LogJob::Append(persist) => self.held.push_back(persist),
                other => others.push(other),
            }
        }
        let free = FreeSpace::measure(&self.shared)?;
        self.unmeasured = Some(0);
        let measured = Measured { data: free.data, wal: free.wal, missing: free.missing_for_writes() };
        *lock(&self.shared.disk.measured) = Some(measured);

        let mut admitted = self.release_appends(&free);
        admitted.extend(others);
        self.report_headroom(&free);
        self.limit_deletions(&free);
        self.free_wal_segments(&free, wal)?;
        self.keep_reserve(&free);
        Ok(admitted)
    }

    /// Takes the held appends that fit into `free`, and records whether the member is full.
    fn release_appends(&mut self, free: &FreeSpace) -> Vec<LogJob> {
        let mut released = Vec::new();
        let mut bytes = 0;
        let missing = loop {
            bytes += self.held.front().map_or(0, stored_bytes);
            let missing = free.missing_for_entries(bytes);
            if missing > 0 {
                break missing;
            }
            let Some(persist) = self.held.pop_front() else { break 0 };
            released.push(LogJob::Append(persist));
        };

        let is_full = missing > 0;
        let was_full = self.shared.disk.is_full.swap(is_full, Relaxed);
        if is_full && !was_full {
            tracing::error!(
                data_dir_free_bytes = free.data,
                wal_dir_free_bytes = free.wal,
                needs_bytes = missing.max(free.missing_for_writes()),
                "the disk is full, so this member stores no entries: free up `needs_bytes`, and it resumes by itself"
            );
        } else if was_full && !is_full {
            tracing::info!("the disk is no longer full; this member stores entries again");
        }
        released
    }

    fn report_headroom(&self, free: &FreeSpace) {
        let status = &self.shared.disk;
        let before = status.headroom();
        // A voter that stores no entries is of no use to a quorum, however much space it has.
        let lacks_snapshot =
            self.shared.peers.refused_snapshot_bytes().is_some_and(|needed| free.data < needed);
        let stores_entries = !lacks_snapshot && !status.is_full();
        let headroom = if stores_entries { free.headroom(before) } else { Headroom::Low };
        if headroom == before {
            return;
        }
        status.headroom.store(headroom.code(), Relaxed);
        self.shared.peers.set_headroom(headroom);
        if lacks_snapshot {
            tracing::warn!(
                "this member counts as low on disk space, because the snapshot that it needs does not fit"
            );
        } else if headroom == Headroom::Low {
            tracing::warn!(
                data_dir_free_bytes = free.data,
                wal_dir_free_bytes = free.wal,
                needs_bytes = free.missing_for_writes(),
                "this member is low on disk space. While no quorum has more, writes that add data are refused: free \
                 up `needs_bytes`, or delete keys and compact"
            );
        } else if before == Headroom::Low {
            tracing::info!("this member is no longer low on disk space");
        }
    }

    /// Sets the space for the tombstones of deletions: half of what is free. While the member is low, that is not
    /// renewed before the next compaction, which must still find the space to free any.
    fn limit_deletions(&mut self, free: &FreeSpace) {
        if free.data == u64::MAX {
            return;
        }
        let status = &self.shared.disk;
        let available = free.free_beyond_smallest_step();
        let compacted = *self.shared.facts.requested_compaction.borrow();
        let is_low = status.headroom() == Headroom::Low;
        if !is_low || self.deletion_floor.compacted != Some(compacted) {
            self.deletion_floor = DeletionFloor {
                bytes: available / 2,
                compacted: if is_low { Some(compacted) } else { None },
            };
            status.for_small_deletions.store(SMALL_DELETIONS_BYTES, Relaxed);
        }
        status.for_deletions.store(available.saturating_sub(self.deletion_floor.bytes), Relaxed);
    }

    /// Removes the WAL segments that are kept only for convenience when space becomes scarce, and requests a checkpoint
    /// if one is owed or would free space.
    fn free_wal_segments(&mut self, free: &FreeSpace, wal: &Wal<R::Disk>) -> Result<(), Fault> {
        // Sending fails if the member is stopping.
        let maintenance = &self.shared.maintenance;
        let was_scarce = std::mem::replace(&mut self.is_wal_scarce, free.is_wal_scarce());
        if self.is_wal_scarce && !was_scarce {
            let _ = maintenance.send(MaintenanceJob::Purge(wal.released()?, wal.snapshot_index()));
        }
        let applied = self.shared.facts.applied();
        let frees_segments = self.is_wal_scarce && wal.can_release_to(applied);
        let is_low = self.shared.disk.headroom() == Headroom::Low;
        let is_useful = frees_segments || (is_low && free.unflushed > UNFLUSHED_BYTES_MAX);
        let is_wanted = match self.checkpoint {
            Checkpoint::None => is_useful && applied > wal.snapshot_index(),
            Checkpoint::Requested => false,
            Checkpoint::Postponed => true,
        };
        if is_wanted && free.can_flush() {
            self.checkpoint = Checkpoint::Requested;
            let _ = maintenance.send(MaintenanceJob::Checkpoint);
        }
        Ok(())
    }

    /// Creates or enlarges the reserve file if there is space for it.
    fn keep_reserve(&mut self, free: &FreeSpace) {
        let wanted = reserve::bytes_for(free.rewrite);
        if wanted <= self.reserved || free.data == u64::MAX || free.spare() < 2 * wanted {
            return;
        }
        // One attempt is enough: without the file, a start on a full disk waits for space.
        self.reserved = wanted;
        if let Err(error) = reserve::ensure(&self.shared.runtime.disk(), &self.shared.paths, wanted) {
            tracing::warn!(%error, "failed to reserve disk space for the next start");
        }
    }
}

/// Estimates the bytes that `persist` adds to the WAL.
fn stored_bytes(persist: &Persist) -> u64 {
    persist.entries.iter().map(|entry| entry.payload.size() as u64 + ENTRY_OVERHEAD_BYTES).sum()
}
