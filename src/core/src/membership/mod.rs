//! Cluster membership, free of I/O. `raft` builds on the configuration (voters and learners) and its quorums, and the
//! state machine keeps the roster (the members' ids, names and URLs). [`managed`] has the decisions of managed
//! membership.
//!
//! ```
//! use kontiki_core::{
//!     membership::{ChangeKind, ChangeStep, ConfigError, Configuration},
//!     types::{Index, NodeId},
//! };
//!
//! let three_voters = Configuration::of_voters([NodeId(1), NodeId(2), NodeId(3)]);
//! let add_learner = ChangeStep { kind: ChangeKind::AddLearner, node: NodeId(4) };
//! let configuration = three_voters.simple(&[add_learner])?;
//! assert!(configuration.is_learner(NodeId(4)));
//!
//! // An entry is committed once a majority of the voters has it. The learner does not count.
//! let committed = configuration.quorum().committed_index(|member| match member {
//!     NodeId(1) | NodeId(4) => Index(9),
//!     NodeId(2) => Index(7),
//!     _ => Index(2),
//! });
//! assert_eq!(committed, Index(7));
//! # Ok::<(), ConfigError>(())
//! ```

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
