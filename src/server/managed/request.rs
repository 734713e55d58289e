//! The file-based protocol with which an operator asks a managed member to force a new cluster.
//!
//! `kontiki utl force-new-cluster` writes its request into a file in the data directory, and holds that file's lock
//! until the member has appended a response. A request without the lock is ignored. So a request expires when its
//! command exits, and has no effect in a copy of the volume.
//!
//! Creating the file `force-new-cluster` is an alias for the command, which also works for a stopped member. It takes
//! effect once, when the member deletes it.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use super::files::Files;
use crate::{
    error::Fault,
    storage::{Disk, DiskFile, OpenMode, StagedFile, read_all, remove_durably},
};

const COMMAND: &str = "kontiki-force-command";
const ALIAS: &str = "force-new-cluster";

/// A marker file that release 0.4 leaves beside a request file [`ALIAS`] to say that the request must be ignored.
const ALIAS_IS_VOID: &str = "kontiki-force-ignored";

/// The first line of the file [`COMMAND`] in a request to force a new cluster.
const FORCE: &[u8] = b"force\n";
const CANCEL: &[u8] = b"cancel\n";

/// The response line that the member appends to the request file if it accepts the request. Any other line is the
/// reason for a rejection.
const ACCEPTED: &str = "accepted";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// A running `utl force-new-cluster` command asks the member to force a new cluster, and waits for the response.
    Force,
    /// A running `utl force-new-cluster --cancel` command asks the member to drop an earlier request and start
    /// normally.
    Cancel,
    /// A request to force a new cluster, made with the file `force-new-cluster` or the flag `--force-new-cluster`. No
    /// command waits for a response.
    Alias,
}

/// The command's side of a request that a managed member force a new cluster, or cancel an earlier such request.
/// Dropping it withdraws the request.
pub struct ForceCommand<D: Disk> {
    disk: D,
    path: PathBuf,
    file: D::File,
}

impl<D: Disk> ForceCommand<D> {
    /// Returns the path of the file through which commands send requests to the member in `data_dir`.
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(COMMAND)
    }

    /// Writes and locks a request to force a new cluster, or to cancel an earlier request if `cancels` is true. Returns
    /// `None` if another process holds the file's lock or a stale request had to be removed first; the caller should
    /// then retry.
    pub fn send(disk: D, data_dir: &Path, cancels: bool) -> io::Result<Option<Self>> {
        let path = Self::path(data_dir);
        let mut file = disk.open(&path, OpenMode::Create)?;
        if !file.try_lock()? {
            return Ok(None);
        }
        // A killed command has left this request, which would become valid again under our lock.
        if !file.is_empty()? {
            disk.remove_file(&path)?;
            return Ok(None);
        }
        file.write_at(0, if cancels { CANCEL } else { FORCE })?;
        Ok(Some(Self { disk, path, file }))
    }

    /// Returns the member's response, or `None` if it has not responded yet. The inner error is the reason why the
    /// member rejected the request.
    pub fn response(&self) -> io::Result<Option<Result<(), String>>> {
        let text = String::from_utf8_lossy(&read_all(&self.file)?).into_owned();
        let Some((_request, rest)) = text.split_once('\n') else { return Ok(None) };
        // A response without its line end is not complete yet.
        let Some(line) = rest.strip_suffix('\n') else { return Ok(None) };
        let response = if line == ACCEPTED { Ok(()) } else { Err(line.into()) };
        Ok(Some(response))
    }
}

impl<D: Disk> Drop for ForceCommand<D> {
    fn drop(&mut self) {
        // If the removal fails, the unlocked file has no effect.
        let _ = self.disk.remove_file(&self.path);
    }
}

/// The member's side of operator requests to force a new cluster: it reads them from the data directory, and responds.
/// An I/O error on these files never stops a running member.
pub(super) struct Requests<D> {
    files: Files<D>,
    /// Set while the request file [`ALIAS`] exists and could not be deleted. That request is ignored even if a later
    /// deletion succeeds.
    is_alias_undeletable: AtomicBool,
    /// Set while checking for the request file [`ALIAS`] fails, so that the error is logged only once.
    is_alias_unreadable: AtomicBool,
}

