//! Implements `ArchiveStore` for a directory, which several members may share. Each object is a file that is renamed to
//! its final name only once it is durable.
//!
//! The `object_store` crate has a directory store too, but its files are readable by other users, and its listings are
//! unordered.
#![allow(clippy::disallowed_methods, reason = "it works on files of production only")]

use std::{
    fs,
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use super::{error::StoreError, executor::Executor, foreign, mount::Mount};
use crate::{
    archive::{ArchiveStore, Call, Fact, Listed, Object, Upload},
    go,
    storage::{Disk as _, DiskFile as _, OpenMode, OsDisk, StagedFile, read_all},
};

/// The bytes that an archive leaves free on a disk that it shares with the member, for the member's WAL and backend
/// compactions.
const RESERVE_BYTES: u64 = 1 << 30;

/// The number of bytes after which a file that is being written is synced, so that no single sync takes long.
const UNSYNCED_MAX: usize = 4 << 20;

/// How long a temporary file must be unmodified before it counts as left over from a crash, and is removed.
const STALE_AFTER: Duration = Duration::from_secs(3600);

/// The maximum number of directory levels in an object's name. Listings do not descend further.
const DEPTH_MAX: usize = 3;

pub(super) struct Directory {
    root: PathBuf,
    mount: Arc<Mount>,
    /// The member's own directories, with the `member` directory first. The archive leaves free space on their disks.
    /// Empty when a command opened the store.
    guarded: Arc<[PathBuf]>,
    executor: Arc<Executor>,
}

impl Directory {
    pub fn new(root: &Path, guarded: Vec<PathBuf>, executor: Arc<Executor>) -> Self {
        Self {
            root: root.to_owned(),
            mount: Arc::new(Mount::of(root, guarded.first().cloned())),
            guarded: guarded.into(),
            executor,
        }
    }

    /// Runs `work` on a blocking thread with the file path of the object `name`, and checks before and afterwards that
    /// the archive is still mounted. `bytes` is the size of the transfer, which extends the timeout.
    fn at<T: Send + 'static>(
        &self,
        name: &str,
        bytes: usize,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Call<'static, T> {
        let path = self.root.join(name);
        let root = self.root.clone();
        let mount = Arc::clone(&self.mount);
        self.executor.run_blocking(bytes, move || {
            let result = mount.check(&root).and_then(|()| work(&path));
            // The mount may have been lost meanwhile.
            mount.check(&root).and(result).map_err(|error| error_with_path(&path, &error))
        })
    }
}

/// Returns `error` as a store error whose message names `path`.
fn error_with_path(path: &Path, error: &io::Error) -> io::Error {
    StoreError::io(error.kind(), format!("{}: {}", path.display(), go::io_text(error)))
}

