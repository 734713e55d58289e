//! Makes a member of a new cluster from a backup: its tables, its log and its snapshot's file.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::Reborn;
use crate::{
    error::Fault,
    membership::{Configuration, Roster},
    raft::{Entry, HardState, LogId, Payload, Snapshot, SnapshotMeta},
    storage::{
        Backend, Disk, DiskFile as _, OpenMode, Paths, snapshot_file,
        wal::{self, Wal, WalOptions},
    },
    table::Tables,
    types::{Index, NodeId, Term},
};

/// The member to make a directory for.
#[derive(Clone, Debug)]
pub struct NewMember {
    /// The data directory. If it exists, it must be empty.
    pub data: PathBuf,
    /// The directory for the log, if it is not to be in the data directory.
    pub wal: Option<PathBuf>,
    /// All members of the new cluster.
    pub founders: Roster,
    /// The id of this member.
    pub me: NodeId,
    /// How much to add to the newest revision; see [`Reborn::new`].
    pub bump: u64,
}

impl NewMember {
    /// Refuses a data directory that is not empty, and a log directory that exists.
    pub fn check_target(&self, disk: &impl Disk) -> Result<(), Fault> {
        let data = self.data.display().to_string();
        let free = match disk.list(&self.data) {
            Ok(names) => names.iter().all(|name| name == Paths::RESTORING),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        if !free {
            return Err(Fault::Refused(format!("data-dir {data:?} not empty or could not be read")));
        }
        match &self.wal {
            Some(wal) if disk.exists(wal).unwrap_or(true) => {
                Err(Fault::Refused(format!("wal-dir {:?} exists", wal.display().to_string())))
            }
            _ => Ok(()),
        }
    }

    /// The last of the entries that add the initial members, and the configuration there.
    fn start(&self) -> SnapshotMeta {
        let voters = self.founders.members().map(|member| member.id);
        let config = Configuration::of_voters(voters);
        let last = LogId { term: Term(1), index: Index(config.incoming().len() as u64) };
        SnapshotMeta { last, config }
    }
}

/// Makes the data directory of `member` from the tables in `source`. `open` opens the new tables. If this fails, it
/// removes what it made. After a crash, the next call does that.
pub fn make_member<D: Disk, B: Backend>(
    disk: &D,
    member: &NewMember,
    source: &impl Tables,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
) -> Result<(), Fault> {
    member.check_target(disk)?;
    let at = |what: &str, path: &Path, error| Fault::io(format!("{what} {}", path.display()), error);
    let staging = member.data.join(Paths::RESTORING);
    let existed = disk.exists(&member.data).map_err(|e| at("stat", &member.data, e))?;
    if disk.exists(&staging).map_err(|e| at("stat", &staging, e))? {
        disk.remove_dir_all(&staging).map_err(|e| at("remove", &staging, e))?;
    }
    let built = build(disk, member, &staging, source, open).and_then(|made| {
        let place = member.data.join("member");
        disk.rename(&made, &place)
            .and_then(|()| disk.sync_dir(&member.data))
            .map_err(|e| at("make", &place, e))
    });
    // Files that can't be removed now do no harm. The first error is the one to report.
    let _ = disk.remove_dir_all(&staging);
    if built.is_err() {
        if let Some(wal) = &member.wal {
            let _ = disk.remove_dir_all(wal);
        }
        if !existed {
            let _ = disk.remove_dir_all(&member.data);
        }
    }
    built
}

/// Makes everything below `staging`, except a log that goes elsewhere. Returns the directory that the caller must move.
fn build<D: Disk, B: Backend>(
    disk: &D,
    member: &NewMember,
    staging: &Path,
    source: &impl Tables,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
) -> Result<PathBuf, Fault> {
    let paths = Paths::new(staging, member.wal.as_deref());
    let start = member.start();
    let io = |error| Fault::io(format!("create {}", paths.member.display()), error);
    disk.create_dir_all(&paths.snap).map_err(io)?;
    let backend = open(&paths.backend)?;
    for batch in Reborn::new(source, &member.founders, &start, member.bump)? {
        backend.write(batch?)?;
    }
    backend.flush()?;
    drop(backend);

    let identity = wal::Identity { node: member.me, cluster: member.founders.initial_cluster_id() };
    let mut log = Wal::create(disk.clone(), &paths.wal, identity, WalOptions::default())?;
    let entry = |(change, index)| Entry {
        term: start.last.term,
        index: Index(index),
        payload: Payload::Change(change),
    };
    let entries: Vec<Entry> = member.founders.bootstrap_changes().into_iter().zip(1..).map(entry).collect();
    let hard = HardState { term: start.last.term, vote: None, commit: start.last.index };
    log.append(&entries, Some(hard), true)?;
    let snapshot = Snapshot { meta: start, data: member.founders.to_snapshot().into() };
    snapshot_file::write_snapshot(disk, &paths.snap, &snapshot)?;
    log.save_snapshot_record(&snapshot.meta, None)?;
    if entries.len() > 1 {
        // One that is restored a second time may have voted since the first: it asks the others before it takes part.
        disk.open(&paths.founding, OpenMode::Truncate).and_then(|mut marker| marker.sync()).map_err(io)?;
    }
    disk.sync_dir(&paths.member).map_err(io)?;
    Ok(paths.member)
}
