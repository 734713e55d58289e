//! Names, lists, locks and renames the WAL's segment files, following etcd's conventions. The WAL's writer and readers
//! share these helpers.

use std::path::{Path, PathBuf};

use crate::{
    error::Fault,
    storage::{Disk, DiskFile, ignore_not_found},
    types::Index,
};

/// The parsed file name of a WAL segment, `SEQ-INDEX.wal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// The sequence number of the WAL segment. Segments are numbered consecutively from 0.
    pub seq: u64,
    /// The index of the first entry that the WAL segment can hold.
    pub index: Index,
}

impl Name {
    pub fn text(self) -> String {
        format!("{:016x}-{:016x}.wal", self.seq, self.index.0)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        Some(Self { seq: hex(seq)?, index: Index(hex(index)?) })
    }

    pub fn path(self, dir: &Path) -> PathBuf {
        let text = self.text();
        assert!(Self::parse(&text) == Some(self), "WAL segment name {text} does not parse back");
        dir.join(text)
    }

    /// Returns the temporary path of a new WAL segment until its header is durable: `0.tmp` or `1.tmp`, as in etcd.
    pub fn staging(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.tmp", self.seq % 2))
    }
}

/// Parses a number of exactly 16 lowercase hex digits, as used in WAL and snapshot file names.
pub(in crate::storage) fn hex(text: &str) -> Option<u64> {
    let is_lowercase_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if text.len() != 16 || !is_lowercase_hex {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

/// Returns the names of all WAL segments in `dir`, oldest first. Fails if two have the same sequence number.
pub(super) fn list<D: Disk>(disk: &D, dir: &Path) -> Result<Vec<Name>, Fault> {
    let names = disk.list(dir).map_err(|error| Fault::io(format!("listing {}", dir.display()), error))?;
    let mut names: Vec<Name> = names.iter().filter_map(|name| Name::parse(name)).collect();
    names.sort();
    if let Some(pair) = names.windows(2).find(|pair| pair[0].seq == pair[1].seq) {
        return Err(Fault::corrupt(format!(
            "{} and {} in {} have the same sequence number: one of them does not belong to this WAL; move \
             it away",
            pair[0].text(),
            pair[1].text(),
            dir.display()
        )));
    }
    Ok(names)
}

/// Returns the longest suffix of the sorted segment `names` whose sequence numbers are consecutive. Gaps can occur
/// because a crash may undo the removal of some purged segments.
pub(super) fn newest_run(names: &[Name]) -> &[Name] {
    assert!(names.is_sorted(), "WAL segments are not sorted");
    match names.windows(2).rposition(|pair| pair[0].seq + 1 != pair[1].seq) {
        Some(before_gap) => &names[before_gap + 1..],
        None => names,
    }
}

/// Locks the WAL segment `file`, or fails if another process has locked it. `path` is used only in error messages.
pub(super) fn lock<F: DiskFile>(file: &mut F, path: &Path) -> Result<(), Fault> {
    let is_locked =
        file.try_lock().map_err(|error| Fault::io(format!("locking {}", path.display()), error))?;
    if is_locked {
        return Ok(());
    }
    Err(Fault::Refused(format!(
        "the data directory is in use by another process, which has locked {}: stop that process first",
        path.display()
    )))
}

/// Renames the WAL segments with sequence numbers below `seq` to `*.wal.broken`, oldest first. Removes any existing
/// `*.wal.broken` files beforehand.
pub(super) fn set_aside_before(disk: &impl Disk, dir: &Path, seq: u64) -> Result<(), Fault> {
    let names = list(disk, dir)?;
    let set_aside_error =
        |error| Fault::io(format!("setting damaged segments aside in {}", dir.display()), error);
    for name in disk.list(dir).map_err(set_aside_error)? {
        if name.ends_with(".wal.broken") {
            disk.remove_file(&dir.join(name)).map_err(set_aside_error)?;
        }
    }

    for name in names.iter().filter(|name| name.seq < seq) {
        let path = name.path(dir);
        let renamed = disk.rename(&path, &path.with_extension("wal.broken"));
        // Another thread purges released segments, so this one may be gone.
        ignore_not_found(renamed).map_err(set_aside_error)?;
    }
    disk.sync_dir(dir).map_err(set_aside_error)
}
