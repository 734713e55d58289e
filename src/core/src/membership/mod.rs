//! Cluster membership, free of I/O. `raft` builds on the configuration (voters and learners) and its quorums, and the
//! state machine keeps the roster (the members' ids, names and URLs). [`managed`] has the decisions of managed
//! membership.

mod change;
mod config;
pub mod managed;
mod member;
mod quorum;
#[doc(hidden)]
pub mod resolved;
mod roster;
mod roster_json;
mod roster_v2;
pub mod urls;

pub use change::*;
pub use config::*;
pub use member::*;
pub use quorum::*;
pub use roster::*;
pub use roster_json::MemberJson;
