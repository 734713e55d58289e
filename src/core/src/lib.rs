//! Kontiki's state machines: Raft, membership, the MVCC store, watches, leases, auth, and the node that joins them.
//!
//! Nothing here does I/O, reads a clock or starts a thread. Time and messages come in as arguments, and what must be
//! written or sent goes out as values. So the same input gives the same output, in a server and in a simulator.
//!
//! Start at [`node::Node`] for a whole member, or at [`raft::Raft`] for consensus alone. `examples/three_nodes.rs`
//! drives a cluster by hand. The crate `kontiki` re-exports each module.
//!
//! Items that this documentation hides are for Kontiki's server, and change without notice. So do the crate's features.
#![cfg_attr(not(test), forbid(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod auth;
mod deprecated;
pub mod error;
pub mod framed;
pub mod go;
#[doc(hidden)]
pub mod knob;
pub mod lease;
pub mod membership;
pub mod mvcc;
pub mod node;
#[doc(hidden)]
pub mod protobuf;
pub mod raft;
pub mod state;
#[cfg(feature = "tonic")]
mod status;
#[doc(hidden)]
pub mod sync;
pub mod table;
#[cfg(test)]
mod test_tables;
pub mod types;
pub mod v2;
#[doc(hidden)]
pub mod varint;
pub mod watch;
