//! One measurement of the free space on a member's disks, and what follows from it.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    error::Fault,
    runtime::{Headroom, Runtime},
    server::member::context::Shared,
    storage::{
        Backend as _,
        marks::{AFTER_FLUSH_BYTES, AMPLE_BYTES, FULL_BYTES, free_bytes, low_mark},
    },
};

/// How far above the low mark a low member must get to be low no more, so that it does not alternate with each write.
const LOW_HYSTERESIS_BYTES: u64 = 2 << 20;

/// How many times the tombstones of expired leases may be on disk: a merge copies the file that a flush has written.
const TOMBSTONE_COPIES: u64 = 2;

/// The free space of a member and what its backend needs, in bytes. The WAL and the data may be on the same disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::server::member) struct FreeSpace {
    pub(super) wal: u64,
    pub(super) data: u64,
    pub(super) unflushed: u64,
    pub(super) rewrite: u64,
    /// The tombstones that leases write when they expire, which nobody can refuse.
    pub(super) expiry: u64,
}

impl FreeSpace {
    pub fn measure<R: Runtime>(shared: &Shared<R>) -> Result<Self, Fault> {
        let disk = shared.runtime.disk();
        let wal = free_bytes(&disk, &shared.paths.wal);
        // The backend's directory may be a link to another disk.
        let data = free_bytes(&disk, &shared.paths.backend).min(free_bytes(&disk, &shared.paths.member));
        if data == u64::MAX {
            return Ok(Self { wal, data, unflushed: 0, rewrite: 0, expiry: 0 });
        }
        let state = shared.state();
        let backend = state.tables();
        Ok(Self {
            wal,
            data,
            unflushed: backend.unflushed_bytes()?,
            rewrite: backend.rewrite_bytes(),
            expiry: shared.disk.expiry_bytes.load(Relaxed),
        })
    }

    /// Returns whether one of the member's file systems reports its free space. Some network file systems don't.
    pub fn is_limited<R: Runtime>(shared: &Shared<R>) -> bool {
        let disk = shared.runtime.disk();
        free_bytes(&disk, &shared.paths.member) < u64::MAX || free_bytes(&disk, &shared.paths.wal) < u64::MAX
    }

    fn low_mark(&self) -> u64 {
        low_mark(self.unflushed, self.rewrite) + TOMBSTONE_COPIES * self.expiry
    }

    /// Returns the free space above the low mark on the disk of the data.
    pub fn spare(&self) -> u64 {
        self.data.saturating_sub(self.low_mark())
    }

    /// Returns how many more free bytes the member needs to have `spare` bytes above the low mark on each disk.
    fn missing_for_spare(&self, spare: u64) -> u64 {
        let for_data = (self.low_mark() + spare).saturating_sub(self.data);
        let for_wal = (low_mark(0, 0) + spare).saturating_sub(self.wal);
        for_data.max(for_wal)
    }

    /// Returns how many more free bytes a low member needs to be low no more.
    pub(super) fn missing_for_writes(&self) -> u64 {
        self.missing_for_spare(LOW_HYSTERESIS_BYTES)
    }

    /// Returns the headroom of a member that has had the headroom `before`.
    pub(super) fn headroom(&self, before: Headroom) -> Headroom {
        let missing =
            if before == Headroom::Low { self.missing_for_writes() } else { self.missing_for_spare(0) };
        if missing > 0 {
            Headroom::Low
        } else if self.missing_for_spare(AMPLE_BYTES) > 0 {
            Headroom::Scarce
        } else {
            Headroom::Ample
        }
    }

    /// Returns whether the WAL should keep no more segments than it must. The backend's mark applies, because the
    /// backend may be on the same disk.
    pub(super) fn is_wal_scarce(&self) -> bool {
        self.wal < self.low_mark() + AMPLE_BYTES
    }

    /// Returns how many more free bytes the member needs to store `bytes` of entries. They are stored twice, in the
    /// WAL and in the backend, and the backend must still be able to flush afterwards.
    pub(super) fn missing_for_entries(&self, bytes: u64) -> u64 {
        let for_data = (FULL_BYTES + self.unflushed + 2 * bytes).saturating_sub(self.data);
        let for_wal = (FULL_BYTES + bytes).saturating_sub(self.wal);
        for_data.max(for_wal)
    }

    /// Returns the free space beside what a flush and the smallest step that frees space need.
    pub(super) fn free_beyond_smallest_step(&self) -> u64 {
        self.data.saturating_sub(self.unflushed + 3 * FULL_BYTES)
    }

    /// Returns whether the backend can be flushed.
    pub fn can_flush(&self) -> bool {
        self.data >= AFTER_FLUSH_BYTES + self.unflushed && self.wal >= AFTER_FLUSH_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn free(wal: u64, data: u64) -> FreeSpace {
        FreeSpace { wal: wal * MIB, data: data * MIB, unflushed: 4 * MIB, rewrite: 16 * MIB, expiry: 0 }
    }

    #[test]
    fn headroom_is_that_of_the_fuller_disk() {
        let headroom = |wal, data| free(wal, data).headroom(Headroom::Ample);
        assert_eq!(headroom(1000, 1000), Headroom::Ample);
        assert_eq!(headroom(1000, 34), Headroom::Scarce);
        assert_eq!(headroom(1000, 33), Headroom::Low);
        assert_eq!(headroom(14, 1000), Headroom::Scarce);
        assert_eq!(headroom(13, 1000), Headroom::Low);
    }

    #[test]
    fn low_member_needs_more_than_the_mark_to_take_writes_again() {
        assert_eq!(free(1000, 35).headroom(Headroom::Low), Headroom::Low);
        assert_eq!(free(1000, 35).missing_for_writes(), MIB);
        assert_eq!(free(1000, 36).headroom(Headroom::Low), Headroom::Scarce);
    }

    #[test]
    fn entries_are_stored_only_if_the_backend_can_flush_them() {
        assert_eq!(free(8, 8).missing_for_entries(MIB), 0);
        assert_eq!(free(7, 7).missing_for_entries(MIB), MIB);
        assert!(free(5, 5).can_flush() && !free(4, 4).can_flush());
    }
}
