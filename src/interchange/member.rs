//! Creates the data directory (backend, WAL and `.snap` file) for a member of a new cluster from a backup.
//! `snapshot restore` and the other commands that restore a member use it.

use std::path::{Path, PathBuf};

use super::RestoreRows;
use crate::{
    error::Fault,
    membership::{Configuration, Roster},
    raft::{Entry, HardState, LogId, Payload, Snapshot, SnapshotMeta},
    storage::{
        Backend, Disk, DiskFile as _, OpenMode, Paths, SnapDb,
        placement::Target,
        snapshot_file,
        wal::{self, Wal, WalOptions},
    },
    table::Tables,
    types::{Index, NodeId, Term},
    v2,
};

/// Describes the member of a new cluster whose data directory a restore is to create.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The data directory to create. If it exists, it must be empty except for `lost+found`, the member's own
    /// subdirectories, and data that Kontiki kept from earlier members, such as `etcd.old`.
    pub data: PathBuf,
    /// A separate directory for the WAL (`--wal-dir`), or `None` to keep the WAL in the data directory.
    pub wal: Option<PathBuf>,
    /// All members of the new cluster.
    pub founders: Roster,
    /// The id of the member being restored.
    pub me: NodeId,
    /// The amount to add to the latest revision (`--bump-revision`); see [`RestoreRows::new`].
    pub bump: u64,
}

impl NewMember {
    /// Returns an error if the data directory or the WAL directory to restore into is not empty.
    pub fn check_target(&self, disk: &impl Disk) -> Result<(), Fault> {
        let target = Target::new(disk, &self.data, self.wal.as_deref())?;
        if !target.is_data_dir_vacant() {
            let data = self.data.display().to_string();
            return Err(Fault::Refused(format!("data-dir {data:?} not empty or could not be read")));
        }
        if let Some(wal) = &self.wal
            && !target.is_wal_dir_vacant()
        {
            let wal = wal.display().to_string();
            return Err(Fault::Refused(format!(
                "wal-dir {wal:?} exists, and is not empty or could not be read"
            )));
        }
        Ok(())
    }

    /// Returns the point at which the new cluster's log starts: the id of the last entry that adds an initial member,
    /// and the Raft configuration there.
    fn start(&self) -> SnapshotMeta {
        let voters = self.founders.members().map(|member| member.id);
        let config = Configuration::of_voters(voters);
        let last = LogId { term: Term(1), index: Index(config.incoming().len() as u64) };
        SnapshotMeta { last, config }
    }
}

/// Creates the data directory of `member` from the backup in `source`. `open` opens the new backend at the given path.
/// On failure, removes what it created; after a crash, the next call does so.
pub fn make_member<D: Disk, B: Backend>(
    disk: &D,
    member: &NewMember,
    source: &impl Tables,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
) -> Result<(), Fault> {
    make_member_with(disk, member, source, open, |_| Ok(()))
}

/// Creates a member's data directory like [`make_member`], and calls `add` to write extra files into the staged
/// directory before it is moved into place.
pub(crate) fn make_member_with<D: Disk, B: Backend>(
    disk: &D,
    member: &NewMember,
    source: &impl Tables,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
    add: impl FnOnce(&Paths) -> std::io::Result<()>,
) -> Result<(), Fault> {
    let target = Target::new(disk, &member.data, member.wal.as_deref())?;
    target.fill(
        || member.check_target(disk),
        |staged: &Paths| {
            build(disk, member, staged, source, open)?;
            add(staged).map_err(|error| Fault::io(format!("write to {}", staged.member.display()), error))
        },
    )
}

/// Writes the restored member's backend, WAL and `.snap` file to `paths`, and syncs them.
fn build<D: Disk, B: Backend>(
    disk: &D,
    member: &NewMember,
    paths: &Paths,
    source: &impl Tables,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
) -> Result<(), Fault> {
    let start = member.start();
    let cannot_create = |error| Fault::io(format!("create {}", paths.member.display()), error);
    disk.create_dir_all(&paths.snap).map_err(cannot_create)?;
    let backend = open(&paths.backend)?;
    // A backup file has no v2 store; a data directory does.
    let v2 = v2::Store::load(source, true)?.for_new_cluster(member.founders.members().count());
    backend.write(v2.to_rows())?;
    for batch in RestoreRows::new(source, &member.founders, &start, member.bump)? {
        backend.write(batch?)?;
    }
    backend.flush()?;
    drop(backend);

    let identity = wal::Identity { node: member.me, cluster: member.founders.initial_cluster_id() };
    let mut log = Wal::create(disk.clone(), &paths.wal, identity, WalOptions::default())?;
    let mut entries = Vec::new();
    for (index, change) in (1..).zip(member.founders.bootstrap_changes()) {
        entries.push(Entry { term: start.last.term, index: Index(index), payload: Payload::Change(change) });
    }
    let hard_state = HardState { term: start.last.term, vote: None, commit: start.last.index };
    log.append(&entries, Some(hard_state), true)?;

    let snapshot = Snapshot { meta: start, data: v2.to_bare_snapshot(&member.founders).into() };
    snapshot_file::write_snapshot(disk, &paths.snap, &snapshot)?;
    log.save_snapshot_record(&snapshot.meta, None)?;
    SnapDb::write_placeholder(disk, paths).map_err(cannot_create)?;
    if entries.len() > 1 {
        // A member that is restored a second time may have voted since the first restore. This marker makes it check
        // with its peers before it participates.
        let mut marker = disk.open(&paths.founding, OpenMode::Truncate).map_err(cannot_create)?;
        marker.sync().map_err(cannot_create)?;
    }
    disk.sync_dir(&paths.member).map_err(cannot_create)
}
