//! Computes the digest of a member's stored contents for a consistency check. It is equal on members that have applied
//! the same entries. The scrubber computes it by reading every backend row, in steps of any size.
//!
//! The digest covers the keys with their history, the ids of leases, the roles, and the users with their roles. It
//! omits what healthy members may store differently:
//!
//! - compacted revisions, which each member removes at its own pace;
//! - password hashes, which etcd 3.4 salted on each member, and the authorization revision;
//! - the TTLs of leases, which etcd raises to each member's own minimum;
//! - the members, the cluster's version, alarms and the meta table.

use xxhash_rust::xxh3::Xxh3;

use crate::{
    auth::codec::decode_user,
    error::Fault,
    table::{OneMoment, Scan, Table},
    types::{Revision, SubRevision},
};

/// An incremental computation of the checksum of a member's stored contents, which members compare in a consistency
/// check.
#[doc(hidden)]
pub struct Digest {
    hasher: Xxh3,
    compacted: Revision,
    /// The revisions at or below the compact revision that the compaction keeps, sorted. Only these and later revisions
    /// enter the digest.
    kept: Vec<SubRevision>,
    /// The position in [`Table::ALL`] of the table in which reading resumes.
    next_table: usize,
    /// The first unread key in that table.
    next_key: Vec<u8>,
}

impl Digest {
    /// Starts the digest of a backend whose compact revision is `compacted`. `kept` lists, sorted, the revisions at or
    /// below it that the compaction keeps.
    pub fn new(compacted: Revision, kept: Vec<SubRevision>) -> Self {
        Self {
            hasher: Xxh3::with_seed(compacted.0.cast_unsigned()),
            compacted,
            kept,
            next_table: 0,
            next_key: Vec::new(),
        }
    }

    /// Returns the finished digest, or `None` while rows remain to be read.
    pub fn result(&self) -> Option<u64> {
        if self.next_table < Table::ALL.len() {
            return None;
        }
        Some(self.hasher.digest())
    }

    /// Adds about `bytes_max` more bytes of backend rows to the digest. Returns the number of bytes read.
    pub fn advance(&mut self, view: &impl OneMoment, bytes_max: usize) -> Result<usize, Fault> {
        let mut read = 0;
        while let Some(table) = Table::ALL.get(self.next_table).copied() {
            let start = std::mem::take(&mut self.next_key);
            let mut rest = None;
            view.scan(table, &start, None, &mut |key, value| {
                if read > bytes_max {
                    rest = Some(key.to_vec());
                    return Ok(Scan::Stop);
                }
                read += key.len() + value.len();
                self.add_row(table, key, value)?;
                Ok(Scan::Continue)
            })?;
            if let Some(rest) = rest {
                self.next_key = rest;
                break;
            }
            self.next_table += 1;
        }
        Ok(read)
    }

    fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        match table {
            Table::Rev => {
                let (at, tombstone) =
                    SubRevision::from_key(key).ok_or_else(|| table.unreadable(key, "invalid revision"))?;
                let survives_compaction =
                    at.main > self.compacted || (!tombstone && self.kept.binary_search(&at).is_ok());
                if survives_compaction {
                    self.add(table, [key, value]);
                }
            }
            Table::Lease => self.add(table, [key]),
            Table::AuthRoles => self.add(table, [key, value]),
            Table::AuthUsers => {
                let (_, user) = decode_user(value).ok_or_else(|| table.unreadable(key, "invalid user"))?;
                self.add(table, [key].into_iter().chain(user.roles.iter().map(String::as_bytes)));
            }
            // The row that says authorization is enabled. The disabled state is omitted, because a member that never
            // enabled it may have no row.
            Table::Auth if value == [1] => self.add(table, [key]),
            Table::Auth
            | Table::Alarm
            | Table::Cluster
            | Table::Members
            | Table::MembersRemoved
            | Table::Meta => {}
        }
        Ok(())
    }

    fn add<'a>(&mut self, table: Table, parts: impl IntoIterator<Item = &'a [u8]>) {
        self.hasher.update(&[table as u8]);
        for part in parts {
            self.hasher.update(&(part.len() as u64).to_le_bytes());
            self.hasher.update(part);
        }
    }
}
