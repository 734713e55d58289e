//! The command `utl salvage`. It writes the intact data of a damaged data directory to a backup file, and reports what
//! is lost.

use std::{fmt::Write as _, path::Path};

use super::{
    alarms::warn_of_alarms,
    directory::{Staging, failed},
    log, member_paths,
};
use crate::{
    cli::{emit, fail::Outcome, gnu_flags::Flags},
    error::Fault,
    interchange::{self, salvage::Salvaged},
    server::member::stored,
    storage::{
        Disk as _, MemBackend, OpenMode, OsDisk, Paths, RocksBackend, SnapDb, snapshot_file,
        wal::{self, SalvagedLog},
    },
    types::{Index, Term},
    v2,
};

/// The maximum number of lines in each list of the salvage report, such as damaged locations or lost entries. Further
/// items are only counted.
const LISTED_MAX: usize = 100;

/// Runs `utl salvage`. It succeeds if a backup was written, no matter how much data is lost.
pub fn salvage(flags: &Flags) -> Outcome {
    let data = Path::new(flags.text("data-dir"));
    let output = Path::new(flags.text("output"));
    let paths = member_paths(flags, data)?;
    if !paths.backend.exists() && (SnapDb::is_etcds(&OsDisk, &paths) || !paths.member.exists()) {
        return Err(failed(format!("{} is not a Kontiki data directory", data.display())));
    }
    let file_name = flags.text("output").rsplit('/').next();
    if matches!(file_name, Some("" | "." | "..")) {
        return Err(failed(format!(
            "{:?} names a directory: specify a file for --output",
            flags.text("output")
        )));
    }

    let cannot_write = |error| Fault::io(format!("write {}", output.display()), error);
    let destination = OsDisk.path_for_new_file(output).map_err(cannot_write)?;
    check_is_new(output)?;
    let scratch = Staging::try_new(destination.with_added_extension("salvage.part"))?
        .ok_or_else(|| failed(format!("another command is writing {}", output.display())))?;
    // Another salvage may have finished since the first check.
    check_is_new(output)?;

    let _lock = RocksBackend::lock_shared(&paths.backend)?;
    check_wal_belongs(&paths)?;
    let log = wal::salvage(&OsDisk, &paths)?;
    let mut damage = log.damage.clone();
    let Some(saved) = salvage_best_state(&paths, &log, &scratch.path, &mut damage) else {
        return Err(failed(format!(
            "nothing can be salvaged from {}:\n{}",
            data.display(),
            damage.join("\n")
        )));
    };

    let part = scratch.path.join("backup");
    let file = OsDisk.open(&part, OpenMode::Truncate).map_err(cannot_write)?;
    interchange::write_database(file, &saved.tables)?;
    let file = OsDisk.open(&part, OpenMode::Write).map_err(cannot_write)?;
    interchange::append_checksum(file, &part.to_string_lossy())?;
    OsDisk.rename(&part, &destination).map_err(cannot_write)?;
    OsDisk.sync_parent(&destination).map_err(cannot_write)?;

    if let Err(fault) = warn_of_alarms(&saved.tables) {
        diag!("Warning: failed to read the alarms: {fault}.");
    }
    emit(format_report(output, &saved, &log, &damage).into())
}

fn check_is_new(output: &Path) -> Outcome {
    if output.exists() {
        return Err(failed(format!("{} already exists: specify a new file", output.display())));
    }
    Ok(())
}

/// Refuses the WAL of another data directory, whose entries would produce data that never existed. A backend that is
/// too damaged to tell is no obstacle.
fn check_wal_belongs(paths: &Paths) -> Result<(), Fault> {
    let backend = RocksBackend::open_read_only(&paths.backend, &Default::default()).ok().flatten();
    match stored::describe(&OsDisk, paths, backend.as_ref()) {
        Ok(dir) => dir.check_opening(&OsDisk, paths),
        Err(_) => Ok(()),
    }
}

