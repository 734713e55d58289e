//! Converts a stopped member's data directory from etcd's format to Kontiki's (for a takeover), or from Kontiki's to
//! etcd's (for `utl export`).
//!
//! The WAL and the `.snap` files have the same format in both, so they are copied; only the backend is converted. The
//! source directory is never modified, so the operator can go back to it.

use std::{fmt, path::Path};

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
    let (Replayed { roster, v2, .. }, at) = replay_until(disk, &log, snapshot.as_ref(), &applied)?;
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
    let fault = |error| Fault::io(format!("create {}", to.member.display()), error);
    disk.create_dir_all(&to.snap).map_err(fault)?;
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
    let fault = |error| Fault::io(format!("create {}", path.display()), error);
    disk.create_dir_all(&to.snap).map_err(fault)?;
    write_database(disk.open(&path, OpenMode::Truncate).map_err(fault)?, tables)?;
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
    replay::replay(copy.clone(), replay::acknowledged(&log.entries, log.hard_state.commit), B::write)?;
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
    let open = |name: &str| {
        let path = paths.snap.join(name);
        let text = path.display().to_string();
        let file = disk.open(&path, OpenMode::Read).map_err(|e| Fault::io(format!("open {text}"), e))?;
        let database = Database::open(file, &text)?;
        check_version(&database, &text)?;
        Ok(database)
    };
    let database = open("db")?;
    let newest = snapshot_file::list_snapshots(disk, &paths.snap)?;
    let newest = newest.into_iter().find(|id| snapshot_records.iter().any(|record| record.last == *id));
    let Some(LogId { index, .. }) = newest else { return Ok(database) };
    if state::position(&database)?.last.index >= index {
        Ok(database)
    } else {
        open(&format!("{:016x}.snap.db", index.0))
    }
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
        if id.index <= applied && snapshot_records.iter().any(|record| record.last == id) {
            let read = snapshot_file::read_snapshot(disk, &paths.snap.join(snapshot_file::snapshot_name(id)));
            match read {
                Ok(snapshot) => return Ok(Some(snapshot)),
                // This file is corrupt, so try an older snapshot.
                Err(Fault::Corrupt(_)) => {}
                Err(fault @ (Fault::Io { .. } | Fault::Refused(_))) => return Err(fault),
            }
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

/// Replays the WAL from `snapshot` up to the applied index of etcd's database. Returns the members and v2 store at that
/// index, and the entry id and Raft configuration there.
fn replay_until(
    disk: &impl Disk,
    log: &StoredLog,
    snapshot: Option<&Snapshot>,
    database: &SnapshotMeta,
) -> Result<(Replayed, SnapshotMeta), Fault> {
    let first = snapshot.map(Replayed::of).transpose()?.unwrap_or_default();
    let applied = database.last.index;
    let term = log.id_at(applied).term;
    let strange = || {
        Err(Fault::corrupt(format!(
            "WAL and database differ at index {applied}: they do not belong to the same data directory"
        )))
    };
    // Before 3.5, etcd kept no term in the database.
    if database.last.term != Term(0) && database.last.term != term {
        return strange();
    }
    let with = |learners_max| {
        let mut state = first.clone();
        for entry in log.entries_after(disk, log.base()).take((applied.0 - log.base().0) as usize) {
            state.apply(&entry?, learners_max);
        }
        let at = SnapshotMeta { last: LogId { term, index: applied }, config: state.config.clone() };
        Ok::<_, Fault>((state, at))
    };
    // An etcd flag limits the number of learners, and its value is not stored. If the limit changes the result, the
    // database's configuration shows which result is right. Otherwise ignore that configuration: after a restore it is
    // the old cluster's.
    let usual = with(MachineOptions::default().learners_max)?;
    let unlimited = with(usize::MAX)?;
    let known = !database.config.incoming().is_empty();
    if usual.1 == unlimited.1 || !known || usual.1.config == database.config {
        Ok(usual)
    } else if unlimited.1.config == database.config {
        Ok(unlimited)
    } else {
        strange()
    }
}

impl Replayed {
    fn of(snapshot: &Snapshot) -> Result<Self, Fault> {
        let unreadable =
            |part: &str, why| Fault::corrupt(format!("failed to read the snapshot's {part}: {why}"));
        Ok(Self {
            roster: Roster::from_snapshot(&snapshot.data).map_err(|why| unreadable("members", why))?,
            config: snapshot.meta.config.clone(),
            v2: v2::Store::from_snapshot(&snapshot.data).map_err(|why| unreadable("v2 keys", why))?,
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
            // A request that only etcd can decode is safe to skip: its effect is already in the database.
            Payload::Command(bytes) => {
                match command::decode(bytes).map_or(Command::Nothing, |request| request.command) {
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
                        v2::Entry::decode(bytes)
                            .iter()
                            .for_each(|request| v2.apply(entry.index.0, request, unused));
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
        let copy = || {
            disk.create_dir_all(target)?;
            for name in disk.list(source)?.iter().filter(|name| name.ends_with(suffix)) {
                copy_file(disk, &source.join(name), &target.join(name))?;
            }
            disk.sync_dir(target)
        };
        copy().map_err(|error| {
            Fault::io(format!("copy {} to {}", source.display(), target.display()), error)
        })?;
    }
    let fault = |error| Fault::io(format!("create {}", to.member.display()), error);
    disk.sync_dir(&to.member).map_err(fault)
}
