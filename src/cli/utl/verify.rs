//! `verify`: checks a snapshot or a stopped member's data directory for damage.

use std::{path::Path, sync::Arc};

use super::{
    format,
    keys::tell_missing,
    member_paths, show,
    source::{Source, open},
};
use crate::{
    cli::{
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        report::{self, Cell, Column, Count},
    },
    error::Fault,
    interchange::{self, Checksum, Finding, examine},
    storage::{OsDisk, Paths, snapshot_file, wal},
};

/// Runs the command. It fails if anything is damaged.
pub fn verify(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let path = &flags.args[0];
    let (mut findings, source) = if Path::new(path).is_dir() {
        let source = match Source::of_member(path) {
            Err(fault @ Fault::Refused(_)) => return Err(fault.into()),
            source => source.map_err(Failure::from),
        };
        (directory(&member_paths(flags, Path::new(path))), source)
    } else {
        (vec![hash(path)?], Source::open(path))
    };
    match source {
        Ok(source) => {
            // If the log can't be read, a finding says so.
            let _ = tell_missing(&source, flags);
            if let Source::File(database) = &source
                && let Ok(Some(warning)) = database.warning_for_etcd()
            {
                tell!("Warning: {warning}.");
            }
            findings.extend(examine(&Arc::new(source)));
        }
        Err(Failure { text, .. }) => {
            findings.push(Finding { part: "tables", result: Err(text.unwrap_or_default()) });
        }
    }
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
        bad => Err(Failure::new(Exit::Error, format!("{path} is damaged: {bad} findings"))),
    }
}

/// Checks a snapshot's hash. A copy of a database has none, which is no damage.
fn hash(path: &str) -> Result<Finding, Failure> {
    let result = match interchange::checksum(&open(path)?, path)? {
        Checksum::Right => Ok("the bytes are those that were saved".to_owned()),
        Checksum::Missing => Ok("there is none: a copy of a database, or cut short".to_owned()),
        Checksum::Wrong { .. } => Err("the file has changed since it was saved".to_owned()),
    };
    Ok(Finding { part: "sha256", result })
}

/// Checks the log and the snapshots' files.
fn directory(paths: &Paths) -> Vec<Finding> {
    let log = wal::survey(&OsDisk, &paths.wal);
    let snapshot_records = log.as_ref().map(|survey| survey.snapshot_records.clone()).unwrap_or_default();
    let told = log.map(|survey| match survey.torn {
        None => format!("committed up to index {}", survey.hard_state.commit),
        Some(torn) => format!("committed up to index {}; a crash left {torn}", survey.hard_state.commit),
    });
    let mut findings = vec![Finding::of("log", told)];
    let files = || -> Result<Vec<Finding>, Fault> {
        let files = snapshot_file::list_snapshots(&OsDisk, &paths.snap)?;
        // Only the snapshots that the log names count.
        let named = files.into_iter().filter(|id| snapshot_records.iter().any(|record| record.last == *id));
        let read = |id| {
            let name = snapshot_file::snapshot_name(id);
            snapshot_file::read_snapshot(&OsDisk, &paths.snap.join(&name)).map(|_| name)
        };
        Ok(named.map(|id| Finding::of("snapshot file", read(id))).collect())
    };
    findings.extend(files().unwrap_or_else(|fault| vec![Finding::of("snapshot file", Err(fault))]));
    findings
}
