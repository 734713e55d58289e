//! The replicated state machine, which applies committed entries to the keys, leases, members, alarms, users and the v2
//! store. It builds on `mvcc`, and leaves writing to the backend to its caller, the member's apply worker.
//!
//! ```
//! # use models::mvcc_tables::MapTables;
//! use bytes::Bytes;
//! use kontiki_core::{
//!     error::Fault,
//!     mvcc::{PutRequest, RangeRequest},
//!     raft::{Entry, Payload},
//!     state::{Command, Machine, MachineOptions, Request},
//!     types::{Index, KeyRange, Term},
//! };
//!
//! /// You choose the encoding of the entries. Here each is a new value for one key.
//! fn decode(payload: &Bytes) -> Result<Request, Fault> {
//!     let put = PutRequest { key: "light".into(), value: payload.clone(), ..PutRequest::default() };
//!     Ok(Request { id: 1, user: String::new(), auth_revision: 0, command: Command::Put(put) })
//! }
//!
//! // Your implementation of `Tables`. The module `table` shows this one.
//! let tables = MapTables::default();
//! let mut machine = Machine::open(tables.clone(), MachineOptions::default())?;
//!
//! let entry = Entry { term: Term(1), index: Index(1), payload: Payload::Command("green".into()) };
//! let (batch, applied) = machine.apply(&[entry], &decode)?;
//! tables.write(batch);
//! machine.publish();
//! assert!(applied.replies[0].reply.is_ok());
//!
//! // The backend has all that a restart needs.
//! let restarted = Machine::open(tables, MachineOptions::default())?;
//! assert_eq!(restarted.applied(), Index(1));
//! let get = RangeRequest::of(KeyRange::single("light".into()));
//! assert_eq!(restarted.store().range(&get)?.kvs[0].decode()?.value, "green");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The caller passes batches of committed entries to [`Machine`], in order. For each apply batch, the machine returns
//! one backend [`Batch`](crate::table::Batch) and the other results ([`Applied`]). The caller writes the batch, then
//! calls [`Machine::publish`], then sends the replies and passes on the events:
//!
//! ```text
//!   entries ─► apply ─► batch ─► backend.write ─► publish ─► replies, events, conf changes
//! ```
//!
//! Invariants:
//!
//! - The same entries have the same effect on every member, however they are grouped into apply batches: the same
//!   writes, replies and state hash. Nothing depends on the member itself (its clock, its name, its disk).
//! - Each entry takes effect exactly once. The write batch contains the index of the last applied entry, so entries
//!   that are passed in again after a restart are skipped, and entries that the backend lost in a crash are applied
//!   again.
//! - A rejected command changes only the applied index.
//! - While authorization is enabled, each command is checked here, with replicated data only: the user and the
//!   authorization revision in the entry, and the users, roles and leases at the entry's position in the log.
//! - Committed bytes never cause a panic. An entry that can't be decoded, or is of an unknown kind, stops the member
//!   with a fatal error ([`Fault`]), because another member may have applied it.
//!
//! [`Fault`]: crate::error::Fault
//!
//! The table `Meta` has etcd's rows `consistent_index`, `term` and `confState`. Kontiki adds the state hash, which
//! chains each entry's index, term and writes. After Kontiki has taken over another program's data, the hash is unknown
//! until a consistency check entry (`check`) restarts it on all members. The rows of the [v2 store](crate::v2) are in
//! the same table, and are not part of the hash.
//!
//! The deletions of a physical compaction are not made here. The store produces them at its own pace, and they are not
//! part of the logical state.

mod alarms;
mod check;
mod command;
mod digest;
mod hash;
mod machine;
#[doc(hidden)]
pub mod meta;
mod permits;
mod quota;
mod receipts;
mod snapshot;
#[allow(clippy::module_inception, reason = "it is what the module is about")]
mod state;
mod task;

pub use alarms::Alarms;
#[doc(hidden)]
pub use check::Check;
pub use command::*;
#[doc(hidden)]
pub use digest::Digest;
#[doc(hidden)]
pub use hash::hash_tables;
pub use machine::{Machine, MachineOptions};
#[doc(hidden)]
pub use permits::needs_of;
#[doc(hidden)]
pub use quota::{QUOTA_ROWS, QuotaChange};
#[doc(hidden)]
pub use receipts::Receipts;
pub use snapshot::{Rows, SNAPSHOT_MAGIC, decode_rows, encode_rows, index_in, position, put_position};
pub use state::{Current, State};

pub use crate::deprecated::state::*;
