//! Decides which WAL segments are no longer needed after a checkpoint, and removes them. It honors `--max-wals`, and
//! can keep extra segments whose entries the continuous backup has yet to archive.

use std::{io, path::PathBuf};

use super::Wal;
use crate::{
    error::Fault,
    storage::{
        Disk, ignore_not_found,
        wal::segment::{self, Name},
    },
    types::Index,
};

/// The minimum free disk space, in bytes, for keeping extra WAL segments whose entries the continuous backup has not
/// archived yet.
const RETAIN_FREE_BYTES_MIN: u64 = 1 << 30;

/// A list of WAL segments that can be deleted, oldest first. Deleting one can take 100 ms, so the list is separate from
/// the open WAL and can be processed on another thread.
#[derive(Debug, Default)]
pub(crate) struct Surplus {
    dir: PathBuf,
    names: Vec<Name>,
}

impl Surplus {
    /// Durably deletes the listed WAL segments. Ignores segments that were removed or renamed since they were listed.
    pub fn remove(&self, disk: &impl Disk) -> Result<(), Fault> {
        self.unlink(disk)?;
        self.sync_dir(disk).map_err(|error| Fault::io(format!("syncing {}", self.dir.display()), error))
    }

    fn unlink(&self, disk: &impl Disk) -> Result<(), Fault> {
        let mut paths = Vec::new();
        for name in &self.names {
            // Each crash that tears a write leaves a copy of its segment.
            let copy = name.path(&self.dir).with_extension("wal.broken");
            if disk.exists(&copy).unwrap_or(false) {
                paths.push(copy);
            }
        }
        paths.extend(self.names.iter().map(|name| name.path(&self.dir)));

        for path in paths {
            // More than one thread removes released segments, so this one may be gone.
            ignore_not_found(disk.remove_file(&path))
                .map_err(|error| Fault::io(format!("removing {}", path.display()), error))?;
        }
        Ok(())
    }

    fn sync_dir(&self, disk: &impl Disk) -> io::Result<()> {
        if self.names.is_empty() { Ok(()) } else { disk.sync_dir(&self.dir) }
    }
}

impl<D: Disk> Wal<D> {
    /// Unlocks the WAL segments that hold no entries after `index`, so that [`Wal::purge`] may remove them. `index`
    /// must not be beyond the newest snapshot on disk, nor beyond the last entry that the backend has flushed.
    pub fn release_to(&mut self, index: Index) {
        assert!(
            index <= self.snapshot,
            "releasing the WAL before {index}, beyond its latest snapshot at {}",
            self.snapshot
        );
        // The newest segment that starts before `index` stays locked, because it may hold later entries.
        let released_count = if self.name.index < index {
            self.held.len()
        } else {
            self.held.iter().rposition(|(name, _)| name.index < index).unwrap_or(0)
        };
        self.held.drain(..released_count);
        assert!(
            released_count == 0 || self.oldest_locked().index <= index.next(),
            "releasing the WAL segment that holds the entry after {index}"
        );
    }

    /// Returns the name of the oldest segment that has not been released.
    fn oldest_locked(&self) -> Name {
        match self.held.first() {
            Some((name, _)) => *name,
            None => self.name,
        }
    }

    /// Returns whether a checkpoint at `index` would release a segment.
    pub(crate) fn can_release_to(&self, index: Index) -> bool {
        let second_oldest = match &self.held[..] {
            [] => return false,
            [_] => self.name,
            [_, (name, _), ..] => *name,
        };
        second_oldest.index < index
    }

    /// Returns the index of the newest snapshot that has a record in the WAL.
    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot
    }

    /// Lists all released WAL segments, for a disk that is too small to keep `wals_max` of them. The list is empty if
    /// the operator wants all segments kept.
    pub(crate) fn released(&self) -> Result<Surplus, Fault> {
        if self.options.wals_max == 0 {
            return Ok(Surplus::default());
        }
        let first_held = self.oldest_locked().seq;
        let mut names = segment::list(&self.disk, &self.dir)?;
        names.retain(|name| name.seq < first_held);
        Ok(Surplus { dir: self.dir.clone(), names })
    }

    /// Removes released WAL segments, oldest first, until only `wals_max` segments remain. Returns the number removed.
    pub fn purge(&mut self) -> Result<usize, Fault> {
        let surplus = self.surplus(Index(0), 0)?;
        surplus.unlink(&self.disk)?;
        self.poison_on_error("syncing the directory of", surplus.sync_dir(&self.disk))?;
        Ok(surplus.names.len())
    }

    /// Lists the WAL segments that [`Self::purge`] would remove, without removing them. If the disk has enough free
    /// space, it spares up to `bytes_max` bytes of segments with entries from the index `first` on, for the continuous
    /// backup.
    pub(crate) fn surplus(&self, first: Index, bytes_max: u64) -> Result<Surplus, Fault> {
        self.check_not_poisoned()?;
        if self.options.wals_max == 0 {
            return Ok(Surplus::default());
        }
        let names = segment::list(&self.disk, &self.dir)?;
        let over_limit = names.len().saturating_sub(self.options.wals_max);

        // Of the segments over the limit, the backup needs those from the one that holds `first` on.
        let archived = names.iter().rposition(|name| name.index <= first).unwrap_or(0);
        let unarchived = over_limit.saturating_sub(archived);
        let has_space = bytes_max > 0
            && self.disk.room(&self.dir).is_ok_and(|free_bytes| free_bytes >= RETAIN_FREE_BYTES_MIN);
        let spared_max = if has_space { bytes_max / self.options.segment_bytes.max(1) } else { 0 };
        let spared = unarchived.min(spared_max as usize);

        let first_held = self.oldest_locked().seq;
        let names =
            names.into_iter().take(over_limit - spared).take_while(|name| name.seq < first_held).collect();
        Ok(Surplus { dir: self.dir.clone(), names })
    }

    /// Renames to `*.wal.broken` the WAL segments that recovery from the checkpoint at `index` does not read. This
    /// takes damaged old segments out of the log.
    pub(crate) fn set_aside_before(&mut self, index: Index) -> Result<(), Fault> {
        assert!(index <= self.snapshot, "setting WAL segments aside beyond the latest snapshot");
        let mut names = self.held.iter().map(|(name, _)| *name).chain([self.name]);
        let Some(first) = names.rfind(|name| name.index <= index) else { return Ok(()) };
        self.held.retain(|(name, _)| name.seq >= first.seq);
        segment::set_aside_before(&self.disk, &self.dir, first.seq)
    }
}
