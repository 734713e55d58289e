//! A member's decisions: raft, who waits for what, when to snapshot, which leases end, what is too much.
//!
//! [`Node`] is a pure machine: [`Node::step`] takes an [`Event`] with the time in it, [`Node::poll`] hands out
//! [`Effect`]s. A driver only carries: log writes to the disk and their completion back, committed entries to
//! the applier and its report back, messages to peers, answers to clients.
//!
//! ```text
//!   clients ── Propose, Read, RenewLeases ─▶ ┌──────┐ ── Persist ──▶ log      ── Persisted ──┐
//!   peers ──── Message ────────────────────▶ │ Node │ ── Apply ────▶ applier  ── Applied ────┤
//!   clock ──── Tick ───────────────────────▶ │ raft │ ── Send ─────▶ peers                   │
//!                                            └──▲───┘ ── Answer ───▶ clients                 │
//!                                               └────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - An entry is handed to the applier only when it is committed and this member's log has it durable, so the
//!   backend never outruns the log.
//! - A snapshot is installed only after the log names it; entries behind it come after the installation.
//! - A waiter gets exactly one answer: its reply, a refusal, or a time-out.
//! - A read is answered only when the applied index has reached the index that the leader confirmed after the
//!   read had come in.
//! - A lease is renewed only by a leader that has confirmed its leadership after the renewal came in, and only
//!   when everything committed up to then has been applied here: a renewal after a revocation fails.
//! - A renewal is answered only when no checkpoint in the log says that the lease has less time left. So the next
//!   leader keeps to what the client was told.
//! - Members whose state differs are found by the leader, from the hashes that heartbeats carry; a quorum decides
//!   whose state is the cluster's, and the others are reported.
//!
//! What it leaves out: what entries mean (`state`), bytes (`wire`), files (`storage`), time and links (`runtime`).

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
pub(crate) use self::{
    history::{HistoryId, Origin, Past, Relation, Standoff},
    pending_leases::PendingLeases,
    policy::CATCH_UP_SHARE,
    repair::{Condition, PeerHealth, Remedy, RepairEvent},
    verdict::{HashMismatch, Verdict},
};

pub use crate::deprecated::node::*;
