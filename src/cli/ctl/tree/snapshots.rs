//! Declares the flags and help text of `ctl snapshot`, for the command tree in the parent module.

use super::{Action, Command, leaf};
use crate::cli::{backup_key, utl};

pub(super) const SNAPSHOT: &[Command] = &[
    leaf(
        "save",
        "<filename>",
        "Saves a snapshot of one member to a file, or to standard output for -",
        &[backup_key::SAVE_FLAG],
        Action::SnapshotSave,
    ),
    leaf(
        "restore",
        "<filename> [options]",
        "Restores a snapshot into a new data directory (deprecated: use etcdutl)",
        utl::RESTORE,
        Action::SnapshotRestore,
    ),
    leaf(
        "status",
        "<filename>",
        "Shows a snapshot's hash, revision, key count and size (deprecated: use etcdutl)",
        &[backup_key::FLAG],
        Action::SnapshotStatus,
    ),
];
