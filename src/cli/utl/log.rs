//! The command `utl log`. It prints the Raft log of a stopped member or of an archive, one line per entry, as text or
//! JSON.

mod archived;
mod lines;

use std::path::Path;

use self::lines::{Filter, Outcomes, describe, line};
pub(super) use self::{archived::is_archive, lines::summary};
use super::{format, member_paths, revisions};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome, block_on},
        gnu_flags::Flags,
        output::Format,
    },
    raft::LogId,
    storage::{OsDisk, Paths, wal},
};

/// Reads as many entries as possible from the WAL in `dir`, starting at the oldest snapshot record from which the
/// remaining segments can be read.
fn read(dir: &Path) -> Result<wal::Recovered, Failure> {
    let survey = wal::survey(&OsDisk, dir)?;
    let mut starts: Vec<LogId> = survey.snapshot_records.iter().map(|record| record.last).collect();
    starts.sort_by_key(|start| start.index);
    for start in starts {
        if let Ok(log) = wal::read(&OsDisk, dir, Some(start)) {
            return Ok(log);
        }
    }
    Ok(wal::read(&OsDisk, dir, None)?)
}

/// Returns the paths of the member that the command's argument names. The argument may be a data directory or just a
/// WAL directory.
fn find_wal(flags: &Flags) -> Result<Paths, Failure> {
    let path = Path::new(&flags.args[0]);
    let paths = member_paths(flags, path)?;
    if flags.is_given("wal-dir") || wal::exists(&OsDisk, &paths.wal)? {
        return Ok(paths);
    }
    if !wal::exists(&OsDisk, path)? {
        let text = format!("no WAL found in {}; use --wal-dir if it is elsewhere", path.display());
        return Err(Failure::new(Exit::Error, text));
    }
    // Checking for a lost WAL tail needs the data directory, which is either `path` itself or the directory that
    // contains `member/wal`.
    let data = if path.ends_with("member/wal") { path.ancestors().nth(2).unwrap_or(path) } else { path };
    let paths = Paths::new(data, Some(path));
    if !paths.member.is_dir() {
        diag!(
            "Warning: to check that this WAL has not lost its end, specify the data directory and --wal-dir."
        );
    }
    Ok(paths)
}

pub fn log(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, "log supports only the output formats simple and json"));
    }
    let filter = Filter::of(flags)?;
    if is_archive(&flags.args[0]) {
        return block_on(archived::log(flags, format, &filter));
    }
    if let Some(name) = ["since", "timeline", "temp-dir"].into_iter().find(|name| flags.is_given(name)) {
        return Err(Failure::args(format!("--{name} is for an archive, and {} is none", flags.args[0])));
    }

    let paths = find_wal(flags)?;
    // The backend is opened first, so that the WAL has every entry that it has applied even if the member is running.
    let backend = revisions::Backend::open(&paths);
    let log = read(&paths.wal)?;
    wal::check_end(&OsDisk, &paths)?;
    let revisions = revisions::of_log(&log, backend).unwrap_or_else(|fault| {
        diag!("Warning: the entries' revisions are not known: {fault}");
        Vec::new()
    });

    for (position, entry) in log.entries.iter().enumerate() {
        let described = describe(entry);
        let revision = revisions.get(position).copied().flatten();
        if filter.selects(entry, &described) {
            let known = Outcomes { committed: entry.index <= log.hard_state.commit, revision, times: None };
            emit(line(format, entry, &described, known).into())?;
        }
    }
    Ok(())
}
