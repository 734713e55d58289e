//! The store behind etcd's v2 API: a tree of directories and keys, with TTLs, a short history and watchers.
//!
//! It behaves as the store of etcd 3.5, and its types have etcd's JSON. Paths are the store's own: clients' keys are
//! under [`KEYS`], users and roles under [`AUTH`].
//!
//! ```text
//!   entry ─► Store::apply ─┬─► rows of the meta table         Store ◄─► etcd's snapshot JSON
//!                          └─► outcome ─► proposer, Watchers
//! ```
//!
//! Invariants:
//!
//! - The same entries give the same nodes, indexes and history on every member, of Kontiki or of etcd 3.5. Nodes expire
//!   only by `SYNC` entries, which carry the leader's time.
//! - Each change takes the next index. etcd keeps the cluster's members in the same store, so their changes count, too.
//! - A request that fails changes no node.
//! - A release without this store skips the entries. So the rows are not part of the state hash; instead, each proposal
//!   says how far its proposer's store was, and a store that finds itself behind is not served.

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

pub(crate) use entry::{Base, Entry};
pub(crate) use store::{SharedStore, Standing, Store, WatchStart};
pub(crate) use watchers::{Watcher, Watchers};
pub(crate) use write::{Effects, Outcome};

/// Whether Go's `omitempty` leaves a field out.
fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
