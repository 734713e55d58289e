//! Declares the flags and help text of `ctl archive`, `ctl doctor`, `ctl quota` and `ctl trial`, for the command tree
//! in the parent module. etcdctl has none of these commands.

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

pub(super) const DOCTOR: Command = Command {
    more: "Exits with 0 if there is no problem but notices, with 1 if there is one or an endpoint fails,\n\
           and with 2 if no endpoint gives the whole list.\n\
           The whole list needs an endpoint that runs Kontiki, and the role root while authentication is on.",
    ..leaf("doctor", "", "Lists the cluster's problems, and what to do about each", &[], Action::Doctor)
};

const LIMITS: &[Flag] = &[
    Flag::new(
        "bytes",
        Kind::Text,
        "",
        "limit of the keys and values with their history, as 1000000, 1.5GB, 2GiB or none",
    ),
    Flag::new("keys", Kind::Text, "", "limit of the number of keys, or none"),
];

pub(super) const QUOTA: Command = group(
    "quota",
    "Limits what the keys with a prefix may take",
    &[],
    &[
        leaf("set", "[options] <prefix>", "Sets one or both limits of a prefix", LIMITS, Action::QuotaSet),
        leaf("list", "", "Lists the quotas, and what is used of them", &[], Action::QuotaList),
        leaf("remove", "<prefix>", "Removes the quota of a prefix", &[], Action::QuotaRemove),
    ],
);

const TRIAL_FLAGS: &[Flag] = &[
    Flag::new("peer-url", Kind::Text, "", "URL on this machine at which the members reach the learner"),
    Flag::new("dir", Kind::Text, ".", "directory in which the learner's temporary data directory is created"),
    Flag::new("duration", Kind::Duration, "1m0s", "how long to measure after the learner has caught up"),
    Flag::new("join-timeout", Kind::Duration, "10m0s", "how long the learner may take to catch up"),
    Flag::switch("dry-run", "check the cluster, show the cost, and change nothing"),
    Flag::switch("yes", "add the learner without asking").short('y'),
];

pub(super) const TRIAL: Command = Command {
    more: "Shows what the join costs the leader, and asks before it adds the learner.\n\
           Reports whether the hashes agree, the learner's lag, and each member's memory and CPU.\n\
           Then it removes the learner and its data, also after Ctrl-C or a failure.\n\
           The server's flags for the learner, such as --peer-cert-file, follow --.",
    ..leaf(
        "trial",
        "--peer-url <url> [options] [-- server flags]",
        "Tries Kontiki as a temporary learner of an etcd cluster",
        TRIAL_FLAGS,
        Action::Trial,
    )
};
