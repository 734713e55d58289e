//! Selects the rows of an etcd database that go into a new backend, for a restore, a takeover or a snapshot from etcd.
//! Keys, leases, users, roles, alarms and compaction revisions are kept. A restore drops the old cluster's members,
//! version and log position.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    error::Fault,
    membership::Roster,
    mvcc::{self, FINISHED, SCHEDULED},
    raft::SnapshotMeta,
    state::{self, Rows},
    table::{Batch, Table, Tables, Write},
    types::{Revision, SubRevision},
};

/// An iterator over the write batches that restore a backup or an etcd database into an empty backend. Write them in
/// order; only the last batch sets the applied index.
pub struct RestoreRows<'t, T: Tables> {
    rows: Rows<'t, T>,
    initial_members: &'t Roster,
    at: &'t SnapshotMeta,
    bump: u64,
    compacted: Revision,
    newest: SubRevision,
    /// The initial state hash of the restored cluster, over the rows that all members with the same history share. It
    /// lets members detect that they were restored from different histories. `None` if the rows stay in the same
    /// cluster.
    hash: Option<Xxh3>,
    ended: bool,
}

impl<'t, T: Tables> RestoreRows<'t, T> {
    /// Returns the batches that restore the backup `source` for a new cluster of `initial_members`, whose log begins
    /// after `at`. A nonzero `bump` is added to the latest revision, and all earlier revisions are marked compacted, so
    /// that clients notice that data they have seen may be gone.
    pub fn new(
        source: &'t T,
        initial_members: &'t Roster,
        at: &'t SnapshotMeta,
        bump: u64,
    ) -> Result<Self, Fault> {
        const BATCH_BYTES: usize = 1 << 20;
        let scheduled = mvcc::compaction_revision(source, SCHEDULED)?;
        let finished = mvcc::compaction_revision(source, FINISHED)?;
        let compacted = scheduled.max(finished);
        let newest = SubRevision { main: compacted, sub: 0 };
        let rows = Rows::new(source, BATCH_BYTES);
        Ok(Self { rows, initial_members, at, bump, compacted, newest, hash: Some(Xxh3::new()), ended: false })
    }

    /// Returns the batches that convert a member's database `source` for continued use in the same cluster. `members`
    /// is the membership at `at`, the log position that the database has applied.
    ///
    /// No state hash is stored, because the other members convert their databases at different indices.
    pub fn continued(source: &'t T, members: &'t Roster, at: &'t SnapshotMeta) -> Result<Self, Fault> {
        Ok(Self { hash: None, ..Self::new(source, members, at, 0)? })
    }

    /// Returns whether the row in `write` belongs in the new backend; rows that describe the old cluster do not. Also
    /// updates the latest revision and the state hash.
    fn filter_row(&mut self, write: &Write) -> bool {
        let Write::Put(table, key, value) = write else { return false };
        match table {
            Table::Members | Table::MembersRemoved => return false,
            // The cluster version, which `initial_members` also has, and whether a downgrade is in progress.
            Table::Cluster => return self.hash.is_none(),
            Table::Meta => return key == SCHEDULED || key == FINISHED || key.starts_with(state::QUOTA_ROWS),
            Table::Rev => {
                let at = match SubRevision::from_key(key) {
                    Some((at, _)) => at,
                    None => self.newest,
                };
                self.newest = self.newest.max(at);
                // A compaction may have left different older rows on each member, so the hash leaves them out.
                if at.main <= self.compacted {
                    return true;
                }
            }
            Table::Alarm | Table::Auth | Table::AuthRoles | Table::AuthUsers | Table::Lease => {}
        }
        if let Some(hash) = &mut self.hash {
            hash.update(&[*table as u8]);
            for part in [key, value] {
                hash.update(&(part.len() as u64).to_le_bytes());
                hash.update(part);
            }
        }
        true
    }

    /// Builds the final batch of a restore: the members, the applied index, and the bumped revision if one was
    /// requested.
    fn final_batch(&mut self) -> Result<Batch, Fault> {
        let mut batch = Batch::default();
        if self.bump > 0 {
            let bumped = i64::try_from(self.bump).ok().and_then(|bump| self.newest.main.0.checked_add(bump));
            let Some(main) = bumped else {
                return Err(Fault::Refused(format!(
                    "revision {} cannot be bumped by {}",
                    self.newest.main, self.bump
                )));
            };
            // As in etcd, the row has an empty key, so no request can read it.
            let at = SubRevision { main: Revision(main), ..self.newest };
            batch.put(Table::Rev, at.to_key(false), Bytes::new());
            batch.put(Table::Meta, SCHEDULED, SubRevision { main: at.main, sub: 0 }.to_key(false));
            if let Some(hash) = &mut self.hash {
                hash.update(&main.to_le_bytes());
            }
        }
        self.initial_members.store(&mut batch);
        state::put_position(self.at, self.hash.as_ref().map(Xxh3::digest), &mut batch);
        Ok(batch)
    }
}

impl<T: Tables> Iterator for RestoreRows<'_, T> {
    type Item = Result<Batch, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        match self.rows.next() {
            Some(Ok(mut batch)) => {
                batch.writes.retain(|write| self.filter_row(write));
                Some(Ok(batch))
            }
            Some(Err(fault)) => {
                self.ended = true;
                Some(Err(fault))
            }
            None => {
                self.ended = true;
                Some(self.final_batch())
            }
        }
    }
}
