//! Leases. Keys can be attached to a lease. When its time to live is over, they are deleted in one revision.
//!
//! Two parts, both pure:
//!
//! - [`Book`] is replicated: the leases, their TTLs, and the keys attached to them. Only committed entries change it,
//!   and it has no clock. So it is the same on each member.
//! - [`Expirer`] exists on the leader only, in memory. It knows when each lease expires by the leader's clock. It never
//!   ends a lease; it names the leases whose revocation must be proposed. A new leader builds one from the book as soon
//!   as it has applied an entry of its term. It can't know when the leader before it renewed a lease last. So it gives
//!   each lease its whole (or checkpointed) TTL, and an election timeout more. A lease may live longer than asked for,
//!   never shorter.
//!
//! ```text
//!   entries ─► Book ── Applied.leases ─► Expirer ◄── renewals, time
//!     ▲                                     │
//!     └────────── LeaseRevoke ◄── due ──────┘
//! ```
//!
//! A renewal needs no log entry. That is correct only because of what its caller does: it answers a renewal only if the
//! member was still the leader after the renewal came in (a read barrier). So no other leader can have revoked the
//! lease before.
//!
//! The smallest TTL depends on the proposer's election timeout ([`ttl_min`]). The proposer of a grant raises the TTL to
//! it, so that each member applies the same TTL. Left out: permissions, and the id that replaces 0.

mod book;
pub(crate) mod codec;
mod expirer;

pub use book::{Book, Lease};
pub use expirer::{Expirer, ExpirerOptions, Renewal};

pub use crate::deprecated::lease::*;

use crate::types::LeaseId;

/// The largest TTL in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;

/// The smallest TTL in whole seconds for an election timeout in milliseconds: one and a half timeouts, rounded up.
pub const fn ttl_min(election_timeout_ms: u64) -> i64 {
    (election_timeout_ms * 3).div_ceil(2).div_ceil(1000) as i64
}

/// A change of a lease that the leader's clock must know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// Granted, with its TTL in seconds.
    Granted(LeaseId, i64),
    /// The lease is gone.
    Revoked(LeaseId),
    /// The lease has this many seconds left; 0 for all of them.
    Checkpointed(LeaseId, i64),
}
