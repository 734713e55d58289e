//! The multi-version key-value store, which keeps every change of every key since the last compaction, by revision. The
//! state machine writes to it, and range requests and watches read from it.
//!
//! ```
//! # use models::mvcc_tables::MapTables;
//! use kontiki_core::{
//!     lease::Book,
//!     mvcc::{PutRequest, RangeRequest, Store, StoreOptions},
//!     table::Batch,
//!     types::{KeyRange, Revision},
//! };
//!
//! // Your implementation of `Tables`. The module `table` shows this one.
//! let tables = MapTables::default();
//! let store = Store::open(tables.clone(), StoreOptions::default())?;
//! let mut leases = Book::load(&tables)?;
//!
//! // An empty store has revision 1, so these writes get the revisions 2 and 3.
//! let mut batch = Batch::default();
//! let mut events = Vec::new();
//! for value in ["red", "green"] {
//!     let put = PutRequest { key: "light".into(), value: value.into(), ..PutRequest::default() };
//!     store.writer().put(&put, &mut leases, &mut batch, &mut events)?;
//! }
//! tables.write(batch);
//! store.publish();
//!
//! let newest = RangeRequest::of(KeyRange::single("light".into()));
//! assert_eq!(store.range(&newest)?.kvs[0].decode()?.value, "green");
//!
//! let earlier = RangeRequest { revision: Revision(2), ..newest };
//! assert_eq!(store.range(&earlier)?.kvs[0].decode()?.value, "red");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! ```text
//!  committed entries                                  readers
//!        │ Writer: put, delete, txn, compact             ▲ range, txn_readonly, events, hash_kv
//!        ▼                                               │ at or below the published revision
//!   index (key ─► newest state, older revisions) ────────┤
//!        │ Batch                                         │ bytes that are not in memory
//!        ▼                                               │
//!   table `Rev` (revision ─► encoded key-value) ─────────┘
//!        ▲
//!        └ compact_step: deletions
//! ```
//!
//! The caller applies a group of entries, writes the resulting batch to the backend, then calls [`Store::publish`] to
//! make the changes visible to readers. Invariants:
//!
//! - A reader sees complete revisions, and only published ones. It reads a consistent snapshot, although it locks the
//!   index for only one chunk at a time.
//! - A request takes effect completely or not at all. If it changes any key, it adds exactly one revision.
//! - The same entries produce the same write batches on every member. The effect of an entry never depends on clocks,
//!   caches, pinned revisions or the progress of the physical compaction.
//! - Reads at or above the compact revision return the same results as before the compaction.
//! - Stored key-values are copied into responses without being encoded again.
//! - The key index can be rebuilt from the backend alone. The saved index only makes startup faster.
//! - The revision never decreases.
//! - A store is never switched to a backend with other contents. Installing a snapshot creates a separate store, and
//!   retires the old one (`retire`).
//!
//! Other modules handle permissions (`auth`), lease lifetimes (`lease`), the delivery of events (`watch`), the decision
//! when to compact, and the enforcement of quotas.

mod blank;
mod check;
mod compact;
mod cursor;
#[cfg(test)]
mod deferred_tests;
mod hash;
mod hasher;
mod history;
mod index;
mod locators;
mod outline;
mod quota;
mod range;
mod request;
mod retire;
mod rows;
mod saved_index;
mod saving;
mod scan;
mod sort;
mod store;
mod survey;
mod tombstone_size;
mod tombstones;
mod txn;
mod values;
mod write;

use bytes::Bytes;

use crate::{
    error::{Fault, Refusal},
    types::LeaseId,
};

pub use check::{check_delete, check_put, check_range, check_range_stream, check_txn};
#[doc(hidden)]
pub use compact::Hashing;
pub use cursor::RangeCursor;
#[doc(hidden)]
pub use cursor::{CursorMemory, DeferredRead};
pub use hasher::Hash;
pub use history::History;
#[doc(hidden)]
pub use index::{Amount, Quota, QuotaLimits, RESERVE_PART};
#[doc(hidden)]
pub use locators::RowLocators;
pub(crate) use outline::from_outline;
#[doc(hidden)]
pub use quota::{Growth, QUOTAS_MAX};
pub use request::*;
#[doc(hidden)]
pub use rows::{FINISHED, SCHEDULED, compaction_revision};
pub use saved_index::{Cut, Overtaken, SAVED_INDEX_KEY, SavedIndexName, Unusable};
pub use saving::Occasion;
pub use scan::{RangeChunk, RangeTail};
pub use store::{Store, StoreOptions};
#[doc(hidden)]
pub use survey::{DEPTH_MAX, KEY_BYTES_MAX, KeyFacts, Sizes, Walk, prefix_ends};
#[doc(hidden)]
pub use tombstone_size::tombstone_bytes;
pub use txn::check_revision;
#[doc(hidden)]
pub use txn::holds_for_key;
pub use values::{KvRef, Malformed};
pub use write::Writer;

pub use crate::deprecated::mvcc::*;

/// The error of a store operation. A `Refusal` is sent to the client as an error response, whereas a `Fault` stops the
/// member.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is rejected. The rejection is deterministic, and becomes the client's error response.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A fatal error, after which the member must stop.
    #[error(transparent)]
    Fault(#[from] Fault),
}

impl Error {
    /// Separates the two kinds of error: a fatal `Fault` becomes the outer error, and a `Refusal` for the client the
    /// inner one.
    pub fn split<V>(result: Result<V, Self>) -> Result<Result<V, Refusal>, Fault> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Self::Refused(refusal)) => Ok(Err(refusal)),
            Err(Self::Fault(fault)) => Err(fault),
        }
    }
}

/// The lease operations that the store calls while it writes keys.
pub trait Leases {
    /// Whether the lease has been granted and not revoked.
    fn exists(&self, lease: LeaseId) -> bool;

    /// Attaches `key` to `lease`, which must exist.
    fn attach(&mut self, lease: LeaseId, key: &Bytes);

    /// Detaches `key` from `lease`. The lease may already have been revoked.
    fn detach(&mut self, lease: LeaseId, key: &Bytes);
}
