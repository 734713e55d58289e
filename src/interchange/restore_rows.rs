//! The rows of a backup, for a new cluster. Keys, leases, users, roles, alarms and compactions stay. The old cluster's
//! members, its version and the place in its log are removed.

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

/// The rows, in batches. Write them in order into empty tables. Only the last batch says which entry the tables have
/// applied.
pub struct Reborn<'t, T: Tables> {
    rows: Rows<'t, T>,
    initial_members: &'t Roster,
    at: &'t SnapshotMeta,
    bump: u64,
    compacted: Revision,
    newest: SubRevision,
    /// The hash of the rows that equal histories have in common. Members that were made from different histories find
    /// out by it. None if the rows are for the same cluster.
    hash: Option<Xxh3>,
    ended: bool,
}

impl<'t, T: Tables> Reborn<'t, T> {
    /// The rows of the backup `source`, for a cluster of `initial_members` whose log begins after `at`. `bump` is added to the
    /// newest revision, and all revisions before are then compacted. So clients notice that what they have seen may be
    /// gone.
    pub fn new(
        source: &'t T,
        initial_members: &'t Roster,
        at: &'t SnapshotMeta,
        bump: u64,
    ) -> Result<Self, Fault> {
        const BATCH_BYTES: usize = 1 << 20;
        let compacted =
            mvcc::compaction_revision(source, SCHEDULED)?.max(mvcc::compaction_revision(source, FINISHED)?);
        let newest = SubRevision { main: compacted, sub: 0 };
        let rows = Rows::new(source, BATCH_BYTES);
        Ok(Self { rows, initial_members, at, bump, compacted, newest, hash: Some(Xxh3::new()), ended: false })
    }

    /// The rows of one member's own database, for the same cluster with these `members`. `at` is the same place in its
    /// log.
    ///
    /// The state has no hash, because the other members' databases are from other moments.
    pub fn continued(source: &'t T, members: &'t Roster, at: &'t SnapshotMeta) -> Result<Self, Fault> {
        Ok(Self { hash: None, ..Self::new(source, members, at, 0)? })
    }

    /// Records a row. Returns false if the row belongs to the old cluster alone.
    fn keep(&mut self, write: &Write) -> bool {
        let Write::Put(table, key, value) = write else { return false };
        match table {
            Table::Members | Table::MembersRemoved => return false,
            // The version, which `initial_members` has, too, and whether a downgrade is under way.
            Table::Cluster => return self.hash.is_none(),
            Table::Meta => return key == SCHEDULED || key == FINISHED || key.starts_with(state::QUOTA_ROWS),
            Table::Rev => {
                let at = SubRevision::from_key(key).map_or(self.newest, |(at, _)| at);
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

    /// The new rows: the members, the position of the tables, and the higher revision that was asked for.
    fn last(&mut self) -> Result<Batch, Fault> {
        let mut batch = Batch::default();
        if self.bump > 0 {
            let main = i64::try_from(self.bump).ok().and_then(|bump| self.newest.main.0.checked_add(bump));
            let main = main.ok_or_else(|| {
                Fault::Refused(format!("revision {} cannot be bumped by {}", self.newest.main, self.bump))
            })?;
            // As in etcd, the key has no name, so no request can ask for it.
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

impl<T: Tables> Iterator for Reborn<'_, T> {
    type Item = Result<Batch, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        match self.rows.next() {
            Some(Ok(mut batch)) => {
                batch.writes.retain(|write| self.keep(write));
                Some(Ok(batch))
            }
            Some(Err(fault)) => {
                self.ended = true;
                Some(Err(fault))
            }
            None => {
                self.ended = true;
                Some(self.last())
            }
        }
    }
}
