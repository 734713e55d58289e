//! The decision logic of a member, built around `raft`. It tracks pending requests and their timeouts, rejects requests
//! under overload, and decides when to checkpoint and which leases expire.
//!
//! A cluster of one member serves a linearizable read. `examples/three_nodes.rs` adds writes and a network.
//!
//! ```
//! use kontiki_core::{
//!     lease::ExpirerOptions,
//!     membership::Configuration,
//!     node::{Effect, Event, Node, NodeOptions, Report, Request, Start},
//!     raft::{HardState, LogId, RaftOptions, Restored, SnapshotMeta},
//!     types::{Index, Instant, NodeId, Term},
//! };
//!
//! let id = NodeId(1);
//! let voters = Configuration::of_voters([id]);
//!
//! // A new cluster begins with a snapshot that has its configuration.
//! let first = LogId { term: Term(1), index: Index(1) };
//! let restored = Restored {
//!     hard: HardState { term: first.term, vote: None, commit: first.index },
//!     snapshot: SnapshotMeta { last: first, config: voters.clone() },
//!     entries: Vec::new(),
//!     applied: first.index,
//!     config: voters,
//! };
//! let options = NodeOptions {
//!     raft: RaftOptions::new(id, 7),
//!     accepts: |_| Ok(()),
//!     tick_ms: 100,
//!     request_timeout_ms: 7_000,
//!     read_retry_ms: 500,
//!     apply_lag_max: 5_000,
//!     proposals_max: 100,
//!     reads_max: 100,
//!     snapshot_entries: 100_000,
//!     snapshot_bytes: 1 << 30,
//!     catchup_entries: 5_000,
//!     catchup_bytes: 1 << 20,
//!     state_hashes_max: 100,
//!     expirer: ExpirerOptions::default(),
//! };
//! let start = Start { checkpointed: first.index, ..Start::default() };
//! let mut node = Node::new(options, restored, start)?;
//!
//! // The waiter is any value that identifies the client. The node returns it with the response.
//! node.step(Event::Request(Request::Read { waiter: "a client" }));
//!
//! let mut served = Vec::new();
//! for tick in 1..=50 {
//!     node.step(Event::Tick(Instant(tick * 100)));
//!     for effect in node.poll() {
//!         match effect {
//!             Effect::Persist(write) => {
//!                 if let Some(write_id) = write.id {
//!                     node.step(Event::Persisted(write_id));
//!                 }
//!             }
//!             Effect::Apply(entries) => {
//!                 let index = entries.last().unwrap().index;
//!                 node.step(Event::Applied(Report { index, ..Report::default() }));
//!             }
//!             Effect::Answer(waiter, Ok(_)) => served.push(waiter),
//!             _ => {}
//!         }
//!     }
//! }
//! assert_eq!(served, ["a client"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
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
