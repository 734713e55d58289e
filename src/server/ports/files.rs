//! Divides the process's limit on open files among client connections, peer connections and storage.
//!
//! Each connection uses a file descriptor. If clients could use them all, the WAL could not create its next segment,
//! the backend could not write its next file, and the member would stop.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The maximum number of file descriptors reserved for the backend, the WAL and snapshots. Under a low limit on open
/// files, a third of the limit is reserved instead.
const RESERVED_MAX: usize = 1_024;

fn open_files_limit() -> usize {
    match getrlimit(Resource::Nofile).current {
        Some(files) => usize::try_from(files).unwrap_or(usize::MAX),
        None => usize::MAX,
    }
}

fn reserved_files(files: usize) -> usize {
    RESERVED_MAX.min(files / 3)
}

/// Returns how many file descriptors move from the peers' share to the backend, given the process's limit `files`.
/// Under a high limit, peers need only part of their share, and a large backend benefits from more open files.
fn spare_files(files: usize) -> usize {
    (files.saturating_sub(4_096) / 12).min(16_384)
}

/// Returns how many SST files RocksDB may keep open under the process's current limit on open files.
pub(crate) fn table_files_max() -> i32 {
    let files = open_files_limit();
    (reserved_files(files) / 2 + spare_files(files)) as i32
}

/// The limits on the number of connections that the server keeps open at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connections {
    /// The maximum number of client connections, over all ports together.
    pub clients_max: usize,
    /// The maximum number of peer connections.
    pub peers_max: usize,
}

impl Connections {
    /// Raises the process's soft limit on open files to the hard limit, as Go programs do, and derives the connection
    /// limits from it.
    pub fn prepare() -> Self {
        let maximum = getrlimit(Resource::Nofile).maximum;
        // If this fails, the limit stays as it is.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        Self::within_limit()
    }

    /// Derives the connection limits from the process's current limit on open files, without raising that limit.
    pub fn within_limit() -> Self {
        Self::for_limit(open_files_limit())
    }

    fn for_limit(files: usize) -> Self {
        let reserved = reserved_files(files);
        let peers_share = files / 6;
        Self { clients_max: files - reserved - peers_share, peers_max: peers_share - spare_files(files) }
    }
}

#[cfg(test)]
mod tests {
    use super::Connections;

    #[test]
    fn connection_limits_reserve_file_descriptors_for_storage() {
        assert_eq!(Connections::for_limit(200), Connections { clients_max: 101, peers_max: 33 });
        assert_eq!(Connections::for_limit(65_536), Connections { clients_max: 53_590, peers_max: 5_802 });
    }
}
