//! The decision logic of a member, built around `raft`. It tracks pending requests and their timeouts, rejects requests
//! under overload, and decides when to checkpoint and which leases expire.
//!
//! [`Node`] is a pure state machine: [`Node::step`] accepts an [`Event`] (time arrives as a tick event), and
//! [`Node::poll`] returns [`Effect`]s. The driver in `server::member` only does the I/O: it passes log writes to the
//! disk and committed entries to the apply worker, reports their completion, and sends messages to peers and responses
//! to clients.
//!
//! ```text
//!   clients ── Propose, Read, RenewLeases ─▶ ┌──────┐ ── Persist ──▶ log          ── Persisted ──┐
//!   peers ──── Message ────────────────────▶ │ Node │ ── Apply ────▶ apply worker ── Applied ────┤
//!   clock ──── Tick ───────────────────────▶ │ raft │ ── Send ─────▶ peers                       │
//!                                            └──▲───┘ ── Answer ───▶ clients                     │
//!                                               └────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - An entry goes to the apply worker only when it is committed and durable in this member's log, so the backend is
//!   never ahead of the log.
//! - A snapshot is installed only after the log has recorded it, and later entries are applied only after the
//!   installation.
//! - Each waiter gets exactly one response: its result, an error, or a timeout.
//! - A read is answered only when the applied index has reached the read index that the leader confirmed after the read
//!   arrived.
//! - A lease is renewed only by a leader that has confirmed its leadership after the renewal arrived, and only when it
//!   has applied everything committed up to then. So a renewal that follows a revocation fails.
//! - A renewal is answered only when no lease checkpoint in the log gives the lease less time. So the next leader
//!   honors the TTL that the client was told.
//! - The leader finds members whose state differs, from the state hashes that heartbeats carry. A quorum decides which
//!   state is the cluster's, and the members that differ from it are reported.
//!
//! Other modules handle the meaning of entries (`state`), encodings (`wire`), files (`storage`), and the clock and peer
//! links (`runtime`).

mod compactor;
mod core;
mod effect;
mod event;
mod forwarded;
mod history;
mod leases;
mod options;
mod pending_leases;
mod policy;
mod repair;
mod state_hashes;
mod verdict;
mod waiters;

pub use self::{
    compactor::{Compactor, Retention},
    core::{Node, Start},
    effect::*,
    event::*,
    options::NodeOptions,
};
#[doc(hidden)]
pub use self::{
    history::{HistoryConflict, HistoryId, MemberRecord, Origin, Relation},
    pending_leases::PendingLeases,
    policy::CATCH_UP_SHARE,
    repair::{Condition, PeerHealth, Remedy, RepairEvent},
    verdict::{HashMismatch, Verdict},
};

pub use crate::deprecated::node::*;
