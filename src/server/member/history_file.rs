//! `member/kontiki-history`: the identity of the member's history. It lies beside the WAL and the backend, because a repair
//! needs it when those can't be read.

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

/// What a member knows of its history's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Id(HistoryId),
    /// The next command that the member applies is the history's first.
    Pending,
    /// The member has passed the first command without noting it, and has to ask its peers.
    Missed,
}

impl Known {
    /// Reads the file, or else the WAL's beginning. Call it before the WAL is locked.
    pub fn read(disk: &impl Disk, paths: &Paths, applied: Index) -> Self {
        let of_log = || match wal::first_command(disk, &paths.wal, applied) {
            FirstCommand::Committed(command) => Self::Id(HistoryId::of_first_command(Revision(1), &command)),
            FirstCommand::Pending => Self::Pending,
            FirstCommand::Unknown => Self::Missed,
        };
        read(disk, paths).map_or_else(of_log, Self::Id)
    }

    pub fn id(self) -> Option<HistoryId> {
        if let Self::Id(id) = self { Some(id) } else { None }
    }
}

/// One line: the three numbers and the CRC-32C of their text, in hex.
fn encode(HistoryId { origin: Origin(origin), forks, branch }: HistoryId) -> String {
    let text = format!("{origin:016x} {forks:x} {branch:016x}");
    format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// None if the file is missing or damaged. The member then learns the identity again.
fn read(disk: &impl Disk, paths: &Paths) -> Option<HistoryId> {
    let bytes = disk.open(&paths.member.join(NAME), OpenMode::Read).and_then(|file| read_all(&file)).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let mut numbers = text.split(' ').map(|hex| u64::from_str_radix(hex, 16).ok());
    let id =
        HistoryId { origin: Origin(numbers.next()??), forks: numbers.next()??, branch: numbers.next()?? };
    (encode(id) == text).then_some(id)
}

/// Makes the file say `id`, or removes it for None. Durable on return.
pub(crate) fn store(disk: &impl Disk, paths: &Paths, id: Option<HistoryId>) -> Result<(), Fault> {
    let path = paths.member.join(NAME);
    let stored: io::Result<()> = match id {
        _ if read(disk, paths) == id => Ok(()),
        Some(id) => StagedFile::replace(disk, &paths.member, NAME, encode(id).as_bytes()),
        None => remove_durably(disk, &path),
    };
    stored.map_err(|error| Fault::io(format!("write {}", path.display()), error))
}
