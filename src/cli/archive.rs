//! Helpers shared by the commands that read a backup archive: opening the archive, choosing a timeline, and restoring a
//! point in time into local files.

use std::{fmt::Display, path::PathBuf, sync::Arc};

use super::{
    backup_key, clock,
    fail::{Exit, Failure},
    gnu_flags::Flags,
    progress,
    scratch::Scratch,
};
use crate::{
    archive::{
        ArchiveStore, BackupKeys, Catalog, Caveat, Observer, Progress, Restore, Restored, Target, Timeline,
        TimelineId, UnixMillis,
    },
    error::Fault,
    server::{
        backup::store::{self, StoreError},
        settings::ArchiveUrl,
    },
    storage::{OsDisk, RocksBackend},
};

/// An opened backup archive: its object store, and the catalog that was read on opening. The catalog has at least one
/// timeline.
pub struct Opened {
    /// The URL of the archive, which is safe to print in messages.
    pub url: ArchiveUrl,
    pub store: Arc<dyn ArchiveStore>,
    pub catalog: Catalog,
    pub keys: BackupKeys,
}

impl Opened {
    /// Opens the archive at `url`, which has the format of the server's `--backup-url`, and reads its catalog. Fails if
    /// the archive has no timeline.
    pub async fn open(url: &str, flags: &Flags) -> Result<Self, Failure> {
        let keys = backup_key::secret_keys(flags)?;
        let url = ArchiveUrl::parse(url).map_err(cannot_open)?;
        let store = store::of_command(&url, |text| diag!("Warning: {text}.")).map_err(cannot_open)?;
        let catalog = Catalog::read(&*store).await.map_err(failure)?.listed_at(now());
        if catalog.timelines.is_empty() {
            let text = format!("there is no archive at {url}: give the --backup-url of the cluster");
            return Err(Failure::new(Exit::Error, text));
        }
        Ok(Self { url, store, catalog, keys })
    }

    /// Returns the timeline whose name or number is `name`. Fails unless exactly one timeline matches.
    pub fn find_timeline(&self, name: &str) -> Result<&Timeline, Failure> {
        let found: Vec<_> =
            self.catalog.all().filter(|timeline| is_name_or_number(name, timeline.id)).collect();
        match found[..] {
            [timeline] => Ok(timeline),
            _ => Err(Failure::args(format!(
                "--timeline {name:?} does not name one timeline; {}",
                self.describe_timelines()
            ))),
        }
    }

    /// Returns a list with the one timeline whose name or number is `name`, or all timelines if `name` is empty.
    pub fn select_timelines(&self, name: &str) -> Result<Vec<&Timeline>, Failure> {
        if name.is_empty() {
            return Ok(self.catalog.all().collect());
        }
        Ok(vec![self.find_timeline(name)?])
    }

    /// Returns the timeline and the target to restore, tracing `target` through the timeline `name` and its ancestors.
    /// If `name` is empty, fails unless `target` has exactly one candidate timeline.
    pub fn resolve_target(&self, name: &str, target: Target) -> Result<(&Timeline, Target), Failure> {
        if !name.is_empty() {
            return Ok(self.catalog.trace(self.find_timeline(name)?, target));
        }
        match self.catalog.candidates(target)[..] {
            [timeline] => Ok((timeline, target)),
            ref several => Err(ambiguity_failure(
                &format!("more than one history in {} could be meant", self.url),
                several.iter().copied(),
            )),
        }
    }

    /// Returns the phrase "the archive has …" with the names of all timelines, for use in an error message.
    pub fn describe_timelines(&self) -> String {
        let names: Vec<_> = self.catalog.all().map(|timeline| timeline.id.to_string()).collect();
        format!("the archive has {}", names.join(", "))
    }

