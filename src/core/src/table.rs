//! The storage interface of the pure state machines: ordered tables of byte keys and values, which are changed by
//! atomic batches.
//!
//! A backend in memory, like this one, is the `MapTables` of the other modules' examples:
//!
//! ```
//! use std::{
//!     collections::BTreeMap,
//!     sync::{Arc, RwLock},
//! };
//!
//! use bytes::Bytes;
//! use kontiki_core::{
//!     error::Fault,
//!     table::{Batch, RowFn, Scan, Table, Tables, Write},
//! };
//!
//! #[derive(Clone, Default)]
//! struct MapTables(Arc<RwLock<BTreeMap<(Table, Bytes), Bytes>>>);
//!
//! impl MapTables {
//!     fn write(&self, batch: Batch) {
//!         // Readers must see all of a batch or none of it, so one lock covers it.
//!         let mut rows = self.0.write().unwrap();
//!         for write in batch.writes {
//!             match write {
//!                 Write::Put(table, key, value) => {
//!                     rows.insert((table, key), value);
//!                 }
//!                 Write::Delete(table, key) => {
//!                     rows.remove(&(table, key));
//!                 }
//!                 Write::DeleteRange(table, start, end) => {
//!                     let deleted = (table, start)..(table, end);
//!                     rows.retain(|key, _| !deleted.contains(key));
//!                 }
//!             }
//!         }
//!     }
//! }
//!
//! impl Tables for MapTables {
//!     fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
//!         let rows = self.0.read().unwrap();
//!         Ok(rows.get(&(table, Bytes::copy_from_slice(key))).cloned())
//!     }
//!
//!     fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
//!         let rows = self.0.read().unwrap();
//!         for ((row_table, key), value) in rows.range((table, Bytes::copy_from_slice(start))..) {
//!             let is_past_end = *row_table != table || end.is_some_and(|end| **key >= *end);
//!             if is_past_end || row(key, value)? == Scan::Stop {
//!                 break;
//!             }
//!         }
//!         Ok(())
//!     }
//! }
//!
//! let tables = MapTables::default();
//! let mut batch = Batch::default();
//! batch.put(Table::Meta, "greeting", "hello");
//! tables.write(batch);
//! assert_eq!(tables.get(Table::Meta, b"greeting")?.unwrap(), "hello");
//! # Ok::<(), Fault>(())
//! ```
//!
//! `state` and its components collect their changes in a [`Batch`], which the backend writes atomically, and they read
//! through [`Tables`]. The names, keys and values of the tables are those of the buckets in etcd's database.

use bytes::Bytes;

use crate::error::Fault;

/// A table of the backend, which corresponds to a bucket of etcd's database. The variants are sorted by etcd's bucket
/// names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// The table of active alarms. Each key is an encoded `AlarmMember`, and the values are empty.
    Alarm,
    /// The table that records whether auth is enabled, and the auth revision.
    Auth,
    /// The table of auth roles, keyed by role name.
    AuthRoles,
    /// The table of users, keyed by user name.
    AuthUsers,
    /// The table that records the cluster version and the state of a downgrade.
    Cluster,
    /// The table of all key-value revisions, keyed by revision. It is etcd's bucket `key`.
    Rev,
    /// The table of leases, keyed by lease id.
    Lease,
    /// The table of the cluster's members, keyed by member id in hex.
    Members,
    /// The table of removed members, keyed by member id in hex.
    MembersRemoved,
    /// The table of metadata, such as the applied index, its term and the compacted revision.
    Meta,
}

impl Table {
    /// All tables of the backend, sorted by etcd's bucket names.
    pub const ALL: [Self; 10] = [
        Self::Alarm,
        Self::Auth,
        Self::AuthRoles,
        Self::AuthUsers,
        Self::Cluster,
        Self::Rev,
        Self::Lease,
        Self::Members,
        Self::MembersRemoved,
        Self::Meta,
    ];

    /// Returns the name of the corresponding bucket in etcd's database.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
            Self::Auth => "auth",
            Self::AuthRoles => "authRoles",
            Self::AuthUsers => "authUsers",
            Self::Cluster => "cluster",
            Self::Rev => "key",
            Self::Lease => "lease",
            Self::Members => "members",
            Self::MembersRemoved => "members_removed",
            Self::Meta => "meta",
        }
    }

    /// Returns the corruption error for a row of this table that can't be read. The message names the row's `key` and
    /// the reason `why`.
    pub fn unreadable(self, key: &[u8], why: &str) -> Fault {
        Fault::corrupt(format!(
            "failed to read row {:?} of bucket {} ({why})",
            String::from_utf8_lossy(key),
            self.name()
        ))
    }
}

/// A single change to a table of the backend, as part of a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a key to a value. The fields are the table, the key and the value.
    Put(Table, Bytes, Bytes),
    /// Deletes a key from the table, if the key exists.
    Delete(Table, Bytes),
    /// Deletes all keys in `[start, end)`. The fields are the table, `start` and `end`.
    DeleteRange(Table, Bytes, Bytes),
}

/// An ordered list of changes to the backend's tables, which is written atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes of the batch, in the order in which they are applied.
    pub writes: Vec<Write>,
}

impl Batch {
    /// Adds a write to the batch that sets `key` to `value` in `table`.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.writes.push(Write::Put(table, key.into(), value.into()));
    }

    /// Adds a write to the batch that deletes `key` from `table`.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.writes.push(Write::Delete(table, key.into()));
    }

    /// Returns the number of single-key deletes in the batch. Range deletes are not counted.
    pub fn deletes(&self) -> u64 {
        self.writes.iter().filter(|write| matches!(write, Write::Delete(..))).count() as u64
    }

    /// Returns whether the batch contains no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// A map from row keys in [`Table::Rev`] to the lengths of their values in bytes. With it, the backend can account for
/// deleted revisions without reading them.
pub type Lengths = std::collections::BTreeMap<Bytes, u64>;

/// The result of a scan's row callback, which says whether the scan continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// Go on to the next row.
    Continue,
    /// End the scan.
    Stop,
}

/// The callback that a table scan calls with each row's key and value. Returning an error aborts the scan.
pub type RowFn<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Scan, Fault> + 'a;

/// Read access to the backend's tables. Each call sees all writes that have completed, and a scan sees a consistent
/// view of its table.
pub trait Tables: Send + Sync {
    /// Returns the value of `key` in `table`, or `None` if the key does not exist.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// Calls `row` with the key and value for each of `keys` that exists in `table`, until `row` returns [`Scan::Stop`]
    /// or an error. `keys` must be sorted, so that a backend can read them in one batch.
    fn get_sorted(&self, table: Table, keys: &[Vec<u8>], row: &mut RowFn<'_>) -> Result<(), Fault> {
        for key in keys {
            if let Some(value) = self.get(table, key)?
                && row(key, &value)? == Scan::Stop
            {
                break;
            }
        }
        Ok(())
    }

    /// Calls `row` with each key and value in `[start, end)`, in key order, until `row` returns [`Scan::Stop`] or an
    /// error, which the scan then returns. If `end` is `None`, the scan runs to the end of the table.
    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault>;
}

/// A marker trait for a point-in-time view of the backend's tables. All reads see the same state, so rows that are read
/// by separate calls are consistent with each other.
pub trait OneMoment: Tables {}

impl<T: Tables + ?Sized> Tables for std::sync::Arc<T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        (**self).get(table, key)
    }

    fn get_sorted(&self, table: Table, keys: &[Vec<u8>], row: &mut RowFn<'_>) -> Result<(), Fault> {
        (**self).get_sorted(table, keys, row)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        (**self).scan(table, start, end, row)
    }
}
