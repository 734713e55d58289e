//! `archive` and `quota`, which etcd does not have.

use super::{Action, Command, group, leaf};
use crate::cli::gnu_flags::{Flag, Kind};

pub(super) const ARCHIVE: Command = group(
    "archive",
    "Manages the continuous backup (--backup-url)",
    &[],
    &[leaf(
        "snapshot",
        "",
        "Adds a full snapshot to the archive, and waits for it",
        &[],
        Action::ArchiveSnapshot,
    )],
);

const LIMITS: &[Flag] = &[
    Flag::new(
        "bytes",
        Kind::Text,
        "",
        "limit of the keys and values with their history, as 1000000, 500MB or 2GiB",
    ),
    Flag::new("keys", Kind::Text, "", "limit of the number of keys"),
];

pub(super) const QUOTA: Command = group(
    "quota",
    "Limits what the keys with a prefix may take",
    &[],
    &[
        leaf("set", "[options] <prefix>", "Sets or replaces the quota of a prefix", LIMITS, Action::QuotaSet),
        leaf("list", "", "Lists the quotas, and what is used of them", &[], Action::QuotaList),
        leaf("remove", "<prefix>", "Removes the quota of a prefix", &[], Action::QuotaRemove),
    ],
);