    /// Plans a restore from this archive, with its keys.
    pub fn plan<'a>(
        &'a self,
        timeline: &Timeline,
        target: Target,
        report: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Restore<'a>, Fault> {
        Ok(Restore::new(&*self.store, timeline, target, report)?.with_keys(&self.keys))
    }

    /// Restores the state at `target` into a new backend in the directory `scratch`, which must outlive that backend.
    pub async fn restore(
        &self,
        timeline: &Timeline,
        target: Target,
        scratch: &Scratch,
        observer: Option<Observer<'_>>,
    ) -> Result<(RocksBackend, Restored), Failure> {
        let meter = progress::meter();
        // An observer prints its own output, so no progress is shown then.
        let step = if observer.is_none() { Some(meter.step("reading the archive", 0)) } else { None };
        let report = |progress: Progress| meter.set(progress.done, progress.total);
        let restore = self.plan(timeline, target, &report).map_err(failure)?.observed_by(observer);
        let tables =
            RocksBackend::open(&scratch.path().join("tables"), &Default::default()).map_err(failure)?;
        let restored =
            restore.into_backend(&OsDisk, &scratch.path().join("fetched"), &tables).await.map_err(failure)?;
        drop(step);

        for damage in &restored.damaged {
            diag!("Warning: {damage}; the restore did without it.");
        }
        Ok((tables, restored))
    }
}

fn cannot_open(why: impl Display) -> Failure {
    Failure::args(format!("cannot open the archive: {why}"))
}

/// Returns whether `text` is the full name of the timeline `id`, or its number.
fn is_name_or_number(text: &str, id: TimelineId) -> bool {
    text.parse() == Ok(id) || text.parse() == Ok(id.number)
}

/// Returns an error that gives the reason `why` and asks the user to choose among `timelines`, listing the `--timeline`
/// flag for each.
pub fn ambiguity_failure<'a>(why: &str, timelines: impl IntoIterator<Item = &'a Timeline>) -> Failure {
    let lines: String = timelines.into_iter().map(choice_line).collect();
    Failure::new(Exit::Error, format!("{why}. Choose one:{lines}"))
}

/// Describes `timeline` as one of the choices of [`ambiguity_failure`]. The text begins with a newline.
fn choice_line(timeline: &Timeline) -> String {
    let origin = match (timeline.parent(), timeline.snapshots.first()) {
        (Some(parent), _) => format!("branched from {} at {}", parent.timeline, parent.at),
        (None, Some(first)) => format!("from {}", first.at),
        (None, None) => {
            return format!("\n  --timeline {}   has no snapshot, so it can't be restored", timeline.id);
        }
    };

    let mut remarks = String::new();
    if timeline.snapshots.is_empty() {
        remarks.push_str("; has no snapshot");
    }
    if timeline.branch_from_copy().is_some() {
        remarks.push_str("; the two are copies of one cluster, and either may be the original");
    }
    format!("\n  --timeline {}   {origin}; last seen with {}{remarks}", timeline.id, timeline.end())
}

/// Returns the caveat, if any, which warns that the restored data may belong to either of two clusters.
pub fn find_mixed_history_caveat(caveats: &[Caveat]) -> Option<&Caveat> {
    caveats.iter().find(|caveat| matches!(caveat, Caveat::TwoHistories(_)))
}

/// Converts a `Fault` from reading an archive into a command failure. The exit code distinguishes errors of the object
/// store, local I/O errors, and an archive that is corrupt or incomplete.
pub fn failure(fault: Fault) -> Failure {
    let exit = match &fault {
        Fault::Io { source, .. } if StoreError::is_in(source) => Exit::BadConnection,
        Fault::Io { .. } => Exit::Io,
        Fault::Corrupt(_) | Fault::Refused(_) => Exit::Error,
    };
    Failure { exit, ..fault.into() }
}

/// Returns the directory given by `--temp-dir`, or else the system's temporary directory.
pub fn temp_dir(flags: &Flags) -> PathBuf {
    match flags.text("temp-dir") {
        "" => std::env::temp_dir(),
        dir => PathBuf::from(dir),
    }
}

pub fn now() -> UnixMillis {
    UnixMillis(clock::now().as_millis() as u64)
}
