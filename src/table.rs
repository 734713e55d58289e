//! Where the pure state machines keep their data: ordered tables of bytes, changed by atomic batches.
//!
//! `state` and its parts fill a [`Batch`], and a backend writes it as a whole. They read through [`Tables`]. Names,
//! keys and values are those of the buckets in etcd's database.

use bytes::Bytes;

use crate::error::Fault;

/// The tables, in the order of etcd's bucket names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Alarms. Each key is an `AlarmMember`; the values are empty.
    Alarm,
    /// Whether authorization is on, and its revision.
    Auth,
    /// Roles by name.
    AuthRoles,
    /// Users by name.
    AuthUsers,
    /// The cluster's version and its downgrade.
    Cluster,
    /// Key-values by revision.
    Rev,
    /// Leases by id.
    Lease,
    /// Members by hex id.
    Members,
    /// Removed members by hex id.
    MembersRemoved,
    /// Applied index, term, how far it was compacted, and the like.
    Meta,
}

impl Table {
    /// Every table, in order.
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

    /// etcd's name of the bucket.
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

    /// The fault of a row that can't be read, and what to do about it.
    pub fn unreadable(self, key: &[u8], why: &str) -> Fault {
        Fault::corrupt(format!(
            "failed to read row {:?} of bucket {} ({why})",
            String::from_utf8_lossy(key),
            self.name()
        ))
    }
}

/// One change to one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a key.
    Put(Table, Bytes, Bytes),
    /// Removes a key, if it is there.
    Delete(Table, Bytes),
    /// Removes the keys of `[start, end)`.
    DeleteRange(Table, Bytes, Bytes),
}

/// Changes in order. All of them take effect, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes.
    pub writes: Vec<Write>,
}

impl Batch {
    /// Sets `key` in `table`.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.writes.push(Write::Put(table, key.into(), value.into()));
    }

    /// Removes `key` from `table`.
    pub fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.writes.push(Write::Delete(table, key.into()));
    }

    /// How many single keys it removes. Ranges do not count.
    pub fn deletes(&self) -> u64 {
        self.writes.iter().filter(|write| matches!(write, Write::Delete(..))).count() as u64
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// The lengths of values in [`Table::Rev`], by the keys of their rows.
pub type Lengths = std::collections::BTreeMap<Bytes, u64>;

/// Whether a scan goes on after a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// Go on to the next row.
    Continue,
    /// End the scan.
    Stop,
}

/// What a scan calls with each key and value. An error ends the scan.
pub type RowFn<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Scan, Fault> + 'a;

/// Reads the tables. Each call sees all finished writes. A scan sees the table as it was at one moment.
pub trait Tables: Send + Sync {
    /// The value of `key`.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// Calls `row` with each of `keys` that exists, and its value, until `row` stops or fails. The keys are sorted, so that
    /// a backend can read them together.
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

    /// Calls `row` with each key and value of `[start, end)` in order, until `row` stops the scan or fails. Then the scan
    /// fails, too. Without an end, it goes to the end of the table.
    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault>;
}

/// Tables whose reads all see the same moment, so rows that are read one after another are consistent.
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