impl<D: Disk> Requests<D> {
    pub fn new(files: Files<D>) -> Self {
        Self {
            files,
            is_alias_undeletable: AtomicBool::new(false),
            is_alias_unreadable: AtomicBool::new(false),
        }
    }

    /// Returns the request of a waiting command, if there is one. Otherwise consumes the file `force-new-cluster` if it
    /// exists, and returns `Request::Alias`.
    pub fn next(&self) -> Option<Request> {
        if let Some(request) = self.command() {
            return Some(request);
        }
        if self.take_alias() { Some(Request::Alias) } else { None }
    }

    pub fn command(&self) -> Option<Request> {
        self.open_command().map(|(request, _)| request)
    }

    /// Returns the request of a command that still waits for its response, together with the open request file.
    fn open_command(&self) -> Option<(Request, D::File)> {
        let disk = &self.files.disk;
        let path = self.files.paths.data.join(COMMAND);
        if !disk.exists(&path).ok()? {
            return None;
        }
        let mut file = disk.open(&path, OpenMode::Write).ok()?;
        let request = match &read_all(&file).ok()?[..] {
            FORCE => Request::Force,
            CANCEL => Request::Cancel,
            _ => return None,
        };
        // If the lock is free, the command has exited, and its request has expired.
        if file.try_lock().ok()? {
            return None;
        }
        Some((request, file))
    }

    /// Appends the response `line` to the request file, if the command that sent `request` is still waiting. Errors are
    /// ignored: a command without a response times out.
    fn respond(&self, request: Request, line: &str) {
        if let Some((found, mut file)) = self.open_command()
            && found == request
            && let Ok(end) = file.len()
        {
            let _ = file.write_at(end, format!("{line}\n").as_bytes());
        }
    }

    pub fn accept(&self, request: Request) {
        self.respond(request, ACCEPTED);
    }

    pub fn refuse(&self, request: Request, why: &str) {
        if request != Request::Cancel {
            tracing::warn!("no new cluster is forced, because {why}");
        }
        self.respond(request, why);
    }

    /// Returns the next request to force a new cluster, if any. A request to cancel is handled here and not returned,
    /// so this is for a member that is not waiting on an earlier force request.
    pub fn next_force(&self) -> Option<Request> {
        let request = self.next()?;
        if request == Request::Cancel {
            match self.files.remove_forcing() {
                Ok(()) => self.accept(request),
                Err(fault) => self.refuse(request, &fault.to_string()),
            }
            return None;
        }
        Some(request)
    }

    /// Makes sure that the process restart that follows immediately finds `request` again, by recreating the file
    /// `force-new-cluster` if the request came from there. If that fails, rejects the request and returns `false`.
    pub fn defer_to_restart(&self, request: Request) -> bool {
        if request != Request::Alias {
            return true;
        }
        if let Err(error) = StagedFile::replace(&self.files.disk, &self.files.paths.data, ALIAS, b"") {
            self.refuse(request, &format!("the request can't be stored: {error}"));
            return false;
        }
        true
    }

    /// Consumes the file `force-new-cluster` at a start, and returns whether it is a valid request to force a new
    /// cluster. Valid or not, the file blocks all normal starts from then on. It is not valid if starts were already
    /// blocked, because it may be left over from the earlier request.
    pub fn take_at_start(&self) -> Result<bool, Fault> {
        let Files { disk, paths } = &self.files;
        for marker in [&paths.data, &paths.member].map(|dir| dir.join(ALIAS_IS_VOID)) {
            if disk.exists(&marker).unwrap_or(false) {
                self.take_alias();
                let _ = disk.remove_file(&marker);
            }
        }
        if !self.has_alias() {
            return Ok(false);
        }
        let was_blocked = self.files.block_normal_start()?;
        let is_taken = self.take_alias();
        Ok(is_taken && !was_blocked)
    }

