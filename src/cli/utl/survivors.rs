//! The command `utl survivors`. It compares the remaining members of a cluster that has lost its quorum, and names the
//! one to force a new cluster from.
//!
//! That is the member whose last entry has the highest term, and then the highest index. By Raft's election rule, its
//! log has every committed entry that any of the others has. Comparing only the index would prefer a former leader with
//! entries that were never committed.
#![allow(clippy::disallowed_methods, reason = "it reads the reports of other machines")]

use std::{
    fs::File,
    io::{BufReader, ErrorKind},
    path::Path,
};

use serde::Deserialize;

use super::{format, member_paths, show};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::Format,
        report::{self, Cell, Column, Count},
    },
    error::{Advice, Fault},
    membership::{Change, ChangeKind},
    node::HistoryId,
    raft::Payload,
    server::{
        is_marked_for_repair,
        member::{history_file::Known, stored},
    },
    storage::{OsDisk, Paths, RocksBackend, wal},
    types::Index,
};

/// The `STATE` of a surviving member whose data is intact. A new cluster can be forced only from a member in this
/// state.
const SOUND: &str = "sound";
const DAMAGED: &str = "damaged";
const REMOVED: &str = "removed";

/// The summary of one surviving member, printed as a row of `utl survivors`. Its JSON form can be passed as an argument
/// to the command on another machine.
#[derive(Clone, Debug, Default, Deserialize)]
struct Survivor {
    path: String,
    /// The member's ID. It is empty, as is `cluster`, if the WAL does not record it.
    member: String,
    cluster: String,
    /// The ID of the member's history (its sequence of committed entries). `None` for an etcd member whose WAL no
    /// longer starts at the first entry.
    history: Option<String>,
    term: u64,
    index: u64,
    state: String,
}

const COLUMNS: [Column; 7] = [
    Column("PATH", "Path", "path"),
    Column("MEMBER", "Member", "member"),
    Column("CLUSTER", "Cluster", "cluster"),
    Column("HISTORY", "History", "history"),
    Column("LAST TERM", "Term", "term"),
    Column("LAST INDEX", "Index", "index"),
    Column("STATE", "State", "state"),
];

pub fn survivors(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let directories = flags.args.iter().filter(|path| Path::new(path).is_dir());
    if flags.is_given("wal-dir") && directories.count() > 1 {
        return Err(Failure::args(
            "--wal-dir belongs to one directory: save each one's report with -w json, and compare the files",
        ));
    }

    let mut survivors = Vec::new();
    for path in &flags.args {
        if Path::new(path).is_dir() {
            let paths = member_paths(flags, Path::new(path))?;
            survivors.push(Survivor::read(path, &paths)?);
        } else {
            survivors.extend(read_report(path)?);
        }
    }
    // Among equal logs, an intact member comes first.
    survivors
        .sort_by_key(|survivor| std::cmp::Reverse((survivor.term, survivor.index, survivor.state == SOUND)));
    let rows: Vec<_> = survivors.iter().map(Survivor::row).collect();
    show(report::print(format, &COLUMNS, Count::Many, &rows))?;

    // A single member's JSON report is the input of a later comparison, so it succeeds whatever the member's state.
    if format == Format::Json && survivors.len() == 1 {
        return Ok(());
    }
    let Survivor { path, member, .. } = choose(&survivors).map_err(|why| Failure::new(Exit::Error, why))?;
    if format == Format::Json {
        return Ok(());
    }
    emit(
        format!("Force {path} (member {member}): it has each acknowledged write that any of these has. Start Kontiki on it once with \
         --force-new-cluster, and with --take-over-etcd if it is etcd's: etcd itself may drop the last writes. Under `kontiki managed`, \
         start it as usual and run `kontiki utl force-new-cluster`.\n")
            .into(),
    )
}

