//! The store behind etcd's v2 API: a tree of directories and keys, with TTLs, a short event history and watchers. The
//! state machine applies v2 entries to it, and the server's v2 HTTP API reads from it.
//!
//! It behaves like the v2 store of etcd 3.5, and its types serialize to etcd's JSON. Paths are internal to the store:
//! clients' keys are under [`KEYS`], users and roles under [`AUTH`].
//!
//! ```text
//!   entry ─► Store::apply ─┬─► rows of the meta table         Store ◄─► etcd's snapshot JSON
//!                          └─► outcome ─► proposer, Watchers
//! ```
//!
//! Invariants:
//!
//! - The same entries produce the same nodes, indexes and history on every member, whether it runs Kontiki or etcd 3.5.
//!   Nodes expire only through `SYNC` entries, which carry the leader's time.
//! - Each change increments the store's index. etcd keeps the cluster's members in the same store, so membership
//!   changes increment it too.
//! - A request that fails changes no node.
//! - A release without this store skips v2 entries, so the store's rows are not part of the state hash. Instead, each
//!   proposal carries the v2 index of its proposer, and a member whose store turns out to be behind stops serving the
//!   v2 API.

mod entry;
mod error;
mod event;
mod history;
mod path;
mod request;
mod rows;
mod snapshot;
mod stats;
mod store;
#[cfg(test)]
mod tests;
mod timestamp;
mod tree;
mod watchers;
mod write;

pub use error::{Error, ErrorCode};
pub use event::{Action, Event, Node};
pub use path::{AUTH, DEPTH_MAX, KEYS, clean};
pub use request::{Method, Request};
pub use stats::Stats;
pub use timestamp::Timestamp;

#[doc(hidden)]
pub use entry::{Entry, ProposerIndex};
#[doc(hidden)]
pub use store::{IndexState, SharedStore, Store, WatchStart};
#[doc(hidden)]
pub use watchers::{Watcher, Watchers};
#[doc(hidden)]
pub use write::{Effects, Outcome};

/// Returns whether a value is its type's default, in which case Go's `omitempty` omits the field from JSON.
fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
