//! One running member: it boots, its workers run, and its [`Handle`] answers clients and peers.
//!
//! ```text
//!            api, peer port ── Handle ──▶ driver ── node
//!                  ▲               ▲       │  │
//!      frames      │    replies    │       │  └▶ log_worker ── WAL, snapshot files
//!   watch_worker ◀─┼─ events ─ apply_worker ◀──┘
//!                  └─── reads ──▶ store       maintenance: flushes, snapshots; backups; scrubber
//!                       └ long ones ─▶ blocking_pool
//! ```
//!
//! Invariant: after a fault, a worker does nothing more, and the member stops.

mod admission;
mod aliases;
mod apply_worker;
pub(super) mod archiver;
mod background;
mod backups;
mod blocking_pool;
mod boot;
mod bootstrap;
mod calls;
pub(super) mod context;
mod directory;
mod driver;
mod exit;
mod handle;
mod handover;
mod history;
mod history_file;
mod integrity;
mod jobs;
#[cfg(not(any(madsim, fuzzing)))]
pub(super) mod jwt;
// Only production builds export its counts.
#[cfg_attr(any(madsim, fuzzing), allow(dead_code))]
mod ledger;
mod log_worker;
mod maintenance;
pub mod managed;
mod pending_leases;
mod quorum_watch;
mod reads;
mod recovery;
pub(super) mod repair;
mod roster_log;
mod scrubber;
mod sessions;
mod slow;
mod space;
mod start;
// Only production builds export these counts.
#[cfg_attr(any(madsim, fuzzing), allow(dead_code))]
pub(super) mod stats;
pub(crate) mod stored;
mod v2;
mod v2_api;
mod watch_worker;

/// The locks of [`handover`], in whose place its test puts others.
mod sync {
    pub(super) use crate::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
}

pub use exit::Exit;
pub use handle::Handle;
#[cfg(not(any(madsim, fuzzing)))]
pub(super) use start::start_observed;
pub use start::{Running, start};
#[doc(hidden)]
pub use stored::read_as_a_start;