/// Returns the member to force a new cluster from, given `survivors` sorted with the newest log first. Fails if the
/// members belong to different clusters or histories, or if the newest one is damaged or removed.
fn choose(survivors: &[Survivor]) -> Result<&Survivor, String> {
    let newest = survivors.first().ok_or("the reports list no member")?;
    for survivor in survivors {
        if let Some(other) = survivors.iter().find(|other| !survivor.is_comparable_with(other)) {
            return Err(format!(
                "{} and {} are of different clusters, or one was restored or forced since, so each may have writes that the other lacks. \
                 Compare only those of the cluster that you want back",
                survivor.path, other.path
            ));
        }
    }
    if newest.state == SOUND {
        return Ok(newest);
    }
    Err(format!(
        "{} has the newest log, and can't be forced because it is {}. {}",
        newest.path,
        newest.state,
        Advice::SALVAGE_NEWEST
    ))
}

fn read_report(path: &str) -> Result<Vec<Survivor>, Fault> {
    let file = File::open(path).map_err(|error| Fault::io(format!("open {path}"), error))?;
    let rows: Vec<Survivor> = serde_json::from_reader(BufReader::new(file)).map_err(|error| {
        Fault::Refused(format!(
            "{path} is neither a data directory nor the output of `survivors -w json`: {error}"
        ))
    })?;
    Ok(rows.into_iter().map(|row| Survivor { path: format!("{path}:{}", row.path), ..row }).collect())
}

impl Survivor {
    /// Reads the identity, last log entry and state of a Kontiki or etcd member from its data directory. The member may
    /// be running.
    fn read(path: &str, paths: &Paths) -> Result<Self, Fault> {
        let remains = wal::salvage_members(&OsDisk, paths, Index(0))?;
        if !paths.wal.is_dir() {
            let missing = remains.damage.join("; ");
            return Err(Fault::Refused(format!(
                "{missing}. If it is lost, create that directory, and run this again"
            )));
        }
        let identity = wal::identity(&OsDisk, &paths.wal);
        let backend = RocksBackend::open_read_only(&paths.backend, &Default::default());
        let readable_backend = backend.as_ref().ok().and_then(Option::as_ref);
        let last = stored::newest_entry(&remains, readable_backend);

        let checked = backend.and_then(|backend| {
            if let Some(backend) = &backend {
                backend.check_openable()?;
            }
            stored::check_whole(&OsDisk, paths, backend.as_ref())
        });
        let is_removed = remains.entries.range(..=remains.commit).any(|(_, entry)| {
            let Payload::Change(Change::Single { step, .. }) = &entry.payload else { return false };
            step.kind == ChangeKind::Remove && identity.is_some_and(|own| own.node == step.node)
        });
        let state = match checked {
            Err(Fault::Io { what, source }) if source.kind() == ErrorKind::PermissionDenied => {
                return Err(Fault::Io { what, source });
            }
            Err(fault) => {
                diag!("Warning: {path}: {fault}");
                DAMAGED
            }
            Ok(()) if is_marked_for_repair(&OsDisk, paths) => DAMAGED,
            Ok(()) if is_removed => REMOVED,
            Ok(()) => SOUND,
        };

        Ok(Self {
            path: path.into(),
            member: identity.map(|own| own.node.to_string()).unwrap_or_default(),
            cluster: identity.map(|own| own.cluster.to_string()).unwrap_or_default(),
            history: Known::read(&OsDisk, paths, remains.commit).id().map(|id| id.to_string()),
            term: last.term.0,
            index: last.index.0,
            state: state.into(),
        })
    }

    /// Returns `false` if the two members are known to belong to different clusters or histories.
    fn is_comparable_with(&self, other: &Self) -> bool {
        let clusters_are_known = !self.cluster.is_empty() && !other.cluster.is_empty();
        if clusters_are_known && self.cluster != other.cluster {
            return false;
        }
        let Some(history) = self.history_id() else { return true };
        let Some(other_history) = other.history_id() else { return true };
        !history.origin.contradicts(other_history.origin) && history.branch == other_history.branch
    }

    fn history_id(&self) -> Option<HistoryId> {
        HistoryId::parse(self.history.as_deref()?)
    }

    fn row(&self) -> [Cell; 7] {
        [
            Cell::of(&self.path),
            Cell::of(&self.member),
            Cell::of(&self.cluster),
            self.history.as_ref().map_or_else(Cell::none, Cell::of),
            Cell::number(self.term),
            Cell::number(self.index),
            Cell::of(&self.state),
        ]
    }
}
