//! Checks that a data directory and a WAL belong together. Startup, takeovers and the offline commands call it before
//! they apply any entry.
//!
//! With `--wal-dir`, an operator can replace one of the two and keep the other, as after a restore. Member ids, terms
//! and indices repeat in each history, so the entries often fit, and would produce data that never existed.
//!
//! A mismatch is refused, and never repaired from the peers: both parts are intact, and either may be an only copy. So
//! each rule needs positive evidence. A WAL that is merely damaged passes, and recovery reports it.

use super::{
    Disk, Paths, snapshot_file,
    wal::{self, Identity, Opening, StoredLog},
    wal_id::WalId,
};
use crate::{
    error::Fault,
    membership::Configuration,
    node::Origin,
    raft::{LogId, SnapshotMeta},
    state,
    table::{Scan, Table, Tables},
    types::{Index, Revision, Term},
};

/// What a data directory reveals about the WAL that belongs to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DataDir {
    /// The last entry that the backend has applied.
    applied: LogId,
    /// Whether the backend has data of clients in term 1. That term has no leader, so only a restore leaves such data.
    has_restored_rows: bool,
    /// The members in the `.snap` file that a restore has written, if the backend is still at that snapshot.
    restored_members: Option<Configuration>,
    /// Whether Kontiki has started on the directory.
    was_started: bool,
    wal_id: Option<WalId>,
    /// The origin of the member's history id, which stands in for `wal_id` in directories of earlier releases.
    origin: Option<Origin>,
}

impl DataDir {
    /// Describes Kontiki's data directory. `origin` is that of its stored history id.
    pub fn of_kontiki(
        disk: &impl Disk,
        paths: &Paths,
        backend: Option<&impl Tables>,
        origin: Option<Origin>,
    ) -> Result<Self, Fault> {
        let stored = match backend {
            Some(backend) => Self::of_database(disk, paths, backend)?,
            None => Self::default(),
        };
        let wal_id = WalId::read(disk, paths);
        let has_end_mark = disk.exists(&paths.member.join(wal::END_MARK)).unwrap_or(true);
        let was_started = wal_id.is_some() || has_end_mark;
        Ok(Self { was_started, wal_id, origin, ..stored })
    }

    /// Describes a data directory by its database alone, as a takeover must. Kontiki's files beside etcd's database are
    /// from an earlier time.
    pub fn of_database(disk: &impl Disk, paths: &Paths, database: &impl Tables) -> Result<Self, Fault> {
        let applied = state::position(database)?.last;
        let mut data_dir = Self { applied, ..Self::default() };
        if applied.term == Term(1) {
            data_dir.has_restored_rows = has_client_data(database)?;
        }
        // Before 3.5, etcd kept no term in the database.
        if applied.term <= Term(1) {
            let name = snapshot_file::snapshot_name(LogId { term: Term(1), index: applied.index });
            if let Ok(snapshot) = snapshot_file::read_snapshot(disk, &paths.snap.join(name)) {
                data_dir.restored_members = Some(snapshot.meta.config);
            }
        }
        Ok(data_dir)
    }

    pub fn applied(&self) -> Index {
        self.applied.index
    }

    /// Refuses the WAL in `paths` if its ids or its first records show that it is not this directory's. Call this
    /// before the WAL is locked, because closing a segment releases this process's lock on it.
    pub fn check_opening(&self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let Some(identity) = wal::identity(disk, &paths.wal) else { return Ok(()) };
        let opening = Opening::read(disk, &paths.wal);
        if let Some(evidence) = self.other_wal_id(identity, &opening) {
            return Err(refusal(disk, paths, &evidence));
        }
        if let Some(evidence) = self.restored_beside_old_wal(identity, &opening, is_separate(disk, paths)) {
            return Err(refusal(disk, paths, &evidence));
        }
        if let Some(evidence) = self.old_beside_restored_wal(&opening) {
            return Err(refusal(disk, paths, &evidence));
        }
        Ok(())
    }

    /// Refuses `log` if its entry at the backend's applied index is not the one that the backend has applied.
    pub fn check_term(&self, disk: &impl Disk, paths: &Paths, log: &StoredLog) -> Result<(), Fault> {
        let LogId { term, index } = self.applied;
        if term == Term(0) || !(log.base()..=log.last()).contains(&index) {
            return Ok(());
        }
        let logged = log.id_at(index).term;
        if logged == term {
            return Ok(());
        }
        let evidence = format!("entry {index} has term {logged} in the WAL, and term {term} in the backend");
        Err(refusal(disk, paths, &evidence))
    }

    /// Returns the evidence that the directory has run with another WAL, if there is any.
    fn other_wal_id(&self, identity: Identity, opening: &Opening) -> Option<String> {
        if let Some(WalId { identity: own, .. }) = self.wal_id
            && own != identity
        {
            return Some(format!(
                "the WAL is that of member {} in cluster {}, and the directory that of member {} in cluster {}",
                identity.node, identity.cluster, own.node, own.cluster
            ));
        }
        let expected = self.first_command(opening);
        let found = WalId::of(identity, opening).first_command;
        if expected != 0 && found != 0 && expected != found {
            return Some("the WAL is from another bootstrap or restore of the cluster".into());
        }
        None
    }

