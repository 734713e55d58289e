//! Leases. Keys can be attached to a lease, and are deleted in one revision when the lease expires or is revoked.
//!
//! ```
//! use kontiki_core::{
//!     error::Refusal,
//!     lease::{Book, Expirer, ExpirerOptions, Renewal},
//!     table::Batch,
//!     types::{Instant, LeaseId},
//! };
//!
//! // Each member applies the grant, and writes the batch to its backend.
//! let lease = LeaseId(7);
//! let mut book = Book::default();
//! let mut batch = Batch::default();
//! book.grant(lease, 10, &mut batch)?;
//! book.bind(lease, "lock".into());
//!
//! // Only the leader tracks the time, in milliseconds.
//! let mut expirer = Expirer::new(ExpirerOptions::default(), book.seconds(), 0, Instant(0));
//! assert_eq!(expirer.renew(lease, Instant(8_000)), Renewal::Renewed(10));
//! assert_eq!(expirer.due(Instant(17_000), 100), []);
//! assert_eq!(expirer.due(Instant(19_000), 100), [lease]);
//!
//! // The leader proposes the revocation. Each member applies it, and deletes the lease's keys.
//! assert_eq!(book.revoke(lease, &mut batch)?, ["lock"]);
//! # Ok::<(), Refusal>(())
//! ```
//!
//! The module has two parts, both free of I/O:
//!
//! - [`Book`] is replicated: the leases, their TTLs, and the keys attached to them. Only committed entries change it,
//!   and it has no clock, so it is the same on every member.
//! - [`Expirer`] exists only on the leader, in memory. It tracks when each lease expires by the leader's clock. It
//!   never revokes a lease itself; it returns the leases whose revocation must be proposed. A new leader builds an
//!   expirer from the book as soon as it has applied an entry of its own term. It can't know when the previous leader
//!   last renewed a lease, so it gives each lease its full (or checkpointed) TTL plus an election timeout. A lease may
//!   therefore live longer than its TTL, but never shorter.
//!
//! ```text
//!   entries ─► Book ── Applied.leases ─► Expirer ◄── renewals, time
//!     ▲                                     │
//!     └────────── LeaseRevoke ◄── due ──────┘
//! ```
//!
//! A renewal needs no log entry. That is correct only because the caller responds to a renewal only if the member was
//! still the leader after the renewal arrived (a read barrier). So no other leader can have revoked the lease before
//! the renewal.
//!
//! The minimum TTL depends on the proposer's election timeout ([`ttl_min`]). The proposer of a grant raises the TTL to
//! that minimum, so that every member applies the same TTL. This module does not check permissions, and does not choose
//! the id for a grant that requests id 0.

mod book;
#[doc(hidden)]
pub mod codec;
mod expirer;

pub use book::{Book, Lease};
pub use expirer::{Expirer, ExpirerOptions, Renewal};

pub use crate::deprecated::lease::*;

use crate::types::LeaseId;

/// The largest TTL that a lease can be granted, in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;

/// Returns the minimum lease TTL in seconds: one and a half election timeouts, rounded up.
pub const fn ttl_min(election_timeout_ms: u64) -> i64 {
    (election_timeout_ms * 3).div_ceil(2).div_ceil(1000) as i64
}

/// An applied change to a lease, which the leader passes to its [`Expirer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    /// The lease was granted with this TTL, in seconds.
    Granted(LeaseId, i64),
    /// The lease was revoked.
    Revoked(LeaseId),
    /// A lease checkpoint recorded that the lease has this many seconds left. 0 means the full TTL.
    Checkpointed(LeaseId, i64),
}
