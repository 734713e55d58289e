//! How many files the process may open, and how many of them connections may take.
//!
//! A connection counts as an open file. If clients could take all files, the log could not begin its next segment, the
//! tables could not write their next file, and the member would stop.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The files that are kept for the tables, the log and snapshots.
const RESERVED_MAX: usize = 1_024;

fn limit() -> usize {
    getrlimit(Resource::Nofile)
        .current
        .map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

/// Peers need only a part of their share of many files. A large backend may keep so many more of its files open.
fn spare(files: usize) -> usize {
    (files.saturating_sub(16_384) / 12).min(16_384)
}

/// How many table files the backend may keep open.
pub(crate) fn table_files_max() -> i32 {
    (RESERVED_MAX / 2 + spare(limit())) as i32
}

/// How many connections the server accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connections {
    /// From clients, on all ports together.
    pub clients_max: usize,
    /// From peers.
    pub peers_max: usize,
}

impl Connections {
    /// Raises the limit of open files as far as the system allows, as Go's programs do, and divides the files.
    pub fn prepare() -> Self {
        let maximum = getrlimit(Resource::Nofile).maximum;
        // If this fails, the limit stays as it is.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        Self::within_limit()
    }

    /// Divides the files that the process may open now.
    pub fn within_limit() -> Self {
        Self::of(limit())
    }

    fn of(files: usize) -> Self {
        let (reserved, peers_max) = (RESERVED_MAX.min(files / 3), files / 6);
        Self { clients_max: files - reserved - peers_max, peers_max: peers_max - spare(files) }
    }
}

#[cfg(test)]
mod tests {
    use super::Connections;

    #[test]
    fn connections_leave_a_third_of_few_files_and_a_thousand_of_many() {
        assert_eq!(Connections::of(200), Connections { clients_max: 101, peers_max: 33 });
        assert_eq!(Connections::of(65_536), Connections { clients_max: 53_590, peers_max: 6_826 });
    }
}
