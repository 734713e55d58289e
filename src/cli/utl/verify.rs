//! The command `utl verify`. It checks a snapshot file or a stopped member's data directory for damage, and prints a
//! finding for each part, such as the checksum, the WAL and the backend.

use std::{io, path::Path, sync::Arc};

use super::{
    format, member_paths, show,
    source::{etcd_database, open_plain},
    stopped::Stopped,
};
use crate::{
    cli::{
        fail::{Failure, Outcome},
        gnu_flags::Flags,
        progress,
        report::{self, Cell, Column, Count},
    },
    error::Fault,
    interchange::{self, Checksum, Finding, bbolt::Database, examine},
    raft::SnapshotMeta,
    server::{
        progress::{Counted, Meter},
        takeover::preflight::database_bytes,
    },
    storage::{DiskFile as _, OsDisk, OsFile, Overlay, Paths, RocksBackend, index_file, snapshot_file, wal},
    types::Index,
};

/// The number of times that [`examine`] reads all stored revisions. It is used to compute the total for the progress
/// meter.
const EXAMINE_PASSES: u64 = 2;

/// Runs `utl verify` and prints its findings. Fails if any part is damaged.
pub fn verify(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let path = &flags.args[0];
    let paths = member_paths(flags, Path::new(path))?;
    let meter = progress::meter();
    let findings = if Path::new(path).is_dir() {
        verify_directory(&paths, &meter)?
    } else {
        let file = meter.count(open_plain(path, flags)?);
        let mut findings = vec![verify_checksum(&file, path, &meter)?];
        let database = Database::open(file.into_inner(), path);
        findings.extend(verify_tables(database, &meter)?);
        findings
    };

    let rows: Vec<_> = findings
        .iter()
        .map(|Finding { part, result }| {
            let (state, detail) = match result {
                Ok(detail) => ("good", detail),
                Err(why) => ("BAD", why),
            };
            [Cell::text(part.as_bytes()), Cell::text(state.as_bytes()), Cell::text(detail.as_bytes())]
        })
        .collect();
    const COLUMNS: [Column; 3] = [
        Column("PART", "Part", "part"),
        Column("STATE", "State", "state"),
        Column("DETAIL", "Detail", "detail"),
    ];
    show(report::print(format, &COLUMNS, Count::Many, &rows))?;
    match findings.iter().filter(|finding| finding.result.is_err()).count() {
        0 => Ok(()),
        bad => Err(Fault::corrupt(format!("{path} is corrupt: {bad} findings")).into()),
    }
}

/// Checks the SHA-256 checksum at the end of a snapshot file. A missing checksum does not count as damage, because a
/// copied database file has none.
fn verify_checksum(file: &Counted<OsFile>, path: &str, meter: &Meter) -> Result<Finding, Failure> {
    let _step = meter.step("checking the hash", file.len().unwrap_or(0));
    let result = match interchange::checksum(file, path)? {
        Checksum::Right => Ok("checksum matches".to_owned()),
        Checksum::Missing => {
            Ok("no checksum: the file is a database copy, or is truncated; a restore needs --skip-hash-check"
                .to_owned())
        }
        Checksum::Wrong { .. } => {
            Err("checksum mismatch: the file has changed since it was saved".to_owned())
        }
    };
    Ok(Finding { part: "sha256", result })
}

/// Converts `fault` into a finding of damage in `part`. Returns the fault as an error instead if it only means that the
/// data could not be inspected, such as a denied permission.
fn damage_finding(part: &'static str, fault: Fault) -> Result<Finding, Fault> {
    match &fault {
        Fault::Refused(_) => Err(fault),
        Fault::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => Err(fault),
        Fault::Io { .. } | Fault::Corrupt(_) => Ok(Finding::of(part, Err(fault))),
    }
}

/// Checks a database file in etcd's format, given the result of opening it, and returns the findings.
fn verify_tables(opened: Result<Database<OsFile>, Fault>, meter: &Meter) -> Result<Vec<Finding>, Fault> {
    let database = match opened {
        Ok(database) => database,
        Err(fault) => return Ok(vec![damage_finding("tables", fault)?]),
    };
    interchange::check_version(&database, "the database")?;
    let total = EXAMINE_PASSES * database.size();
    let step = meter.step("verifying", total);
    let warning = database.warning_for_etcd();
    let findings = examine(&Arc::new(meter.count(database)));
    drop(step);
    if let Ok(Some(warning)) = warning {
        diag!("Warning: {warning}.");
    }
    Ok(findings)
}

