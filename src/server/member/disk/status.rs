//! The state about free disk space that the log worker shares with the tasks that serve clients.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
};

use tokio::sync::Semaphore;

use crate::{
    runtime::Headroom,
    server::api::LogLimit,
    sync::{Mutex, lock},
    types::Index,
};

/// The bytes of writes that one member has in flight while the quorum's space is scarce. The low mark has space for
/// those of several members, so a flood of writes can't take the members from above it to full.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;

/// The tombstones that a member admits between two compactions however little space is left, in bytes.
pub(super) const SMALL_DELETIONS_BYTES: u64 = 256 << 10;

/// One measurement of a member's free space, in bytes. `u64::MAX` stands for a disk without a size.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the simulator has no problem list")]
pub(crate) struct Measured {
    pub data: u64,
    pub wal: u64,
    /// How much more a low member needs to be low no more.
    pub missing: u64,
}

/// The member's headroom as last measured, and the limits on its clients' writes that follow from it.
pub(in crate::server::member) struct DiskStatus {
    /// The member's own [`Headroom`], as its code.
    pub(super) headroom: AtomicU8,
    pub(super) is_full: AtomicBool,
    pub(super) measured: Mutex<Option<Measured>>,
    /// The space that the tombstones of deletions may still take, until the next measurement renews it. It is
    /// `u64::MAX` on a disk without a size.
    pub(super) for_deletions: AtomicU64,
    /// The space that small deletions may take beyond that, until the next compaction renews it.
    pub(super) for_small_deletions: AtomicU64,
    /// The space that the tombstones of all keys with a lease would take.
    pub(super) expiry_bytes: AtomicU64,
    /// The commit index that the WAL had when the member started.
    pub(super) committed_at_start: Index,
    /// Limits the bytes of the writes in flight while the quorum's space is scarce.
    pub(super) in_flight: Arc<Semaphore>,
    pub(super) refusal_warnings: Arc<LogLimit>,
}

impl DiskStatus {
    pub fn new(committed_at_start: Index, expiry_bytes: u64) -> Self {
        Self {
            headroom: AtomicU8::new(Headroom::Ample.code()),
            is_full: AtomicBool::new(false),
            measured: Mutex::new(None),
            for_deletions: AtomicU64::new(u64::MAX),
            for_small_deletions: AtomicU64::new(SMALL_DELETIONS_BYTES),
            expiry_bytes: AtomicU64::new(expiry_bytes),
            committed_at_start,
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)),
            refusal_warnings: LogLimit::new("writes refused for lack of disk space"),
        }
    }

    /// Records the space that the tombstones of all keys with a lease would take.
    pub fn set_expiry_bytes(&self, bytes: u64) {
        self.expiry_bytes.store(bytes, Relaxed);
    }

    #[allow(dead_code, reason = "the simulator has no problem list")]
    pub fn measured(&self) -> Option<Measured> {
        *lock(&self.measured)
    }

    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    pub fn headroom(&self) -> Headroom {
        Headroom::from_code(self.headroom.load(Relaxed).into())
    }
}
