//! Decides from the contents of a data directory whether the member can start from it, and how. This is pure logic,
//! which `boot` calls before it changes any file.
//!
//! | WAL | Kontiki's backend | etcd's backend | what startup does |
//! |---|---|---|---|
//! | no | no | no | bootstraps a cluster or joins one |
//! | yes | yes | any | restarts |
//! | yes | no | no | restarts, and rebuilds the backend from the WAL |
//! | no | yes | any | fails: the votes are lost |
//! | any | no | yes | fails: the directory is etcd's |
//!
//! A directory in which a restore was interrupted is rejected. So is one with nothing but the backup at
//! `member/snap/db`, because a new member would overwrite it. The placeholder for that backup counts as no file.
//!
//! If etcd ran on this directory for a while, its backend lies beside Kontiki's. Kontiki's is used as long as the WAL
//! continues it. `storage::pairing` checks that the WAL is the directory's own.

use super::admission::ADD_AGAIN;
use crate::{
    error::{Advice, Fault},
    storage::{Paths, SnapDb},
};

/// Which kinds of files a data directory contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// Whether the directory has WAL segments, written by Kontiki or by etcd.
    pub log: bool,
    /// Whether the directory has a Kontiki backend database.
    pub backend: bool,
    /// Whether `member/snap/db` is etcd's own database.
    pub etcd: bool,
    /// Whether `member/snap/db` is a backup that Kontiki wrote.
    pub backup: bool,
    /// Whether the directory has the bootstrap marker of an initial member that has not taken part in Raft yet. Its WAL
    /// then holds no vote or acknowledgement.
    pub bootstrapping: bool,
    /// Whether the directory has a `.snap` file. Beside the bootstrap marker, that is the file of a restore.
    pub snapshot: bool,
    /// Whether the directory has leftovers of an incomplete snapshot restore.
    pub restoring: bool,
}

impl Contents {
    /// Returns whether the directory is that of an initial member that may replace its WAL, because it has neither
    /// taken part in Raft nor been restored. A new WAL would not continue a restored backend.
    pub fn may_start_over(self) -> bool {
        self.bootstrapping && !self.snapshot
    }
}

/// Whether a member starts without data or from its existing WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begin {
    /// The member starts without data: it bootstraps a cluster or joins one.
    Fresh,
    /// The member restarts from its existing WAL.
    Restart,
}

/// Why a member can't start from its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnusableDir {
    /// The directory belongs to etcd: it has etcd's database and no Kontiki backend.
    OwnedByEtcd,
    /// The directory has a backend database but no WAL.
    NoLog,
    /// The directory has the partial output of an interrupted snapshot restore.
    HalfRestored,
    /// The directory has only the backup at `member/snap/db`, and neither a WAL nor a backend.
    OnlyBackup,
}

impl UnusableDir {
    /// Returns the startup error that tells the operator what is wrong with the data directory, and what to do.
    pub fn explain(self, paths: &Paths) -> Fault {
        let data = paths.data.display();
        Fault::Refused(match self {
            Self::OwnedByEtcd => format!(
                "{data} is a data directory of etcd, and nothing in it was changed. To take this member over, stop etcd and start \
                 this server with --take-over-etcd"
            ),
            Self::NoLog => Advice::Replace.after(&format!(
                "{data} has a backend database, but {} has no WAL. If the WAL is elsewhere, give its directory as \
                 --wal-dir. Otherwise this member can't start again",
                paths.wal.display()
            )),
            Self::HalfRestored => format!(
                "snapshot restore into {data} did not complete, and has left {}: run the restore again",
                paths.restoring.display()
            ),
            Self::OnlyBackup => format!(
                "{data} has neither a WAL nor a backend database. If the other members have a quorum, remove this member, \
                 {ADD_AGAIN}. If no other member is left: {}",
                SnapDb::advice(paths)
            ),
        })
    }
}

/// Decides from a data directory's contents whether the member starts without data, restarts from its WAL, or can't
/// start.
pub(super) fn begin(contents: Contents) -> Result<Begin, UnusableDir> {
    match contents {
        Contents { etcd: true, backend: false, .. } => Err(UnusableDir::OwnedByEtcd),
        // The restore may already have written the WAL, if that is in a separate directory.
        Contents { restoring: true, backend: false, .. } => Err(UnusableDir::HalfRestored),
        Contents { log: true, .. } => Ok(Begin::Restart),
        Contents { .. } if contents.may_start_over() => Ok(Begin::Fresh),
        Contents { backend: true, .. } => Err(UnusableDir::NoLog),
        Contents { backup: true, .. } => Err(UnusableDir::OnlyBackup),
        Contents { .. } => Ok(Begin::Fresh),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_contents_decide_between_fresh_start_restart_and_error() {
        let of = |text: &str| {
            let has = |what| text.split(' ').any(|word| word == what);
            begin(Contents {
                log: has("log"),
                backend: has("backend"),
                etcd: has("etcd"),
                backup: has("backup"),
                bootstrapping: has("bootstrapping"),
                snapshot: has("snapshot"),
                restoring: has("restoring"),
            })
        };
        for (contents, expected) in [
            ("", Ok(Begin::Fresh)),
            ("log backend", Ok(Begin::Restart)),
            ("log", Ok(Begin::Restart)),
            ("log backend etcd", Ok(Begin::Restart)),
            ("log etcd", Err(UnusableDir::OwnedByEtcd)),
            ("etcd", Err(UnusableDir::OwnedByEtcd)),
            ("backend", Err(UnusableDir::NoLog)),
            ("backend etcd", Err(UnusableDir::NoLog)),
            ("log backup", Ok(Begin::Restart)),
            ("log backend backup", Ok(Begin::Restart)),
            ("backend backup", Err(UnusableDir::NoLog)),
            ("backup", Err(UnusableDir::OnlyBackup)),
            // A crash came between the marker and the log.
            ("backend bootstrapping", Ok(Begin::Fresh)),
            ("log backend bootstrapping", Ok(Begin::Restart)),
            // A restored member with an empty --wal-dir.
            ("backend bootstrapping snapshot", Err(UnusableDir::NoLog)),
            ("restoring", Err(UnusableDir::HalfRestored)),
            ("log restoring", Err(UnusableDir::HalfRestored)),
            ("log backend restoring", Ok(Begin::Restart)),
        ] {
            assert_eq!(of(contents), expected, "{contents}");
        }
    }
}
