//! `kontiki utl`: the replacement for etcdutl, which works on snapshots and data directories. It has etcdutl's flags,
//! output formats, exit codes and messages. The commands need no server, and no server may use the directory while they
//! run.
//!
//! A restore writes the same log lines to standard error as etcdutl does. The usage texts are Kontiki's own.

mod alarms;
mod archive;
mod directory;
mod events;
mod force;
mod in_place;
mod keys;
mod log;
mod offline;
mod revisions;
mod salvage;
pub(super) mod snapshot;
mod source;
mod stopped;
mod survivors;
pub(super) mod tree;
mod verify;

use std::path::{Path, PathBuf};

pub(super) use self::tree::RESTORE;
use self::tree::{Action, PROGRAM};
use super::{
    backup_key, completion, emit,
    fail::{self, Exit, Failure, Outcome},
    gnu_flags::{Flags, Refused},
    output::{Format, Printed, Unsupported},
    tree::{API_VERSION, VERSION, report_usage_error, usage},
    words,
};
use crate::{
    error::{Advice, Fault},
    go,
    storage::{BackendState, OsDisk, Paths},
};

/// Runs a `utl` command line, and returns the exit code. `line` does not include the program name.
pub fn main(line: &[String]) -> i32 {
    if let Some(outcome) = completion::respond(&PROGRAM, line) {
        return fail::exit_code(outcome);
    }
    fail::exit_code(run(line))
}

/// Rejects any path among the arguments and flags that is not valid UTF-8. The commands handle paths as strings, so
/// they would otherwise use a file with a different name.
fn check_paths(flags: &Flags) -> Outcome {
    for argument in &flags.args {
        words::utf8(argument).map_err(Failure::args)?;
    }
    for (name, text) in flags.texts() {
        // These two flags hold parts of keys, which may be any bytes.
        if !["prefix", "separator"].contains(&name) {
            words::utf8(text).map_err(Failure::args)?;
        }
    }
    Ok(())
}