impl ArchiveStore for Directory {
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>> {
        let mut listing = Listing { after: after.to_owned(), limit, found: Vec::new() };
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        self.at(dir, 0, move |path| {
            listing.visit(path, &prefix)?;
            Ok(listing.found)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes> {
        self.at(name, 0, |path| {
            let file = OsDisk.open(path, OpenMode::Read)?;
            Ok(read_all(&file)?.into())
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes> {
        let length = (range.end - range.start) as usize;
        self.at(name, length, move |path| {
            let mut bytes = vec![0; length];
            let read = OsDisk.open(path, OpenMode::Read)?.read_at(range.start, &mut bytes)?;
            bytes.truncate(read);
            Ok(bytes.into())
        })
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()> {
        let guarded = Arc::clone(&self.guarded);
        self.at(name, bytes.len(), move |path| {
            let mut file = NewFile::create(path, &guarded)?;
            file.write(&bytes)?;
            file.finish()
        })
    }

    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>> {
        let guarded = Arc::clone(&self.guarded);
        let executor = Arc::clone(&self.executor);
        self.at(name, 0, move |path| {
            if let Some(dir) = path.parent() {
                remove_stale(dir);
            }
            let file = NewFile::create(path, &guarded)?;
            Ok(Box::new(FileUpload { file: Some(file), executor }) as Box<dyn Upload>)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        let depth = name.matches('/').count();
        self.at(name, 0, move |path| {
            absent_is_none(OsDisk.remove_file(path))?;
            for dir in path.ancestors().skip(1).take(depth) {
                remove_stale(dir);
                // It fails unless the directory is empty.
                if fs::remove_dir(dir).is_err() {
                    break;
                }
            }
            Ok(())
        })
    }
}

fn absent_is_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// If `name` is the temporary name of a [`StagedFile`], returns the final name that the file was to get. Returns `None`
/// for other files.
fn final_name(name: &str) -> Option<&str> {
    let (writer, rest) = name.strip_prefix("tmp")?.split_once('.')?;
    if writer.parse::<u64>().is_ok() { Some(rest) } else { None }
}

/// Returns whether `path` ends with a valid name of an archive object.
fn is_object(path: &Path) -> bool {
    path.ancestors()
        .filter_map(|root| path.strip_prefix(root).ok()?.to_str())
        .any(|name| Object::parse(name, 0).is_some() || Fact::of_name(name).is_some())
}

/// Removes stale temporary files that crashed writers have left in `dir`. Errors are ignored, because the next call
/// tries again.
fn remove_stale(dir: &Path) {
    let Ok(names) = OsDisk.list(dir) else { return };
    for name in &names {
        let is_unfinished_object = final_name(name).is_some_and(|name| is_object(&dir.join(name)));
        if !is_unfinished_object {
            continue;
        }
        let path = dir.join(name);
        let Ok(modified) = fs::metadata(&path).and_then(|metadata| metadata.modified()) else { continue };
        if modified.elapsed().is_ok_and(|age| age > STALE_AFTER) {
            let _ = OsDisk.remove_file(&path);
        }
    }
}

/// The state of a recursive directory listing: it collects up to `limit` objects whose names sort after `after`.
struct Listing {
    after: String,
    limit: usize,
    found: Vec<Listed>,
}

impl Listing {
    /// Adds the objects below `dir`, whose object names begin with `prefix`, to the listing in sorted order. Files that
    /// another member removes meanwhile are skipped.
    fn visit(&mut self, dir: &Path, prefix: &str) -> io::Result<()> {
        let Some(dir_entries) = absent_is_none(fs::read_dir(dir))? else { return Ok(()) };
        let mut entries = Vec::new();
        for entry in dir_entries {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // Skip hidden directories, such as the `.snapshot` of a file server.
            if name.starts_with('.')
                || final_name(&name).is_some()
                || !foreign::is_in_archive(&format!("{prefix}{name}/"))
            {
                continue;
            }
            let Some(kind) = absent_is_none(entry.file_type())? else { continue };
            let is_dir = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
            // With its slash, a directory sorts like the names of the objects in it.
            let suffix = if is_dir { "/" } else { "" };
            entries.push((format!("{prefix}{name}{suffix}"), entry.path()));
        }
        entries.sort();

        for (name, path) in entries {
            if self.found.len() >= self.limit {
                break;
            }
            if name.ends_with('/') {
                let has_later = name > self.after || self.after.starts_with(&name);
                if !has_later || name.matches('/').count() > DEPTH_MAX {
                    continue;
                }
                // An unreadable directory fails the listing only if members write to it.
                if let Err(error) = self.visit(&path, &name)
                    && foreign::is_written(&name)
                {
                    return Err(error);
                }
            } else if name > self.after
                // A broken symlink is still listed, so that it fails its own read instead of the whole listing.
                && let Some(found) = absent_is_none(path.metadata().or_else(|_| path.symlink_metadata()))?
            {
                self.found.push(Listed { name, bytes: found.len() });
            }
        }
        Ok(())
    }
}

/// The temporary file of an object that is being written. Dropping it before `finish` removes the file.
struct NewFile {
    file: StagedFile<OsDisk>,
    path: PathBuf,
    /// The object's directory, if that is on a disk that the member uses too. Each write then checks the free space
    /// there.
    shared_disk: Option<PathBuf>,
    unsynced_bytes: usize,
}

impl NewFile {
    fn create(path: &Path, guarded: &[PathBuf]) -> io::Result<Self> {
        let dir = path.parent().ok_or(ErrorKind::InvalidFilename)?;
        let name = path.file_name().ok_or(ErrorKind::InvalidFilename)?;
        // If a file is in the way of a directory, don't report `AlreadyExists`: callers would take the object for
        // written.
        OsDisk.create_dir_all(dir).map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => ErrorKind::NotADirectory.into(),
            _ => error,
        })?;
        let device = fs::metadata(dir)?.dev();
        let is_shared = guarded.iter().any(|own| fs::metadata(own).is_ok_and(|own| own.dev() == device));
        let shared_disk = if is_shared { Some(dir.to_owned()) } else { None };
        let file = StagedFile::create(OsDisk, dir, &name.to_string_lossy(), rand::random())?;
        Ok(Self { file, path: path.to_owned(), shared_disk, unsynced_bytes: 0 })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(dir) = &self.shared_disk
            && OsDisk.room(dir)? < RESERVE_BYTES + bytes.len() as u64
        {
            let text = "the archive is on the member's own disk, where it leaves 1 GiB free: make room on that disk, \
                        without deleting files of the archive";
            return Err(io::Error::new(ErrorKind::StorageFull, text));
        }
        self.file.write(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_MAX {
            self.unsynced_bytes = 0;
            self.file.sync()?;
        }
        Ok(())
    }

    /// Syncs the file and renames it to the object's name, or fails with `AlreadyExists`. The check is not atomic,
    /// because not all network file systems can rename without replacing. Objects of the same name have the same
    /// contents, so nothing is lost if two members pass the check at once.
    fn finish(mut self) -> io::Result<()> {
        self.file.sync()?;
        if OsDisk.exists(&self.path)? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.file.keep().map(drop)
    }
}

struct FileUpload {
    /// The file that is being written. `None` while an operation is using it, and after an operation has failed or was
    /// cancelled.
    file: Option<NewFile>,
    executor: Arc<Executor>,
}

impl FileUpload {
    /// Moves the upload's file to a blocking thread, and runs `work` on it there. `bytes` is the amount to write, which
    /// extends the timeout.
    fn with_file<T: Send + 'static>(
        &mut self,
        bytes: usize,
        work: impl FnOnce(NewFile) -> io::Result<T> + Send + 'static,
    ) -> Call<'static, T> {
        // If the work never runs, dropping this wrapper still removes the file on a blocking thread.
        let mut held = Self { file: self.file.take(), executor: Arc::clone(&self.executor) };
        self.executor.run_blocking(bytes, move || {
            let file = held.file.take().ok_or_else(|| io::Error::other("the upload has failed before"))?;
            let path = file.path.clone();
            work(file).map_err(|error| error_with_path(&path, &error))
        })
    }
}

impl Upload for FileUpload {
    fn write(&mut self, chunk: Bytes) -> Call<'_, ()> {
        let written = self.with_file(chunk.len(), move |mut file| {
            file.write(&chunk)?;
            Ok(file)
        });
        Box::pin(async move {
            self.file = Some(written.await?);
            Ok(())
        })
    }

    fn finish(mut self: Box<Self>) -> Call<'static, ()> {
        self.with_file(UNSYNCED_MAX, NewFile::finish)
    }

    fn abort(mut self: Box<Self>) -> Call<'static, ()> {
        if self.file.is_none() {
            return Box::pin(std::future::ready(Ok(())));
        }
        // Dropping the file removes it.
        self.with_file(0, |_| Ok(()))
    }
}

impl Drop for FileUpload {
    /// Removes the unfinished file on a blocking thread, because the removal may hang.
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.executor.runtime().spawn_blocking(move || drop(file));
        }
    }
}
