//! Restores `member/snap/db` where it lies, in a Kontiki member's directory.
//!
//! In etcd that file is the live database, so operators expect its restore to have the member's latest data. Kontiki's
//! file is only a periodic backup or a placeholder. So the restore reads the backend and the WAL beside it. As with
//! etcd, the member may be running.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{alarms::warn_of_alarms, source::open, stopped::Stopped};
use crate::{
    cli::fail::Failure,
    error::Fault,
    interchange::{self, BackupRows, NewMember, bbolt::Database},
    membership::Roster,
    server::progress::Meter,
    storage::{
        OsDisk, OsFile, Overlay, Paths, RocksBackend, RocksOptions, SnapDb, snapshot_body, wal, wal_location,
    },
};

/// The number of attempts to read the directory of a running member, which may delete a file during an attempt.
const TRIES_WHILE_RUNNING: usize = 4;

/// Creates `member` from the data in the directory that holds the file `path`. Returns `false`, and creates nothing, if
/// the file itself is to be restored: it is not Kontiki's `member/snap/db`, or the directory has nothing newer.
pub fn restore(path: &str, member: &NewMember, meter: &Meter) -> Result<bool, Failure> {
    if SnapDb::of_file(&open(path)?) == SnapDb::Etcd {
        return Ok(false);
    }
    let Some(paths) = find_enclosing_member(Path::new(path)) else { return Ok(false) };
    let is_running = matches!(RocksBackend::lock_shared(&paths.backend), Err(Fault::Refused(_)));
    let mut tries_left = if is_running { TRIES_WHILE_RUNNING } else { 1 };
    loop {
        tries_left -= 1;
        match try_restore(path, &paths, is_running, member, meter) {
            Err(_) if tries_left > 0 => {}
            result => return result,
        }
    }
}

/// Returns the paths of the member whose `snap/db` is `file`, or `None` if no backend or WAL is beside that file.
fn find_enclosing_member(file: &Path) -> Option<Paths> {
    // `snap` may be a symbolic link that leads out of the member's directory, and `file` one that leads into it.
    let spellings: [Option<PathBuf>; 2] = [std::path::absolute(file).ok(), file.canonicalize().ok()];
    for file in spellings.into_iter().flatten() {
        if !file.ends_with(Path::new("snap").join(SnapDb::NAME)) {
            continue;
        }
        let mut paths = Paths::of_member_dir(file.parent()?.parent()?);
        if !wal::exists(&OsDisk, &paths.wal).unwrap_or(true)
            && let Some(separate) = wal_location::read(&paths.member)
        {
            paths.wal = separate;
        }
        if paths.backend.is_dir() || paths.wal.is_dir() {
            return Some(paths);
        }
    }
    None
}

fn try_restore(
    path: &str,
    paths: &Paths,
    is_running: bool,
    member: &NewMember,
    meter: &Meter,
) -> Result<bool, Failure> {
    let opened = if is_running { Stopped::open_unlocked(paths) } else { Stopped::open(paths) };
    let source = opened.map_err(|fault| unreadable_failure(path, fault))?;
    let tables = match source.acknowledged() {
        Ok(tables) => tables,
        // The backend is gone, and the WAL can't rebuild it. So the file has all that is left.
        Err(_) if !paths.backend.exists() => return Ok(false),
        Err(fault) => return Err(unreadable_failure(path, fault)),
    };
    let file = open(path)?;
    let supersedes_file = supersedes(&tables, file).map_err(|fault| unreadable_failure(path, fault))?;
    if !supersedes_file {
        return Ok(false);
    }

    let _step = meter.step("writing the data directory", source.bytes());
    let counted = meter.count(tables);
    // Members that are restored from a current copy of the file must get the same rows.
    let rows = BackupRows(&counted);
    let result = interchange::make_member(&OsDisk, member, &rows, |dir| {
        RocksBackend::open(dir, &RocksOptions::for_loading(source.bytes()))
    });
    match result {
        Err(fault @ Fault::Corrupt(_)) => return Err(unreadable_failure(path, fault)),
        result => result?,
    }
    diag!(
        "Note: restored the latest data in {}. The file {path} may have older data, which only a copy of it outside \
         that directory restores.",
        paths.member.display()
    );
    warn_of_alarms(&rows)?;
    Ok(true)
}

/// Returns whether the member's `tables` have all that `file` has. They don't if the WAL has lost its end, or if an
/// operator has put another cluster's backup there.
fn supersedes(tables: &Arc<Overlay>, file: OsFile) -> Result<bool, Fault> {
    let applied = snapshot_body::applied_index(tables)?;
    let roster = Roster::load(tables)?;
    // A placeholder or a damaged backup has nothing to offer.
    let Ok(backup) = Database::open(file, SnapDb::NAME) else { return Ok(roster.members().next().is_some()) };
    let Ok(saved) = snapshot_body::applied_index(&backup) else { return Ok(true) };
    let Ok(saved_roster) = Roster::load(&backup) else { return Ok(true) };
    let is_same_cluster = saved_roster
        .members()
        .any(|member| roster.member(member.id).is_some() || roster.is_removed(member.id));
    Ok(is_same_cluster && saved <= applied)
}

/// Returns the error for a member's directory whose latest data can't be read. Restoring the file instead would lose
/// acknowledged writes that `utl salvage` may save.
fn unreadable_failure(path: &str, fault: Fault) -> Failure {
    let cause = Failure::from(fault).text.unwrap_or_default();
    Failure::error(format!(
        "{path} may lack recent writes, and the member's data beside it can't be read: {cause}. Stop the member, run \
         `kontiki utl salvage --data-dir DIR --output FILE`, with --wal-dir if the member has that flag, and restore FILE. \
         If FILE has a lower revision than {path}, restore a copy of the latter"
    ))
}
