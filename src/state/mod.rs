//! What committed entries do: the replicated state machine, pure.
//!
//! The caller passes runs of committed entries to [`Machine`], in order. For each run, the machine returns one
//! [`Batch`](crate::table::Batch) and the other results ([`Applied`]). The caller writes the batch, then calls
//! [`Machine::publish`], then sends the replies and passes on the events:
//!
//! ```text
//!   entries ─► apply ─► batch ─► backend.write ─► publish ─► replies, events, conf changes
//! ```
//!
//! Invariants:
//!
//! - The same entries have the same effect on every member, in whatever runs they come: the same writes, replies and
//!   state hash. Nothing depends on the member itself (its clock, its name, its disk).
//! - Each entry takes effect exactly once. The batch holds the index of the run's last entry. So entries that a restart
//!   passes in again are skipped, and entries that the backend lost in a crash are applied again.
//! - A refused command changes only the applied index.
//! - While authorization is on, each command is checked here, with replicated data only: the user and the authorization
//!   revision in the entry, and the users, roles and leases at the entry's place in the log.
//! - Committed bytes never cause a panic. An entry that can't be read, or is not known, stops the node ([`Fault`]),
//!   because another member may have applied it.
//!
//! [`Fault`]: crate::error::Fault
//!
//! The rows of the table `Meta` are etcd's: `consistent_index`, `term`, `confState`. One more is Kontiki's own: the
//! state hash, which chains each entry's index, term and writes. After data of another program were taken over, the
//! hash is not known until an entry (`check`) starts it anew on all members. The rows of the [v2 store](crate::v2) are in
//! the same table, and are not part of the hash.
//!
//! Left out: the deletions of a compaction. The store returns them at its own pace, and they are not part of the
//! logical state.

mod alarms;
mod check;
#[cfg(test)]
mod check_tests;
mod command;
mod digest;
mod hash;
mod machine;
pub(crate) mod meta;
mod permits;
mod quota;
mod receipts;
mod snapshot;
#[allow(clippy::module_inception, reason = "it is what the module is about")]
mod state;
mod task;

pub use alarms::Alarms;
pub(crate) use check::Check;
pub use command::*;
pub(crate) use digest::Digest;
pub(crate) use hash::hash_tables;
pub use machine::{Machine, MachineOptions};
pub(crate) use permits::needs_of;
pub(crate) use quota::{QUOTA_ROWS, QuotaChange};
pub(crate) use receipts::{Receipts, proposer};
pub use snapshot::{Rows, SNAPSHOT_MAGIC, decode_rows, encode_rows, index_in, position, put_position};
pub use state::{Current, State};

pub use crate::deprecated::state::*;
