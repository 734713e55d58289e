//! Reads and writes `member/kontiki-wal-id`, in which a data directory remembers which WAL is its own. `pairing`
//! compares it with the WAL that a start is given.
//!
//! The file describes the WAL's contents and not its path, so the WAL can be moved, and etcd can append to it. The file
//! is optional: earlier releases don't write it, and a damaged one is written anew.

use super::{
    Disk, OpenMode, Paths, StagedFile, ignore_not_found, read_all, remove_durably,
    wal::{Identity, Opening},
};
use crate::{
    error::Fault,
    node::HistoryId,
    types::{ClusterId, NodeId, Revision},
};

/// The file's name in the `member` directory.
pub(crate) const NAME: &str = "kontiki-wal-id";

/// What tells a WAL from those of other members and of other histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalId {
    pub identity: Identity,
    /// The hash of the WAL's first command, as in the history id, or 0 if that command is unknown.
    pub first_command: u32,
}

impl WalId {
    pub fn new(identity: Identity, first_command: Option<&[u8]>) -> Self {
        let hash = match first_command {
            Some(command) => HistoryId::of_first_command(Revision(0), command).origin.0 as u32,
            None => 0,
        };
        Self { identity, first_command: hash }
    }

    /// Returns the id of the WAL that has these ids and begins with `opening`.
    pub fn of(identity: Identity, opening: &Opening) -> Self {
        Self::new(identity, opening.first_command.as_deref())
    }

    /// Encodes the id as one line of hex numbers, and the CRC-32C of their text.
    fn encode(self) -> String {
        let Identity { node, cluster } = self.identity;
        let text = format!("{:016x} {:016x} {:08x}", node.0, cluster.0, self.first_command);
        format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// Returns the stored id, or `None` if the file is missing or damaged.
    pub fn read(disk: &impl Disk, paths: &Paths) -> Option<Self> {
        let file = disk.open(&paths.member.join(NAME), OpenMode::Read).ok()?;
        let text = String::from_utf8(read_all(&file).ok()?).ok()?;
        let mut fields = text.split(' ');
        let node = u64::from_str_radix(fields.next()?, 16).ok()?;
        let cluster = u64::from_str_radix(fields.next()?, 16).ok()?;
        let first_command = u32::from_str_radix(fields.next()?, 16).ok()?;
        let id =
            Self { identity: Identity { node: NodeId(node), cluster: ClusterId(cluster) }, first_command };
        // Encoding the id again verifies the checksum.
        if id.encode() == text { Some(id) } else { None }
    }

    /// Durably stores the id, unless the file has it already.
    pub fn store(self, disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        if Self::read(disk, paths) == Some(self) {
            return Ok(());
        }
        StagedFile::replace(disk, &paths.member, NAME, self.encode().as_bytes())
            .map_err(|error| Fault::io(format!("write {}", paths.member.join(NAME).display()), error))
    }

    /// Durably removes the id of a previous WAL. Call this before creating a new WAL.
    pub fn forget(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
        let path = paths.member.join(NAME);
        ignore_not_found(remove_durably(disk, &path))
            .map_err(|error| Fault::io(format!("remove {}", path.display()), error))
    }
}
