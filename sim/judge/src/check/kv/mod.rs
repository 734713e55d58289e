//! The oracles for keys and transactions, built on a reference model of etcd's key-value store.
//!
//! [`linear`] replays the recorded calls through the [`model`] in revision order. The oracles for watches, leases,
//! locks, compaction and authorization check against that replay, up to the revision where it stops being certain.

pub mod claims;
pub mod compaction;
mod compare;
mod evidence;
pub mod linear;
pub mod model;
pub mod order;
mod replay;
pub mod request;
pub mod types;
pub mod watch;
pub(super) mod watch_frames;

pub use crate::deprecated::kv::*;
