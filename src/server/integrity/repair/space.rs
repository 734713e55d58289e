//! Decides how much disk space a repair needs, and whether the files that it replaces can be kept.
//!
//! ```text
//!   download     old backend + snapshot
//!   replace      the snapshot and a new WAL are durable; on a small disk, the old files are now deleted
//!   start        snapshot + the backend that is built from it (+ the old files, if they were kept)
//! ```

use std::io;

use super::files;
use crate::{
    error::Fault,
    storage::{
        Disk, OpenMode, Paths, damaged_dirs, marks, snapshot_inbox,
        snapshot_space::{MARGIN_BYTES, bytes_below, fits, trim},
    },
};

/// The disk space that one repair of a member can use.
pub(in super::super) struct RepairSpace<'a, D> {
    disk: &'a D,
    paths: &'a Paths,
    /// The number of the `damaged-N` directory into which an interrupted attempt has begun to move the member's files.
    evidence: Option<u64>,
    old_backend_bytes: u64,
}

impl<'a, D: Disk> RepairSpace<'a, D> {
    pub fn new(disk: &'a D, paths: &'a Paths, evidence: Option<u64>) -> Self {
        let mut old_backend_bytes = bytes_below(disk, &paths.backend);
        if let Some(number) = evidence {
            let moved = Paths::new(&damaged_dirs::path(&paths.data, number), None);
            old_backend_bytes += bytes_below(disk, &moved.backend);
        }
        Self { disk, paths, evidence, old_backend_bytes }
    }

    /// Returns the disk space that a repair from a snapshot of `snapshot_bytes` needs.
    fn needed_bytes(&self, snapshot_bytes: u64) -> u64 {
        // The new backend can take the place of the old one.
        let growth = snapshot_bytes.saturating_sub(self.old_backend_bytes);
        snapshot_bytes.saturating_add(growth).saturating_add(MARGIN_BYTES)
    }

    /// Fails unless a repair from a snapshot of `snapshot_bytes` fits, of which `written` are on the disk already. If
    /// it does not fit, the files that earlier repairs have replaced are deleted first.
    pub fn require(&self, snapshot_bytes: u64, written: u64) -> Result<(), Fault> {
        let needed = self.needed_bytes(snapshot_bytes);
        damaged_dirs::free_up_space(self.disk, self.paths, needed - written, self.evidence);

        let free_now =
            self.disk.room(&self.paths.snap).map_err(|error| Fault::io("check free disk space", error))?;
        let free = free_now.saturating_add(written);
        if free >= needed {
            return Ok(());
        }
        let data = self.paths.data.display();
        Err(Fault::Refused(format!(
            "a repair needs {needed} bytes in {data}, and {free} are free. Free up disk space"
        )))
    }

    /// Like [`Self::require`], but first frees what the member itself holds in vain, if the snapshot does not fit. The
    /// member must not be running.
    pub fn require_for_download(&self, snapshot_bytes: u64, written: u64) -> Result<(), Fault> {
        if marks::free_bytes(self.disk, &self.paths.snap) < self.needed_bytes(snapshot_bytes) - written {
            // If one of these fails, the space stays short, and the check below says so.
            let _ = snapshot_inbox::discard(self.disk, &self.paths.backend);
            let _ = self.trim_download();
        }
        self.require(snapshot_bytes, written)
    }

    fn trim_download(&self) -> io::Result<()> {
        let mut file = self.disk.open(&files::download_path(self.paths), OpenMode::Write)?;
        trim(&mut file)
    }

    /// Returns whether the member's old files can be kept beside the backend that is built from a downloaded snapshot
    /// of `snapshot_bytes`. The files that earlier repairs have replaced make room for them.
    pub fn can_keep_old_files(&self, snapshot_bytes: u64) -> bool {
        // A WAL on another disk is copied. One on the same disk is moved, and a new one takes its space again.
        let bytes = snapshot_bytes + bytes_below(self.disk, &self.paths.wal);
        damaged_dirs::free_up_space(self.disk, self.paths, bytes + MARGIN_BYTES, self.evidence);
        fits(self.disk, &self.paths.snap, bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::{DiskFile as _, MemDisk};

    const MIB: u64 = 1 << 20;

    #[test]
    fn files_of_an_interrupted_snapshot_make_room_for_the_download() {
        let disk = MemDisk::new();
        let paths = Paths::new(Path::new("/data"), None);
        let inbox = paths.backend.join("transfer-in");
        disk.create_dir_all(&inbox).expect("a directory");
        disk.create_dir_all(&paths.snap).expect("a directory");
        for dir in [&paths.backend, &inbox] {
            let mut file = disk.open(&dir.join("000001.sst"), OpenMode::Create).expect("a file");
            file.set_len(2 * MIB).expect("there is room");
        }
        disk.set_capacity(MARGIN_BYTES + 5 * MIB);

        let space = RepairSpace::new(&disk, &paths, None);
        assert!(space.require(2 * MIB, 0).is_err());
        space.require_for_download(2 * MIB, 0).expect("the inbox has made room");
        assert_eq!(bytes_below(&disk, &paths.backend), 2 * MIB);
    }
}
