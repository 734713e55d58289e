//! Declares the flags and help text of `ctl undo`, which restores keys to their state at an earlier revision, for the
//! command tree in the parent module.

use super::{Action, Command, leaf};
use crate::cli::{
    backup_key,
    gnu_flags::{Flag, Kind},
};

pub const UNDO_FLAGS: &[Flag] = &[
    Flag::switch("prefix", "match keys with the given prefix"),
    Flag::switch("from-key", "match keys greater than or equal to the given key, in byte order"),
    Flag::new("rev", Kind::Int, "0", "revision to go back to, which is the one before the mistake"),
    Flag::new("time", Kind::Text, "", "time to go back to, such as 2026-03-01T14:30:00Z; needs --archive"),
    Flag::new("snapshot", Kind::Text, "", "snapshot file to read that revision from"),
    Flag::new("archive", Kind::Text, "", "archive to read that revision from: the cluster's --backup-url"),
    Flag::new(
        "timeline",
        Kind::Text,
        "",
        "timeline of the archive, by name or number, if not this cluster's",
    ),
    backup_key::FLAG,
    Flag::switch("overwrite", "also revert keys that have another value or lease now"),
    Flag::switch("delete-new", "also delete keys that did not exist at that revision"),
    Flag::new(
        "lost-lease",
        Kind::Text,
        "skip",
        "for keys whose lease is gone: skip, detach (they never expire), or the ID of a lease to attach",
    ),
    Flag::switch("dry-run", "show the plan, and change nothing"),
    Flag::switch("yes", "carry out the plan without asking").short('y'),
    Flag::switch("list-all", "list all keys that differ, not only the first 20 of each kind"),
    Flag::switch("show-values", "list the old and the current values, too"),
    Flag::new(
        "since",
        Kind::Int,
        "0",
        "without --rev: first revision to search for deletions, if not 100,000 before the latest",
    ),
];

pub(super) const UNDO: Command = Command {
    more: "Without --rev, lists the latest deletions in the range, with the revision that undoes each.\n\
           With --rev or --time, shows how the keys differ from that revision, and asks before it restores the deleted ones.\n\
           Keys that were written since stay as they are, unless --overwrite or --delete-new is given.\n\
           A key that changes after the plan was made is never overwritten.\n\
           An interrupted undo continues when it is run again.",
    ..leaf(
        "undo",
        "[options] <key> [range_end]",
        "Puts a key or a range of keys back as it was at a revision",
        UNDO_FLAGS,
        Action::Undo,
    )
};
