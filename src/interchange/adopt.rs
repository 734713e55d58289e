//! Converts a Raft snapshot sent by an etcd leader, whose body is a copy of that leader's bbolt database, into
//! Kontiki's snapshot format. The maintenance worker uses it so that a Kontiki follower can catch up in a mixed
//! cluster.

use std::{iter, path::Path};

use super::{RestoreRows, bbolt::Database, check_version, examine};
use crate::{
    auth::AuthStore,
    error::Fault,
    lease::Book,
    membership::Roster,
    mvcc::{self, SCHEDULED},
    raft::Snapshot,
    state::{self, Alarms},
    storage::{Disk, OpenMode, snapshot_body},
    table::{Batch, Table, Write},
    types::Revision,
    v2,
};

/// Converts the etcd `database` file that arrived with `snapshot` into a snapshot body in Kontiki's row format, written
/// to `body`. Validates the revisions, leases, users and alarms, and creates no `body` if any is corrupt.
///
/// The member list is read from `snapshot`, because etcd 3.5.1 does not keep its `members` bucket up to date. The v2
/// store is also read from `snapshot`.
pub fn adopt<D: Disk>(disk: &D, database: &Path, snapshot: &Snapshot, body: &Path) -> Result<(), Fault> {
    let name = database.display().to_string();
    let file =
        disk.open(database, OpenMode::Read).map_err(|error| Fault::io(format!("open {name}"), error))?;
    let database = Database::open(file, &name)?;
    check_version(&database, &name)?;

    let applied = state::position(&database)?.last.index;
    let snapshot_index = snapshot.meta.last.index;
    // etcd does not store the index of an entry that changes nothing. So the database may name an earlier one.
    if applied > snapshot_index {
        return Err(Fault::corrupt(format!(
            "{name} is at index {applied}, but its snapshot is at {snapshot_index}"
        )));
    }
    let members = Roster::from_snapshot(&snapshot.data).map_err(|why| {
        Fault::corrupt(format!("failed to read the members of the snapshot at index {snapshot_index}: {why}"))
    })?;
    let v2 = v2::Store::from_snapshot(&snapshot.data).map_err(|why| {
        Fault::corrupt(format!("failed to read the snapshot at index {snapshot_index}: {why}"))
    })?;
    // Validate the leases, users and alarms here, because the server loads them when it installs the snapshot.
    Book::load(&database)?;
    AuthStore::load(&database)?;
    Alarms::load(&database)?;

    let compacted = mvcc::compaction_revision(&database, SCHEDULED)?;
    let v2_rows = v2.to_rows();
    let database_rows = RestoreRows::continued(&database, &members, &snapshot.meta)?;
    let rows = iter::once(Ok(v2_rows)).chain(database_rows);
    snapshot_body::keep_body(disk, body, rows.map(|batch| validate_revision_rows(batch?, compacted, &name)))
}

/// Returns `batch` unchanged if all its revision rows are valid, and a corruption error naming the file `name`
/// otherwise. `compacted` is the database's scheduled compaction revision.
fn validate_revision_rows(batch: Batch, compacted: Revision, name: &str) -> Result<Batch, Fault> {
    for write in &batch.writes {
        if let Write::Put(Table::Rev, row, value) = write {
            examine::check(row, value, compacted).map_err(|why| Fault::corrupt(format!("{name}: {why}")))?;
        }
    }
    Ok(batch)
}