    /// Returns the hash of the first command that the directory's own WAL has, or 0 if it is unknown.
    fn first_command(&self, opening: &Opening) -> u32 {
        if let Some(id) = self.wal_id {
            return id.first_command;
        }
        let Some(origin) = self.origin else { return 0 };
        // The origin of a restored history may be a random number, so it proves nothing against a restored WAL.
        if opening.restored_at.is_some() && origin.contradicts(Origin::at(Revision(1))) {
            return 0;
        }
        origin.0 as u32
    }

    /// Returns the evidence that the directory is from a restore that has not written this WAL, if there is any.
    fn restored_beside_old_wal(
        &self,
        identity: Identity,
        opening: &Opening,
        is_separate: bool,
    ) -> Option<String> {
        let is_untouched = !self.was_started && self.restored_members.is_some();
        if !self.has_restored_rows && !is_untouched {
            return None;
        }
        let is_bootstrapped = opening.restored_at.is_none() && !opening.is_damaged && !opening.is_purged;
        if is_bootstrapped && (is_untouched || opening.term > Term(1)) {
            return Some(
                "the directory was restored from a backup, and the WAL is not from a restore".into(),
            );
        }
        if !is_untouched {
            return None;
        }
        let has_other_members = opening.restored_at.is_some_and(|index| index > self.applied.index)
            || self.restored_members.as_ref().is_some_and(|members| !members.contains(identity.node));
        // Two restores with the same flags write the same WAL, so only the later entries tell them apart. A WAL inside
        // `member` came with the database: etcd, or an export, can leave a database that has applied none of it.
        let has_run = is_separate && (opening.is_purged || opening.commit > self.applied.index);
        if has_other_members || has_run {
            return Some(
                "the directory was restored from a backup, and the WAL is from another restore".into(),
            );
        }
        None
    }

    /// Returns the evidence that a restore has written the WAL, and has not written this directory, if there is any.
    fn old_beside_restored_wal(&self, opening: &Opening) -> Option<String> {
        let is_unused = opening.restored_at.is_some() && opening.term == Term(1) && !opening.is_damaged;
        let has_run = self.applied.term > Term(1) || self.wal_id.is_some_and(|id| id.first_command != 0);
        if is_unused && has_run {
            return Some(
                "the WAL is from a restore, and the directory has files of an earlier member".into(),
            );
        }
        None
    }
}

/// Refuses a separate WAL if the data directory has the `.snap` file for none of its `snapshot_records`. A takeover
/// needs this check, because etcd keeps no id of its WAL.
pub(crate) fn check_snapshots(
    disk: &impl Disk,
    paths: &Paths,
    snapshot_records: &[SnapshotMeta],
) -> Result<(), Fault> {
    let files = snapshot_file::list_snapshots(disk, &paths.snap)?;
    // Each WAL begins with the record of an empty snapshot, which has no file.
    let names_a_file = snapshot_records.iter().any(|record| record.last.index > Index(0));
    let has_a_file = snapshot_records.iter().any(|record| files.contains(&record.last));
    if names_a_file && !has_a_file && is_separate(disk, paths) {
        return Err(refusal(disk, paths, "the directory has none of the .snap files that the WAL names"));
    }
    Ok(())
}

/// Returns whether the WAL lies outside `member`, so that one of them can be replaced without the other.
fn is_separate(disk: &impl Disk, paths: &Paths) -> bool {
    let Ok(wal) = disk.resolve(&paths.wal) else { return false };
    let Ok(member) = disk.resolve(&paths.member) else { return false };
    !wal.starts_with(member)
}

fn has_client_data(tables: &impl Tables) -> Result<bool, Fault> {
    let mut found = false;
    for table in [Table::Rev, Table::Lease, Table::AuthUsers, Table::AuthRoles] {
        tables.scan(table, b"", None, &mut |_, _| {
            found = true;
            Ok(Scan::Stop)
        })?;
    }
    Ok(found)
}

/// Returns the error for a WAL that is not the data directory's, with the remedy.
fn refusal(disk: &impl Disk, paths: &Paths, evidence: &str) -> Fault {
    let data = paths.data.display();
    let wal = paths.wal.display();
    let cause = format!(
        "the WAL in {wal} does not belong to the data directory {data}: {evidence}. Nothing was changed"
    );
    let usual = Paths::new(&paths.data, None).wal;
    let is_elsewhere = disk.resolve(&usual).ok() != disk.resolve(&paths.wal).ok();
    let has_second_wal = is_elsewhere && wal::exists(disk, &usual).unwrap_or(false);
    if has_second_wal {
        return Fault::Refused(format!(
            "{cause}. The data directory has a WAL in {}, as after a restore without --wal-dir. Move the files in {wal} \
             aside, and move the files of that WAL there",
            usual.display()
        ));
    }
    Fault::Refused(format!(
        "{cause}. Give the --data-dir and the --wal-dir that were created together. If one of them is gone, move the \
         other aside, and replace this member (member remove, member add), or restore the whole cluster into empty \
         data and WAL directories"
    ))
}

#[cfg(test)]
#[path = "pairing_tests.rs"]
mod tests;