/// Returns the best state that can be recovered from the backend, from the WAL alone, or from the SST files without
/// their MANIFEST. The highest revision wins, and on a tie, a state without lost data. Errors are added to `damage`.
fn salvage_best_state(
    paths: &Paths,
    log: &SalvagedLog,
    scratch: &Path,
    damage: &mut Vec<String>,
) -> Option<Salvaged> {
    let opened = RocksBackend::open_read_only(&paths.backend, &Default::default());
    let backend_is_unopenable = opened.is_err();
    let manifest = RocksBackend::check_manifest(&paths.backend);
    let manifest_is_damaged = manifest.is_err();
    if let Err(fault) = manifest {
        damage.push(fault.to_string());
    }

    let mut attempts = Vec::new();
    match opened {
        Ok(Some(backend)) => attempts.push(Salvaged::of(backend, Vec::new(), log)),
        Ok(None) => {}
        Err(fault) => damage.push(fault.to_string()),
    }
    let is_complete =
        attempts.iter().flatten().any(|saved| saved.lost.is_empty() && saved.applied >= log.last_index());
    if manifest_is_damaged || !is_complete {
        if has_all_history(paths, log) {
            attempts.push(Salvaged::of(MemBackend::new(), Vec::new(), log));
        }
        if manifest_is_damaged || backend_is_unopenable {
            // If an intact MANIFEST names a file that RocksDB can't open, the rows of that file are lost.
            let lacks_a_file = !manifest_is_damaged && RocksBackend::fails_at_a_table_file(&paths.backend);
            attempts.push(salvage_repaired_backend(paths, log, scratch, lacks_a_file));
        }
    }

    let mut candidates = Vec::new();
    for attempt in attempts {
        match attempt {
            Ok(saved) if saved.applied > Index(0) || !saved.lost.is_empty() => candidates.push(saved),
            Ok(_) => {}
            Err(fault) => damage.push(fault.to_string()),
        }
    }
    // On a tie, the first one wins.
    candidates
        .into_iter()
        .min_by_key(|saved| std::cmp::Reverse((saved.revision, saved.lost.is_empty(), saved.applied)))
}

fn salvage_repaired_backend(
    paths: &Paths,
    log: &SalvagedLog,
    scratch: &Path,
    lacks_a_file: bool,
) -> Result<Salvaged, Fault> {
    let (tables, unreadable) = RocksBackend::open_repaired(&paths.backend, scratch)?;
    let mut files: Vec<String> = unreadable.iter().map(|name| format!("SST file {name}")).collect();
    if lacks_a_file && files.is_empty() {
        files.push("the SST file named above".into());
    }
    let lost = files.iter().map(|file| {
        format!(
            "all rows of {file}. They may include keys, leases, users, roles or the flag that enables \
             authentication"
        )
    });
    Salvaged::of(tables, lost.collect(), log)
}

/// Returns whether the WAL holds the cluster's whole history, so that the state can be rebuilt from it alone. This is
/// false for a restored member, which has a snapshot of term 1 whose data was never in the WAL.
fn has_all_history(paths: &Paths, log: &SalvagedLog) -> bool {
    let files = snapshot_file::list_snapshots(&OsDisk, &paths.snap).unwrap_or_default();
    let restored = log.snapshots.iter().chain(&files).any(|snapshot| snapshot.term == Term(1));
    log.entries.contains_key(&Index(1)) && !restored
}

fn format_report(output: &Path, saved: &Salvaged, log: &SalvagedLog, damage: &[String]) -> String {
    let Salvaged { applied, revision, .. } = saved;
    let mut out = String::new();
    append_list(&mut out, "Damaged: ", damage.iter().cloned());
    let _ = writeln!(out, "Backup saved at {}: revision {revision}, index {applied}.", output.display());
    append_list(&mut out, "Lost: ", saved.lost.iter().cloned());
    let last = log.last_index().max(*applied);
    if last > *applied {
        let _ = writeln!(out, "Lost: WAL entries {} to {last}.", applied.next());
        let readable = log.entries.range(applied.next()..).map(|(_, entry)| log::summary(entry));
        append_list(&mut out, "  readable, but not applied: ", readable);
    }
    if log.open_end {
        let _ = writeln!(out, "Lost: WAL entries after {last}, if there were any.");
    }
    // If the v2 store can't be read, assume that it has keys.
    let has_v2_keys = v2::Store::load(&saved.tables, true).map_or(true, |store| store.has_keys());
    if has_v2_keys {
        out += "Lost: the keys of the v2 API, which a snapshot file leaves out.\n";
    }
    let is_current = saved.lost.is_empty() && last == *applied && !log.open_end;
    if !is_current && let Ok(end) = crate::state::position(&saved.tables) {
        let _ = writeln!(out, "The backup ends at term {} and index {applied}.", end.last.term);
    }
    if is_current && !has_v2_keys {
        out += "Nothing is lost. ";
    }
    out += if is_current {
        "Restore the backup with `kontiki utl snapshot restore`.\n"
    } else {
        "Restore the backup with `kontiki utl snapshot restore --bump-revision 1000000000 \
         --mark-compacted`, so that clients notice that the data was rolled back.\n"
    };
    out
}

fn append_list(out: &mut String, label: &str, mut lines: impl Iterator<Item = String>) {
    for line in lines.by_ref().take(LISTED_MAX) {
        let _ = writeln!(out, "{label}{line}");
    }
    let more = lines.count();
    if more > 0 {
        let _ = writeln!(out, "{label}{more} more");
    }
}
