//! Converts a stopped member's data directory from etcd's format to Kontiki's (for a takeover), or from Kontiki's to
//! etcd's (for `utl export`).
//!
//! The WAL and the `.snap` files have the same format in both, so they are copied; only the backend is converted. The
//! source directory is never modified, so the operator can go back to it.

use std::{fmt, io, path::Path};

use super::{ForEtcd, RestoreRows, bbolt::Database, check_version, replay, write_database};
use crate::{
    error::Fault,
    membership::{Configuration, Roster},
    raft::{Entry, LogId, Payload, Snapshot, SnapshotMeta},
    state::{self, Command, MachineOptions, Rows},
    storage::{
        Backend, Disk, OpenMode, Paths,
        pairing::{self, DataDir},
        placement::copy_file,
        snapshot_file,
        wal::{self, StoredLog},
    },
    table::Tables,
    types::{ClusterId, Index, NodeId, Term},
    v2,
    wire::command,
};

const COPY_BYTES: usize = 1 << 20;

/// The identity and log position of a member whose data directory was converted between etcd's and Kontiki's formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handed {
    /// The id of the member that owns the data directory.
    pub node: NodeId,
    /// The id of the member's cluster.
    pub cluster: ClusterId,
    /// The index of the last entry applied to the member's backend.
    pub applied: Index,
    /// The index of the last entry in the member's WAL. Entries up to it that the backend lacks are applied when the
    /// member starts.
    pub last: Index,
}

impl fmt::Display for Handed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, cluster, applied, last } = self;
        write!(f, "member {node} of cluster {cluster}, index {applied}; ")?;
        match last.0 - applied.0 {
            0 => f.write_str("all WAL entries are applied"),
            rest => write!(f, "the last {rest} WAL entries will be applied at startup"),
        }
    }
}

/// The contents of an etcd member's data directory: its database, its WAL, and the state reconstructed from them.
pub(super) struct EtcdMember<F> {
    pub database: Database<F>,
    pub log: StoredLog,
    /// The cluster's members as of the last entry applied to etcd's database.
    pub roster: Roster,
    /// The v2 store as of the last entry applied to etcd's database.
    pub v2: v2::Store,
    pub at: SnapshotMeta,
    pub handed: Handed,
}

/// Opens the database and reads the WAL in etcd's data directory `from`. Fails if the two do not belong to the same
/// member state, for example if the WAL ends before the applied index.
pub(super) fn read_etcd_member<D: Disk>(disk: &D, from: &Paths) -> Result<EtcdMember<D::File>, Fault> {
    let snapshot_records = wal::survey(disk, &from.wal)?.snapshot_records;
    let database = newest_database(disk, from, &snapshot_records)?;
    DataDir::of_database(disk, from, &database)?.check_opening(disk, from)?;
    pairing::check_snapshots(disk, from, &snapshot_records)?;

    let applied = state::position(&database)?;
    let snapshot = newest_snapshot(disk, from, &snapshot_records, applied.last.index)?;
    let start = snapshot.as_ref().map(|snapshot| snapshot.meta.last).unwrap_or_default();
    let log = wal::locate(disk, &from.wal, Some(start))?;
    let last = log.last();
    let wal::Identity { node, cluster } = log.summary.identity;
    if last < applied.last.index {
        return Err(Fault::corrupt(format!(
            "the WAL in {} ends at index {last}, before the database's applied index {}: entries are missing",
            from.wal.display(),
            applied.last.index
        )));
    }

    let AppliedState { roster, v2, at } = replay_until(disk, &log, snapshot.as_ref(), &applied)?;
    let handed = Handed { node, cluster, applied: at.last.index, last };
    Ok(EtcdMember { database, log, roster, v2, at, handed })
}

/// Creates the Kontiki data directory `to` from the etcd data directory `from`. etcd must be stopped. `open` opens the
/// new backend at the given path.
pub fn take_over<D: Disk, B: Backend>(
    disk: &D,
    from: &Paths,
    to: &Paths,
    open: impl FnOnce(&Path) -> Result<B, Fault>,
) -> Result<Handed, Fault> {
    let EtcdMember { database, log, roster, v2, at, handed, .. } = read_etcd_member(disk, from)?;
    drop(log);

    disk.create_dir_all(&to.snap)
        .map_err(|error| Fault::io(format!("create {}", to.member.display()), error))?;
    let backend = open(&to.backend)?;
    backend.write(v2.to_rows())?;
    for batch in RestoreRows::continued(&database, &roster, &at)? {
        backend.write(batch?)?;
    }
    backend.flush()?;
    drop(backend);
    copy_log(disk, from, to)?;
    Ok(handed)
}

