//! The file `force-new-cluster`, with which the operator makes a member without a quorum start over as with
//! `--force-new-cluster`.
//!
//! A request that stayed would wait for a moment at which the peers are down, and lose their writes. So it is obeyed once or
//! deleted. If that fails, the marker `kontiki-force-ignored` voids it until it is gone: a mount leaves a plain file behind.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use crate::storage::{Disk, Paths, StagedFile, remove_durably};

const NAME: &str = "force-new-cluster";
const IGNORED: &str = "kontiki-force-ignored";

/// The request of one data directory. No fault of its file stops a member.
pub(super) struct ForceRequest<D> {
    disk: D,
    paths: Paths,
    has_warned: AtomicBool,
    /// Holds where the marker can't be written.
    is_ignored: AtomicBool,
}

impl<D: Disk> ForceRequest<D> {
    pub fn new(disk: D, paths: Paths) -> Self {
        Self { disk, paths, has_warned: AtomicBool::new(false), is_ignored: AtomicBool::new(false) }
    }

    fn path(&self) -> PathBuf {
        self.paths.data.join(NAME)
    }

    /// Whether there is a request, even a void one.
    pub fn is_pending(&self) -> bool {
        let exists = self.disk.exists(&self.path());
        if let Ok(false) = exists {
            self.forget();
        }
        exists.inspect_err(|error| self.ignore(error)).unwrap_or(false)
    }

    /// Whether there is a request to act on; any other is refused. It is replaced atomically, which shows that it can be
    /// deleted later.
    pub fn accept(&self) -> bool {
        if !self.is_pending() {
            return false;
        }
        if self.is_ignored.load(SeqCst)
            || self.markers().iter().any(|marker| self.disk.exists(marker).unwrap_or(true))
        {
            self.refuse("it was ignored before. Ask again");
            return false;
        }
        StagedFile::create(self.disk.clone(), &self.paths.data, NAME, 0)
            .and_then(StagedFile::keep)
            .inspect_err(|error| {
                self.refuse(&format!("it can't be rewritten: {error}. Fix that, and ask again"))
            })
            .is_ok()
    }

    /// Deletes the request, if there is one, and logs why.
    pub fn refuse(&self, why: &str) {
        if self.take() {
            tracing::warn!("the file {NAME} is ignored and deleted, because {why}");
        }
    }

    /// Returns whether it has deleted a request.
    pub fn take(&self) -> bool {
        if !self.is_pending() {
            return false;
        }
        let removed = remove_durably(&self.disk, &self.path());
        match &removed {
            Ok(()) => self.forget(),
            Err(error) => self.ignore(error),
        }
        removed.is_ok()
    }

    /// The first directory may be read-only, and the second missing.
    fn marker_dirs(&self) -> [&Path; 2] {
        [&self.paths.data, &self.paths.member]
    }

    fn markers(&self) -> [PathBuf; 2] {
        self.marker_dirs().map(|dir| dir.join(IGNORED))
    }

    /// Returns whether that outlasts this process. If not, the next poll tries again.
    fn void(&self) -> bool {
        self.is_ignored.store(true, SeqCst);
        self.markers().iter().any(|marker| self.disk.exists(marker).unwrap_or(false))
            || self.marker_dirs().iter().any(|dir| StagedFile::replace(&self.disk, dir, IGNORED, b"").is_ok())
    }

    fn ignore(&self, error: &io::Error) {
        // A file in a directory's place is a new request.
        let warning = if error.kind() == io::ErrorKind::IsADirectory || self.void() {
            "the request to force a new cluster is ignored, because it can't be deleted. Remove it; a request is a plain file"
        } else {
            "the data directory is not writable. If it has a request to force a new cluster, that still counts at the next \
             start: delete it unless you want that"
        };
        if !self.has_warned.swap(true, SeqCst) {
            tracing::warn!(path = %self.path().display(), %error, "{warning}");
        }
    }

    /// The request is gone. Once that is durable, the next one counts.
    fn forget(&self) {
        self.has_warned.store(false, SeqCst);
        self.is_ignored.store(false, SeqCst);
        for marker in self.markers() {
            if self.disk.exists(&marker).unwrap_or(false) {
                // If this fails, the next poll tries again.
                let _ = self.disk.sync_dir(&self.paths.data).and_then(|()| self.disk.remove_file(&marker));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{EIO, MemDisk};

    fn ask(request: &ForceRequest<MemDisk>) {
        StagedFile::replace(&request.disk, &request.paths.data, NAME, b"").unwrap();
    }

    fn pending() -> ForceRequest<MemDisk> {
        let request = ForceRequest::new(MemDisk::new(), Paths::new(Path::new("/data"), None));
        request.disk.create_dir_all(&request.paths.member).unwrap();
        ask(&request);
        request
    }

    fn after_power_loss(request: ForceRequest<MemDisk>, survives: bool) -> ForceRequest<MemDisk> {
        request.disk.crash(|outcomes| if survives { 1 % outcomes } else { 0 });
        request.disk.heal();
        ForceRequest::new(request.disk, request.paths)
    }

    #[test]
    fn a_file_counts_once_and_a_directory_never() {
        let request = pending();
        assert!(request.accept() && request.take());
        assert!(!request.accept() && !request.take());
        for dir in [request.path(), request.path().join("inside")] {
            request.disk.create_dir_all(&dir).unwrap();
            assert!(!request.accept() && !request.take());
            assert_eq!(request.disk.list(&request.paths.data).unwrap(), [NAME, "member"]);
        }
        request.disk.remove_dir_all(&request.path()).unwrap();
        ask(&request);
        assert!(request.accept());
    }

    #[test]
    fn a_request_survives_a_power_loss_at_each_step() {
        for (step, survives) in (0..4).flat_map(|step| [(step, false), (step, true)]) {
            let request = pending();
            request.disk.crash_at(request.disk.operations() + step);
            assert_eq!(request.accept(), step == 3, "it opens, renames and syncs");
            assert!(after_power_loss(request, survives).accept(), "step {step}");
        }
    }

    #[test]
    fn a_request_is_void_without_data_too() {
        let request = pending();
        request.disk.remove_dir_all(&request.paths.member).unwrap();
        request.disk.fail_at(request.disk.operations(), EIO);
        assert!(!request.take());
        assert!(!after_power_loss(request, false).accept());
    }

    #[test]
    fn a_process_remembers_what_it_has_ignored_on_an_unwritable_disk() {
        let request = pending();
        request.disk.crash_at(request.disk.operations());
        assert!(!request.take());
        request.disk.crash(|_| 0);
        request.disk.heal();
        assert!(request.is_pending() && !request.accept());
    }

    #[test]
    fn a_request_that_has_met_an_error_never_counts_but_the_next_one_does() {
        type Action = fn(&ForceRequest<MemDisk>) -> bool;
        let actions: [(Action, u64); 2] = [(ForceRequest::accept, 3), (ForceRequest::take, 2)];
        for (action, steps) in actions {
            for (step, survives) in (0..steps).flat_map(|step| [(step, false), (step, true)]) {
                let request = pending();
                request.disk.fail_at(request.disk.operations() + step, EIO);
                assert!(!action(&request), "step {step}");
                let request = after_power_loss(request, survives);
                assert!(!request.accept(), "step {step}");
                ask(&request);
                assert!(request.accept(), "step {step}");
            }
        }
    }
}
