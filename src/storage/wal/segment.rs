//! A segment's file: its name, its bytes, and its place among the other segments.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::Fault,
    storage::{Disk, DiskFile},
    types::Index,
};

/// The two numbers in a segment's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// Segments are numbered from 0 without a gap.
    pub seq: u64,
    /// The first index that the segment can hold.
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

    /// Where the segment is until its head is durable. These are the names that etcd uses.
    pub fn staging(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.tmp", self.seq % 2))
    }
}

/// Parses 16 lowercase hex digits.
pub(in crate::storage) fn hex(text: &str) -> Option<u64> {
    let digits = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    digits.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

/// All segments of a directory, in order.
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

/// The newest segments without a gap in their numbers. Purging removes the oldest ones, and a crash may bring some of
/// them back.
pub(super) fn newest_run(names: &[Name]) -> &[Name] {
    assert!(names.is_sorted(), "WAL segments are not sorted");
    let gap = names.windows(2).rposition(|pair| pair[0].seq + 1 != pair[1].seq);
    &names[gap.map_or(0, |at| at + 1)..]
}

pub(super) fn lock<F: DiskFile>(file: &mut F, path: &Path) -> Result<(), Fault> {
    let taken = file.try_lock().map_err(|error| Fault::io(format!("locking {}", path.display()), error))?;
    if taken {
        return Ok(());
    }
    Err(Fault::Refused(format!(
        "the data directory is in use by another process, which has locked {}: stop that process first",
        path.display()
    )))
}

/// Ignores that a released segment is gone. Another thread than the log's purges them.
pub(super) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Renames the segments before number `seq` to `*.wal.broken`, the oldest first. They replace earlier files of that kind.
pub(super) fn set_aside_before(disk: &impl Disk, dir: &Path, seq: u64) -> Result<(), Fault> {
    let names = list(disk, dir)?;
    let set_aside = || {
        for earlier in disk.list(dir)?.iter().filter(|name| name.ends_with(".wal.broken")) {
            disk.remove_file(&dir.join(earlier))?;
        }
        for name in names.iter().filter(|name| name.seq < seq) {
            unless_missing(disk.rename(&name.path(dir), &name.path(dir).with_extension("wal.broken")))?;
        }
        disk.sync_dir(dir)
    };
    set_aside()
        .map_err(|error| Fault::io(format!("setting damaged segments aside in {}", dir.display()), error))
}
