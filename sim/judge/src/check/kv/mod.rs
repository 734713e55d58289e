//! Keys and transactions: a model of the store, the order that a history claims, and what contradicts it.
//!
//! [`linear`] replays the history's revisions through the [`model`]; the oracles for watches, leases, locks, compaction
//! and authorization judge by that replay, as far as it is certain.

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
