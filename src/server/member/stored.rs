//! Reads a member's WAL from the index that its backend needs, and checks that the two are consistent. Startup and the
//! offline commands share this code, so they reject the same directories. It modifies nothing.

use super::{
    history_file,
    recovery::{self, BackendRecovery},
    stop_reason::StopReason,
};
use crate::{
    error::{Advice, Fault},
    membership::Roster,
    raft::LogId,
    state,
    storage::{
        Disk, Paths, SnapDb,
        pairing::DataDir,
        snapshot_body, snapshot_file,
        wal::{self, Recovered, StoredLog, Wal, WalOptions},
    },
    table::{Scan, Table, Tables},
    types::Index,
};

/// Describes the data directory that has `backend`, for the checks that a WAL belongs to it.
pub(crate) fn describe(
    disk: &impl Disk,
    paths: &Paths,
    backend: Option<&impl Tables>,
) -> Result<DataDir, Fault> {
    let origin = history_file::read(disk, paths).map(|id| id.origin);
    DataDir::of_kontiki(disk, paths, backend, origin)
}

/// Reads the WAL for the data directory `dir`, and refuses the WAL of another one. The callback `read` reads the WAL
/// from a given snapshot record, or from the latest for `None`.
///
/// The returned log begins after the backend's applied index only if the data of a received snapshot is on disk to
/// bridge the gap.
pub(crate) fn read_log<L>(
    disk: &impl Disk,
    paths: &Paths,
    dir: &DataDir,
    read: impl Fn(Option<LogId>) -> Result<(L, StoredLog), Fault>,
) -> Result<(L, StoredLog), StopReason> {
    let applied = dir.applied();
    // Check first that the WAL is this directory's own. A foreign one would fail the checks for damage, and so start a
    // repair.
    dir.check_opening(disk, paths)?;
    let end = wal::check_end(disk, paths);
    let (mut log, mut recovered) = read(None).map_err(StopReason::unchanged)?;
    // Report this only after the read, which gives a better error for damage earlier in the WAL.
    end.map_err(StopReason::unchanged)?;
    let base = recovered.base();
    let received = applied < base && snapshot_body::is_received(disk, paths, base)?;
    match recovery::backend_recovery(applied, base, &recovered.summary.snapshot_records, received) {
        BackendRecovery::Ready | BackendRecovery::Install => {}
        BackendRecovery::Lost => return Err(backend_lost(disk, paths, base)),
        BackendRecovery::Rebuild(start) => {
            // `log` may hold the WAL's lock, which the second read takes again.
            drop(log);
            (log, recovered) = read(Some(start)).map_err(|_| backend_lost(disk, paths, base))?;
        }
    }

    let last = recovered.last();
    if last < applied {
        return Err(StopReason::unchanged(Fault::corrupt(format!(
            "the WAL in {} ends at index {last}, but the backend has applied index {applied}: entries are \
             missing",
            paths.wal.display()
        ))));
    }
    dir.check_term(disk, paths, &recovered)?;
    Ok((log, recovered))
}

/// Returns the stop reason for a backend that can't be brought up to the index `base`, where the WAL begins.
fn backend_lost(disk: &impl Disk, paths: &Paths, base: Index) -> StopReason {
    StopReason::of(snapshot_body::tables_missing(disk, paths, base), Advice::RestoreBackend)
}

/// Returns the newest member list in the backend or in a `.snap` file, with its log index. The list is empty if neither
/// can be read.
pub(crate) fn newest_roster(
    disk: &impl Disk,
    paths: &Paths,
    backend: Option<&impl Tables>,
) -> (Index, Roster) {
    let of_backend = backend.and_then(|tables| {
        let applied = snapshot_body::applied_index(tables).ok()?;
        let roster = Roster::load(tables).ok()?;
        Some((applied, roster))
    });
    let snapshots = snapshot_file::list_snapshots(disk, &paths.snap).unwrap_or_default();
    let of_snapshot = snapshots.into_iter().find_map(|last| {
        let path = paths.snap.join(snapshot_file::snapshot_name(last));
        let snapshot = snapshot_file::read_snapshot(disk, &path).ok()?;
        let roster = Roster::from_snapshot(&snapshot.data).ok()?;
        Some((last.index, roster))
    });
    of_backend.into_iter().chain(of_snapshot).max_by_key(|(at, _)| *at).unwrap_or_default()
}

/// Returns the id of the newest entry that a member has, in the readable part of its WAL or applied to its backend.
/// After a loss of quorum, the surviving members are ranked by it.
pub(crate) fn newest_entry(log: &wal::SalvagedLog, backend: Option<&impl Tables>) -> LogId {
    let applied = backend.and_then(|tables| state::position(tables).ok()).map(|position| position.last);
    log.last().max(applied.unwrap_or_default())
}

/// Reads the WAL like [`read_log`], but without locking it. Also validates a received snapshot that the next start
/// would install.
pub(crate) fn locate_log(
    disk: &impl Disk,
    paths: &Paths,
    backend: Option<&impl Tables>,
) -> Result<StoredLog, Fault> {
    let dir = describe(disk, paths, backend)?;
    let read = |start| Ok(((), wal::locate(disk, &paths.wal, start)?));
    let ((), log) = read_log(disk, paths, &dir, read).map_err(StopReason::into_cause)?;
    if dir.applied() < log.base() {
        snapshot_body::check_received(disk, paths, log.base())?;
    }
    Ok(log)
}

/// Checks that the WAL can be read as at startup, and that all backend rows are readable. This must pass before a new
/// cluster is forced from the member, because that removes all other copies of the data.
pub(crate) fn check_whole(
    disk: &impl Disk,
    paths: &Paths,
    backend: Option<&impl Tables>,
) -> Result<(), Fault> {
    // etcd's backend is checked later, when it is taken over.
    if backend.is_none() && SnapDb::is_etcds(disk, paths) {
        return wal::locate(disk, &paths.wal, None).map(drop);
    }
    locate_log(disk, paths, backend)?;
    let Some(backend) = backend else { return Ok(()) };
    for table in Table::ALL {
        backend.scan(table, b"", None, &mut |_, _| Ok(Scan::Continue))?;
    }
    Ok(())
}

/// Returns the WAL contents that startup would load with this backend, or the error with which startup would fail. Used
/// by the simulator.
#[doc(hidden)]
pub fn read_as_a_start(disk: &impl Disk, paths: &Paths, backend: &impl Tables) -> Result<Recovered, Fault> {
    let dir = describe(disk, paths, Some(backend))?;
    let applied = dir.applied();
    let from = recovery::read_from(&snapshot_file::list_snapshots(disk, &paths.snap)?, applied);
    let read =
        |start| Wal::lock(disk.clone(), &paths.wal, WalOptions { from, start, ..WalOptions::default() });
    let (_, recovered) = read_log(disk, paths, &dir, read).map_err(StopReason::into_fault)?;
    if applied < recovered.base() {
        snapshot_body::check_received(disk, paths, recovered.base())?;
    }
    recovered.load(disk)
}