/// Creates the etcd data directory `to` from the Kontiki data directory `from`. `tables` is the backend of `from`.
pub fn hand_over<D: Disk>(disk: &D, from: &Paths, to: &Paths, tables: &impl Tables) -> Result<Handed, Fault> {
    let applied = state::position(tables)?.last.index;
    let survey = wal::survey(disk, &from.wal)?;
    let base = survey.snapshot_records.iter().map(|record| record.last.index).max().unwrap_or_default();
    if applied < base {
        return Err(stale_backend_error(from));
    }
    let log = wal::read(disk, &from.wal, None)?;
    let last = log.entries.last().map_or(base, |entry| entry.index);

    let path = to.snap.join("db");
    let cannot_create = |error| Fault::io(format!("create {}", path.display()), error);
    disk.create_dir_all(&to.snap).map_err(cannot_create)?;
    let file = disk.open(&path, OpenMode::Truncate).map_err(cannot_create)?;
    write_database(file, tables)?;
    copy_log(disk, from, to)?;
    ForEtcd(tables).rewrite_log(disk, to, &log)?;
    Ok(Handed { node: log.identity.node, cluster: log.identity.cluster, applied, last })
}

/// Copies a stopped member's backend `tables` into the empty backend `copy`, applies the WAL entries that the backend
/// lacks, and returns `copy`. Entries that are not known to be committed are applied too, up to the first membership
/// change, because they may have been acknowledged to clients.
#[deprecated = "no command uses it; start the member, or use `kontiki utl`, which reads its log without a copy"]
pub fn caught_up<D: Disk, B: Backend>(
    disk: &D,
    from: &Paths,
    tables: &impl Tables,
    copy: B,
) -> Result<B, Fault> {
    for batch in Rows::new(tables, COPY_BYTES) {
        copy.write(batch?)?;
    }
    let log = wal::read(disk, &from.wal, None)?;
    let applied = state::position(tables)?.last.index;
    if applied < log.start.last.index {
        return Err(stale_backend_error(from));
    }
    let entries = replay::acknowledged_entries(&log.entries, log.hard_state.commit);
    replay::replay(copy.clone(), entries, B::write)?;
    Ok(copy)
}

fn stale_backend_error(paths: &Paths) -> Fault {
    Fault::Refused(format!(
        "the backend in {} is older than the latest snapshot: start the server once, then stop it",
        paths.backend.display()
    ))
}

/// Opens the current database in etcd's data directory. That is `db`, unless the member stopped just after receiving a
/// snapshot from the leader, whose database is then still named `INDEX.snap.db`.
fn newest_database<D: Disk>(
    disk: &D,
    paths: &Paths,
    snapshot_records: &[SnapshotMeta],
) -> Result<Database<D::File>, Fault> {
    let database = open_database(disk, &paths.snap.join("db"))?;
    let snapshot_ids = snapshot_file::list_snapshots(disk, &paths.snap)?;
    let newest = snapshot_ids.into_iter().find(|id| snapshot_records.iter().any(|record| record.last == *id));
    let Some(LogId { index, .. }) = newest else { return Ok(database) };
    if state::position(&database)?.last.index >= index {
        return Ok(database);
    }
    open_database(disk, &paths.snap.join(format!("{:016x}.snap.db", index.0)))
}

/// Opens the etcd database at `path`, and checks that Kontiki can read its version.
fn open_database<D: Disk>(disk: &D, path: &Path) -> Result<Database<D::File>, Fault> {
    let name = path.display().to_string();
    let file = disk.open(path, OpenMode::Read).map_err(|error| Fault::io(format!("open {name}"), error))?;
    let database = Database::open(file, &name)?;
    check_version(&database, &name)?;
    Ok(database)
}

/// Returns the newest readable `.snap` file that has a snapshot record in the WAL and is not past the index `applied`.
/// Returns `None` if there is none, in which case the WAL is read from its first entry.
fn newest_snapshot<D: Disk>(
    disk: &D,
    paths: &Paths,
    snapshot_records: &[SnapshotMeta],
    applied: Index,
) -> Result<Option<Snapshot>, Fault> {
    for id in snapshot_file::list_snapshots(disk, &paths.snap)? {
        let is_recorded = snapshot_records.iter().any(|record| record.last == id);
        if id.index > applied || !is_recorded {
            continue;
        }
        let path = paths.snap.join(snapshot_file::snapshot_name(id));
        match snapshot_file::read_snapshot(disk, &path) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            // This file is corrupt, so try an older snapshot.
            Err(Fault::Corrupt(_)) => {}
            Err(fault @ (Fault::Io { .. } | Fault::Refused(_))) => return Err(fault),
        }
    }
    Ok(None)
}

/// The state that is rebuilt from etcd's `.snap` file and WAL instead of its database: the members, the Raft
/// configuration and the v2 store. etcd 3.5.1 has a `members` bucket, but does not keep it up to date.
#[derive(Clone, Default)]
struct Replayed {
    roster: Roster,
    config: Configuration,
    v2: v2::Store,
}

/// The members and the v2 store at the applied index of etcd's database.
struct AppliedState {
    roster: Roster,
    v2: v2::Store,
    /// The id of the last applied entry, and the Raft configuration there.
    at: SnapshotMeta,
}

