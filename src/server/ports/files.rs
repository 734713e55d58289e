//! How many files the process may open, and how many of them connections may take.
//!
//! A connection counts as an open file. If clients could take all files, the log could not begin its next segment, the
//! tables could not write their next file, and the member would stop.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The files that are kept for the tables, the log and snapshots.
const RESERVED_MAX: usize = 1_024;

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
        let limit = getrlimit(Resource::Nofile);
        Self::of(limit.current.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX)))
    }

    fn of(files: usize) -> Self {
        let (reserved, peers_max) = (RESERVED_MAX.min(files / 3), files / 6);
        Self { clients_max: files - reserved - peers_max, peers_max }
    }
}

#[cfg(test)]
mod tests {
    use super::Connections;

    #[test]
    fn connections_leave_a_third_of_few_files_and_a_thousand_of_many() {
        assert_eq!(Connections::of(200), Connections { clients_max: 101, peers_max: 33 });
        assert_eq!(Connections::of(65_536), Connections { clients_max: 53_590, peers_max: 10_922 });
    }
}
