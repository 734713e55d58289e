//! Reads and writes `member/kontiki-history`, the file with the member's history id (`node::HistoryId`). The id is
//! stored outside the WAL and the backend, because a repair needs it when those can't be read.

use std::io;

use crate::{
    error::Fault,
    node::{HistoryId, Origin},
    storage::{
        Disk, OpenMode, Paths, StagedFile, read_all, remove_durably,
        wal::{self, FirstCommand},
    },
    types::{Index, Revision},
};

const NAME: &str = "kontiki-history";

/// Whether a member knows its history id, which identifies one bootstrap or restore of the cluster, and otherwise how
/// it will learn the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Id(HistoryId),
    /// The history id is not known yet. It will be derived from the next command that the member applies, which is the
    /// cluster's first.
    Pending,
    /// The member is past the cluster's first command without having derived the history id from it, and must get the
    /// id from its peers.
    Missed,
}

impl Known {
    /// Reads the history id from `member/kontiki-history`, or else derives it from the first command in the WAL. Must
    /// be called before the WAL is locked.
    pub fn read(disk: &impl Disk, paths: &Paths, applied: Index) -> Self {
        if let Some(id) = read(disk, paths) {
            return Self::Id(id);
        }
        match wal::first_command(disk, &paths.wal, applied) {
            FirstCommand::Committed(command) => Self::Id(HistoryId::of_first_command(Revision(1), &command)),
            FirstCommand::Pending => Self::Pending,
            FirstCommand::Unknown => Self::Missed,
        }
    }

    pub fn id(self) -> Option<HistoryId> {
        if let Self::Id(id) = self { Some(id) } else { None }
    }
}

/// Encodes a history id as one line of hex numbers: origin, forks and branch, and the CRC-32C of their text.
fn encode(HistoryId { origin: Origin(origin), forks, branch }: HistoryId) -> String {
    let text = format!("{origin:016x} {forks:x} {branch:016x}");
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Reads the history id from its file. Returns `None` if the file is missing or damaged, and the member then learns the
/// id again.
pub(super) fn read(disk: &impl Disk, paths: &Paths) -> Option<HistoryId> {
    let bytes = disk.open(&paths.member.join(NAME), OpenMode::Read).and_then(|file| read_all(&file)).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let mut fields = text.split(' ');
    let origin = u64::from_str_radix(fields.next()?, 16).ok()?;
    let forks = u64::from_str_radix(fields.next()?, 16).ok()?;
    let branch = u64::from_str_radix(fields.next()?, 16).ok()?;
    let id = HistoryId { origin: Origin(origin), forks, branch };
    // Encoding the id again verifies the checksum.
    if encode(id) == text { Some(id) } else { None }
}

/// Writes `id` to the history file, or removes the file if `id` is `None`. The change is durable on return.
pub(crate) fn store(disk: &impl Disk, paths: &Paths, id: Option<HistoryId>) -> Result<(), Fault> {
    if read(disk, paths) == id {
        return Ok(());
    }
    let path = paths.member.join(NAME);
    let stored: io::Result<()> = match id {
        Some(id) => StagedFile::replace(disk, &paths.member, NAME, encode(id).as_bytes()),
        None => remove_durably(disk, &path),
    };
    stored.map_err(|error| Fault::io(format!("write {}", path.display()), error))
}
