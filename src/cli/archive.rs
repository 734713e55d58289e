//! What the commands that read an archive share: opening it, choosing a timeline, and restoring a moment into files.

use std::{
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::fail::{Exit, Failure};
use crate::{
    archive::{ArchiveStore, Catalog, Progress, Restore, Restored, Target, Timeline, TimelineId},
    error::Fault,
    go, interchange,
    server::{
        backup::store::{self, StoreError},
        settings::ArchiveUrl,
    },
    storage::{Disk as _, OpenMode, OsDisk, RocksBackend},
};

/// A store, and what it had when it was opened: at least one timeline.
pub struct Opened {
    /// It may be shown.
    pub url: ArchiveUrl,
    pub store: Arc<dyn ArchiveStore>,
    pub catalog: Catalog,
}

impl Opened {
    /// Opens what a server's `--backup-url` names, and lists it.
    pub async fn open(url: &str) -> Result<Self, Failure> {
        let refused = |why| Failure::args(format!("cannot open the archive: {why}"));
        let url = ArchiveUrl::parse(url).map_err(refused)?;
        let store = store::open(&url, Vec::new()).map_err(refused)?;
        let catalog = Catalog::read(&*store).await.map_err(failure)?;
        if catalog.timelines.is_empty() {
            let text = format!("there is no archive at {url}: give the --backup-url of the cluster");
            return Err(Failure::new(Exit::Error, text));
        }
        Ok(Self { url, store, catalog })
    }

    /// The timeline with this name or number.
    pub fn named(&self, name: &str) -> Result<&Timeline, Failure> {
        let is_meant = |id: TimelineId| name.parse() == Ok(id) || name.parse() == Ok(id.number);
        let found: Vec<_> = self.catalog.timelines.iter().filter(|timeline| is_meant(timeline.id)).collect();
        match found[..] {
            [timeline] => Ok(timeline),
            _ => Err(Failure::args(format!(
                "--timeline {name:?} does not name one timeline; {}",
                self.names()
            ))),
        }
    }

    /// The same as a list; all timelines if `name` is empty.
    pub fn chosen(&self, name: &str) -> Result<&[Timeline], Failure> {
        if name.is_empty() { Ok(&self.catalog.timelines) } else { self.named(name).map(std::slice::from_ref) }
    }

    /// The newest timeline that has a snapshot. For a time, the newest that had one by then.
    pub fn usual(&self, target: Target) -> &Timeline {
        let has_begun = |timeline: &&Timeline| match target {
            Target::Time(time) => timeline.snapshots.iter().any(|snapshot| snapshot.at.time <= time),
            _ => !timeline.snapshots.is_empty(),
        };
        self.catalog.timelines.iter().rfind(has_begun).unwrap_or(&self.catalog.timelines[0])
    }

    /// The names of the timelines, as a part of a message.
    pub fn names(&self) -> String {
        let names: Vec<_> = self.catalog.timelines.iter().map(|timeline| timeline.id.to_string()).collect();
        format!("the archive has {}", names.join(", "))
    }

    /// Makes the tables of a moment in `scratch`, which has to outlive them.
    pub async fn restore(
        &self,
        timeline: &Timeline,
        target: Target,
        scratch: &Scratch,
    ) -> Result<(RocksBackend, Restored), Failure> {
        let bar = progress_bar();
        let report = |progress: Progress| {
            bar.set_length(progress.total);
            bar.set_position(progress.done);
        };
        let restore = Restore::new(&*self.store, timeline, target, &report).map_err(failure)?;
        let tables = RocksBackend::open(&scratch.0.join("tables"), &Default::default()).map_err(failure)?;
        let restored =
            restore.into_backend(&OsDisk, &scratch.0.join("fetched"), &tables).await.map_err(failure)?;
        bar.finish_and_clear();
        restored.damaged.iter().for_each(|damage| tell!("Warning: {damage}; the restore did without it."));
        Ok((tables, restored))
    }

    /// Writes a moment as `snapshot save` would have, into `scratch`. Returns the file's path.
    pub async fn save(
        &self,
        timeline: &Timeline,
        target: Target,
        scratch: &Scratch,
    ) -> Result<(PathBuf, Restored), Failure> {
        let (tables, restored) = self.restore(timeline, target, scratch).await?;
        let path = scratch.0.join("snapshot.db");
        let name = path.display().to_string();
        let open = |mode| OsDisk.open(&path, mode).map_err(|error| Fault::io(format!("write {name}"), error));
        let write = || {
            interchange::write_database(open(OpenMode::Truncate)?, &tables)?;
            interchange::append_checksum(open(OpenMode::Write)?, &name)
        };
        write().map_err(failure)?;
        Ok((path, restored))
    }
}

/// A private directory for the files of a restore. It is removed when this is dropped.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Makes one with a new name in `dir`.
    pub fn within(dir: &Path) -> Result<Self, Failure> {
        Self::create(dir.join(format!("kontiki-archive-{:016x}", rand::random::<u64>())))
    }

    /// Makes one beside `target`, in place of what an interrupted restore has left.
    pub fn beside(target: &Path) -> Result<Self, Failure> {
        let mut path =
            OsDisk.resolve(target).map_err(|error| cannot_create(target, &error))?.into_os_string();
        path.push(".archive.part");
        // If it stays, it can't be created.
        let _ = OsDisk.remove_dir_all(path.as_ref());
        Self::create(path.into())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    fn create(path: PathBuf) -> Result<Self, Failure> {
        std::fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| cannot_create(&path, &error))?;
        Ok(Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = OsDisk.remove_dir_all(&self.0) {
            tell!("Warning: failed to remove {}: {}.", self.0.display(), go::io_text(&error));
        }
    }
}

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Io, format!("create {}: {}", path.display(), go::io_text(error)))
}

/// A bar for bytes on standard error. It appears only on a terminal.
pub fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {decimal_bytes}/{decimal_total_bytes} {eta}");
    let bar = ProgressBar::no_length().with_style(style.expect("invalid progress bar template"));
    bar.with_finish(ProgressFinish::AndClear)
}

/// The exit code tells a store that fails from a local file that does, and both from an archive that lacks something.
pub fn failure(fault: Fault) -> Failure {
    let exit = match &fault {
        Fault::Io { source, .. } if StoreError::is_in(source) => Exit::BadConnection,
        Fault::Io { .. } => Exit::Io,
        Fault::Corrupt(_) | Fault::Refused(_) => Exit::Error,
    };
    Failure { exit, ..fault.into() }
}