/// Checks a Kontiki or etcd data directory, and returns the findings for its WAL, snapshot files and backend.
fn verify_directory(paths: &Paths, meter: &Meter) -> Result<Vec<Finding>, Fault> {
    if !paths.backend.is_dir() {
        return verify_etcd_directory(paths, meter);
    }
    let member = match Stopped::open(paths) {
        Ok(member) => member,
        Err(fault) => {
            let backend_finding = damage_finding("tables", fault)?;
            let mut findings = log_and_snapshots(paths);
            findings.push(backend_finding);
            return Ok(findings);
        }
    };

    let _step = meter.step("verifying", EXAMINE_PASSES * member.bytes());
    let mut findings = log_and_snapshots(paths);
    let log_is_sound = findings.iter().all(|finding| finding.part != "log" || finding.result.is_ok());
    let flushed = member.flushed();
    let log_fits = if log_is_sound { check_log_fits_backend(&member, paths) } else { Ok(()) };
    let key_index = check_key_index(paths, &flushed);
    let checks = [
        ("tables", RocksBackend::check_manifest(&paths.backend)),
        ("tables", member.backend().map_or(Ok(()), RocksBackend::check_openable)),
        ("log and tables", log_fits),
        ("key index", key_index),
    ];
    for (part, result) in checks {
        if let Err(fault) = result {
            findings.push(Finding::of(part, Err(fault)));
        }
    }

    findings.extend(examine(&Arc::new(meter.count(flushed))));
    Ok(findings)
}

/// Checks an etcd data directory, and returns the findings for its WAL, snapshot files and database.
fn verify_etcd_directory(paths: &Paths, meter: &Meter) -> Result<Vec<Finding>, Fault> {
    let database_findings = verify_tables(etcd_database(paths), meter)?;
    let _step = meter.step("checking the WAL against the database", database_bytes(paths));
    let mut findings = log_and_snapshots(paths);
    findings.extend(database_findings);

    // The WAL and the database may each be intact, and still not belong together.
    if findings.iter().all(|finding| finding.result.is_ok())
        && let Err(fault) = interchange::inspect(&meter.count(OsDisk), paths)
    {
        findings.push(damage_finding("log and tables", fault)?);
    }
    Ok(findings)
}

/// Checks that the WAL continues where the backend ends, and that its newest snapshot file is readable.
fn check_log_fits_backend(member: &Stopped, paths: &Paths) -> Result<(), Fault> {
    match member.log_unless_installing()? {
        Some(log) => check_newest_snapshot(paths, &log.snapshot_records),
        // A received snapshot that will be installed at the next start is not damage.
        None => Ok(()),
    }
}

/// Reads every chunk of the saved key index, if the member has one.
fn check_key_index(paths: &Paths, backend: &Arc<Overlay>) -> Result<(), Fault> {
    let Some(chunks) = index_file::open(&OsDisk, paths, backend)? else { return Ok(()) };
    for chunk in chunks {
        chunk?;
    }
    Ok(())
}

/// Checks that the `.snap` file for the newest of the WAL's snapshot `records` is readable. Kontiki can start without
/// that file, but etcd can't.
pub(super) fn check_newest_snapshot(paths: &Paths, records: &[SnapshotMeta]) -> Result<(), Fault> {
    let newest = records.iter().map(|record| record.last).max_by_key(|last| last.index);
    let Some(newest) = newest else { return Ok(()) };
    if newest.index == Index(0) {
        return Ok(());
    }
    let path = paths.snap.join(snapshot_file::snapshot_name(newest));
    snapshot_file::read_snapshot(&OsDisk, &path).map(drop).map_err(|fault| {
        Fault::corrupt(format!(
            "{fault}. No data is lost, and the member writes a new file at its next snapshot. Until then etcd cannot \
             start on an export; it can restore a backup"
        ))
    })
}

/// Checks the WAL and the `.snap` files that it refers to, and returns the findings.
fn log_and_snapshots(paths: &Paths) -> Vec<Finding> {
    let log =
        wal::survey(&OsDisk, &paths.wal).and_then(|survey| wal::check_end(&OsDisk, paths).map(|()| survey));
    let snapshot_records = log.as_ref().map(|survey| survey.snapshot_records.clone()).unwrap_or_default();
    let status = log.map(|survey| match survey.torn {
        None => format!("committed up to index {}", survey.hard_state.commit),
        Some(torn) => format!("committed up to index {}; torn write: {torn}", survey.hard_state.commit),
    });
    let mut findings = vec![Finding::of("log", status)];

    let snapshot_ids = match snapshot_file::list_snapshots(&OsDisk, &paths.snap) {
        Ok(ids) => ids,
        Err(fault) => {
            findings.push(Finding::of("snapshot file", Err(fault)));
            return findings;
        }
    };
    for id in snapshot_ids {
        // Check only the snapshot files that the WAL has a record for.
        if !snapshot_records.iter().any(|record| record.last == id) {
            continue;
        }
        let name = snapshot_file::snapshot_name(id);
        let result = snapshot_file::read_snapshot(&OsDisk, &paths.snap.join(&name));
        findings.push(Finding::of("snapshot file", result.map(|_| name)));
    }
    findings
}
