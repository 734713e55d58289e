//! The I/O layer of one cluster member. It boots the member from its data directory, runs the workers around the pure
//! `node` and `state` modules, and serves clients and peers through a [`Handle`].
//!
//! ```text
//!            api, peer port ── Handle ──▶ driver ── node
//!                  ▲               ▲       │  │
//!      frames      │    replies    │       │  └▶ log_worker ── WAL, snapshot files
//!   watch_worker ◀─┼─ events ─ apply_worker ◀──┘
//!                  └─── reads ──▶ store       maintenance: flushes, snapshots; backups
//!                       └ long ones ─▶ blocking_pool
//! ```
//!
//! `context::Shared` is private to this module. The sibling modules (such as integrity, backup and relay) call the
//! member through `handle/features.rs`, and the member calls them through `hooks`.
//!
//! Invariant: after a fatal error (`Fault`), a worker does nothing more, and the member stops.

mod admission;
mod aliases;
mod apply_worker;
mod background;
mod backups;
mod blocking_pool;
mod boot;
mod bootstrap;
mod context;
mod deferred_reads;
mod directory;
mod disk;
mod driver;
mod dropped_proposals;
pub(crate) mod forcing;
mod gather;
mod handle;
mod handover;
mod heartbeat_read;
mod history;
pub(crate) mod history_file;
pub(super) mod hooks;
mod jobs;
mod joining;
#[cfg(not(any(madsim, fuzzing)))]
pub(super) mod jwt;
mod log_tail;
mod log_worker;
mod login_cache;
mod maintenance;
pub(crate) mod probe;
mod quorum_watch;
mod quota_rules;
mod quota_writes;
mod quotas;
mod reads;
mod recovery;
mod retirement;
mod roster_log;
mod sessions;
mod slow;
mod space;
mod start;
pub(super) mod stats;
pub(crate) mod stop_reason;
pub(crate) mod stored;
mod v2;
mod v2_api;
#[cfg(not(any(madsim, fuzzing)))]
mod vitals;
mod watch_worker;
mod write_cost;
mod write_window;
mod writes;

/// The lock types that [`handover`] uses. Its loom test substitutes loom's locks for this module.
mod sync {
    pub(super) use crate::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
}

pub(super) use self::{
    admission::{PeerResponses, is_listed_by, sorted_urls},
    blocking_pool::BlockingPool,
    boot::{Booted, boot, wal_options},
    bootstrap::fetch_clusters,
    disk::{boot_with_space, wait_until_stalled},
    handle::WeakHandle,
    recovery::{UnappliedMembership, is_only_bootstrapped},
    start::{Workers, start as start_workers},
};
pub use context::Handle;
pub use stop_reason::Exit;
pub(crate) use stop_reason::{AT_NEXT_START, REMOVED_BEFORE_REPAIR, StopReason};
#[doc(hidden)]
pub use stored::read_as_a_start;

pub use crate::deprecated::member::*;