pub(super) fn run(line: &[String]) -> Outcome {
    let found = match PROGRAM.find(line) {
        Ok(found) => found,
        Err(text) => {
            diag!("Error: {text}\nRun 'etcdutl --help' for usage.");
            return Err(Failure::new(Exit::Error, text));
        }
    };
    let flags = match Flags::parse(found.flags(), &found.line) {
        Ok(flags) => flags,
        Err(Refused::Help) => return emit(usage(&found).into()),
        Err(Refused::Text(text)) => return Err(report_usage_error(&found, text)),
    };
    let Some(action) = found.command().action else { return emit(usage(&found).into()) };
    let missing: Vec<_> = action
        .required()
        .iter()
        .filter(|name| !flags.is_given(name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !missing.is_empty() {
        return Err(report_usage_error(&found, format!("required flag(s) {} not set", missing.join(", "))));
    }
    check_paths(&flags)?;
    OsDisk::restrict_umask();
    let reads_member = reads_member(action, &flags);
    let outcome = match action {
        Action::SnapshotStatus => snapshot::status(&flags),
        Action::SnapshotRestore => snapshot::restore(&flags),
        Action::SnapshotSave => {
            diag!("Command \"save\" is deprecated, Use `etcdctl snapshot save` to download snapshot");
            Err(Failure::args("In order to download snapshot use: `etcdctl snapshot save ...`"))
        }
        Action::ArchiveList
        | Action::ArchiveVerify
        | Action::ArchiveRestore
        | Action::ArchiveNewKey
        | Action::HashKv
        | Action::Keys
        | Action::Verify
        | Action::Log
            if flags.args.len() != 1 =>
        {
            Err(report_usage_error(&found, format!("accepts 1 arg(s), received {}", flags.args.len())))
        }
        Action::ArchiveList => archive::list(&flags),
        Action::ArchiveVerify => archive::verify(&flags),
        Action::ArchiveRestore => archive::restore(&flags),
        Action::ArchiveNewKey => backup_key::new_key(&flags),
        Action::HashKv => snapshot::hash_kv(&flags),
        Action::Keys => keys::keys(&flags),
        Action::Verify => verify::verify(&flags),
        Action::Log => log::log(&flags),
        Action::Import => directory::import(&flags),
        Action::Export => directory::export(&flags),
        Action::Defrag => offline::defrag(&flags),
        Action::Backup => offline::backup(&flags),
        Action::Salvage => salvage::salvage(&flags),
        Action::Survivors if flags.args.is_empty() => {
            Err(report_usage_error(&found, "requires at least 1 arg(s), only received 0".into()))
        }
        Action::Survivors => survivors::survivors(&flags),
        Action::ForceNewCluster if !flags.args.is_empty() => {
            Err(report_usage_error(&found, format!("accepts 0 arg(s), received {}", flags.args.len())))
        }
        Action::ForceNewCluster => force::force_new_cluster(&flags),
        Action::Migrate => offline::migrate(&flags),
        Action::Version => emit(format!("etcdutl version: {VERSION}\nAPI version: {API_VERSION}\n").into()),
        Action::Completion => completion::print(PROGRAM.root, &flags),
        Action::Help => help(&flags),
    };
    outcome.map_err(|failure| if reads_member { failure.with_advice(Advice::Replace) } else { failure })
}

/// Returns whether the command reads a member's data directory, so that the advice to replace a damaged member fits. It
/// would not fit commands that read backups or do the recovery.
fn reads_member(action: Action, flags: &Flags) -> bool {
    match action {
        Action::Export | Action::Defrag | Action::Backup | Action::Migrate => true,
        Action::Log => !flags.args.iter().any(|argument| log::is_archive(argument)),
        Action::HashKv | Action::Keys | Action::Verify => {
            flags.args.iter().any(|path| Path::new(path).is_dir())
        }
        _ => false,
    }
}

fn help(flags: &Flags) -> Outcome {
    match PROGRAM.find(&flags.args) {
        Ok(found) => emit(usage(&found).into()),
        Err(_) => {
            let root = usage(&PROGRAM.whole(Vec::new()));
            diag!("Unknown help topic [`{}`]\n{}", flags.args.join("` `"), root.trim_end());
            Ok(())
        }
    }
}

/// Returns the WAL directory of the member whose data directory is `data`, if the WAL is kept outside that directory.
fn wal_dir(flags: &Flags, data: &Path) -> Option<PathBuf> {
    Paths::separate_log(data, path_flag(flags, "wal-dir"))
}

/// Returns the value of the flag `name` as a path, or `None` if it is empty.
fn path_flag(flags: &Flags, name: &str) -> Option<PathBuf> {
    match flags.text(name) {
        "" => None,
        path => Some(PathBuf::from(path)),
    }
}

/// Returns the file paths of the member whose data directory is `data`. Fails if a path goes through a dangling
/// symbolic link, or if etcd has run on the directory after Kontiki.
fn member_paths(flags: &Flags, data: &Path) -> Result<Paths, Fault> {
    let paths = Paths::new(data, wal_dir(flags, data).as_deref());
    paths.check_links(&OsDisk)?;
    // Read errors are ignored here: each command reports an unreadable file itself, and `salvage` can work without it.
    if matches!(BackendState::of(&OsDisk, &paths), Ok(BackendState::Superseded)) {
        let data = data.display();
        return Err(Fault::Refused(format!(
            "etcd has run on {data} after Kontiki, so member/kontiki is out of date. Stop etcd, and run `kontiki utl import` \
             on this directory first"
        )));
    }
    Ok(paths)
}

/// Returns the output format selected by `--write-out`.
fn format(flags: &Flags) -> Result<Format, Failure> {
    Format::parse(flags.text("write-out"))
        .ok_or_else(|| Failure::new(Exit::BadFeature, "unsupported output format"))
}

/// Prints a formatted report, or fails if the selected output format does not support it.
fn show(printed: Result<Printed, Unsupported>) -> Outcome {
    emit(printed.map_err(|unsupported| Failure::new(Exit::BadFeature, unsupported.0))?)
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        let is_corrupt = matches!(fault, Fault::Corrupt(_));
        let text = match fault {
            Fault::Io { what, source } => format!("{what}: {}", go::io_text(&source)),
            Fault::Corrupt(text) | Fault::Refused(text) => text,
        };
        Self { is_corrupt, ..Self::new(Exit::Error, text) }
    }
}