/// Replays the WAL from `snapshot` up to the applied index of etcd's database, and returns the state at that index.
fn replay_until(
    disk: &impl Disk,
    log: &StoredLog,
    snapshot: Option<&Snapshot>,
    database: &SnapshotMeta,
) -> Result<AppliedState, Fault> {
    let initial = match snapshot {
        Some(snapshot) => Replayed::of(snapshot)?,
        None => Replayed::default(),
    };
    let applied = database.last.index;
    let term = log.id_at(applied).term;

    // Before 3.5, etcd kept no term in the database.
    if database.last.term != Term(0) && database.last.term != term {
        return Err(mismatch_error(applied));
    }

    let replay_with_limit = |learners_max| {
        let mut state = initial.clone();
        let count = (applied.0 - log.base().0) as usize;
        for entry in log.entries_after(disk, log.base()).take(count) {
            state.apply(&entry?, learners_max);
        }
        let at = SnapshotMeta { last: LogId { term, index: applied }, config: state.config };
        Ok::<_, Fault>(AppliedState { roster: state.roster, v2: state.v2, at })
    };
    // An etcd flag limits the number of learners, and its value is not stored. If the limit changes the result, the
    // database's configuration shows which result is right. Otherwise ignore that configuration: after a restore it is
    // the old cluster's.
    let limited = replay_with_limit(MachineOptions::default().learners_max)?;
    let unlimited = replay_with_limit(usize::MAX)?;
    let limit_matters = limited.at != unlimited.at;
    let database_has_config = !database.config.incoming().is_empty();
    if !limit_matters || !database_has_config || limited.at.config == database.config {
        Ok(limited)
    } else if unlimited.at.config == database.config {
        Ok(unlimited)
    } else {
        Err(mismatch_error(applied))
    }
}

fn mismatch_error(applied: Index) -> Fault {
    Fault::corrupt(format!(
        "WAL and database differ at index {applied}: they do not belong to the same data directory"
    ))
}

fn unreadable_snapshot(part: &str, why: impl fmt::Display) -> Fault {
    Fault::corrupt(format!("failed to read the snapshot's {part}: {why}"))
}

impl Replayed {
    fn of(snapshot: &Snapshot) -> Result<Self, Fault> {
        Ok(Self {
            roster: Roster::from_snapshot(&snapshot.data)
                .map_err(|why| unreadable_snapshot("members", why))?,
            config: snapshot.meta.config.clone(),
            v2: v2::Store::from_snapshot(&snapshot.data)
                .map_err(|why| unreadable_snapshot("v2 keys", why))?,
        })
    }

    fn apply(&mut self, entry: &Entry, learners_max: usize) {
        let Self { roster, config, v2 } = self;
        // The caller writes all rows afterwards.
        let unused = &mut v2::Effects::default();
        match &entry.payload {
            Payload::Empty => {}
            Payload::Change(change) => {
                let (members, change) = roster.apply_change(change, learners_max, &mut unused.batch);
                if let Ok(changed) = config.apply(&change) {
                    *config = changed;
                }
                if members.is_ok() {
                    v2.count_change(&change, unused);
                }
            }
            Payload::Command(bytes) => {
                let command = match command::decode(bytes) {
                    Ok(request) => request.command,
                    // A request that only etcd can decode is safe to skip: its effect is already in the database.
                    Err(_) => Command::Nothing,
                };
                match command {
                    Command::SetMemberAttributes { id, name, client_urls } => {
                        let is_member = roster.set_attributes(id, &name, &client_urls, &mut unused.batch);
                        if is_member {
                            v2.count(v2::Action::Set, unused);
                        }
                    }
                    Command::SetClusterVersion(version) => {
                        roster.set_version(&version, &mut unused.batch);
                        v2.count(v2::Action::Set, unused);
                    }
                    Command::Nothing => {
                        if let Some(request) = v2::Entry::decode(bytes) {
                            v2.apply(entry.index.0, &request, unused);
                        }
                    }
                    _ => {}
                }
            }
        }
    }
}

/// Copies the WAL segments and `.snap` files from the data directory `from` to `to`, and syncs the copies.
fn copy_log<D: Disk>(disk: &D, from: &Paths, to: &Paths) -> Result<(), Fault> {
    for (source, target, suffix) in [(&from.wal, &to.wal, ".wal"), (&from.snap, &to.snap, ".snap")] {
        copy_files(disk, source, target, suffix).map_err(|error| {
            Fault::io(format!("copy {} to {}", source.display(), target.display()), error)
        })?;
    }
    disk.sync_dir(&to.member).map_err(|error| Fault::io(format!("create {}", to.member.display()), error))
}

/// Creates the directory `target`, and durably copies the files of `source` whose names end with `suffix` into it.
fn copy_files<D: Disk>(disk: &D, source: &Path, target: &Path, suffix: &str) -> io::Result<()> {
    disk.create_dir_all(target)?;
    for name in disk.list(source)? {
        if name.ends_with(suffix) {
            copy_file(disk, &source.join(&name), &target.join(&name))?;
        }
    }
    disk.sync_dir(target)
}