    fn has_alias(&self) -> bool {
        let path = self.files.paths.data.join(ALIAS);
        let exists = self.files.disk.exists(&path);
        let was_unreadable = self.is_alias_unreadable.swap(exists.is_err(), SeqCst);
        if !was_unreadable && let Err(error) = &exists {
            tracing::warn!(path = %path.display(), %error, "no new cluster is forced: a request is a plain file, and this can't be read");
        }
        exists.unwrap_or(false)
    }

    /// Deletes the file `force-new-cluster`. Returns whether it existed, and its request is to be obeyed.
    fn take_alias(&self) -> bool {
        if !self.has_alias() {
            self.is_alias_undeletable.store(false, SeqCst);
            return false;
        }
        let path = self.files.paths.data.join(ALIAS);
        let removed = remove_durably(&self.files.disk, &path);
        let was_undeletable = self.is_alias_undeletable.swap(removed.is_err(), SeqCst);
        if was_undeletable {
            return false;
        }
        if let Err(error) = &removed {
            // Block normal starts, or the next start would obey the file. Even a mounted file leaves a plain file
            // behind.
            let _ = self.files.block_normal_start();
            tracing::warn!(
                path = %path.display(), %error,
                "the request to force a new cluster is ignored, because it can't be deleted. Remove it, and then run \
                 `kontiki utl force-new-cluster --cancel --data-dir {}`",
                self.files.paths.data.display()
            );
        }
        removed.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EIO, MemDisk, Paths};

    const DATA: &str = "/data";

    fn start(disk: &MemDisk) -> Requests<MemDisk> {
        Requests::new(Files { disk: disk.clone(), paths: Paths::new(Path::new(DATA), None) })
    }

    fn disk_with(files: &[&str]) -> MemDisk {
        let disk = MemDisk::new();
        disk.create_dir_all(&start(&disk).files.paths.member).unwrap();
        files.iter().for_each(|name| StagedFile::replace(&disk, Path::new(DATA), name, b"").unwrap());
        disk
    }

    #[test]
    fn force_request_is_valid_once_and_only_while_its_command_runs() {
        let disk = disk_with(&[]);
        let member = start(&disk);
        let send = || ForceCommand::send(disk.clone(), Path::new(DATA), false).unwrap();
        disk.put(&Path::new(DATA).join(COMMAND), FORCE).unwrap();
        assert!(member.next().is_none(), "its command was killed");
        let command = send().or_else(send).unwrap();
        assert!(send().is_none() && command.response().unwrap().is_none());
        member.refuse(member.next().unwrap(), "a reason");
        assert_eq!((command.response().unwrap(), member.next()), (Some(Err("a reason".into())), None));
    }

    #[test]
    fn force_file_acts_at_most_once_and_blocks_starts_after_a_power_loss() {
        for (step, survives) in (0..12).flat_map(|step| [(step, 0), (step, 1)]) {
            let disk = disk_with(&[ALIAS]);
            disk.crash_at(disk.operations() + step);
            let first = start(&disk).take_at_start().unwrap_or(false);
            disk.crash(|outcomes| survives % outcomes);
            disk.heal();
            assert!(!(start(&disk).take_at_start().unwrap() && first) && (first || step < 11), "step {step}");
            assert!(start(&disk).files.read_forcing().unwrap().is_some(), "step {step}");
        }
    }

    #[test]
    fn force_file_that_could_not_be_deleted_is_always_ignored() {
        for restarts in [false, true] {
            let disk = disk_with(&[ALIAS]);
            let member = start(&disk);
            disk.fail_at(disk.operations(), EIO);
            assert_eq!(member.next(), None);
            assert!(!if restarts { start(&disk).take_at_start().unwrap() } else { member.next().is_some() });
            assert!(!member.has_alias());
        }
        assert!(!start(&disk_with(&[ALIAS, ALIAS_IS_VOID])).take_at_start().unwrap());
    }
}
